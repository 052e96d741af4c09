//! Reads an encrypted snapshot file at any offset, so that its plaintext never has to be written to disk.

use super::SNAPSHOT_CONTEXT;
use parking_lot::Mutex;
use quorate_crypto::{CHUNK_BYTES, HEADER_BYTES, Keyring, STORED_CHUNK_BYTES, StreamKey, is_encrypted};
use quorate_wal::DiskFile;
use std::io;
use std::sync::Arc;

/// Returns a read-only view of the plaintext if `file` is encrypted, and otherwise `file` itself.
pub(super) fn decrypted(file: Arc<dyn DiskFile>, keyring: Option<&Keyring>) -> io::Result<Arc<dyn DiskFile>> {
    let mut header = [0; HEADER_BYTES];
    let header_bytes = file.read_at(0, &mut header)?;
    if !is_encrypted(&header) {
        return Ok(file);
    }
    let key = StreamKey::from_header(&header[..header_bytes], keyring, SNAPSHOT_CONTEXT).map_err(io::Error::other)?;
    let length = StreamKey::plaintext_bytes(file.len()?).map_err(io::Error::other)?;
    let file = DecryptedFile { file, key, length, cached: Mutex::default() };
    // Only the last chunk shows that the file is not truncated.
    file.load(length / CHUNK_BYTES as u64, &mut file.cached.lock())?;
    Ok(Arc::new(file))
}

struct DecryptedFile {
    file: Arc<dyn DiskFile>,
    key: StreamKey,
    /// The length of the plaintext.
    length: u64,
    /// The last chunk read. Reads are mostly sequential.
    cached: Mutex<Chunk>,
}

#[derive(Default)]
struct Chunk {
    index: Option<u64>,
    plaintext: Vec<u8>,
}

impl DecryptedFile {
    fn load(&self, index: u64, chunk: &mut Chunk) -> io::Result<()> {
        if chunk.index != Some(index) {
            *chunk = Chunk::default();
            let mut stored = vec![0; STORED_CHUNK_BYTES];
            let read = self.file.read_at(HEADER_BYTES as u64 + index * STORED_CHUNK_BYTES as u64, &mut stored)?;
            self.key.open_chunk(index, &stored[..read], &mut chunk.plaintext).map_err(io::Error::other)?;
            chunk.index = Some(index);
        }
        Ok(())
    }
}

impl DiskFile for DecryptedFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let wanted = self.length.saturating_sub(offset).min(buf.len() as u64) as usize;
        let (mut chunk, mut filled) = (self.cached.lock(), 0);
        while filled < wanted {
            let at = offset + filled as u64;
            self.load(at / CHUNK_BYTES as u64, &mut chunk)?;
            let available = chunk.plaintext.get((at % CHUNK_BYTES as u64) as usize..).filter(|rest| !rest.is_empty());
            let available = available.ok_or(io::ErrorKind::UnexpectedEof)?;
            let count = available.len().min(wanted - filled);
            buf[filled..filled + count].copy_from_slice(&available[..count]);
            filled += count;
        }
        Ok(filled)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.length)
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
}
