//! Writes certificate and key files durably.

use crate::platform::{copy_access, sync_parent, writing_with_mode};
use crate::{Error, files, pem};
use rustls::pki_types::CertificateDer;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

const CERTIFICATE_MODE: u32 = 0o644;
const KEY_MODE: u32 = 0o600;

/// A file that is about to be written.
pub(super) struct PemFile {
    path: PathBuf,
    text: String,
    mode: u32,
}

impl PemFile {
    pub fn certificates(path: PathBuf, certificates: &[CertificateDer<'_>]) -> Self {
        Self { path, text: pem::encode_certificates(certificates), mode: CERTIFICATE_MODE }
    }

    pub fn key(path: PathBuf, text: String) -> Self {
        Self { path, text, mode: KEY_MODE }
    }
}

/// Whether the path is taken, even by a dangling symlink.
pub(super) fn exists(path: &Path) -> Result<bool, Error> {
    match fs::symlink_metadata(path) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(Error::file(path, error)),
    }
}

/// Makes concurrent operations on a directory wait until the result is dropped.
pub(super) fn lock(directory: &Path) -> Result<File, Error> {
    let file = File::open(directory).map_err(|error| Error::file(directory, error))?;
    // Some network file systems cannot lock directories. Files are still never overwritten or half replaced there.
    let _ = file.lock();
    Ok(file)
}

/// Creates all the files or, on an error, none. Never overwrites.
pub(super) fn create(new: &[PemFile]) -> Result<(), Error> {
    let mut created = Cleanup::default();
    for PemFile { path, text, mode } in new {
        let written = created.create(path, *mode).and_then(|file| write(file, text)).and_then(|()| sync_parent(path));
        written.map_err(|error| Error::file(path, error))?;
    }
    created.keep();
    Ok(())
}

/// Replaces each file atomically, keeping its owner and mode and any symlink to it. All are written before the first
/// rename.
pub(super) fn replace(new: &[PemFile]) -> Result<(), Error> {
    let mut staged = Cleanup::default();
    let mut renames = Vec::new();
    for (index, PemFile { path, text, .. }) in new.iter().enumerate() {
        let old = files::read(path)?;
        if pem::private_key(&old).is_ok() || String::from_utf8_lossy(&old).contains("PRIVATE KEY-----") {
            return Err(Error::file(
                path,
                "it also holds a private key, which renewal would drop; move that to a .key file",
            ));
        }
        let mut stage = || {
            let target = fs::canonicalize(path)?;
            let temporary = target.with_file_name(format!(".renew-{}-{index}.tmp", std::process::id()));
            let old = fs::metadata(&target)?;
            let file = staged.create(&temporary, KEY_MODE)?;
            copy_access(&old, &file)?;
            write(file, text).map(|()| (temporary, target))
        };
        renames.push(stage().map_err(|error| Error::file(path, format!("cannot write its replacement: {error}")))?);
    }
    for (temporary, target) in renames {
        fs::rename(temporary, &target)
            .and_then(|()| sync_parent(&target))
            .map_err(|error| Error::file(&target, error))?;
    }
    staged.keep();
    Ok(())
}

fn write(mut file: File, text: &str) -> io::Result<()> {
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// Removes the files that it created when it is dropped, unless they are kept.
#[derive(Default)]
struct Cleanup(Vec<PathBuf>);

impl Cleanup {
    fn create(&mut self, path: &Path, mode: u32) -> io::Result<File> {
        let file = writing_with_mode(mode).create_new(true).open(path)?;
        self.0.push(path.to_owned());
        Ok(file)
    }

    fn keep(mut self) {
        self.0.clear();
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        for path in &self.0 {
            // The error that led here is the one to report.
            let _ = fs::remove_file(path);
        }
    }
}
