//! An append-only log file that is rotated by size.
//!
//! Rotated files are named as in etcd (lumberjack): `etcd.log` becomes `etcd-2026-11-24T21-40-12.123.log`.
//!
//! The `file-rotate` crate is not used because it discards writes without an error when it cannot open the file,
//! which the audit log must detect, and because it compresses on the writing thread.

use crate::config::Rotation;
use crate::telemetry::timestamp;
use flate2::Compression;
use flate2::write::GzEncoder;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

/// The resolution of timestamps in file names.
const STAMP_STEP: Duration = Duration::from_millis(1);

/// How often a write first checks that the file is still at its path.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const GZIP_SUFFIX: &str = ".gz";

/// An append-only file with optional rotation.
#[derive(Debug)]
pub struct RotatingFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    checked_at: Instant,
    rotation: Option<Rotation>,
    /// The timestamp in the name of the most recently rotated file.
    last_stamp: Option<SystemTime>,
    /// The thread that compresses the most recently rotated file.
    compressing: Option<JoinHandle<()>>,
}

impl RotatingFile {
    /// Opens the file, creating it with mode 0600 if needed. Without `rotation`, it is never rotated.
    pub fn open(path: &Path, rotation: Option<Rotation>) -> io::Result<Self> {
        let file = open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Self {
            path: path.to_owned(),
            file,
            bytes,
            checked_at: Instant::now(),
            rotation,
            last_stamp: None,
            compressing: None,
        })
    }

    /// Appends whole lines.
    pub fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        if self.checked_at.elapsed() >= CHECK_INTERVAL {
            self.checked_at = Instant::now();
            // If the path cannot be opened, the lines are still safe in the file that is open.
            let _ = self.follow_path();
        }
        if let Some(rotation) = self.rotation
            && self.bytes > 0
            && self.bytes + lines.len() as u64 > rotation.bytes_max
        {
            self.rotate(rotation)?;
        }
        self.file.write_all(lines)?;
        self.bytes += lines.len() as u64;
        Ok(())
    }

    /// Notices that another program, such as logrotate, has renamed, deleted or truncated the file.
    fn follow_path(&mut self) -> io::Result<()> {
        let current = self.file.metadata()?;
        let is_at_path = std::fs::metadata(&self.path).is_ok_and(|named| named.ino() == current.ino());
        if current.is_file() && !is_at_path {
            self.file = open(&self.path)?;
        }
        self.bytes = self.file.metadata()?.len();
        Ok(())
    }

    fn rotate(&mut self, rotation: Rotation) -> io::Result<()> {
        if let Some(previous) = self.compressing.take() {
            // Blocks the writer if files fill up faster than they are compressed. The thread reports its own errors.
            let _ = previous.join();
        }
        let now = SystemTime::now();
        // Names must sort chronologically even if files rotate within a millisecond or the clock goes back, and an
        // existing file must not be overwritten.
        let mut stamp = self.last_stamp.map_or(now, |last| now.max(last + STAMP_STEP));
        while self.rotated_path(&timestamp::file_stamp(stamp)).exists() {
            stamp += STAMP_STEP;
        }
        self.last_stamp = Some(stamp);
        let rotated = self.rotated_path(&timestamp::file_stamp(stamp));
        match std::fs::rename(&self.path, &rotated) {
            // An earlier attempt already renamed the file, or another process moved it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            moved => moved?,
        }
        self.file = open(&self.path)?;
        self.bytes = 0;
        self.remove_old(rotation, now)?;
        if rotation.compress {
            self.compress(rotated)?;
        }
        Ok(())
    }

    /// Compresses a rotated file on a background thread.
    fn compress(&mut self, path: PathBuf) -> io::Result<()> {
        // Only one compression runs at a time. The fixed name means that a partial file left by a crash gets
        // overwritten.
        let part = self.path.with_added_extension("gz.part");
        let task = move || {
            if let Err(error) = compress(&path, &part) {
                tracing::error!(%error, path = %path.display(), "cannot compress a rotated log file");
            }
        };
        self.compressing = Some(std::thread::Builder::new().name("quorate-gzip".into()).spawn(task)?);
        Ok(())
    }

    fn rotated_path(&self, stamp: &str) -> PathBuf {
        let (stem, extension) = self.name();
        self.path.with_file_name(format!("{stem}-{stamp}{extension}"))
    }

    /// The file stem, and the extension including its dot.
    fn name(&self) -> (String, String) {
        let text = |part: Option<&std::ffi::OsStr>| part.map(|part| part.to_string_lossy().into_owned());
        let extension = text(self.path.extension()).map(|extension| format!(".{extension}"));
        (text(self.path.file_stem()).unwrap_or_default(), extension.unwrap_or_default())
    }

    fn remove_old(&self, rotation: Rotation, now: SystemTime) -> io::Result<()> {
        let mut rotated = self.list_rotated()?;
        // Names sort chronologically, so this puts the newest first.
        rotated.sort_unstable_by(|a, b| b.cmp(a));
        for (index, path) in rotated.iter().enumerate() {
            let too_many = rotation.files_max.is_some_and(|max| index >= max);
            let too_old = rotation.age_max.is_some_and(|max| {
                let written = std::fs::metadata(path).and_then(|metadata| metadata.modified());
                written.is_ok_and(|written| now.duration_since(written).is_ok_and(|age| age > max))
            });
            if too_many || too_old {
                std::fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    fn list_rotated(&self) -> io::Result<Vec<PathBuf>> {
        let (stem, extension) = self.name();
        let dir = self.path.parent().filter(|dir| !dir.is_empty()).unwrap_or(Path::new("."));
        let mut rotated = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            let path = entry?.path();
            let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
            let name = name.trim_suffix(GZIP_SUFFIX);
            let stamp = name.strip_prefix(&format!("{stem}-")).and_then(|rest| rest.strip_suffix(&extension));
            if stamp.is_some_and(timestamp::is_file_stamp) {
                rotated.push(path);
            }
        }
        Ok(rotated)
    }
}

/// Replaces a file with `NAME.gz`, which is written to `part` and renamed when complete.
fn compress(path: &Path, part: &Path) -> io::Result<()> {
    let file = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(part)?;
    let mut encoder = GzEncoder::new(file, Compression::default());
    io::copy(&mut File::open(path)?, &mut encoder)?;
    encoder.finish()?.sync_all()?;
    std::fs::rename(part, path.with_added_extension("gz"))?;
    std::fs::remove_file(path)
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::read::GzDecoder;
    use std::io::Read;

    #[test]
    fn rotates_full_files_and_deletes_the_oldest() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        std::fs::write(dir.path().join("a-other.log"), "not ours").unwrap();
        let rotation = Rotation { bytes_max: 10, files_max: Some(2), age_max: None, compress: false };
        let mut file = RotatingFile::open(&path, Some(rotation)).unwrap();
        for line in 0..8 {
            file.append(format!("line{line}\n").as_bytes()).unwrap();
        }
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "line7\n");
        let mut kept: Vec<String> =
            file.list_rotated().unwrap().iter().map(|path| std::fs::read_to_string(path).unwrap()).collect();
        kept.sort_unstable();
        assert_eq!(kept, ["line5\n", "line6\n"]);
        assert!(dir.path().join("a-other.log").exists());
    }

    #[test]
    fn compressed_files_count_towards_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        let rotation = Rotation { bytes_max: 10, files_max: Some(2), age_max: None, compress: true };
        let mut file = RotatingFile::open(&path, Some(rotation)).unwrap();
        for line in 0..5 {
            file.append(format!("line{line}\n").as_bytes()).unwrap();
        }
        file.compressing.take().unwrap().join().unwrap();
        let mut kept = file.list_rotated().unwrap();
        kept.sort_unstable();
        let mut texts = Vec::new();
        for path in &kept {
            let mut text = String::new();
            GzDecoder::new(File::open(path).unwrap()).read_to_string(&mut text).unwrap();
            texts.push(text);
        }
        assert_eq!(texts, ["line2\n", "line3\n"]);
    }

    #[test]
    fn appends_to_an_existing_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("plain");
        for _ in 0..2 {
            RotatingFile::open(&path, None).unwrap().append(b"x\n").unwrap();
        }
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "x\nx\n");
    }

    #[test]
    fn a_file_that_logrotate_moved_is_created_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        let mut file = RotatingFile::open(&path, None).unwrap();
        file.append(b"old\n").unwrap();
        std::fs::rename(&path, dir.path().join("a.log.1")).unwrap();
        file.checked_at -= CHECK_INTERVAL;
        file.append(b"new\n").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "new\n");
    }
}
