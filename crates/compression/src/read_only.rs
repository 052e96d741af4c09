//! Replaces zstd in a build without a C compiler. It compresses nothing, but data that another build wrote stays
//! readable.

use ruzstd::decoding::errors::FrameDecoderError;
use ruzstd::decoding::{self, FrameDecoder};
use std::io;
use std::sync::{Mutex, PoisonError};

/// What many small buffers have in common.
pub struct Dictionary {
    content: Vec<u8>,
    decoder: Mutex<FrameDecoder>,
}

impl Dictionary {
    /// Returns `None` unless `content` is a trained dictionary.
    pub fn new(content: Vec<u8>, _level: i32) -> Option<Self> {
        let mut decoder = FrameDecoder::new();
        decoder.add_dict(decoding::Dictionary::decode_dict(&content).ok()?).ok()?;
        Some(Self { content, decoder: Mutex::new(decoder) })
    }

    /// Returns `None` in this build.
    pub fn train(_samples: &[u8], _sizes: &[usize], _bytes_max: usize, _level: i32) -> Option<Self> {
        None
    }

    /// The bytes that it was made from.
    pub fn content(&self) -> &[u8] {
        &self.content
    }

    /// Returns `None` in this build.
    pub fn compress(&self, _header: &[u8], _plain: &[u8]) -> Option<Vec<u8>> {
        None
    }

    /// Does nothing in this build.
    pub fn shrink(&mut self) {}
}

/// Returns `None` in this build, so the caller keeps `plain`.
pub fn compress(_header: &[u8], _plain: &[u8], _level: i32) -> Option<Vec<u8>> {
    None
}

/// The uncompressed size that a frame declares.
pub fn plain_bytes(frame: &[u8]) -> Option<usize> {
    let mut decoder = FrameDecoder::new();
    match decoder.init(frame) {
        Ok(()) | Err(FrameDecoderError::DictNotProvided { .. }) => decoder.content_size().try_into().ok(),
        Err(_) => None,
    }
}

/// Decompresses a frame that must have `expected_bytes` of content.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`] if the frame is invalid, has another size, or needs another dictionary.
pub fn decompress(frame: &[u8], expected_bytes: usize, dictionary: Option<&Dictionary>) -> io::Result<Vec<u8>> {
    let wrong_length = || io::Error::new(io::ErrorKind::InvalidData, "its length is wrong");
    if plain_bytes(frame) != Some(expected_bytes) {
        return Err(wrong_length());
    }
    let mut plain = vec![0; expected_bytes];
    let read = match dictionary {
        // Each frame resets the decoder.
        Some(it) => it.decoder.lock().unwrap_or_else(PoisonError::into_inner).decode_all(frame, &mut plain),
        None => FrameDecoder::new().decode_all(frame, &mut plain),
    };
    let bytes = read.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    if bytes == expected_bytes { Ok(plain) } else { Err(wrong_length()) }
}

#[cfg(all(test, feature = "zstd"))]
mod tests {
    use super::*;
    use crate::libzstd;

    #[test]
    fn reads_what_zstd_writes() {
        let sample =
            |n: usize| format!(r#"{{"kind":"Pod","name":"web-{n}","image":"registry/app:{}"}}"#, n % 7).repeat(3);
        let samples: Vec<String> = (0..2000).map(sample).collect();
        let all = samples.concat().into_bytes();
        for level in [-1, 1, 3] {
            let frame = libzstd::compress(&[], &all, level).unwrap();
            assert_eq!(decompress(&frame, all.len(), None).unwrap(), all);
            assert!(decompress(&frame[..frame.len() - 1], all.len(), None).is_err());
        }
        let sizes: Vec<usize> = samples.iter().map(String::len).collect();
        let trained = libzstd::Dictionary::train(&all, &sizes, 4096, 3).unwrap();
        let dictionary = Dictionary::new(trained.content().to_vec(), 3).unwrap();
        for plain in samples.iter().step_by(50).map(String::as_bytes).chain([&all[..]]) {
            let frame = trained.compress(&[], plain).unwrap();
            assert_eq!(decompress(&frame, plain.len(), Some(&dictionary)).unwrap(), plain);
            assert!(decompress(&frame, plain.len(), None).is_err());
        }
    }
}
