//! Notices when the file system of a `file://` archive is unmounted, also if that happened while the member was down.
//!
//! Uploads would otherwise create the directory again on the disk beneath the mount point, and appear to succeed.

use parking_lot::Mutex;
use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

const FORMAT: &[u8] = b"quorate-backup-mount-1";

/// Where the archive's file system is mounted.
#[derive(Debug, Default)]
pub(super) struct Mount {
    /// The file that keeps the mount point across restarts.
    record: Option<PathBuf>,
    /// `None` until the first check has read the record.
    known: Mutex<Option<Known>>,
}

#[derive(Debug)]
struct Known {
    point: Option<PathBuf>,
    /// Whether the record has `point`.
    is_recorded: bool,
    /// Whether the record is from an earlier run of the member.
    was_seen_before: bool,
}

impl Mount {
    pub(super) fn recorded_in(record: PathBuf) -> Self {
        Self { record: Some(record), known: Mutex::default() }
    }

    /// Whether an earlier run of this member saw the directory. Known after the first check.
    pub(super) fn was_seen_before(&self) -> bool {
        self.known.lock().as_ref().is_some_and(|known| known.was_seen_before)
    }

    /// Blocks on disk I/O.
    pub(super) fn check(&self, directory: &Path) -> io::Result<()> {
        // The archive's file system may hang, so it is never touched under the lock.
        let known_point = self.known.lock().get_or_insert_with(|| self.read(directory)).point.clone();
        if let Some(point) = known_point.filter(|point| !is_mount_point(point)) {
            let remedy = self.record.as_ref().map(|record| {
                format!(", or if the archive has moved to another disk, delete {} and restart", record.display())
            });
            let message = format!("{} is no longer mounted; mount it again", point.display());
            return Err(io::Error::other(message + &remedy.unwrap_or_default()));
        }
        // A directory that does not exist yet is looked up again next time.
        let Ok(resolved) = directory.canonicalize() else { return Ok(()) };
        let Some(point) = resolved.ancestors().find(|path| is_mount_point(path)) else { return Ok(()) };
        self.remember(directory, point);
        Ok(())
    }

    fn remember(&self, directory: &Path, point: &Path) {
        let mut known = self.known.lock();
        let Some(known) = known.as_mut() else { return };
        // An unmount between the two halves of a check must not pass for a move to the disk beneath.
        let is_beneath = known.point.as_ref().is_some_and(|old| old != point && old.starts_with(point));
        if is_beneath || known.is_recorded && known.point.as_deref() == Some(point) {
            return;
        }
        known.point = Some(point.to_owned());
        // A full data disk must not stop the backup, so a failure only leaves this for the next check.
        known.is_recorded = self.record.as_ref().is_none_or(|record| write(record, directory, point).is_ok());
    }

    /// A record that is corrupt, or is about another directory, counts as missing.
    fn read(&self, directory: &Path) -> Known {
        let content = self.record.as_ref().and_then(|record| std::fs::read(record).ok()).unwrap_or_default();
        let point = content.strip_prefix(&header(directory)[..]).and_then(|rest| rest.strip_suffix(b"\n"));
        let point = point.map(|point| PathBuf::from(OsStr::from_bytes(point)));
        Known { is_recorded: point.is_some(), was_seen_before: point.is_some(), point }
    }
}

fn header(directory: &Path) -> Vec<u8> {
    // Without a trailing slash, which the URL may or may not have.
    [FORMAT, b"\n", directory.components().as_path().as_os_str().as_bytes(), b"\n"].concat()
}

fn write(record: &Path, directory: &Path, point: &Path) -> io::Result<()> {
    let parent = record.parent().ok_or(io::ErrorKind::InvalidInput)?;
    match std::fs::DirBuilder::new().mode(0o700).create(parent) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let mut file = tempfile::NamedTempFile::new_in(parent)?;
    file.write_all(&[&header(directory)[..], point.as_os_str().as_bytes(), b"\n"].concat())?;
    file.as_file().sync_all()?;
    file.persist(record)?;
    std::fs::File::open(parent)?.sync_all()
}

fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    path.parent().is_none_or(|parent| device(path).is_some_and(|own| Some(own) != device(parent)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_run_finds_the_recorded_mount_point() {
        let directory = tempfile::tempdir().unwrap();
        for was_seen_before in [false, true] {
            let mount = Mount::recorded_in(directory.path().join("mounts/0"));
            mount.check(directory.path()).unwrap();
            assert_eq!(mount.was_seen_before(), was_seen_before);
        }
    }

    #[test]
    fn a_mount_point_that_has_become_a_plain_directory_is_an_error_until_the_url_changes() {
        let directory = tempfile::tempdir().unwrap();
        let record = directory.path().join("0");
        let archive = directory.path().join("archive");
        let format_1 = format!("quorate-backup-mount-1\n{}\n{}\n", archive.display(), directory.path().display());
        std::fs::write(&record, format_1).unwrap();
        let error = Mount::recorded_in(record.clone()).check(&archive).unwrap_err();
        assert!(error.to_string().contains("no longer mounted"), "{error}");
        Mount::recorded_in(record).check(&directory.path().join("other")).unwrap();
    }
}
