//! What the archiver's parts share.

use super::clock::RetentionClock;
use super::expected::Expected;
use super::poll::until;
use super::status::StatusReader;
use super::volume::LogSinceBase;
use crate::Location;
use crate::error::Result;
use crate::format::{Base, TimelineId, entry_hash};
use crate::options::BackupOptions;
use parking_lot::Mutex;
use quorate_node::archive::ArchiveSource;
use quorate_node::env::bulkhead;
use quorate_node::{Error, Node};
use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// How long a leader waits for its quorum before a read fails.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// The backup of one keyspace on this member.
pub(super) struct Context {
    pub node: Node,
    pub source: ArchiveSource,
    pub location: Location,
    pub options: BackupOptions,
    pub status: StatusReader,
    /// `None` unless this member writes a timeline's own objects.
    pub expected: Mutex<Option<Expected>>,
    /// Starts the next audit early.
    pub suspicion: Notify,
    /// Asks for a new version of the catalog, although it has not changed.
    pub is_catalog_due: AtomicBool,
    /// Remembered because the log entry that gives one away is purged sooner or later.
    pub timelines_of_copies: Mutex<BTreeSet<TimelineId>>,
    clock: Mutex<RetentionClock>,
    log_since_base: Mutex<Option<LogSinceBase>>,
}

impl Context {
    pub(super) fn new(source: ArchiveSource, location: Location, options: BackupOptions) -> Self {
        let clock = Mutex::new(RetentionClock::new());
        let status = StatusReader::new(location.requests(), options.retention);
        Self {
            node: source.node().clone(),
            source,
            location,
            options,
            status,
            expected: Mutex::default(),
            suspicion: Notify::new(),
            is_catalog_due: AtomicBool::new(false),
            timelines_of_copies: Mutex::default(),
            clock,
            log_since_base: Mutex::default(),
        }
    }

    /// The context of a named keyspace in the same archive.
    pub(super) fn for_keyspace(&self, source: ArchiveSource) -> Self {
        Self::new(source, self.location.clone(), self.options.clone())
    }

    /// Changes what the audit expects of `timeline`, unless this member has left it.
    pub(super) fn expect(&self, timeline: TimelineId, change: impl FnOnce(&mut Expected)) {
        if let Some(expected) = self.expected.lock().as_mut().filter(|expected| expected.timeline == timeline) {
            change(expected);
        }
    }

    /// Counts the log from this base on, unless it does so already.
    pub(super) fn set_newest_base(&self, newest: Option<&Base>) {
        let mut log = self.log_since_base.lock();
        if log.map(|log| log.base_next) != newest.map(|base| base.next) {
            *log = newest.map(|base| LogSinceBase::new(base, &self.source));
        }
    }

    /// Whether replaying the log since the newest base would take too long.
    pub(super) fn has_long_log(&self) -> bool {
        self.log_since_base.lock().is_some_and(|log| log.needs_base(&self.source))
    }

    /// Points before this time have expired.
    pub(super) fn cutoff_ms(&self) -> u64 {
        self.clock.lock().cutoff_ms(self.options.retention)
    }

    /// Whether this is the default keyspace, whose backup also covers the named ones.
    pub(super) fn is_cluster(&self) -> bool {
        self.node.keyspace_name() == quorate_node::DEFAULT_KEYSPACE
    }

    /// Waits until this replica has applied every committed entry.
    ///
    /// A leader that has lost its quorum first waits to regain it. Its reads would otherwise make the followers that it
    /// still reaches report a leader, and `quorate recover` would refuse to run among them.
    pub(super) async fn catch_up(&self) -> Result<()> {
        let may_read = until(|| !self.node.leads() || self.node.has_leader());
        timeout(QUORUM_TIMEOUT, may_read).await.map_err(|_| Error::NoLeader)?;
        Ok(self.node.local().catch_up().await?)
    }

    /// Runs work that reads the disk or encrypts on a blocking thread.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ArchiveSource) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        // A second thread would make a simulation nondeterministic.
        #[cfg(feature = "testing")]
        if self.location.is_simulated() {
            return work(&self.source);
        }
        let source = self.source.clone();
        tokio::task::spawn_blocking(move || bulkhead::run(|| work(&source))?).await.map_err(|_| Error::Stopped)?
    }

    /// Whether the log has an entry before `next`, with another hash. A catalog-only member's log is filtered, so it
    /// proves nothing.
    pub(super) async fn contradicts(&self, next: u64, hash: u64) -> Result<bool> {
        let differs = self.hash_before(next).await?.is_some_and(|own| own != hash);
        let is_filtered = self.is_cluster() && self.node.is_catalog_only();
        Ok(differs && !is_filtered)
    }

    /// The hash of the applied entry before `next`, unless the log lacks it.
    pub(super) async fn hash_before(&self, next: u64) -> Result<Option<u64>> {
        let entries = self.blocking(move |source| Ok(source.read(next.saturating_sub(1)..next, 0)?)).await?;
        Ok(entries.first().map(|entry| entry_hash(entry.term, entry.index, &entry.commands)))
    }
}
