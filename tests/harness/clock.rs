//! Controls one process's wall clock through libfaketime. As with a real clock change, the monotonic clock is
//! unaffected.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

/// A fake wall clock. The process rereads its setting every second.
#[derive(Debug)]
pub struct Clock {
    file: PathBuf,
}

impl Clock {
    /// Finds the library from the Debian package `faketime`.
    pub fn library() -> Option<PathBuf> {
        let roots = ["/usr/lib".into(), crate::tools::target_dir().join("tools/debian/usr/lib")];
        let platforms = roots.into_iter().flat_map(std::fs::read_dir).flatten();
        platforms
            .filter_map(|platform| Some(platform.ok()?.path().join("faketime/libfaketimeMT.so.1")))
            .find(|path| path.is_file())
    }

    /// Creates a clock with no offset, controlled by `file`.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn new(file: &Path) -> Result<Clock> {
        let clock = Clock { file: file.to_owned() };
        clock.set("+0")?;
        Ok(clock)
    }

    /// Sets the clock: `+3600` is one hour ahead, and `+0 x1.2` runs 20% fast.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn set(&self, to: &str) -> Result<()> {
        // Rename, so that the process never reads a partial file.
        let new = self.file.with_extension("new");
        std::fs::write(&new, format!("{to}\n")).with_context(|| new.display().to_string())?;
        Ok(std::fs::rename(&new, &self.file)?)
    }

    /// Makes `command` use this clock.
    pub fn apply(&self, command: &mut Command) {
        let Some(library) = Clock::library() else { return };
        command
            .env("LD_PRELOAD", library)
            .env("FAKETIME_TIMESTAMP_FILE", &self.file)
            .env("FAKETIME_CACHE_DURATION", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    }
}
