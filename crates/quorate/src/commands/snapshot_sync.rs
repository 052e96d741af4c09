//! Syncs a large file while it is being written, so that little is left to wait for at its end.

use std::fs::File;
use std::io::{self, Write as _};
use std::thread::{self, JoinHandle};

const SYNC_BYTES: usize = 32 << 20;

pub(super) struct SyncingWriter<'a> {
    file: &'a File,
    unsynced_bytes: usize,
    /// Linux reports a failed write-back only once, so the result of every sync is checked.
    running: Option<JoinHandle<io::Result<()>>>,
}

impl<'a> SyncingWriter<'a> {
    pub fn new(file: &'a File) -> Self {
        Self { file, unsynced_bytes: 0, running: None }
    }

    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.unsynced_bytes += bytes.len();
        if self.unsynced_bytes >= SYNC_BYTES && self.running.as_ref().is_none_or(JoinHandle::is_finished) {
            self.wait()?;
            self.unsynced_bytes = 0;
            let file = self.file.try_clone()?;
            // Without a thread, the final sync has more to do.
            self.running = thread::Builder::new().spawn(move || file.sync_data()).ok();
        }
        Ok(())
    }

    /// Makes the whole file durable.
    pub fn finish(mut self) -> io::Result<()> {
        self.wait()?;
        self.file.sync_all()
    }

    fn wait(&mut self) -> io::Result<()> {
        let Some(running) = self.running.take() else { return Ok(()) };
        running.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_that_failed_in_the_background_is_reported() {
        // It takes writes, and rejects syncs.
        let file = File::options().write(true).open("/dev/null").unwrap();
        let mut writer = SyncingWriter::new(&file);
        writer.write(&vec![0; SYNC_BYTES]).unwrap();
        assert!(writer.wait().is_err());
    }
}
