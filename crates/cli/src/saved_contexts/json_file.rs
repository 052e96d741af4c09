//! Reads and writes the small JSON files in which the CLI keeps settings.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::CliError;
use crate::input;

const BYTES_MAX: usize = 1 << 20;

/// Reads a file in UTF-8, or in UTF-16 with a byte order mark.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<T, CliError> {
    let invalid = |cause: String| CliError::failed(format!("cannot read {}: {cause}", path.display()));
    let text = input::text_file(path, BYTES_MAX).map_err(invalid)?;
    serde_json::from_str(&text).map_err(|error| match error.to_string() {
        // This message quotes the value, which may be a password.
        message if message.starts_with("invalid type") => {
            invalid(format!("the value at line {} column {} has the wrong type", error.line(), error.column()))
        }
        message if error.is_data() => invalid(message),
        message => invalid(format!("it is not valid JSON: {message}")),
    })
}

/// Creates or replaces a file atomically and durably. Only its owner can read it. A symbolic link to it is kept.
pub fn write(path: &Path, value: &impl Serialize) -> Result<(), CliError> {
    let replace = || -> io::Result<()> {
        let mut bytes = serde_json::to_vec_pretty(value)?;
        bytes.push(b'\n');
        if bytes.len() > BYTES_MAX {
            return Err(io::Error::other(format!("it would be larger than {BYTES_MAX} bytes")));
        }
        replace_file(path, &bytes)
    };
    replace().map_err(|error| CliError::failed(format!("cannot write {}: {error}", path.display())))
}

/// Like [`write()`], for any contents. The file keeps its owner, and a new one gets that of its directory.
pub fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let target = path.canonicalize().or_else(|_| std::path::absolute(path))?;
    let directory = target.parent().unwrap_or(Path::new("/"));
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    quorate_os::files::copy_owner(if target.exists() { &target } else { directory }, file.as_file());
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    file.persist(&target)?;
    File::open(directory)?.sync_all()
}

/// Creates a directory that only its owner can enter, if it is missing, and locks it until the result is dropped.
pub fn lock_directory(path: &Path) -> Result<File, CliError> {
    use std::os::unix::fs::DirBuilderExt as _;
    let opened = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path).and_then(|()| File::open(path));
    let directory = opened.map_err(|error| CliError::failed(format!("cannot create {}: {error}", path.display())))?;
    // Some network file systems cannot lock directories. Each file is still replaced atomically there.
    let _ = directory.lock();
    Ok(directory)
}
