//! Holds checked records in a temporary file, so that they take no memory and cannot change before they are written.
//!
//! The file has no name, so it disappears however the process ends. Each record is seven little-endian 64-bit numbers,
//! then the key and the value.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Write as _};
use std::os::unix::fs::FileExt as _;

use crate::{Error, Lease, Location, Record};

const BUFFER_BYTES: usize = 256 << 10;

/// Creates a file in `TMPDIR`. If that is unset, prefers `/var/tmp`, because `/tmp` is often in memory.
pub(crate) fn temporary_file() -> Result<File, Error> {
    let on_disk = std::env::var_os("TMPDIR").is_none().then(|| tempfile::tempfile_in("/var/tmp").ok()).flatten();
    on_disk.map_or_else(tempfile::tempfile, Ok).map_err(Error::Temporary)
}

pub(crate) struct SpoolWriter(BufWriter<File>);

impl SpoolWriter {
    pub fn new() -> Result<Self, Error> {
        Ok(SpoolWriter(BufWriter::with_capacity(BUFFER_BYTES, temporary_file()?)))
    }

    pub fn append(&mut self, record: &Record, location: Location) -> Result<(), Error> {
        let (lease_id, ttl_seconds) = record.lease.map_or((0, 0), |lease| (lease.id, lease.ttl_seconds));
        let numbers = [
            record.key.len() as u64,
            record.value.len() as u64,
            lease_id.cast_unsigned(),
            ttl_seconds.cast_unsigned(),
            location.file.into(),
            location.element.into(),
            location.line,
        ];
        [numbers.map(u64::to_le_bytes).as_flattened(), &record.key, &record.value]
            .into_iter()
            .try_for_each(|bytes| self.0.write_all(bytes))
            .map_err(Error::Temporary)
    }

    pub fn finish(self) -> Result<File, Error> {
        self.0.into_inner().map_err(|error| Error::Temporary(error.into_error()))
    }
}

/// The staged records, in the order of the input.
#[derive(Debug)]
pub struct Records<'a>(BufReader<FileAt<'a>>);

impl<'a> Records<'a> {
    pub(crate) fn new(file: &'a File) -> Self {
        Records(BufReader::with_capacity(BUFFER_BYTES, FileAt { file, offset: 0 }))
    }

    fn read(&mut self) -> io::Result<Option<(Record, Location)>> {
        if self.0.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut numbers = [[0; 8]; 7];
        self.0.read_exact(numbers.as_flattened_mut())?;
        let [key_bytes, value_bytes, lease_id, ttl_seconds, file, element, line] = numbers.map(u64::from_le_bytes);
        let mut key = vec![0; key_bytes as usize];
        let mut value = vec![0; value_bytes as usize];
        self.0.read_exact(&mut key)?;
        self.0.read_exact(&mut value)?;
        let lease = (lease_id != 0).then(|| Lease::new(lease_id.cast_signed(), ttl_seconds.cast_signed()));
        Ok(Some((Record { key, value, lease }, Location { file: file as u32, element: element as u32, line })))
    }
}

impl Iterator for Records<'_> {
    type Item = Result<(Record, Location), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().map_err(Error::Temporary).transpose()
    }
}

/// Reads with its own offset, so that iterators are independent.
#[derive(Debug)]
struct FileAt<'a> {
    file: &'a File,
    offset: u64,
}

impl Read for FileAt<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}
