//! Small checksummed text files that are replaced atomically.

use crate::Error;
use crate::common::error::Context;
use quorate_wal::{Disk, DiskFile};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Appends a checksum line.
pub(crate) fn with_checksum(mut text: String) -> String {
    let crc = crc32c::crc32c(text.as_bytes());
    text.push_str(&format!("crc32c {crc:08x}\n"));
    text
}

/// Returns the text before the checksum line, or `None` if the checksum is missing or wrong.
pub(crate) fn verify_checksum(text: &str) -> Option<&str> {
    let (body, crc) = text.rsplit_once("crc32c ")?;
    (u32::from_str_radix(crc.trim_end(), 16) == Ok(crc32c::crc32c(body.as_bytes()))).then_some(body)
}

/// Reads a small text file. Returns `None` if it does not exist.
pub(crate) fn read_text(disk: &dyn Disk, path: &Path) -> Result<Option<String>, Error> {
    let file = match disk.open_read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.context(path.display())?,
    };
    let length = file.len().context(path.display())?;
    // A valid file has only a few lines, so cap the read.
    let mut text = vec![0; usize::try_from(length).unwrap_or(usize::MAX).min(1 << 20)];
    let read = file.read_at(0, &mut text).context(path.display())?;
    text.truncate(read);
    Ok(Some(String::from_utf8_lossy(&text).into_owned()))
}

/// Replaces a file in place, without syncing it.
pub(crate) fn overwrite(disk: &dyn Disk, path: &Path, text: &str) -> io::Result<Arc<dyn DiskFile>> {
    disk.remove(path).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    let file = disk.create(path)?;
    file.write_at(0, text.as_bytes())?;
    Ok(file)
}

/// Replaces a file atomically: writes and syncs a temporary file, renames it, and syncs the directory.
pub(crate) fn write_text(disk: &dyn Disk, dir: &Path, path: &Path, text: &str) -> Result<(), Error> {
    let temporary: PathBuf = path.with_extension("new");
    let attempt = || {
        overwrite(disk, &temporary, text)?.sync_data()?;
        disk.rename(&temporary, path)?;
        disk.sync_dir(dir)
    };
    Ok(attempt().context(path.display())?)
}

/// Removes a file and syncs its directory.
pub(crate) fn remove_file(disk: &dyn Disk, dir: &Path, path: &Path) -> Result<(), Error> {
    Ok(disk.remove(path).and_then(|()| disk.sync_dir(dir)).context(path.display())?)
}
