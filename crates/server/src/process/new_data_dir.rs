//! The directories that a restore fills. They must be empty, and are cleaned up unless the restore completes.

use super::data_dir;
use super::owner::{Owner, VOLUME_DIRS};
use crate::config::ServerConfig;
use crate::error::StartError;
use quorate_node::Config;
use quorate_node::env::{Env, OsEnv};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A locked, empty data directory. Dropping it removes what the restore created.
pub(super) struct NewDataDir {
    pub config: Config,
    pub env: Arc<dyn Env>,
    cleanup: CleanupGuard,
    /// Declared last, so that it is held until cleanup is done.
    _lock: Box<dyn Send + Sync>,
}

impl NewDataDir {
    /// `flags` are server flags that set the member's identity and directories.
    pub(super) fn claim(flags: Vec<OsString>) -> Result<Self, StartError> {
        let server = ServerConfig::parse(flags, [])?;
        server.check_bootstrap()?;
        let config = server.node;
        check_empty(&config.data_dir)?;
        if let Some(dir) = config.wal_dir.as_ref().filter(|dir| !is_empty(dir)) {
            return Err(StartError::config(format!("wal-dir {:?} exists and is not empty", dir.display())));
        }
        let dirs =
            [Some(config.data_dir.clone()), config.wal_dir.clone()].into_iter().flatten().map(Dir::new).collect();
        let env: Arc<dyn Env> = Arc::new(OsEnv::new());
        // Lock before reading the input, which may take minutes. Otherwise a service manager could start the member
        // meanwhile, and cleanup would delete its data.
        let _lock = quorate_node::claim(&config, env.as_ref())?;
        if !is_empty(&config.data_dir) {
            return Err(not_empty(&config.data_dir, ""));
        }
        Ok(Self { config, env, cleanup: CleanupGuard { dirs }, _lock })
    }

    /// Completes the restore, and returns the data directory.
    pub(super) fn keep(mut self) -> Result<PathBuf, StartError> {
        data_dir::stage_restored(&self.config.data_dir)?;
        if let Some(owner) = self.cleanup.dirs.iter().find_map(|dir| Owner::of(&dir.path)) {
            self.cleanup.dirs.iter().try_for_each(|dir| owner.take(dir.new.as_ref().unwrap_or(&dir.path)))?;
        }
        self.cleanup.dirs.clear();
        Ok(self.config.data_dir.clone())
    }
}

/// Whether this is a directory that a file system or storage appliance creates in every new volume.
fn belongs_to_volume(entry: &std::fs::DirEntry) -> bool {
    VOLUME_DIRS.iter().any(|name| entry.file_name() == *name)
}

/// Ignores the lock file, which a killed start or restore leaves behind.
fn is_empty(dir: &Path) -> bool {
    match std::fs::read_dir(dir) {
        Ok(mut entries) => {
            entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "LOCK" || belongs_to_volume(&entry)))
        }
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

/// Locking would create the lock file in a directory that no member has used.
fn is_in_use(dir: &Path) -> bool {
    dir.join("LOCK").exists()
        && OsEnv::new().lock_dir(dir).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
}

fn check_empty(data_dir: &Path) -> Result<(), StartError> {
    if is_empty(data_dir) {
        return Ok(());
    }
    let hint = if is_in_use(data_dir) {
        ": a member or another restore is running there; choose another directory"
    } else if data_dir::lacks_identity(data_dir) {
        ": it has data but no IDENTITY file, as after an interrupted restore; to repeat that, empty it first"
    } else if quorate_node::data_dir_id(data_dir, &OsEnv::new()).is_ok_and(|id| id.is_some()) {
        ": it holds a member's data; choose another directory, or move this one aside"
    } else {
        ""
    };
    Err(not_empty(data_dir, hint))
}

/// It begins with etcdutl's message.
fn not_empty(data_dir: &Path, hint: &str) -> StartError {
    StartError::config(format!("data-dir {:?} not empty or could not be read{hint}", data_dir.display()))
}

/// Cleans up its directories when dropped. Clear `dirs` to keep their contents.
pub(super) struct CleanupGuard {
    dirs: Vec<Dir>,
}

impl CleanupGuard {
    /// Guards a directory that the caller has just created.
    pub(super) fn for_created(path: PathBuf) -> Self {
        Self { dirs: vec![Dir { new: Some(path.clone()), path }] }
    }
}

struct Dir {
    path: PathBuf,
    /// The topmost ancestor, or the directory itself, that did not exist beforehand.
    new: Option<PathBuf>,
}

impl Dir {
    fn new(path: PathBuf) -> Self {
        let new = path.ancestors().take_while(|dir| !dir.is_empty() && !dir.exists()).last();
        Self { new: new.map(Path::to_owned), path }
    }

    /// Removes the directory's contents. The directory itself is removed only if it is new, because it may be a mount
    /// point.
    fn clear(&self) -> std::io::Result<()> {
        if let Some(new) = &self.new {
            let removed = std::fs::remove_dir_all(&self.path);
            // New parents are removed only if empty, because another process may have used them since.
            for dir in self.path.ancestors().skip(1).take_while(|dir| dir.starts_with(new)) {
                if std::fs::remove_dir(dir).is_err() {
                    break;
                }
            }
            return removed;
        }
        for entry in std::fs::read_dir(&self.path)? {
            let entry = entry?;
            if belongs_to_volume(&entry) {
                continue;
            }
            if entry.file_type()?.is_dir() {
                std::fs::remove_dir_all(entry.path())?;
            } else {
                std::fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }
}

impl Drop for CleanupGuard {
    fn drop(&mut self) {
        for dir in &self.dirs {
            if let Err(error) = dir.clear()
                && error.kind() != std::io::ErrorKind::NotFound
            {
                tracing::warn!(dir = %dir.path.display(), %error, "cannot clean up the directory");
            }
        }
    }
}
