//! The archiver's state, for metrics and health checks.

use super::clock::now_ms;
use crate::BackupError;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Failures are logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// An error names at most this many corrupt bases.
const NAMED_BASES_MAX: usize = 5;

/// The state of one member's backup. Apart from the counters and `last_gap`, only the leader fills it in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupStatus {
    /// Whether this member is the one that uploads.
    pub is_active: bool,
    /// The age of the oldest write that is not archived, or zero. Writes do not count as archived before the base
    /// that they need.
    pub lag: Duration,
    /// When the archive last caught up with the log.
    pub last_success: Option<SystemTime>,
    /// When the newest base was taken.
    pub last_base: Option<SystemTime>,
    /// The archive can restore every point from this time to `last_success`. It may also have earlier points, before a
    /// gap or beyond the retention, which only a listing of the [archive](crate::Archive) finds.
    pub restorable_since: Option<SystemTime>,
    /// When this member last recorded a gap.
    pub last_gap: Option<SystemTime>,
    /// Why the latest attempt failed, if it did.
    pub error: Option<String>,
    /// Whether `error` is only about older objects that are missing or corrupt, and uploads work.
    pub is_error_in_history: bool,
    /// Failed attempts since the start.
    pub failures: u64,
    /// Gaps recorded since the start.
    pub gaps: u64,
    /// Bytes uploaded since the start.
    pub uploaded_bytes: u64,
    /// Requests to the store since the start, for all keyspaces together. Each deleted object counts as one.
    pub requests: u64,
    /// Timelines of this cluster with entries that it lacks, after a recovery or with copied machines. Leaves out those
    /// that are [retired](crate::Archive::retire), as does the next field.
    pub rival_timelines: Vec<String>,
    /// If this cluster started empty, the timelines of the clusters that had used the archive until then.
    pub earlier_timelines: Vec<String>,
}

/// Reads an [`Archiver`](super::Archiver)'s status. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct StatusReader(Arc<Mutex<State>>);

#[derive(Clone, Copy)]
pub(super) enum Task {
    Log,
    Base,
    Catalog,
    Renewal,
    Retention,
    Audit,
    Neighbours,
    /// Looks for objects that only earlier points need. This task and those after it say nothing about uploads.
    History,
    /// Checks an old base before the ones after it are deleted.
    Thinning,
    /// The same for the named keyspaces.
    KeyspaceThinning,
}

#[derive(Debug, Default)]
struct State {
    status: BackupStatus,
    /// The latest error of each [`Task`].
    errors: [Option<String>; Task::KeyspaceThinning as usize + 1],
    archived_index: u64,
    applied_index: u64,
    /// When the oldest entry that is not archived was applied, or slightly earlier.
    pending_since_ms: Option<u64>,
    /// Since when the newest segments have had no base, and so cannot be restored.
    base_needed_since: Option<Instant>,
    /// The time of the oldest known base from which the archived log has no gap.
    window_start_ms: Option<u64>,
    /// Zero keeps everything.
    retention: Duration,
    logged: Option<Instant>,
    /// Whether the archive has yet to be searched for other timelines. Until then, the status reports no success.
    is_searching: bool,
    /// The timelines for which this member refuses clients.
    lost_timelines: Vec<String>,
    requests: Arc<AtomicU64>,
    /// The named keyspaces that have a replica here, by name.
    keyspaces: BTreeMap<String, StatusReader>,
}

impl State {
    fn restorable_since(&self) -> Option<SystemTime> {
        let start = UNIX_EPOCH + Duration::from_millis(self.window_start_ms?);
        // Retention may run on another member, so this counts only on the points that it must keep.
        let cutoff = SystemTime::now().checked_sub(self.retention).filter(|_| !self.retention.is_zero());
        Some(cutoff.map_or(start, |cutoff| start.max(cutoff)))
    }

    fn log(&mut self, error: &BackupError) {
        if self.logged.is_none_or(|logged| logged.elapsed() >= LOG_INTERVAL) {
            self.logged = Some(Instant::now());
            tracing::warn!(%error, "backup failed; retrying");
        }
    }
}

impl StatusReader {
    pub(super) fn new(requests: Arc<AtomicU64>, retention: Duration) -> Self {
        Self(Arc::new(Mutex::new(State { requests, retention, ..State::default() })))
    }

    /// The current status.
    pub fn get(&self) -> BackupStatus {
        let state = self.0.lock();
        let lag_ms = state.pending_since_ms.map_or(0, |since_ms| now_ms().saturating_sub(since_ms));
        let (of_uploads, of_history) = state.errors.split_at(Task::History as usize);
        let upload_error = of_uploads.iter().flatten().next().cloned();
        let history_error = of_history.iter().flatten().cloned().reduce(|all, next| format!("{all}. Also: {next}"));
        let requests = state.requests.load(Relaxed);
        let without_base = state.base_needed_since.map(|since| since.elapsed()).unwrap_or_default();
        let last_success = state.status.last_success.filter(|_| !state.is_searching);
        let is_refusing = state.status.is_active && !state.lost_timelines.is_empty();
        BackupStatus {
            last_success,
            earlier_timelines: if is_refusing { &state.lost_timelines } else { &state.status.earlier_timelines }
                .clone(),
            restorable_since: state.restorable_since(),
            lag: Duration::from_millis(lag_ms).max(without_base),
            is_error_in_history: upload_error.is_none() && history_error.is_some(),
            error: upload_error.or(history_error),
            requests,
            ..state.status.clone()
        }
    }

    /// The status of a named keyspace in the cluster's backup, if this member has a replica of it.
    pub fn keyspace(&self, name: &str) -> Option<BackupStatus> {
        let reader = self.0.lock().keyspaces.get(name).cloned();
        reader.map(|reader| reader.get())
    }

    pub(super) fn set_keyspaces(&self, keyspaces: BTreeMap<String, Self>) {
        self.0.lock().keyspaces = keyspaces;
    }

    pub(super) fn begin(&self) {
        self.0.lock().status.is_active = true;
    }

    pub(super) fn set_searching(&self, is_searching: bool) {
        self.0.lock().is_searching = is_searching;
    }

    pub(super) fn set_lost_timelines(&self, timelines: Vec<String>) {
        self.0.lock().lost_timelines = timelines;
    }

    pub(super) fn set_neighbours(&self, rivals: Vec<String>, earlier: Vec<String>) {
        let status = &mut self.0.lock().status;
        status.rival_timelines = rivals;
        status.earlier_timelines = earlier;
    }

    pub(super) fn end(&self) {
        self.set_neighbours(Vec::new(), Vec::new());
        let mut state = self.0.lock();
        let status = BackupStatus { is_active: false, last_success: None, last_base: None, ..state.status.clone() };
        let keyspaces = std::mem::take(&mut state.keyspaces);
        let lost_timelines = std::mem::take(&mut state.lost_timelines);
        *state = State {
            status,
            keyspaces,
            lost_timelines,
            requests: state.requests.clone(),
            retention: state.retention,
            ..State::default()
        };
    }

    /// The entries before `next_index` are applied.
    pub(super) fn applied(&self, next_index: u64) {
        let mut state = self.0.lock();
        state.applied_index = next_index;
        if next_index > state.archived_index {
            // A time from a clock that was ahead would hide the lag.
            let now_ms = now_ms();
            state.pending_since_ms = Some(state.pending_since_ms.map_or(now_ms, |since_ms| since_ms.min(now_ms)));
        }
    }

    /// The entries before `next_index` are archived, and later ones are not older than `time_ms`, unless that is 0.
    pub(super) fn archived(&self, next_index: u64, time_ms: u64) {
        let mut state = self.0.lock();
        state.archived_index = next_index;
        let is_pending = state.applied_index > next_index;
        state.pending_since_ms = state.pending_since_ms.filter(|_| is_pending).map(|since_ms| since_ms.max(time_ms));
    }

    /// The index after the last archived entry.
    pub(super) fn archived_index(&self) -> u64 {
        self.0.lock().archived_index
    }

    /// As [`Self::archived_index`], but 0 while those entries have no base.
    pub(super) fn restorable_index(&self) -> u64 {
        let state = self.0.lock();
        let has_base = state.status.last_base.is_some() && state.base_needed_since.is_none();
        if has_base { state.archived_index } else { 0 }
    }

    pub(super) fn uploaded(&self, bytes: usize) {
        self.0.lock().status.uploaded_bytes += bytes as u64;
    }

    pub(super) fn base_taken(&self, time_ms: Option<u64>) {
        self.0.lock().status.last_base = time_ms.map(|time_ms| UNIX_EPOCH + Duration::from_millis(time_ms));
    }

    pub(super) fn set_needs_base(&self, needs_base: bool) {
        let mut state = self.0.lock();
        state.base_needed_since = needs_base.then(|| state.base_needed_since.unwrap_or_else(Instant::now));
        if needs_base {
            state.window_start_ms = None;
        }
    }

    /// Replaces the start of the restorable window with what a listing has found.
    pub(super) fn set_window_start(&self, time_ms: Option<u64>) {
        self.0.lock().window_start_ms = time_ms;
    }

    /// Starts the restorable window, unless it has a start already.
    pub(super) fn open_window(&self, time_ms: u64) {
        self.0.lock().window_start_ms.get_or_insert(time_ms);
    }

    pub(super) fn gap(&self) {
        let mut state = self.0.lock();
        state.status.gaps += 1;
        state.status.last_gap = Some(SystemTime::now());
        state.window_start_ms = None;
    }

    /// Records the outcome of an attempt, and logs a failure or the recovery from one.
    pub(super) fn report(&self, task: Task, outcome: Result<(), BackupError>) {
        let had_failed = self.has_error(task);
        self.record(task, outcome.as_ref().err());
        let mut state = self.0.lock();
        if let Err(error) = &outcome {
            state.log(error);
        } else if had_failed && state.errors.iter().all(Option::is_none) && state.logged.take().is_some() {
            tracing::info!("backup has recovered");
        }
    }

    /// As [`Self::report`], with an error for each base that thinning has found corrupt.
    pub(super) fn report_corrupt_bases(&self, task: Task, corrupt: &[BackupError]) {
        let mut named: Vec<_> = corrupt.iter().take(NAMED_BASES_MAX).map(ToString::to_string).collect();
        if corrupt.len() > named.len() {
            named.push(format!("{} more bases are corrupt", corrupt.len() - named.len()));
        }
        let error = BackupError::Missing(format!(
            "{}; replace each such base with a good copy, or delete it and give up the points that need it. It is \
             checked again within five minutes",
            named.join("; ")
        ));
        self.report(task, if corrupt.is_empty() { Ok(()) } else { Err(error) });
    }

    pub(super) fn has_error(&self, task: Task) -> bool {
        self.0.lock().errors[task as usize].is_some()
    }

    /// As [`Self::report`], without logging.
    pub(super) fn record(&self, task: Task, error: Option<&BackupError>) {
        let mut state = self.0.lock();
        if error.is_some() {
            state.status.failures += 1;
        } else if matches!(task, Task::Log) {
            // An upload can succeed and still leave writes behind.
            let caught_up_ms = state.pending_since_ms.unwrap_or_else(now_ms);
            state.status.last_success = Some(UNIX_EPOCH + Duration::from_millis(caught_up_ms));
        }
        state.errors[task as usize] = error.map(ToString::to_string);
    }

    /// Counts and logs a failure that does not become the status's error.
    pub(super) fn log_failure(&self, error: &BackupError) {
        let mut state = self.0.lock();
        state.status.failures += 1;
        state.log(error);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upload_that_leaves_writes_behind_has_caught_up_only_until_the_first_of_them() {
        let status = StatusReader::default();
        status.applied(10);
        status.0.lock().pending_since_ms = Some(1000);
        status.archived(5, 2000);
        status.record(Task::Log, None);
        assert_eq!(status.get().last_success, Some(UNIX_EPOCH + Duration::from_secs(2)));
    }

    #[test]
    fn corrupt_bases_are_reported_together_and_never_hide_a_failed_upload() {
        let status = StatusReader::default();
        let corrupt: Vec<_> = (0..8).map(|number| BackupError::corrupt(&format!("base-{number}"), "bad")).collect();
        status.report_corrupt_bases(Task::Thinning, &corrupt[..1]);
        status.report_corrupt_bases(Task::KeyspaceThinning, &corrupt[1..]);
        let error = status.get().error.unwrap();
        assert!(["base-0", "base-5", "2 more"].iter().all(|part| error.contains(part)), "{error}");
        assert!(status.get().is_error_in_history);
        status.report(Task::Log, Err(BackupError::Config("denied".into())));
        assert!(status.get().error.unwrap().contains("denied") && !status.get().is_error_in_history);
    }

    #[test]
    fn the_window_starts_at_the_first_base_after_a_gap_and_within_the_retention() {
        let status = StatusReader::default();
        status.open_window(1000);
        status.open_window(2000);
        assert_eq!(status.get().restorable_since, Some(UNIX_EPOCH + Duration::from_secs(1)));
        status.gap();
        assert_eq!(status.get().restorable_since, None);
        status.open_window(3000);
        assert_eq!(status.get().restorable_since, Some(UNIX_EPOCH + Duration::from_secs(3)));

        let retention = Duration::from_hours(1);
        let cutoff = SystemTime::now() - retention;
        let status = StatusReader::new(Arc::default(), retention);
        status.end();
        status.open_window(1000);
        assert!(status.get().restorable_since >= Some(cutoff));
    }

    #[test]
    fn an_archived_log_lags_for_as_long_as_it_has_no_base() {
        let status = StatusReader::default();
        status.set_needs_base(true);
        std::thread::sleep(Duration::from_millis(5));
        status.applied(7);
        status.archived(7, now_ms());
        status.set_needs_base(true);
        assert!(status.get().lag >= Duration::from_millis(5));
        status.set_needs_base(false);
        assert_eq!(status.get().lag, Duration::ZERO);
    }
}
