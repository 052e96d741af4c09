//! The format of encrypted files and objects: a header, then chunks that are sealed one by one.
//!
//! ```text
//! header = MAGIC | version u32 LE | master key id (8) | wrapped data key (48) | SHA-256 of all that (first 4)
//! chunk  = AES-256-GCM ciphertext | tag (16)
//! ```
//!
//! Every stream has its own data key. A chunk's nonce is its index, which detects reordering. Every chunk holds
//! [`CHUNK_BYTES`] except the last, which holds fewer and may be empty, so a truncated stream lacks a valid last chunk.

use crate::record::{open_onto, seal_onto};
use crate::{CryptoError, DataKey, Keyring, MAGIC, TAG_BYTES, WrappedKey};
use aws_lc_rs::aead::{AES_256_GCM, LessSafeKey, NONCE_LEN};
use aws_lc_rs::digest::{SHA256, digest};

/// The size of a stream's header. Chunk `n` starts `n * STORED_CHUNK_BYTES` after it.
pub const HEADER_BYTES: usize = KEY_OFFSET + WrappedKey::BYTES + CHECKSUM_BYTES;
/// The plaintext in each chunk but the last.
pub const CHUNK_BYTES: usize = 64 << 10;
/// The stored size of each chunk but the last.
pub const STORED_CHUNK_BYTES: usize = CHUNK_BYTES + TAG_BYTES;

/// The most messages that one AES-GCM key may encrypt. This limits a stream to 256 TiB.
const CHUNKS_MAX: u64 = 1 << 32;

const VERSION: u32 = 1;
const KEY_OFFSET: usize = MAGIC.len() + 4;
const CHECKSUM_BYTES: usize = 4;

fn checksum(header: &[u8]) -> Vec<u8> {
    digest(&SHA256, header).as_ref()[..CHECKSUM_BYTES].to_vec()
}

fn truncated() -> CryptoError {
    CryptoError::corrupt("it is truncated")
}

/// The key of one stream, for reading its chunks in any order.
pub struct StreamKey {
    key: LessSafeKey,
    context: Vec<u8>,
}

impl StreamKey {
    fn new(key: &DataKey, context: &[u8]) -> Self {
        Self { key: key.subkey(&AES_256_GCM, "quorate stream"), context: context.to_vec() }
    }

    /// Reads the key from the first [`HEADER_BYTES`] of a stream.
    ///
    /// # Errors
    /// A [key error](CryptoError::is_key_error) only if the header is intact.
    pub fn from_header(header: &[u8], keyring: Option<&Keyring>, context: &[u8]) -> Result<Self, CryptoError> {
        let header = header.get(..HEADER_BYTES).ok_or_else(truncated)?;
        let (body, sum) = header.split_at(HEADER_BYTES - CHECKSUM_BYTES);
        let invalid = || CryptoError::corrupt("the header is invalid");
        let rest = body.strip_prefix(MAGIC).filter(|_| sum == checksum(body));
        let (version, wrapped) = rest.and_then(<[u8]>::split_first_chunk).ok_or_else(invalid)?;
        match u32::from_le_bytes(*version) {
            VERSION => Ok(Self::new(&WrappedKey::from_bytes(wrapped).ok_or_else(invalid)?.open(keyring)?, context)),
            version => Err(CryptoError::NewerFormat(version)),
        }
    }

    /// The length of the plaintext in a stream of `stored_bytes`. It is authentic once the last chunk has been opened.
    ///
    /// # Errors
    /// [`CryptoError::Corrupt`] if no stream has that length.
    pub fn plaintext_bytes(stored_bytes: u64) -> Result<u64, CryptoError> {
        let chunks = stored_bytes.checked_sub(HEADER_BYTES as u64).ok_or_else(truncated)?;
        let last = (chunks % STORED_CHUNK_BYTES as u64).checked_sub(TAG_BYTES as u64).ok_or_else(truncated)?;
        Ok(chunks / STORED_CHUNK_BYTES as u64 * CHUNK_BYTES as u64 + last)
    }

    /// Appends the plaintext of chunk `index` to `out`.
    ///
    /// # Errors
    /// [`CryptoError::Corrupt`] if the chunk fails authentication. Nothing is appended.
    pub fn open_chunk(&self, index: u64, stored: &[u8], out: &mut Vec<u8>) -> Result<(), CryptoError> {
        open_onto(&self.key, nonce(index), &self.context, stored, out).ok_or_else(|| {
            let offset = HEADER_BYTES as u64 + index * STORED_CHUNK_BYTES as u64;
            CryptoError::corrupt(format!("the chunk at offset {offset} is modified, truncated or misplaced"))
        })
    }
}

fn nonce(index: u64) -> [u8; NONCE_LEN] {
    let mut nonce = [0; NONCE_LEN];
    nonce[..8].copy_from_slice(&index.to_le_bytes());
    nonce
}

/// Moves bytes from `input` to `buffer`, and returns whether that now holds `size` bytes.
fn fill(buffer: &mut Vec<u8>, input: &mut &[u8], size: usize) -> bool {
    let (head, rest) = input.split_at(input.len().min(size - buffer.len()));
    buffer.extend_from_slice(head);
    *input = rest;
    buffer.len() == size
}

/// Encrypts a stream. Buffers at most one chunk.
pub struct Encryptor {
    key: StreamKey,
    /// Empty once it has been output.
    header: Vec<u8>,
    pending: Vec<u8>,
    index: u64,
}

impl Encryptor {
    /// Starts a stream under the keyring's current key. `context` says what the stream is, such as an object's name.
    /// It is not stored, and decryption needs the same one.
    ///
    /// # Errors
    /// [`CryptoError::Library`] if the system's random source fails.
    pub fn new(keyring: &Keyring, context: &[u8]) -> Result<Self, CryptoError> {
        Ok(Self::with_key(keyring, &DataKey::generate()?, context))
    }

    fn with_key(keyring: &Keyring, key: &DataKey, context: &[u8]) -> Self {
        let mut header = [MAGIC.as_slice(), &VERSION.to_le_bytes(), &keyring.wrap(key).to_bytes()].concat();
        header.extend(checksum(&header));
        Self { key: StreamKey::new(key, context), header, pending: Vec::new(), index: 0 }
    }

    /// Adds plaintext, and appends any completed output to `out`.
    ///
    /// # Errors
    /// [`CryptoError::Library`] if the stream has run out of nonces.
    pub fn update(&mut self, mut input: &[u8], out: &mut Vec<u8>) -> Result<(), CryptoError> {
        while fill(&mut self.pending, &mut input, CHUNK_BYTES) {
            self.seal_pending(out)?;
        }
        Ok(())
    }

    /// Appends the rest of the stream to `out`.
    ///
    /// # Errors
    /// As [`update`](Self::update).
    pub fn finish(mut self, out: &mut Vec<u8>) -> Result<(), CryptoError> {
        self.seal_pending(out)
    }

    fn seal_pending(&mut self, out: &mut Vec<u8>) -> Result<(), CryptoError> {
        let index = self.index;
        if index == CHUNKS_MAX {
            return Err(CryptoError::Library("number a chunk"));
        }
        self.index += 1;
        out.append(&mut self.header);
        seal_onto(&self.key.key, nonce(index), &self.key.context, &self.pending, out);
        self.pending.clear();
        Ok(())
    }
}

/// Decrypts a stream. Buffers at most one chunk. All output is authentic, but it is known to be complete only once
/// [`finish`](Self::finish) succeeds.
pub struct Decryptor {
    keyring: Option<Keyring>,
    context: Vec<u8>,
    /// `None` until the header is complete.
    key: Option<StreamKey>,
    pending: Vec<u8>,
    index: u64,
}

impl Decryptor {
    /// Starts reading a stream that was encrypted with `context`. Without a keyring, it fails once it knows which key
    /// is needed.
    pub fn new(keyring: Option<&Keyring>, context: &[u8]) -> Self {
        Self { keyring: keyring.cloned(), context: context.to_vec(), key: None, pending: Vec::new(), index: 0 }
    }

    /// Adds stored bytes, and appends the plaintext of any completed chunks to `out`.
    ///
    /// # Errors
    /// A [key error](CryptoError::is_key_error), [`CryptoError::Corrupt`] or [`CryptoError::NewerFormat`].
    pub fn update(&mut self, mut input: &[u8], out: &mut Vec<u8>) -> Result<(), CryptoError> {
        if self.key.is_none() && fill(&mut self.pending, &mut input, HEADER_BYTES) {
            self.key = Some(StreamKey::from_header(&self.pending, self.keyring.as_ref(), &self.context)?);
            self.pending.clear();
        }
        let Some(key) = &self.key else { return Ok(()) };
        while fill(&mut self.pending, &mut input, STORED_CHUNK_BYTES) {
            key.open_chunk(self.index, &self.pending, out)?;
            self.pending.clear();
            self.index += 1;
        }
        Ok(())
    }

    /// Appends the rest of the plaintext to `out`.
    ///
    /// # Errors
    /// [`CryptoError::Corrupt`] if the stream is truncated or its last chunk is modified.
    pub fn finish(self, out: &mut Vec<u8>) -> Result<(), CryptoError> {
        let key = self.key.filter(|_| self.pending.len() >= TAG_BYTES).ok_or_else(truncated)?;
        key.open_chunk(self.index, &self.pending, out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MasterKey;
    use crate::is_encrypted;

    fn keyring(byte: u8) -> Keyring {
        Keyring::new(MasterKey::new([byte; 32]))
    }

    fn encrypt(plaintext: &[u8], step: usize) -> Vec<u8> {
        let mut encryptor = Encryptor::new(&keyring(1), b"name").unwrap();
        let mut stored = Vec::new();
        plaintext.chunks(step).for_each(|part| encryptor.update(part, &mut stored).unwrap());
        encryptor.finish(&mut stored).unwrap();
        stored
    }

    fn decrypt(stored: &[u8], keyring: Option<&Keyring>, context: &[u8], step: usize) -> Result<Vec<u8>, CryptoError> {
        let mut decryptor = Decryptor::new(keyring, context);
        let mut plaintext = Vec::new();
        stored.chunks(step).try_for_each(|part| decryptor.update(part, &mut plaintext))?;
        decryptor.finish(&mut plaintext).map(|()| plaintext)
    }

    fn assert_corrupt(stored: &[u8]) {
        let outcome = decrypt(stored, Some(&keyring(1)), b"name", usize::MAX);
        assert!(matches!(outcome, Err(CryptoError::Corrupt(_))), "{:?}", outcome.map(|plaintext| plaintext.len()));
    }

    #[test]
    fn streams_round_trip_at_every_chunk_boundary() {
        for length in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES] {
            let plaintext: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            for step in [50, CHUNK_BYTES, usize::MAX] {
                let stored = encrypt(&plaintext, step);
                assert!(is_encrypted(&stored));
                assert_eq!(StreamKey::plaintext_bytes(stored.len() as u64), Ok(length as u64));
                assert!(decrypt(&stored, Some(&keyring(1)), b"name", step).unwrap() == plaintext);
            }
        }
    }

    #[test]
    fn key_errors_name_the_key_and_old_keys_still_read() {
        let stored = encrypt(b"x", 1);
        let needed = keyring(1).current_id();
        let read = |keyring: Option<&Keyring>| decrypt(&stored, keyring, b"name", 9);
        assert_eq!(read(None), Err(CryptoError::MissingKey { needed }));
        assert_eq!(read(Some(&keyring(2))), Err(CryptoError::WrongKey { needed, given: keyring(2).current_id() }));
        assert_eq!(read(Some(&keyring(2).with_old(MasterKey::new([1; 32])))).unwrap(), b"x");
        assert!(matches!(decrypt(&stored, Some(&keyring(1)), b"other", 9), Err(CryptoError::Corrupt(_))));
    }

    #[test]
    fn every_modified_byte_is_corruption_and_not_a_key_error() {
        let stored = encrypt(b"short", 9);
        for at in 0..stored.len() {
            let mut flipped = stored.clone();
            flipped[at] ^= 1;
            assert_corrupt(&flipped);
            assert_corrupt(&stored[..at]);
        }
    }

    #[test]
    fn dropped_reordered_and_appended_chunks_are_detected() {
        let stored = encrypt(&vec![0; 2 * CHUNK_BYTES + 5], usize::MAX);
        let (header, chunks) = stored.split_at(HEADER_BYTES);
        let chunks: Vec<&[u8]> = chunks.chunks(STORED_CHUNK_BYTES).collect();
        for order in [&[0, 1][..], &[0, 2], &[1, 0, 2], &[0, 0, 2], &[0, 1, 2, 2]] {
            let body: Vec<&[u8]> = order.iter().map(|at| chunks[*at]).collect();
            assert_corrupt(&[header, &body.concat()].concat());
        }
    }

    /// Stored streams must stay readable, so changing these bytes requires a new [`VERSION`].
    #[test]
    fn the_format_is_stable() {
        let mut encryptor = Encryptor::with_key(&keyring(1), &DataKey::from_random([2; 32]), b"name");
        let mut stored = Vec::new();
        encryptor.update(b"golden", &mut stored).unwrap();
        encryptor.finish(&mut stored).unwrap();
        let hex: Vec<String> =
            stored.chunks(32).map(|line| line.iter().map(|byte| format!("{byte:02x}")).collect()).collect();
        assert_eq!(
            hex,
            [
                "5152544543525950010000006582633f53b6fa4b4a9c099695b8cf754a94389f",
                "ab4651781399dce48915254e1859915b94666f9bdef06aa64c52a18fec741537",
                "1971af189f356a38d5fd11280e7ff13df86068c02a2e6fa742734beef50d"
            ]
        );
    }
}
