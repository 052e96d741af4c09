//! Small checksummed files that are replaced atomically.

use crate::common::error::{Context, Error};
use prost::Message;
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
    // A valid file has only a few lines, so cap the read.
    Ok(read_bytes(disk, path, 1 << 20)?.map(|text| String::from_utf8_lossy(&text).into_owned()))
}

/// Reads what [`write_message`] wrote. Returns `None` if the file does not exist.
pub(crate) fn read_message<M: Message + Default>(
    disk: &dyn Disk,
    path: &Path,
    format: &str,
) -> Result<Option<M>, Error> {
    let Some(bytes) = read_bytes(disk, path, 256 << 20)? else { return Ok(None) };
    let checked = bytes.split_last_chunk().filter(|(body, crc)| crc32c::crc32c(body) == u32::from_le_bytes(**crc));
    let encoded = checked.and_then(|(body, _)| body.strip_prefix(format.as_bytes())?.strip_prefix(b"\n"));
    let message = encoded.and_then(|encoded| M::decode(encoded).ok());
    Ok(Some(message.ok_or("the file is corrupt, or a later version wrote it").context(path.display())?))
}

/// Atomically writes a line with `format`, the message, and a checksum of both.
pub(crate) fn write_message(
    disk: &dyn Disk,
    dir: &Path,
    path: &Path,
    format: &str,
    message: &impl Message,
) -> Result<(), Error> {
    let mut bytes = [format.as_bytes(), b"\n", &message.encode_to_vec()].concat();
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    replace(disk, dir, path, &bytes)
}

fn read_bytes(disk: &dyn Disk, path: &Path, bytes_max: usize) -> Result<Option<Vec<u8>>, Error> {
    let file = match disk.open_read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.context(path.display())?,
    };
    let length = file.len().context(path.display())?;
    let mut text = vec![0; usize::try_from(length).unwrap_or(usize::MAX).min(bytes_max)];
    let read = file.read_at(0, &mut text).context(path.display())?;
    text.truncate(read);
    Ok(Some(text))
}

/// Replaces a file in place, without syncing it.
pub(crate) fn overwrite(disk: &dyn Disk, path: &Path, content: &[u8]) -> io::Result<Arc<dyn DiskFile>> {
    disk.remove(path).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    let file = disk.create(path)?;
    file.write_at(0, content)?;
    Ok(file)
}

/// Replaces a file atomically: writes and syncs a temporary file, renames it, and syncs the directory.
pub(crate) fn write_text(disk: &dyn Disk, dir: &Path, path: &Path, text: &str) -> Result<(), Error> {
    replace(disk, dir, path, text.as_bytes())
}

fn replace(disk: &dyn Disk, dir: &Path, path: &Path, content: &[u8]) -> Result<(), Error> {
    let temporary: PathBuf = path.with_extension("new");
    let attempt = || {
        overwrite(disk, &temporary, content)?.sync_data()?;
        disk.rename(&temporary, path)?;
        disk.sync_dir(dir)
    };
    Ok(attempt().context(path.display())?)
}

/// Removes a file and syncs its directory.
pub(crate) fn remove_file(disk: &dyn Disk, dir: &Path, path: &Path) -> Result<(), Error> {
    Ok(disk.remove(path).and_then(|()| disk.sync_dir(dir)).context(path.display())?)
}
