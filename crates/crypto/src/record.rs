//! Ciphers for small items that are read and written independently.

use crate::subkeys::Subkeys;
use crate::{DataKey, TAG_BYTES};
use aws_lc_rs::aead::{AES_256_GCM, AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce};
use std::sync::atomic::{AtomicU64, Ordering};

/// Why sealing cannot fail.
const WITHIN_LIMIT: &str = "items are far smaller than the cipher's limit of 64 GiB";

/// Encrypts records with AES-256-GCM, as `nonce | ciphertext | tag`.
///
/// Nonces count up from a random 96-bit start, so they do not depend on where a record is stored, and need neither
/// stored state nor a random number per record. The ranges of two instances overlap with a probability of about
/// (records sealed) / 2^96.
pub struct RecordCipher {
    keys: RecordKeys,
    first_nonce: u128,
    sealed: AtomicU64,
}

enum RecordKeys {
    Single(Box<LessSafeKey>),
    PerNonce(Box<Subkeys>),
}

impl RecordKeys {
    fn with_key<T>(&self, nonce: [u8; NONCE_LEN], work: impl FnOnce(&LessSafeKey) -> T) -> T {
        match self {
            Self::Single(key) => work(key),
            Self::PerNonce(subkeys) => work(&subkeys.for_nonce(nonce)),
        }
    }
}

impl RecordCipher {
    /// How much longer a sealed record is than its content.
    pub const OVERHEAD_BYTES: usize = NONCE_LEN + TAG_BYTES;

    /// Derives the cipher for `purpose`, with one key for all records. Every instance needs a new `random`. New formats
    /// should use [`with_subkeys`](Self::with_subkeys).
    pub fn new(key: &DataKey, purpose: &str, random: u128) -> Self {
        let keys = RecordKeys::Single(Box::new(key.subkey(&AES_256_GCM, purpose)));
        Self { keys, first_nonce: random, sealed: AtomicU64::new(0) }
    }

    /// Like [`new`](Self::new), but no key encrypts more than 2^32 records. The two cannot open each other's records.
    pub fn with_subkeys(key: &DataKey, purpose: &str, random: u128) -> Self {
        let keys = RecordKeys::PerNonce(Box::new(Subkeys::new(key, purpose)));
        Self { keys, first_nonce: random, sealed: AtomicU64::new(0) }
    }

    /// Appends the sealed `content` to `out`. `context` is authenticated but not stored.
    pub fn seal(&self, context: &[u8], content: &[u8], out: &mut Vec<u8>) {
        let count = self.sealed.fetch_add(1, Ordering::Relaxed);
        let mut nonce = [0; NONCE_LEN];
        nonce.copy_from_slice(&self.first_nonce.wrapping_add(count.into()).to_le_bytes()[..NONCE_LEN]);
        out.reserve(content.len() + Self::OVERHEAD_BYTES);
        out.extend_from_slice(&nonce);
        self.keys.with_key(nonce, |key| seal_onto(key, nonce, context, content, out));
    }

    /// Appends the content of `sealed` to `out`. Returns `None`, and appends nothing, if it fails authentication.
    #[must_use]
    pub fn open(&self, context: &[u8], sealed: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let (nonce, sealed) = sealed.split_first_chunk()?;
        self.keys.with_key(*nonce, |key| open_onto(key, *nonce, context, sealed, out))
    }
}

/// Encrypts names deterministically, so that they can still be looked up. It reveals their lengths and which names are
/// equal, but not their order. This is AES-256-GCM-SIV with a fixed nonce, as `ciphertext | tag`.
pub struct NameCipher(LessSafeKey);

impl NameCipher {
    /// Derives the cipher for `purpose`.
    pub fn new(key: &DataKey, purpose: &str) -> Self {
        Self(key.subkey(&AES_256_GCM_SIV, purpose))
    }

    /// Encrypts a name.
    pub fn seal(&self, name: &[u8]) -> Vec<u8> {
        let mut sealed = Vec::with_capacity(name.len() + TAG_BYTES);
        seal_onto(&self.0, [0; NONCE_LEN], &[], name, &mut sealed);
        sealed
    }

    /// Decrypts a name. Returns `None` if it fails authentication.
    pub fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let mut name = Vec::new();
        open_onto(&self.0, [0; NONCE_LEN], &[], sealed, &mut name).map(|()| name)
    }
}

/// Appends `ciphertext | tag` to `out`.
pub(crate) fn seal_onto(key: &LessSafeKey, nonce: [u8; NONCE_LEN], context: &[u8], content: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(content);
    let tag =
        key.seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::from(context), &mut out[start..]);
    out.extend_from_slice(tag.expect(WITHIN_LIMIT).as_ref());
}

/// Appends the content of `ciphertext | tag` to `out`, unless it fails authentication.
pub(crate) fn open_onto(
    key: &LessSafeKey,
    nonce: [u8; NONCE_LEN],
    context: &[u8],
    sealed: &[u8],
    out: &mut Vec<u8>,
) -> Option<()> {
    let start = out.len();
    out.extend_from_slice(sealed);
    let opened = key.open_in_place(Nonce::assume_unique_for_key(nonce), Aad::from(context), &mut out[start..]);
    let length = opened.ok().map(|content| content.len());
    out.truncate(start + length.unwrap_or(0));
    length.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> DataKey {
        DataKey::from_random([7; 32])
    }

    #[test]
    fn a_record_opens_only_unmodified_and_in_its_context() {
        let open = |purpose: &str, context: &[u8], sealed: &[u8]| {
            let mut content = Vec::new();
            RecordCipher::new(&key(), purpose, 0).open(context, sealed, &mut content).map(|()| content)
        };
        let mut sealed = Vec::new();
        RecordCipher::new(&key(), "rows", 5).seal(b"here", b"content", &mut sealed);
        assert_eq!(sealed.len(), 7 + RecordCipher::OVERHEAD_BYTES);
        assert_eq!(open("rows", b"here", &sealed).unwrap(), b"content");
        assert_eq!(open("rows", b"there", &sealed), None);
        assert_eq!(open("log", b"here", &sealed), None);
        for at in 0..sealed.len() {
            assert_eq!(open("rows", b"here", &sealed[..at]), None);
            let mut flipped = sealed.clone();
            flipped[at] ^= 1;
            assert_eq!(open("rows", b"here", &flipped), None);
        }
    }

    #[test]
    fn rewriting_a_record_never_repeats_a_nonce() {
        let mut nonces = std::collections::BTreeSet::new();
        for random in [u128::MAX - 1, 1 << 64] {
            let cipher = RecordCipher::new(&key(), "rows", random);
            for _ in 0..4 {
                let mut sealed = Vec::new();
                cipher.seal(b"same", b"same", &mut sealed);
                assert!(nonces.insert(sealed[..NONCE_LEN].to_vec()));
            }
        }
    }

    #[test]
    fn names_are_deterministic_and_share_no_prefix() {
        let cipher = NameCipher::new(&key(), "names");
        let a = cipher.seal(b"/registry/a");
        let b = cipher.seal(b"/registry/b");
        assert_eq!(a, cipher.seal(b"/registry/a"));
        assert_ne!(a[..4], b[..4]);
        assert_eq!(cipher.open(&a).unwrap(), b"/registry/a");
        assert_eq!(cipher.open(&a[1..]), None);
    }

    #[test]
    fn the_subkey_changes_after_2_to_the_32_nonces() {
        let writer = RecordCipher::with_subkeys(&key(), "rows", u128::from(u32::MAX) - 1);
        let reader = RecordCipher::with_subkeys(&key(), "rows", 1 << 80);
        let first_key = Subkeys::new(&key(), "rows").for_nonce([0; NONCE_LEN]);
        for has_first_key in [true, true, false, false] {
            let mut sealed = Vec::new();
            let mut content = Vec::new();
            writer.seal(b"here", b"content", &mut sealed);
            reader.open(b"here", &sealed, &mut content).unwrap();
            assert_eq!(content, b"content");
            assert_eq!(reader.open(b"there", &sealed, &mut content), None);
            let (nonce, rest) = sealed.split_first_chunk().unwrap();
            assert_eq!(open_onto(&first_key, *nonce, b"here", rest, &mut content).is_some(), has_first_key);
        }
    }
}
