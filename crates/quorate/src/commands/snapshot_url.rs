//! Lets the snapshot commands take an object store URL or a compressed file in place of a plain file.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use quorate_backup::{BackupUrl, Location};
use quorate_cli::error::CliError;
use quorate_cli::go_compat;
use quorate_cli::output::progress::{Progress, Unit};
use quorate_server::offline::check_etcd_database;

use super::snapshot_compression::decompress;

/// Where a snapshot is stored.
pub(super) enum Storage {
    File(PathBuf),
    Object(Location),
}

impl Storage {
    pub(super) fn parse(argument: PathBuf) -> Result<Self, CliError> {
        let Some(text) = argument.to_str().filter(|text| BackupUrl::is_url(text)) else {
            return Ok(Self::File(argument));
        };
        let url: BackupUrl = text.parse().map_err(CliError::usage)?;
        if text.ends_with('/') || text.matches('/').count() < 3 {
            return Err(CliError::usage(format!("the URL must name an object, such as {url}/snapshot.db")));
        }
        Ok(match url.local_path() {
            Some(path) => Self::File(path.to_owned()),
            None => Self::Object(Location::open(&url).map_err(CliError::failed)?),
        })
    }
}

/// Creates the parent directories of a `file://` URL, which an object store would not need.
pub(super) fn create_parents(argument: &Path, path: &Path) -> Result<(), String> {
    let Some(parent) = path.parent().filter(|_| argument != path) else { return Ok(()) };
    std::fs::create_dir_all(parent).map_err(|error| format!("could not create {} ({error})", parent.display()))
}

/// A snapshot that can be read as a file.
pub(super) struct LocalSnapshot {
    pub path: PathBuf,
    /// The URL or compressed file, and its copy in a file without a name, which disappears however the process ends.
    copy: Option<(String, File)>,
}

impl LocalSnapshot {
    /// As [`Self::open`], for a restore. Fails for the database of an etcd whose last writes are only in its log.
    pub(super) async fn open_complete(argument: PathBuf) -> Result<Self, CliError> {
        let file = Self::open(argument).await?;
        if file.copy.is_none() {
            // The log is beside the target of a link.
            let path = std::fs::canonicalize(&file.path).map_err(CliError::failed)?;
            check_etcd_database(&path).map_err(CliError::failed)?;
        }
        Ok(file)
    }

    /// Downloads and decompresses the snapshot as needed. Reports a missing file with etcdutl's message.
    pub(super) async fn open(argument: PathBuf) -> Result<Self, CliError> {
        let location = match Storage::parse(argument)? {
            Storage::Object(location) => location,
            Storage::File(path) if path == Path::new("-") => return Self::spool("standard input", io::stdin()).await,
            Storage::File(path) => {
                let missing =
                    |error| CliError::failed(format!("stat {}: {}", path.display(), go_compat::os_error(&error)));
                let kind = std::fs::metadata(&path).map_err(missing)?.file_type();
                if kind.is_fifo() {
                    return Self::spool(&path.to_string_lossy(), File::open(&path).map_err(missing)?).await;
                }
                // The caller reports a file that it cannot open.
                if kind.is_file()
                    && let Ok(file) = File::open(&path)
                {
                    let name = path.display().to_string();
                    if let Some(plain) = Self::decompress(&name, &file).await? {
                        return Ok(Self::from_copy(name, plain));
                    }
                }
                return Ok(Self { path, copy: None });
            }
        };
        let mut file = tempfile::tempfile()
            .map_err(|error| CliError::failed(format!("cannot create a temporary file: {error}; set TMPDIR")))?;
        let progress = Progress::new("downloading", Unit::Bytes);
        location.download(&mut file, |done, total| progress.update(done, total)).await.map_err(CliError::failed)?;
        drop(progress);
        let name = location.url().to_string();
        let plain = Self::decompress(&name, &file).await?;
        Ok(Self::from_copy(name, plain.unwrap_or(file)))
    }

    /// Copies a pipe to a file, because snapshots are read at arbitrary offsets.
    async fn spool(name: &str, mut pipe: impl io::Read) -> Result<Self, CliError> {
        let failed = |error| CliError::failed(format!("cannot copy {name} to a temporary file: {error}; set TMPDIR"));
        let mut file = tempfile::tempfile().map_err(failed)?;
        io::copy(&mut pipe, &mut file).map_err(failed)?;
        let plain = Self::decompress(name, &file).await?;
        Ok(Self::from_copy(name.to_owned(), plain.unwrap_or(file)))
    }

    async fn decompress(name: &str, file: &File) -> Result<Option<File>, CliError> {
        decompress(file).await.map_err(|problem| CliError::failed(format!("{name} {problem}")))
    }

    fn from_copy(name: String, file: File) -> Self {
        Self { path: Path::new("/dev/fd").join(file.as_raw_fd().to_string()), copy: Some((name, file)) }
    }

    /// Converts an error about the file, naming the original instead of the temporary copy.
    pub(super) fn error(&self, error: impl ToString) -> CliError {
        CliError::failed(match &self.copy {
            Some((name, _)) => error.to_string().replace(&*self.path.to_string_lossy(), name),
            None => error.to_string(),
        })
    }
}
