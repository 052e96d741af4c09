//! A copy-on-write redb backend. Reads come from a file, and writes go to memory, so the file never changes.

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

const PAGE_BYTES: u64 = 4096;

/// The limit on pages in memory. Crash recovery writes little: a few repairs and its allocation state.
const PAGES_MAX: usize = (256 << 20) / PAGE_BYTES as usize;

/// A read-only file and the pages written over it.
#[derive(Debug)]
pub(super) struct Overlay {
    file: File,
    written: Mutex<Written>,
}

#[derive(Debug)]
struct Written {
    pages: BTreeMap<u64, Box<[u8; PAGE_BYTES as usize]>>,
    len: u64,
    /// The length of the file's visible prefix, which `set_len` may have reduced.
    file_len: u64,
}

impl Overlay {
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let len = file.metadata()?.len();
        Ok(Self { file, written: Mutex::new(Written { pages: BTreeMap::new(), len, file_len: len }) })
    }

    /// Returns the current content of a page, padded with zeros past the end of the file.
    fn page(&self, written: &Written, number: u64) -> io::Result<Box<[u8; PAGE_BYTES as usize]>> {
        if let Some(page) = written.pages.get(&number) {
            return Ok(page.clone());
        }
        let mut page = Box::new([0; PAGE_BYTES as usize]);
        let start = number * PAGE_BYTES;
        let available = written.file_len.saturating_sub(start).min(PAGE_BYTES) as usize;
        self.file.read_exact_at(&mut page[..available], start)?;
        Ok(page)
    }
}

impl StorageBackend for Overlay {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.written.lock().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let written = self.written.lock();
        if offset + out.len() as u64 > written.len {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        if written.pages.is_empty() && offset + out.len() as u64 <= written.file_len {
            return Ok(self.file.read_exact_at(out, offset)?);
        }
        let mut done = 0;
        while done < out.len() {
            let at = offset + done as u64;
            let page = self.page(&written, at / PAGE_BYTES)?;
            let from = (at % PAGE_BYTES) as usize;
            let part = (PAGE_BYTES as usize - from).min(out.len() - done);
            out[done..done + part].copy_from_slice(&page[from..from + part]);
            done += part;
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut written = self.written.lock();
        if len < written.len {
            // Truncated data must not reappear if the file grows again.
            written.pages.split_off(&len.div_ceil(PAGE_BYTES));
            written.file_len = written.file_len.min(len);
            if let Some(page) = written.pages.get_mut(&(len / PAGE_BYTES)) {
                page[(len % PAGE_BYTES) as usize..].fill(0);
            }
        }
        written.len = len;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut written = self.written.lock();
        let mut done = 0;
        while done < data.len() {
            let at = offset + done as u64;
            let mut page = self.page(&written, at / PAGE_BYTES)?;
            let from = (at % PAGE_BYTES) as usize;
            let part = (PAGE_BYTES as usize - from).min(data.len() - done);
            page[from..from + part].copy_from_slice(&data[done..done + part]);
            written.pages.insert(at / PAGE_BYTES, page);
            done += part;
        }
        if written.pages.len() > PAGES_MAX {
            let advice = "crash recovery does not fit in memory; start the member once so that it recovers on disk";
            return Err(io::Error::other(advice).into());
        }
        written.len = written.len.max(offset + data.len() as u64);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_visible_and_leave_the_file_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let content: Vec<u8> = (0..10_000_u32).map(|i| i as u8).collect();
        std::fs::write(&path, &content).unwrap();
        let overlay = Overlay::open(&path).unwrap();
        let read = |at: u64, bytes: usize| {
            let mut out = vec![0; bytes];
            overlay.read(at, &mut out).map(|()| out)
        };
        assert_eq!(read(0, 10_000).unwrap(), content);
        overlay.write(4090, b"over the edge").unwrap();
        assert_eq!(read(4090, 13).unwrap(), b"over the edge");
        assert_eq!(read(4080, 10).unwrap(), content[4080..4090]);
        assert_eq!(read(4103, 100).unwrap(), content[4103..4203]);
        overlay.set_len(9000).unwrap();
        assert!(read(8999, 2).is_err());
        overlay.set_len(20_000).unwrap();
        assert_eq!(read(8999, 3).unwrap(), [content[8999], 0, 0]);
        assert_eq!(std::fs::read(&path).unwrap(), content);
    }
}
