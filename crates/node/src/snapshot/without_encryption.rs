//! Replaces `encrypted` in a build without the `encryption` feature.

use quorate_crypto::{Keyring, MAGIC, is_encrypted};
use quorate_wal::DiskFile;
use std::io;
use std::sync::Arc;

/// Fails if `file` is encrypted.
pub(super) fn decrypted(file: Arc<dyn DiskFile>, _keyring: Option<&Keyring>) -> io::Result<Arc<dyn DiskFile>> {
    let mut start = [0; MAGIC.len()];
    file.read_at(0, &mut start)?;
    if is_encrypted(&start) {
        return Err(io::Error::other("the snapshot is encrypted; enable the `encryption` feature of quorate-node"));
    }
    Ok(file)
}
