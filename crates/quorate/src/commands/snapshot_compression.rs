//! Decompresses a snapshot that a backup script stored with gzip or zstd, or that k3s or RKE2 stored in a zip archive.
//!
//! The content decides, not the name. Snapshots are read at arbitrary offsets, so the result is a temporary file.

use std::fs::File;
use std::io::{self, Read, Seek as _, Write as _};
use std::os::unix::fs::FileExt as _;

use flate2::read::MultiGzDecoder;
use quorate_cli::output::progress::{Progress, Unit};
use zip::ZipArchive;

const CHUNK_BYTES: usize = 256 << 10;

/// The offsets and signatures of formats that the user must unpack first.
const UNSUPPORTED: &[(u64, &[u8], &str)] = &[
    (0, b"\xfd7zXZ\0", "is compressed with xz; decompress it first"),
    (0, b"BZh", "is compressed with bzip2; decompress it first"),
    (0, b"\x04\x22\x4d\x18", "is compressed with lz4; decompress it first"),
    (257, b"ustar", "is a tar archive; extract the snapshot from it first"),
];

/// Returns `None` if the file is not compressed. An error is a predicate of the file, such as "is a tar archive".
pub(super) async fn decompress(mut file: &File) -> Result<Option<File>, String> {
    file.rewind().map_err(|error| format!("cannot be read: {error}"))?;
    let starts_with = |signature: &[u8]| has_signature(file, 0, signature);
    // pzstd starts with a skippable frame.
    let is_zstd = starts_with(b"\x28\xb5\x2f\xfd") || starts_with(b"\x50\x2a\x4d\x18");
    let plain = if starts_with(b"\x1f\x8b") {
        Some(unpack(MultiGzDecoder::new(file), "gzip").await?)
    } else if is_zstd {
        Some(unpack(zstd::Decoder::new(file).map_err(|error| damaged("zstd", &error))?, "zstd").await?)
    } else if starts_with(b"PK\x03\x04") {
        let mut archive = ZipArchive::new(file).map_err(|error| damaged("zip", &error))?;
        let index = only_file(&archive)?;
        Some(unpack(archive.by_index(index).map_err(|error| damaged("zip", &error))?, "zip").await?)
    } else {
        None
    };
    let content = plain.as_ref().unwrap_or(file);
    match UNSUPPORTED.iter().find(|(offset, signature, _)| has_signature(content, *offset, signature)) {
        Some((_, _, message)) => Err((*message).to_owned()),
        None => Ok(plain),
    }
}

fn has_signature(file: &File, offset: u64, signature: &[u8]) -> bool {
    let mut found = vec![0; signature.len()];
    file.read_exact_at(&mut found, offset).is_ok() && found == signature
}

fn damaged(format: &str, error: &dyn std::error::Error) -> String {
    format!("cannot be decompressed as {format}: {error}")
}

/// The index of the archive's file, ignoring directories and the metadata that macOS adds.
fn only_file(archive: &ZipArchive<&File>) -> Result<usize, String> {
    let mut files = Vec::new();
    for (index, name) in archive.file_names().enumerate() {
        let name = name.map_err(|error| damaged("zip", &error))?;
        if !name.ends_with('/') && !name.starts_with("__MACOSX/") {
            files.push(index);
        }
    }
    match files[..] {
        [index] => Ok(index),
        _ => Err(format!("is a zip archive with {} files; extract the snapshot from it first", files.len())),
    }
}

async fn unpack(mut decoder: impl Read, format: &str) -> Result<File, String> {
    let no_space = |error: io::Error| {
        format!("cannot be decompressed into a temporary file: {error}; set TMPDIR to a directory with free space")
    };
    let mut plain = tempfile::tempfile().map_err(no_space)?;
    let progress = Progress::new("decompressing", Unit::Bytes);
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut written = 0;
    loop {
        let count = decoder.read(&mut chunk).map_err(|error| damaged(format, &error))?;
        if count == 0 {
            plain.rewind().map_err(no_space)?;
            return Ok(plain);
        }
        plain.write_all(&chunk[..count]).map_err(no_space)?;
        written += count as u64;
        progress.update(written, 0);
        // Lets a caller that handles signals see them.
        tokio::task::yield_now().await;
    }
}
