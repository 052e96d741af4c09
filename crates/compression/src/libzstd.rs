//! Compresses and decompresses with the zstd library.
//!
//! A zstd context costs more to create than a small buffer costs to compress, so each thread keeps one pair of them.

use std::cell::RefCell;
use std::io::{self, Cursor};
use std::sync::OnceLock;
use zstd::zstd_safe::{self, CCtx, CDict, DCtx, DDict};

/// A buffer stays uncompressed unless that saves this fraction of it.
const SAVED_FRACTION_MIN: usize = 8;

thread_local! {
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// What many small buffers have in common.
pub struct Dictionary {
    content: Vec<u8>,
    level: i32,
    for_reading: DDict<'static>,
    /// Several times the size of the content, so only a dictionary that is used for writing has it.
    for_writing: OnceLock<Option<CDict<'static>>>,
}

impl Dictionary {
    /// A dictionary that compresses at zstd's `level`. Returns `None` if zstd rejects the content.
    pub fn new(content: Vec<u8>, level: i32) -> Option<Self> {
        Some(Self { for_reading: DDict::try_create(&content)?, content, level, for_writing: OnceLock::new() })
    }

    /// Trains a dictionary of at most `bytes_max` on concatenated samples of these `sizes`. Returns `None` if they are
    /// too few, or have nothing in common.
    pub fn train(samples: &[u8], sizes: &[usize], bytes_max: usize, level: i32) -> Option<Self> {
        Self::new(zstd::dict::from_continuous(samples, sizes, bytes_max).ok()?, level)
    }

    /// The bytes that it was made from.
    pub fn content(&self) -> &[u8] {
        &self.content
    }

    /// As [`compress`], with this dictionary.
    pub fn compress(&self, header: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
        let prepared = self.for_writing.get_or_init(|| CDict::try_create(&self.content, self.level)).as_ref()?;
        compress_with(header, plain, |context, out| context.compress_using_cdict(out, plain, prepared))
    }

    /// Frees the memory that only compressing needs, until the next call to [`Self::compress`].
    pub fn shrink(&mut self) {
        self.for_writing.take();
    }
}

/// Returns `header` followed by the frame, unless that saves less than an eighth of `plain`.
pub fn compress(header: &[u8], plain: &[u8], level: i32) -> Option<Vec<u8>> {
    compress_with(header, plain, |context, out| context.compress(out, plain, level))
}

fn compress_with(
    header: &[u8],
    plain: &[u8],
    write_frame: impl FnOnce(&mut CCtx<'static>, &mut Cursor<Vec<u8>>) -> zstd_safe::SafeResult,
) -> Option<Vec<u8>> {
    let mut out = Cursor::new(Vec::with_capacity(header.len() + zstd_safe::compress_bound(plain.len())));
    out.get_mut().extend_from_slice(header);
    out.set_position(header.len() as u64);
    COMPRESSOR.with_borrow_mut(|context| write_frame(context, &mut out)).ok()?;
    Some(out.into_inner()).filter(|out| out.len() <= plain.len() - plain.len() / SAVED_FRACTION_MIN)
}

/// The uncompressed size that a frame declares.
pub fn plain_bytes(frame: &[u8]) -> Option<usize> {
    zstd_safe::get_frame_content_size(frame).ok()??.try_into().ok()
}

/// Decompresses a frame that must have `expected_bytes` of content. It never allocates more than that.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`] if the frame is invalid, has another size, or needs another dictionary.
pub fn decompress(frame: &[u8], expected_bytes: usize, dictionary: Option<&Dictionary>) -> io::Result<Vec<u8>> {
    let invalid = |reason: &str| io::Error::new(io::ErrorKind::InvalidData, reason);
    if plain_bytes(frame) != Some(expected_bytes) {
        return Err(invalid("its length is wrong"));
    }
    let mut plain = Vec::with_capacity(expected_bytes);
    let read = DECOMPRESSOR.with_borrow_mut(|context| match dictionary {
        Some(dictionary) => context.decompress_using_ddict(&mut plain, frame, &dictionary.for_reading),
        None => context.decompress(&mut plain, frame),
    });
    read.map_err(|code| invalid(zstd_safe::get_error_name(code)))?;
    Ok(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_opens_only_whole_at_its_size_and_with_its_dictionary() {
        let plain: Vec<u8> = (0..=255).collect();
        assert_eq!(compress(b"head", &plain, 1), None);
        let dictionary = Dictionary::new(plain.clone(), 1).unwrap();
        let stored = dictionary.compress(b"head", &plain).unwrap();
        let frame = stored.strip_prefix(b"head").unwrap();
        assert_eq!(decompress(frame, 256, Some(&dictionary)).unwrap(), plain);
        assert!(decompress(frame, 255, Some(&dictionary)).is_err());
        assert!(decompress(&frame[..frame.len() - 1], 256, Some(&dictionary)).is_err());
        assert!(decompress(frame, 256, None).is_err());
    }
}
