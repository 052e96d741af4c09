//! Optional encryption of entry bodies.

use crate::state::LogEntry;
use bytes::Bytes;

/// An authenticated cipher for the bodies of entries.
///
/// The log rewrites offsets and reuses indexes, so the cipher must choose its own nonces.
pub trait BodyCipher: Send + Sync {
    /// How much longer a sealed body is than its plaintext.
    fn overhead_bytes(&self) -> usize;
    /// Appends the sealed `body` to `out`. `context` must be authenticated, and need not be stored.
    fn seal(&self, context: &[u8], body: &[u8], out: &mut Vec<u8>);
    /// Returns the plaintext, or `None` if `sealed` fails authentication.
    fn open(&self, context: &[u8], sealed: &[u8]) -> Option<Vec<u8>>;
}

/// Binds a body to its position, so that it cannot be passed off as another entry.
fn context(group: u32, entry: &LogEntry) -> [u8; 20] {
    let mut context = [0; 20];
    context[..4].copy_from_slice(&group.to_le_bytes());
    context[4..12].copy_from_slice(&entry.term.to_le_bytes());
    context[12..].copy_from_slice(&entry.index.to_le_bytes());
    context
}

/// The entry's body as it is stored.
pub(crate) fn seal_body(cipher: &dyn BodyCipher, group: u32, entry: &LogEntry) -> Vec<u8> {
    let mut sealed = Vec::with_capacity(entry.body.len() + cipher.overhead_bytes());
    cipher.seal(&context(group, entry), &entry.body, &mut sealed);
    sealed
}

/// Decrypts a stored entry. The error describes the corruption.
pub(crate) fn open_entry(cipher: &dyn BodyCipher, group: u32, stored: LogEntry) -> Result<LogEntry, String> {
    match cipher.open(&context(group, &stored), &stored.body) {
        Some(body) => Ok(LogEntry { body: Bytes::from(body), ..stored }),
        None => Err(format!("entry {} of group {group} fails authentication", stored.index)),
    }
}
