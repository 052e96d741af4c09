//! The container of bases and segments: frames with chained SHA-256 hashes, optionally encrypted as a whole.
//!
//! A frame is verified before it is returned. The chain starts with the object's name and ends with an empty frame, so
//! a renamed, reordered or truncated object is detected too.

use crate::error::{BackupError, Result};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_crypto::{CryptoError, Decryptor, Encryptor, Keyring, Sha256};

const MAGIC: &[u8] = b"QUORATE-BACKUP\n";
const VERSION_PLAIN: u8 = 1;
/// The content of each frame but the last is a zstd frame.
const VERSION_COMPRESSED: u8 = 2;
const COMPRESSION_LEVEL: i32 = 3;
/// The length and its complement, so that a corrupt length is detected before its frame is buffered.
const PREFIX_BYTES: usize = 16;
const HASH_BYTES: usize = 32;

type Hash = [u8; HASH_BYTES];

fn chain(previous: &[u8], content: &[u8]) -> Hash {
    Sha256::of(&[previous, content])
}

pub(crate) struct FrameWriter {
    hash: Hash,
    encryptor: Option<Encryptor>,
    is_compressed: bool,
    out: Vec<u8>,
}

impl FrameWriter {
    pub(crate) fn new(name: &str, keyring: Option<&Keyring>, is_compressed: bool) -> Result<Self> {
        let encryptor = keyring.map(|keyring| Encryptor::new(keyring, name.as_bytes())).transpose()?;
        let mut writer = Self { hash: chain(MAGIC, name.as_bytes()), encryptor, is_compressed, out: Vec::new() };
        writer.write(MAGIC)?;
        writer.write(&[if is_compressed { VERSION_COMPRESSED } else { VERSION_PLAIN }])?;
        Ok(writer)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        match &mut self.encryptor {
            Some(encryptor) => encryptor.update(bytes, &mut self.out)?,
            None => self.out.put_slice(bytes),
        }
        Ok(())
    }

    /// Adds a frame, which must not be empty.
    pub(crate) fn push(&mut self, content: &[u8]) -> Result<()> {
        if !self.is_compressed {
            return self.push_stored(content);
        }
        let compressed = zstd::bulk::compress(content, COMPRESSION_LEVEL);
        self.push_stored(&compressed.map_err(|error| quorate_node::Error::Fatal(format!("cannot compress: {error}")))?)
    }

    fn push_stored(&mut self, content: &[u8]) -> Result<()> {
        let length = content.len() as u64;
        let hash = chain(&self.hash, content);
        self.hash = hash;
        [&length.to_be_bytes()[..], &(!length).to_be_bytes(), content, &hash]
            .into_iter()
            .try_for_each(|bytes| self.write(bytes))
    }

    /// Removes the output so far.
    pub(crate) fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.out)
    }

    /// Returns the remaining output.
    pub(crate) fn finish(mut self) -> Result<Vec<u8>> {
        self.push_stored(&[])?;
        if let Some(encryptor) = self.encryptor {
            encryptor.finish(&mut self.out)?;
        }
        Ok(self.out)
    }
}

pub(crate) struct FrameReader {
    name: String,
    hash: Hash,
    decryptor: Option<Decryptor>,
    buffer: BytesMut,
    has_magic: bool,
    is_compressed: bool,
    has_end: bool,
}

impl FrameReader {
    /// `start` is the object's first chunk, which shows whether it is encrypted. It must also be pushed.
    pub(crate) fn new(name: String, keyring: Option<&Keyring>, start: &[u8]) -> Self {
        let decryptor = quorate_crypto::is_encrypted(start).then(|| Decryptor::new(keyring, name.as_bytes()));
        let hash = chain(MAGIC, name.as_bytes());
        Self { name, hash, decryptor, buffer: BytesMut::new(), has_magic: false, is_compressed: false, has_end: false }
    }

    /// Adds the next chunk, and returns the frames that it completes, for [`Self::content`].
    pub(crate) fn push(&mut self, chunk: &[u8], ends_object: bool) -> Result<Vec<Bytes>> {
        match self.decrypt(chunk, ends_object) {
            Err(error) if error.is_key_error() => return Err(self.unreadable(error.to_string())),
            Err(error) => return Err(self.corrupt(error)),
            Ok(()) => {}
        }
        let mut frames = Vec::new();
        while let Some(frame) = self.next_frame()? {
            self.has_end = frame.is_empty();
            frames.extend(Some(frame).filter(|frame| !frame.is_empty()));
        }
        if ends_object && !self.has_end {
            return Err(self.corrupt("it is truncated"));
        }
        Ok(frames)
    }

    /// Decompresses a frame. One chunk can hold gigabytes of content, so the caller takes one frame at a time.
    pub(crate) fn content(&self, frame: Bytes) -> Result<Bytes> {
        if !self.is_compressed {
            return Ok(frame);
        }
        let length = quorate_compression::plain_bytes(&frame).filter(|length| u32::try_from(*length).is_ok());
        let length = length.ok_or_else(|| self.corrupt("a compressed frame has an invalid length"))?;
        quorate_compression::decompress(&frame, length, None).map(Bytes::from).map_err(|error| self.corrupt(error))
    }

    fn decrypt(&mut self, chunk: &[u8], ends_object: bool) -> std::result::Result<(), CryptoError> {
        let Some(decryptor) = &mut self.decryptor else {
            self.buffer.put_slice(chunk);
            return Ok(());
        };
        let mut plain = Vec::new();
        decryptor.update(chunk, &mut plain)?;
        if let Some(decryptor) = self.decryptor.take_if(|_| ends_object) {
            decryptor.finish(&mut plain)?;
        }
        self.buffer.put_slice(&plain);
        Ok(())
    }

    fn next_frame(&mut self) -> Result<Option<Bytes>> {
        if self.has_end && !self.buffer.is_empty() {
            return Err(self.corrupt("there is data after its end"));
        }
        if !self.has_magic && self.buffer.len() > MAGIC.len() {
            let header = self.buffer.split_to(MAGIC.len() + 1);
            match header.strip_prefix(MAGIC) {
                Some(&[version @ (VERSION_PLAIN | VERSION_COMPRESSED)]) => {
                    self.has_magic = true;
                    self.is_compressed = version == VERSION_COMPRESSED;
                }
                Some(&[version]) if version > VERSION_COMPRESSED => {
                    return Err(self.unreadable(format!("its format version is {version}; use a newer Quorate")));
                }
                _ => return Err(self.corrupt("it does not start like a backup object")),
            }
        }
        let Some(mut prefix) = self.buffer.get(..PREFIX_BYTES).filter(|_| self.has_magic) else { return Ok(None) };
        let length = prefix.get_u64();
        if prefix.get_u64() != !length {
            return Err(self.corrupt("a frame's length is invalid"));
        }
        if (self.buffer.len() as u64) < length.saturating_add((PREFIX_BYTES + HASH_BYTES) as u64) {
            return Ok(None);
        }
        self.buffer.advance(PREFIX_BYTES);
        let content = self.buffer.split_to(length as usize).freeze();
        self.hash = chain(&self.hash, &content);
        if self.buffer.split_to(HASH_BYTES)[..] != self.hash {
            return Err(self.corrupt("its SHA-256 hash does not match"));
        }
        Ok(Some(content))
    }

    fn corrupt(&self, reason: impl ToString) -> BackupError {
        BackupError::corrupt(&self.name, reason)
    }

    fn unreadable(&self, reason: String) -> BackupError {
        BackupError::Unreadable { object: self.name.clone(), reason }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_crypto::MasterKey;
    use std::assert_matches;

    fn keyring(byte: u8) -> Keyring {
        Keyring::new(MasterKey::parse(format!("{byte:02x}").repeat(32).as_bytes()).unwrap())
    }

    fn object(keyring: Option<&Keyring>) -> Vec<u8> {
        let mut writer = FrameWriter::new("name", keyring, false).unwrap();
        writer.push(b"first").unwrap();
        let start = writer.take();
        writer.push(b"second").unwrap();
        [start, writer.finish().unwrap()].concat()
    }

    fn read(name: &str, keyring: Option<&Keyring>, object: &[u8]) -> Result<Vec<Bytes>> {
        FrameReader::new(name.into(), keyring, object).push(object, true)
    }

    #[test]
    fn frames_survive_any_chunking() {
        for keyring in [None, Some(keyring(1))] {
            let object = object(keyring.as_ref());
            for split in 0..object.len() {
                let mut reader = FrameReader::new("name".into(), keyring.as_ref(), &object);
                let mut frames = reader.push(&object[..split], false).unwrap();
                frames.extend(reader.push(&object[split..], true).unwrap());
                assert_eq!(frames, ["first", "second"]);
            }
        }
    }

    #[test]
    fn frames_are_compressed_before_they_are_encrypted() {
        let keyring = keyring(1);
        let mut writer = FrameWriter::new("name", Some(&keyring), true).unwrap();
        writer.push(&[7; 100_000]).unwrap();
        let object = writer.finish().unwrap();
        assert!(object.len() < 1000);
        assert_eq!(crate::format::unseal("name", Some(&keyring), &object).unwrap(), [&[7; 100_000][..]]);
    }

    #[test]
    fn every_change_is_detected() {
        for keyring in [None, Some(keyring(1))] {
            let (keyring, object) = (keyring.as_ref(), object(keyring.as_ref()));
            assert!(read("other", keyring, &object).is_err());
            assert!(read("name", keyring, &[&object[..], b"x"].concat()).is_err());
            for offset in 0..object.len() {
                let mut changed = object.clone();
                changed[offset] ^= 1;
                assert!(read("name", keyring, &changed).is_err(), "flip at {offset}");
                assert!(read("name", keyring, &object[..offset]).is_err(), "cut at {offset}");
            }
        }
    }

    #[test]
    fn a_wrong_or_missing_key_is_not_corruption() {
        let object = object(Some(&keyring(1)));
        for keyring in [None, Some(keyring(2))] {
            assert_matches!(read("name", keyring.as_ref(), &object), Err(BackupError::Unreadable { .. }));
        }
    }
}
