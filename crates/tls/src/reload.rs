//! A value that is loaded from files and reloaded when they change.
//!
//! Callers only ever see the result of a fully successful load. If a reload fails, the last good value stays in use,
//! the error is logged once, and the load is retried.

use crate::Error;
use crate::platform::Identity;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::watch;

/// How long to wait before retrying a failed load if the files appear unchanged.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// How often the files are checked once something [waits](Reloading::wait_until) for a change.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

type Load<T> = dyn Fn() -> Result<T, Error> + Send + Sync;

pub(crate) struct Reloading<T> {
    /// Identifies the configuration in log messages.
    subject: &'static str,
    files: Vec<PathBuf>,
    load: Box<Load<T>>,
    state: Mutex<State<T>>,
    reloads: AtomicU64,
    failures: AtomicU64,
    /// The number of reloads, from the task that polls the files.
    polled: Mutex<Option<watch::Receiver<u64>>>,
}

struct State<T> {
    current: Arc<T>,
    stamps: Vec<Option<Stamp>>,
    last_failure: Option<(Error, Instant)>,
}

/// File metadata that changes when the file is replaced or modified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    identity: Identity,
    bytes: u64,
    modified: Option<SystemTime>,
}

impl Stamp {
    fn of(path: &Path) -> Option<Self> {
        // Follow symlinks, because Kubernetes rotates secrets by retargeting one.
        let metadata = std::fs::metadata(path).ok()?;
        Some(Self { identity: Identity::of(&metadata), bytes: metadata.len(), modified: metadata.modified().ok() })
    }
}

impl<T> Reloading<T> {
    /// Performs the initial load. `files` are the paths that `load` reads.
    pub(crate) fn new(
        subject: &'static str,
        files: Vec<PathBuf>,
        load: impl Fn() -> Result<T, Error> + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        // Take the stamps first, so that a change during the load triggers a reload.
        let stamps = stamps(&files);
        let current = Arc::new(load()?);
        let state = Mutex::new(State { current, stamps, last_failure: None });
        Ok(Self {
            subject,
            files,
            load: Box::new(load),
            state,
            reloads: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            polled: Mutex::default(),
        })
    }

    /// Returns the value, reloading it first if the files changed. May block on the disk.
    pub(crate) fn current(&self) -> Arc<T> {
        let stamps = stamps(&self.files);
        let mut state = self.state.lock();
        let is_due = state.last_failure.as_ref().is_some_and(|(_, since)| since.elapsed() >= RETRY_AFTER);
        if stamps != state.stamps || is_due {
            self.reload(&mut state, stamps);
        }
        Arc::clone(&state.current)
    }

    /// Returns the last loaded value without checking the files.
    pub(crate) fn last(&self) -> Arc<T> {
        Arc::clone(&self.state.lock().current)
    }

    /// Why the files could not be loaded when they were last checked.
    pub(crate) fn error(&self) -> Option<Error> {
        self.state.lock().last_failure.as_ref().map(|(error, _)| error.clone())
    }

    /// The number of successful reloads.
    pub(crate) fn reloads(&self) -> u64 {
        self.reloads.load(Relaxed)
    }

    /// The number of failed reloads, excluding retries that fail the same way.
    pub(crate) fn failures(&self) -> u64 {
        self.failures.load(Relaxed)
    }

    fn reload(&self, state: &mut State<T>, stamps: Vec<Option<Stamp>>) {
        let changed = state.stamps != stamps;
        state.stamps = stamps;
        match (self.load)() {
            Ok(new) => {
                state.current = Arc::new(new);
                state.last_failure = None;
                self.reloads.fetch_add(1, Relaxed);
                tracing::info!("TLS for {}: reloaded the changed files", self.subject);
            }
            Err(error) => {
                let is_new_failure = changed || state.last_failure.as_ref().is_none_or(|(known, _)| *known != error);
                if is_new_failure {
                    self.failures.fetch_add(1, Relaxed);
                    tracing::error!(
                        %error,
                        "TLS for {}: cannot reload the changed files; keeping the previous configuration",
                        self.subject
                    );
                }
                state.last_failure = Some((error, Instant::now()));
            }
        }
    }
}

impl<T: Send + Sync + 'static> Reloading<T> {
    /// Resolves once the value meets `condition`, which is tested now and after each reload.
    pub(crate) async fn wait_until(self: Arc<Self>, condition: impl Fn(&T) -> bool) {
        loop {
            let mut reloads = self.subscribe();
            reloads.mark_unchanged();
            if condition(&self.last()) {
                return;
            }
            // This fails if the polling task has ended with its runtime. The next subscription starts another.
            let _ = reloads.changed().await;
        }
    }

    fn subscribe(self: &Arc<Self>) -> watch::Receiver<u64> {
        let mut polled = self.polled.lock();
        if let Some(reloads) = polled.as_ref().filter(|reloads| reloads.has_changed().is_ok()) {
            return reloads.clone();
        }
        let (sender, reloads) = watch::channel(self.reloads());
        tokio::spawn(Self::poll_files(Arc::downgrade(self), sender));
        polled.insert(reloads).clone()
    }

    /// Runs until the value is dropped.
    async fn poll_files(this: Weak<Self>, reloads: watch::Sender<u64>) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let Some(this) = this.upgrade() else { return };
            let checked = tokio::task::spawn_blocking(move || {
                this.current();
                this.reloads()
            });
            let Ok(count) = checked.await else { return };
            reloads.send_if_modified(|known| std::mem::replace(known, count) != count);
        }
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Option<Stamp>> {
    files.iter().map(|path| Stamp::of(path)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn number(path: &Path) -> Result<u32, Error> {
        let text = fs::read_to_string(path).map_err(|error| Error::file(path, error))?;
        text.trim().parse().map_err(|error| Error::file(path, error))
    }

    #[test]
    fn valid_changes_are_loaded_and_invalid_ones_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("number");
        let file = path.clone();
        assert!(Reloading::new("tests", vec![path.clone()], move || number(&file)).is_err(), "there is no file");

        fs::write(&path, "1").unwrap();
        let file = path.clone();
        let reloading = Reloading::new("tests", vec![path.clone()], move || number(&file)).unwrap();
        assert_eq!((*reloading.current(), reloading.reloads()), (1, 0));

        fs::write(&path, "22").unwrap();
        assert_eq!((*reloading.current(), reloading.reloads(), reloading.failures()), (22, 1, 0));

        fs::write(&path, "nonsense").unwrap();
        assert_eq!((*reloading.current(), *reloading.current()), (22, 22));
        assert_eq!((reloading.reloads(), reloading.failures()), (1, 1), "a failure is counted once");

        // Replace by rename, as `mv` and Kubernetes do. Size and modification time may be unchanged.
        let temporary = dir.path().join("new");
        fs::write(&temporary, "33").unwrap();
        fs::rename(&temporary, &path).unwrap();
        assert_eq!((*reloading.current(), *reloading.last(), reloading.reloads()), (33, 33, 2));

        fs::remove_file(&path).unwrap();
        assert_eq!((*reloading.current(), reloading.failures()), (33, 2));
    }
}
