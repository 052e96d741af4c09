//! State shared by a group's tasks: the store, waiters, watch hub, lease clock and applied position.
//!
//! Its apply hooks turn applied entries into responses and watch events, in log order.

use super::apply_metrics::ApplyDurations;
use super::contention::Contention;
use super::quota::LeaderSpace;
use super::tokens::Tokens;
use super::waiters::{Ready, Waiters};
use crate::common::error::{Error, FatalError};
use crate::common::fair_share::{Share, cost_bytes};
use crate::common::ids::KeyspaceId;
use crate::common::metrics::Histogram;
use crate::common::migration;
use crate::common::supervisor::Supervisor;
use crate::env::{Env, in_real_time};
use crate::keyspace::lease_clock::LeaseClock;
use crate::keyspace::lease_time::LeaseTime;
use crate::keyspace::watch::WatchHub;
use crate::raft::{AppliedBatch, ApplyHooks, ApplyTimes, LogId, is_catalog_only};
use parking_lot::Mutex;
use quorate_core::auth::TokenId;
use quorate_core::{Change, Command, MemberId, Record, Revision, SystemChange, Term, Txn};
use quorate_storage::{Exporter, ReadView, SharedRecords, StorageError, Store};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

/// The delay before proposing a revocation again if it has not been applied.
const LEASE_RETRY: Duration = Duration::from_secs(3);

/// The most records of a revision that is published together with others.
const PUBLISH_TOGETHER_RECORDS_MAX: usize = 1024;

/// The shared state of one group.
pub(crate) struct GroupState {
    pub(crate) keyspace_id: KeyspaceId,
    pub(crate) member: MemberId,
    /// Names the keyspace in log lines. The group's own tasks run in it.
    pub(crate) span: tracing::Span,
    pub(crate) env: Arc<dyn Env>,
    pub(crate) store: Arc<Store>,
    pub(crate) hub: WatchHub,
    pub(crate) tokens: Tokens,
    pub(crate) share: Arc<Share>,
    pub(crate) contention: Contention,
    pub(super) waiters: Waiters,
    pub(super) leader_space: LeaderSpace,
    pub(super) leases: Mutex<LeaseClock>,
    pub(super) lease_time: Mutex<LeaseTime>,
    /// Wakes the lease driver when deadlines may have changed.
    pub(super) leases_changed: Notify,
    /// Set while clients cannot reach a restored keyspace to renew its leases.
    pub(crate) are_leases_paused: AtomicBool,
    /// Whether a client other than `migrate` has written since the [hold](migration::HOLD) was granted, or since the start.
    pub(super) has_client_write: AtomicBool,
    /// See [`migration::LEASES_IN_USE`]. Only the leader sees renewals.
    pub(super) are_leases_in_use: AtomicBool,
    /// Set before the store loses its keys and leases, and cleared once it has them again.
    is_catalog_only: AtomicBool,
    /// Advances with every applied entry.
    applied: watch::Sender<LogId>,
    /// A copy of the applied index that can be read without a lock.
    applied_index: AtomicU64,
    /// When the last entry was applied, in microseconds since `start`.
    applied_micros: AtomicU64,
    /// The log index of the last applied membership.
    membership_index: watch::Sender<u64>,
    /// Signaled after users, roles or the authentication switch may have changed.
    auth_changes: watch::Sender<()>,
    /// Signaled when space in the write buffer is freed.
    pub(super) write_buffer_freed: Notify,
    /// Signaled when the write buffer has data to write back.
    pub write_back_wanted: Notify,
    /// The size of the write buffer from which a write signals `write_back_wanted`.
    wakeup_bytes: AtomicUsize,
    retries: mpsc::UnboundedSender<Ready>,
    /// For each log index, the number of snapshot transfers that need the entries after it.
    log_holds: Arc<Mutex<BTreeMap<u64, usize>>>,
    /// The error that stopped the group. Set once.
    failure: watch::Sender<Option<Error>>,
    /// Why this member has stopped serving clients until it is rebuilt. Set once.
    quarantine_reason: OnceLock<String>,
    start: Instant,
    runtime: Handle,
    /// Entries that take longer than this to apply are logged.
    slow_apply: Duration,
    pub(crate) metrics: GroupMetrics,
}

/// Prevents the log after `index` from being purged until dropped.
struct LogHold {
    index: u64,
    holds: Arc<Mutex<BTreeMap<u64, usize>>>,
}

impl Drop for LogHold {
    fn drop(&mut self) {
        let mut holds = self.holds.lock();
        if let Some(count) = holds.get_mut(&self.index) {
            *count -= 1;
            if *count == 0 {
                holds.remove(&self.index);
            }
        }
    }
}

/// Counters of one group.
#[derive(Default)]
pub(crate) struct GroupMetrics {
    pub(crate) proposals_failed: AtomicU64,
    pub(crate) leader_changes: AtomicU64,
    pub(crate) slow_read_indexes: AtomicU64,
    pub(crate) read_indexes_failed: AtomicU64,
    pub(crate) lease_granted: AtomicU64,
    pub(crate) lease_revoked: AtomicU64,
    pub(crate) lease_renewed: AtomicU64,
    pub(crate) lease_expired: AtomicU64,
    pub(crate) revisions: AtomicU64,
    pub(crate) puts: AtomicU64,
    /// The total size of the keys and values written by puts.
    pub(crate) put_bytes: AtomicU64,
    pub(crate) deletes: AtomicU64,
    pub(crate) write_buffer_waits: AtomicU64,
    pub(crate) slow_applies: AtomicU64,
    pub(crate) applies: ApplyDurations,
    /// Shared with the WAL writer.
    pub(crate) wal_writes: Histogram,
    /// The number of snapshots being received or applied.
    pub(crate) snapshots_in_flight: AtomicU64,
    pub(crate) corruption_checks: AtomicU64,
    pub(crate) corruption_found: AtomicU64,
    pub(crate) scrub_bytes: AtomicU64,
    pub(crate) scrub_rounds: AtomicU64,
    pub(crate) scrub_faults: AtomicU64,
    /// When the last scrub completed, in Unix seconds, or 0 if none has.
    pub(crate) scrub_completed_s: AtomicU64,
}

impl GroupState {
    #[allow(clippy::too_many_arguments, reason = "called once, at start")]
    pub(super) fn new(
        keyspace_id: KeyspaceId,
        member: MemberId,
        env: Arc<dyn Env>,
        store: Arc<Store>,
        hub: WatchHub,
        tokens: Tokens,
        applied: LogId,
        retries: mpsc::UnboundedSender<Ready>,
        slow_apply: Duration,
        lease_time: LeaseTime,
        share: Arc<Share>,
    ) -> Arc<Self> {
        tokens.skip_to(applied.index);
        let state = Arc::new(Self {
            keyspace_id,
            member,
            span: tracing::Span::current(),
            waiters: Waiters::new(env.random_u64()),
            contention: Contention::default(),
            leader_space: LeaderSpace::default(),
            env,
            store,
            hub,
            tokens,
            share,
            leases: Mutex::new(LeaseClock::new(LEASE_RETRY)),
            lease_time: Mutex::new(lease_time),
            are_leases_paused: AtomicBool::new(false),
            has_client_write: AtomicBool::new(false),
            are_leases_in_use: AtomicBool::new(false),
            is_catalog_only: AtomicBool::new(false),
            leases_changed: Notify::new(),
            applied: watch::Sender::new(applied),
            applied_index: AtomicU64::new(applied.index),
            applied_micros: AtomicU64::new(0),
            membership_index: watch::Sender::new(0),
            auth_changes: watch::Sender::new(()),
            write_buffer_freed: Notify::new(),
            write_back_wanted: Notify::new(),
            wakeup_bytes: AtomicUsize::new(0),
            retries,
            log_holds: Arc::default(),
            failure: watch::Sender::new(None),
            quarantine_reason: OnceLock::new(),
            start: Instant::now(),
            runtime: Handle::current(),
            slow_apply,
            metrics: GroupMetrics { wal_writes: Histogram::for_disk_sync(), ..GroupMetrics::default() },
        });
        state.set_catalog_only(state.is_catalog_only_in(&state.store.membership()));
        state
    }

    /// Whether this member has only the default keyspace's system tables, and none of its keys or leases.
    pub(crate) fn is_catalog_only(&self) -> bool {
        self.is_catalog_only.load(Ordering::SeqCst)
    }

    /// Fails on a catalog-only member. It may become one at any moment, so call this after opening the data.
    pub(crate) fn check_has_data(&self) -> Result<(), Error> {
        if self.is_catalog_only() { Err(Error::NotSupportedForLearner) } else { Ok(()) }
    }

    /// A view of the keys and leases.
    pub(crate) fn data_view(&self) -> Result<ReadView, Error> {
        let view = self.store.view();
        self.check_has_data().map(|()| view)
    }

    /// A snapshot with the keys and leases. Scans the index.
    pub(crate) fn export_data(&self) -> Result<Exporter, Error> {
        let export = self.store.export();
        if self.is_catalog_only_in(&export.meta().membership) { Err(Error::NotSupportedForLearner) } else { Ok(export) }
    }

    /// Raft fails on a membership that cannot be decoded.
    fn is_catalog_only_in(&self, membership: &[u8]) -> bool {
        matches!(is_catalog_only(membership, self.member), Ok(Some(true)))
    }

    /// Returns the previous value.
    fn set_catalog_only(&self, is_set: bool) -> bool {
        self.hub.set_suspended(is_set);
        self.is_catalog_only.swap(is_set, Ordering::SeqCst)
    }

    /// For the tasks that the group cannot do without.
    pub(crate) fn supervisor(self: &Arc<Self>) -> Supervisor {
        let state = Arc::downgrade(self);
        Supervisor::new(self.span.clone(), move |error| {
            if let Some(state) = state.upgrade() {
                state.fail(error);
            }
        })
    }

    /// Stops the group after a storage failure.
    pub(crate) fn fail_storage(&self, error: &StorageError) {
        if error.is_corruption() {
            self.store.record_corruption(error.to_string());
        }
        self.fail(Error::fatal(error));
        // Wake apply if it is blocked on the write buffer, so that it sees the failure.
        self.write_buffer_freed.notify_waiters();
    }

    /// Monotonic time.
    pub(crate) fn now(&self) -> Duration {
        // The caller may be a test that has paused or advanced the clock of its own runtime.
        let _node_clock = self.runtime.enter();
        self.start.elapsed()
    }

    /// Monotonic time for the lease clock.
    pub(super) fn lease_now(&self) -> Duration {
        self.lease_time.lock().at(self.now())
    }

    /// The last applied log entry.
    pub(crate) fn applied(&self) -> LogId {
        *self.applied.borrow()
    }

    /// When the last entry was applied, or the group started.
    pub(super) fn last_apply(&self) -> Instant {
        self.start + Duration::from_micros(self.applied_micros.load(Ordering::Relaxed))
    }

    /// Lets writes of keys leave maintenance asleep until the write buffer has this size.
    pub(super) fn wake_maintenance_at(&self, bytes: usize) {
        self.wakeup_bytes.store(bytes, Ordering::SeqCst);
    }

    /// Subscribes to the applied position.
    pub(crate) fn watch_applied(&self) -> watch::Receiver<LogId> {
        self.applied.subscribe()
    }

    /// Subscribes to membership changes. The value is the log index.
    pub(crate) fn watch_membership(&self) -> watch::Receiver<u64> {
        self.membership_index.subscribe()
    }

    /// Makes this replica refuse a token, and wakes the streams that may have been opened with it.
    pub(crate) fn revoke_token(&self, token: TokenId) {
        self.tokens.revoke(token);
        self.auth_changes.send_replace(());
    }

    /// Subscribes to changes of users, roles and the authentication switch, and to revocations of tokens.
    pub(crate) fn watch_auth(&self) -> watch::Receiver<()> {
        self.auth_changes.subscribe()
    }

    /// Waits until the log is applied up to `index`.
    pub(crate) async fn wait_applied(&self, index: u64) -> Result<(), Error> {
        if self.applied_index.load(Ordering::Acquire) >= index {
            return Ok(());
        }
        self.wait_for_position(|position| position.index >= index).await
    }

    /// Waits until the state covers a read index. That entry may never be committed, and the next leader's log may be
    /// shorter, so any entry of a later term suffices too.
    pub(super) async fn wait_readable(&self, read: LogId, deadline: Instant) -> Result<(), Error> {
        if self.applied_index.load(Ordering::Acquire) >= read.index {
            return Ok(());
        }
        let applied = tokio::time::timeout_at(deadline, self.wait_for_position(|position| *position >= read));
        applied.await.unwrap_or(Err(Error::TimeoutWaitAppliedIndex))
    }

    async fn wait_for_position(&self, is_reached: impl FnMut(&LogId) -> bool) -> Result<(), Error> {
        let mut applied = self.applied.subscribe();
        let mut failure = self.failure.subscribe();
        tokio::select! {
            result = in_real_time(self.env.as_ref(), applied.wait_for(is_reached)) => match result {
                Ok(_) => Ok(()),
                Err(_) => Err(Error::Stopped),
            },
            error = failure.wait_for(Option::is_some) => Err(match error {
                Ok(error) => error.clone().unwrap_or(Error::Stopped),
                Err(_) => Error::Stopped,
            }),
        }
    }

    /// The error that stopped the group, if any.
    pub(crate) fn failure(&self) -> Option<Error> {
        self.failure.borrow().clone()
    }

    /// Subscribes to the group's failure.
    pub(crate) fn watch_failure(&self) -> watch::Receiver<Option<Error>> {
        self.failure.subscribe()
    }

    /// Why this member is quarantined, if it is.
    pub(crate) fn quarantine_reason(&self) -> Option<&str> {
        self.quarantine_reason.get().map(String::as_str)
    }

    /// Stops serving clients, because the local state may be wrong. The member still votes and appends to its log.
    pub(crate) fn quarantine(&self, reason: String) {
        if self.keyspace_id.kind().is_replaceable() {
            tracing::error!(parent: &self.span, reason, "replica quarantined; the cluster will replace it");
        } else {
            tracing::error!(parent: &self.span, reason, "member quarantined; it will rebuild from its peers");
        }
        // Only one task sets the reason, and only once.
        let _ = self.quarantine_reason.set(reason);
        self.hub.close();
    }

    /// Stops the group and fails all pending work with `error`.
    pub(crate) fn fail(&self, error: Error) {
        let first = self.failure.send_if_modified(|failure| {
            let first = failure.is_none();
            failure.get_or_insert_with(|| error.clone());
            first
        });
        if first {
            self.waiters.fail_all(&error);
            self.hub.close();
            // Wake apply if it is blocked on the write buffer.
            self.write_buffer_freed.notify_waiters();
        }
    }

    /// Snapshot transfers need the log after this index.
    pub(super) fn log_floor(&self) -> u64 {
        self.log_holds.lock().keys().next().copied().unwrap_or(u64::MAX)
    }

    /// Retains the log after `index` until the returned guard is dropped.
    pub(crate) fn pin_log(&self, index: u64) -> Box<dyn Send + Sync> {
        *self.log_holds.lock().entry(index).or_default() += 1;
        Box::new(LogHold { index, holds: self.log_holds.clone() })
    }

    fn record_applied(&self, position: LogId) {
        self.applied_micros.store(self.start.elapsed().as_micros() as u64, Ordering::Relaxed);
        // Under the channel's lock, so that a task which has seen the index finds the same position there.
        self.applied.send_modify(|applied| {
            *applied = position;
            self.applied_index.store(position.index, Ordering::Release);
        });
    }

    fn warn_if_slow(&self, log_id: LogId, changes: usize, took: Duration) {
        if took > self.slow_apply {
            self.metrics.slow_applies.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(
                term = log_id.term.get(),
                index = log_id.index,
                changes,
                took_ms = took.as_secs_f64() * 1e3,
                expected_ms = self.slow_apply.as_secs_f64() * 1e3,
                "applying a log entry took too long"
            );
        }
    }

    fn settle_term(&self, term: Term) {
        for ready in self.waiters.term_applied(term) {
            // The proposer may have stopped.
            let _ = self.retries.send(ready);
        }
    }

    /// Updates the lease clock, if it is running. This follows the store update, so a clock that starts concurrently
    /// gets each lease either from the store or from this call.
    fn apply_leases(&self, system: &[SystemChange]) {
        if system.is_empty() {
            return;
        }
        let now = self.lease_now();
        let mut clock = self.leases.lock();
        for change in system {
            match change {
                // A checkpoint must not restore the full TTL.
                SystemChange::LeaseSet(lease) if lease.remaining_ttl_seconds > 0 => {
                    clock.checkpointed(now, lease.id, lease.remaining_ttl_seconds);
                }
                SystemChange::LeaseSet(lease) => {
                    clock.grant(now, *lease);
                    self.metrics.lease_granted.fetch_add(1, Ordering::Relaxed);
                }
                SystemChange::LeaseRemove(id) => {
                    clock.revoke(*id);
                    self.metrics.lease_revoked.fetch_add(1, Ordering::Relaxed);
                }
                SystemChange::MemberSet(..)
                | SystemChange::MemberRemove(_)
                | SystemChange::AlarmSet(_)
                | SystemChange::AlarmRemove(_)
                | SystemChange::VersionsSet(_)
                | SystemChange::AuthSet { .. }
                | SystemChange::UserSet(..)
                | SystemChange::UserRemove(_)
                | SystemChange::RoleSet(..)
                | SystemChange::RoleRemove(_)
                | SystemChange::TokenAssign { .. }
                | SystemChange::TokenRevoke(_) => {}
            }
        }
        drop(clock);
        self.leases_changed.notify_one();
    }

    /// Registers and revokes tokens, and invalidates all of them when auth is disabled. Tokens that predate a password
    /// change are invalidated on their next use.
    fn apply_tokens(&self, system: &[SystemChange]) {
        for change in system {
            match change {
                SystemChange::TokenAssign { user, token, credentials_revision } => {
                    self.tokens.assign(self.now(), *token, user, *credentials_revision);
                }
                SystemChange::TokenRevoke(token) => self.revoke_token(*token),
                SystemChange::AuthSet { enabled: false, .. } => self.tokens.clear(),
                SystemChange::AuthSet { enabled: true, .. }
                | SystemChange::UserSet(..)
                | SystemChange::UserRemove(_)
                | SystemChange::RoleSet(..)
                | SystemChange::RoleRemove(_)
                | SystemChange::LeaseSet(_)
                | SystemChange::LeaseRemove(_)
                | SystemChange::MemberSet(..)
                | SystemChange::MemberRemove(_)
                | SystemChange::AlarmSet(_)
                | SystemChange::AlarmRemove(_)
                | SystemChange::VersionsSet(_) => {}
            }
        }
    }

    /// Publishes the revisions of one entry, which end with `newest`. Small ones go together, so that each watcher is
    /// woken once. Large ones go separately, so that they are not copied.
    fn publish(&self, newest: Revision, revisions: &[SharedRecords]) {
        if revisions.len() > 1 && revisions.iter().all(|records| records.len() <= PUBLISH_TOGETHER_RECORDS_MAX) {
            let records: Vec<Record> = revisions.iter().flat_map(|records| records.iter().cloned()).collect();
            self.hub.publish(newest, &records);
        } else {
            revisions.iter().for_each(|records| self.hub.publish(records[0].rev.main, records));
        }
    }

    fn count(&self, records: &[Record]) {
        let mut puts = 0;
        let mut put_bytes = 0;
        for record in records {
            if let Change::Put { value, .. } = &record.change {
                puts += 1;
                put_bytes += (record.key.len() + value.len()) as u64;
            }
        }
        self.share.record(cost_bytes(records.len(), put_bytes as usize));
        self.metrics.revisions.fetch_add(1, Ordering::Relaxed);
        self.metrics.puts.fetch_add(puts, Ordering::Relaxed);
        self.metrics.put_bytes.fetch_add(put_bytes, Ordering::Relaxed);
        self.metrics.deletes.fetch_add(records.len() as u64 - puts, Ordering::Relaxed);
    }
}

impl ApplyHooks for GroupState {
    fn wants_replies(&self, origin: MemberId) -> bool {
        origin == self.member
    }

    fn on_applied(
        &self,
        revision: Revision,
        records: &[SharedRecords],
        system: &[SystemChange],
        batches: Vec<AppliedBatch>,
        log_id: LogId,
        times: ApplyTimes,
    ) {
        self.apply_leases(system);
        self.apply_tokens(system);
        // Every change of a user or a role advances the auth revision.
        if system.iter().any(|change| matches!(change, SystemChange::AuthSet { .. })) {
            self.auth_changes.send_replace(());
        }
        self.record_applied(log_id);
        records.iter().for_each(|records| self.count(records));
        // Publish after commit, so that a read triggered by an event sees the change.
        self.publish(revision, records);
        self.warn_if_slow(log_id, records.iter().map(|records| records.len()).sum(), times.buffer_ready.elapsed());
        for batch in batches {
            self.waiters.resolve(batch.first_seq, batch.commands, times);
        }
        self.settle_term(log_id.term);
        let has_only_keys =
            !records.is_empty() && system.is_empty() && self.store.compaction_done(self.store.compacted());
        if !has_only_keys || self.store.write_buffer_bytes() >= self.wakeup_bytes.load(Ordering::SeqCst) {
            self.write_back_wanted.notify_one();
        }
    }

    fn on_command(&self, command: &Command, succeeded: bool, took: Duration) {
        self.metrics.applies.observe(command, succeeded, took);
        if succeeded && matches!(command, Command::LeaseGrant { id, .. } if *id == migration::HOLD.id) {
            self.has_client_write.store(false, Ordering::Relaxed);
        }
        if succeeded && matches!(command, Command::LeaseGrant { id, .. } if !migration::is_reserved(*id)) {
            self.are_leases_in_use.store(true, Ordering::Relaxed);
        } else if matches!(command, Command::LeaseRevoke { id } if migration::is_reserved(*id)) {
            self.are_leases_in_use.store(false, Ordering::Relaxed);
        }
    }

    fn on_txn(&self, txn: &Txn, has_written: bool) {
        if has_written && !migration::is_copy(txn) && !self.has_client_write.swap(true, Ordering::Relaxed) {
            self.leases_changed.notify_one();
        }
        self.contention.record(txn, has_written);
    }

    fn on_membership(&self, log_id: LogId) {
        self.record_applied(log_id);
        self.membership_index.send_replace(log_id.index);
        self.settle_term(log_id.term);
        self.write_back_wanted.notify_one();
    }

    fn on_bump(&self, revision: Revision) {
        self.hub.advance(revision);
    }

    fn before_snapshot(&self, membership: &[u8]) {
        if self.is_catalog_only_in(membership) && !self.set_catalog_only(true) {
            tracing::info!("this member is now catalog-only: it stores no keys or leases of the default keyspace");
        }
    }

    fn on_snapshot(&self, log_id: LogId) {
        // Watchers catch up from the new state, or are canceled if the revisions they need were compacted.
        self.hub.advance(self.store.revision());
        if !self.is_catalog_only_in(&self.store.membership()) && self.set_catalog_only(false) {
            tracing::info!("this member now stores the default keyspace");
        }
        // The snapshot may have skipped entries that invalidated tokens, so clients must authenticate again.
        self.tokens.skip_to(log_id.index);
        self.auth_changes.send_replace(());
        self.record_applied(log_id);
        self.membership_index.send_replace(log_id.index);
        self.waiters.fail_sent(&Error::TimeoutLeaderFailure);
        self.settle_term(log_id.term);
    }

    fn hold_log(&self, index: u64) -> Box<dyn Send> {
        self.pin_log(index)
    }

    async fn wait_for_write_buffer(&self) {
        while self.store.write_buffer_is_full() {
            self.metrics.write_buffer_waits.fetch_add(1, Ordering::Relaxed);
            let write_buffer_freed = self.write_buffer_freed.notified();
            self.write_back_wanted.notify_one();
            if self.store.write_buffer_is_full() && self.failure().is_none() {
                write_buffer_freed.await;
            } else {
                return;
            }
        }
    }

    /// Gives way to quiet keyspaces, unless that is too slow: a full write buffer holds up committed entries.
    fn run_bulk_work<T>(&self, work: impl FnOnce() -> T) -> T {
        let gives_way = self.share.has_quiet_neighbour() && !self.store.write_buffer_is_full();
        if gives_way { quorate_storage::with_low_priority(work) } else { work() }
    }

    fn fatal(&self, reason: &str) {
        tracing::error!(
            group = self.keyspace_id.get(),
            reason,
            "stopping the Raft group: its state is unreadable or inconsistent"
        );
        self.fail(FatalError::Invalid(reason.to_owned()).into());
    }

    fn has_stopped(&self) -> bool {
        self.failure().is_some()
    }
}
