//! Implements openraft's state machine over the store.
//!
//! Each entry is decoded, applied, committed and published before the hooks are notified. Clients and watchers
//! therefore observe all changes in log order.

use super::codec;
use super::durable_marks::DurableMarks;
use super::lineage::Lineage;
use super::log_reads::DeferredBodies;
use super::reply::{AppliedReply, ReplyBuilder};
use super::standing::{is_change, is_removal, writes};
use super::types::{CommittedLeaderId, Entry, LogId, Membership, RaftLogId, SnapshotMeta, StoredMembership, Types};
use crate::common::error::Error;
use crate::common::{DISK_FULL_BACKOFF, migration};
use crate::env::blocking;
use crate::timeline::history;
use futures::{Stream, TryStreamExt};
use openraft::entry::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{OptionalSend, Snapshot};
use quorate_core::codec::{Entry as Commands, decode_entry};
use quorate_core::{
    Caller, Command, Delta, KeyRange, MemberId, Op, Rejection, Reply, Request, Revision, SystemChange, Txn, View,
};
use quorate_proto::fleet_v1::{CatalogChange, Stamp, TermMark};
use quorate_storage::{Applied, Installer, SharedRecords, SnapshotMeta as StoredSnapshotMeta, StorageError, Store};
use quorate_wal::GroupLog;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Record bytes per step when copying between two stores in one process.
const COPY_BYTES: usize = 1 << 20;

/// The result of one applied command.
pub(crate) struct AppliedCommand {
    /// The reply for the client.
    pub reply: Result<AppliedReply, Rejection>,
    /// The store's revision after the command.
    pub revision: Revision,
    /// The log index of its entry.
    pub index: u64,
}

/// Callbacks for applied entries. The single apply task calls them in log order.
pub(crate) trait ApplyHooks: Send + Sync + 'static {
    /// Whether this member needs the replies to commands that `origin` proposed.
    fn wants_replies(&self, origin: MemberId) -> bool;

    /// Called once the entry's effects are visible to readers, to publish events and then reply. `records`, which has
    /// one item per revision, and `system` are all of the entry's changes, in order. `batches` holds only the replies
    /// that this member needs.
    fn on_applied(
        &self,
        revision: Revision,
        records: &[SharedRecords],
        system: &[SystemChange],
        batches: Vec<AppliedBatch>,
        log_id: LogId,
        times: ApplyTimes,
    );

    /// One command of an entry was executed or rejected. Its effects are not visible yet.
    fn on_command(&self, _command: &Command, _succeeded: bool, _took: Duration) {}

    /// A transaction was executed, and not rejected.
    fn on_txn(&self, _txn: &Txn, _has_written: bool) {}

    /// A membership or a change to the catalog was applied and is visible.
    fn on_membership(&self, log_id: LogId);

    /// The revision has jumped, and all earlier ones are compacted.
    fn on_bump(&self, _revision: Revision) {}

    /// The state is about to be replaced by a snapshot with this membership.
    fn before_snapshot(&self, _membership: &[u8]) {}

    /// The whole state was replaced by a snapshot.
    fn on_snapshot(&self, log_id: LogId);

    /// Retains the log after `index` until the guard is dropped, so that a snapshot's receiver can catch up from there.
    fn hold_log(&self, index: u64) -> Box<dyn Send>;

    /// Waits until the write buffer has capacity. This is how the engine applies backpressure.
    fn wait_for_write_buffer(&self) -> impl Future<Output = ()> + Send;

    /// Runs long work on the store, on a thread that may block.
    fn run_bulk_work<T>(&self, work: impl FnOnce() -> T) -> T {
        work()
    }

    /// Reports that the state is corrupt or unreadable.
    fn fatal(&self, reason: &str);

    /// Whether the group has stopped, in which case retries should end.
    fn has_stopped(&self) -> bool {
        false
    }
}

/// When an entry reached each stage of apply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ApplyTimes {
    /// When it became durable on this member, if still known.
    pub durable: Option<Instant>,
    /// When the apply task picked it up after commit.
    pub began: Instant,
    /// When the write buffer had capacity for it.
    pub buffer_ready: Instant,
}

/// The replies to one batch that this member proposed.
pub(crate) struct AppliedBatch {
    /// Identifies the batch on this member.
    pub first_seq: u64,
    /// One per command.
    pub commands: Vec<AppliedCommand>,
}

/// The state machine of one group.
pub(crate) struct StateMachine<H> {
    store: Arc<Store>,
    hooks: Arc<H>,
    durable: DurableMarks,
    /// `None` while Raft is not running.
    pub(super) lineage: Option<Arc<Lineage>>,
    /// The same.
    pub(super) log: Option<GroupLog>,
}

impl<H> Clone for StateMachine<H> {
    fn clone(&self) -> Self {
        Self {
            store: self.store.clone(),
            hooks: self.hooks.clone(),
            durable: self.durable.clone(),
            lineage: self.lineage.clone(),
            log: self.log.clone(),
        }
    }
}

/// openraft's "snapshot data": a handle to the data, not the data itself.
pub(crate) enum SnapshotHandle {
    /// A snapshot to send. The store is read only when the transfer starts, so creating the handle is free. `floor`
    /// retains the log after the snapshot for as long as the handle lives.
    Export { store: Arc<Store>, floor: Box<dyn Send> },
    /// A snapshot that a follower has received and staged next to its live state.
    Received { installer: Box<Installer>, meta: Box<StoredSnapshotMeta> },
    /// A new timeline, made from this replica's own state and log.
    Fork(WriteFork),
}

/// Begins a timeline in the store. Blocks on the disk.
type WriteFork = Box<dyn FnOnce(&Arc<Store>) -> Result<(), Error> + Send>;

impl<H: ApplyHooks> StateMachine<H> {
    pub(super) fn new(store: Arc<Store>, hooks: Arc<H>, durable: DurableMarks) -> Self {
        Self { store, hooks, durable, lineage: None, log: None }
    }

    fn fail(&self, error: impl std::fmt::Display) -> io::Error {
        let text = error.to_string();
        self.hooks.fatal(&text);
        io::Error::other(text)
    }

    /// Applies one entry and makes it visible.
    pub(super) fn apply_entry(&self, entry: &Entry, began: Instant) -> io::Result<()> {
        let log_id = LogId::from(entry.log_id);
        // INVARIANT(once): this is a fault of this replica and not of the log, so the others continue.
        if let Some(last) = codec::last_of(self.store.applied()).filter(|last| last.index >= log_id.index) {
            return Err(self.fail(format!("log entry {} would be applied after entry {}", log_id.index, last.index)));
        }
        let applied = codec::applied_of(log_id);
        let times = ApplyTimes { durable: self.durable.take(log_id.index), began, buffer_ready: Instant::now() };
        match &entry.payload {
            EntryPayload::Blank => {
                let mut writer = self.store.writer();
                writer.commit(Delta::default(), applied);
                writer.publish();
                let revision = writer.revision();
                drop(writer);
                self.hooks.on_applied(revision, &[], &[], Vec::new(), log_id, times);
                Ok(())
            }
            EntryPayload::Normal(data) => {
                let undecodable = |e: String| self.fail(format!("log entry {} cannot be decoded: {e}", log_id.index));
                if let Some(stamp) = codec::stamp_of(&data.0) {
                    return self.apply_stamp(stamp.map_err(|e| undecodable(e.to_string()))?, log_id, times);
                }
                if let Some(change) = codec::catalog_change_of(&data.0) {
                    return self.apply_catalog_change(change.map_err(|e| undecodable(e.to_string()))?, log_id);
                }
                let entry = decode_entry(data.0.slice(1..)).map_err(|e| undecodable(e.to_string()))?;
                let mut commands = entry.batches.iter().flat_map(|batch| &batch.requests);
                // Let Raft's tasks keep running, or deleting a million keys would cost the leader its leadership.
                if commands.any(|request| may_take_long(&request.command)) {
                    blocking(|| self.hooks.run_bulk_work(|| self.apply_commands(entry, applied, log_id, times)))
                } else {
                    crate::env::large_values::run(data.0.len(), || self.apply_commands(entry, applied, log_id, times))
                }
            }
            EntryPayload::Membership(membership) => {
                let stored = StoredMembership::new(Some(entry.log_id), membership.clone());
                let mut history = history::read(&self.store.membership())?;
                let urls: Vec<_> = membership.nodes().flat_map(|(_, node)| &node.peer_urls).collect();
                history::record_members(&mut history, &urls);
                let stored = history::attach(&codec::encode_membership(&stored), history)?;
                let mut writer = self.store.writer();
                writer.set_membership(stored.into(), applied);
                writer.publish();
                drop(writer);
                self.hooks.on_membership(log_id);
                Ok(())
            }
        }
    }

    fn apply_catalog_change(&self, change: CatalogChange, log_id: LogId) -> io::Result<()> {
        let applied = codec::applied_of(log_id);
        let mut writer = self.store.writer();
        if change.is_requested {
            let membership = self.store.membership();
            let mut history = history::read(&membership)?;
            history::record_change(&mut history, log_id.into());
            writer.set_membership(history::attach(&membership, history)?.into(), applied);
        }
        writer.set_catalog_rows(change.rows.into_iter().map(|row| (row.id, row.value)).collect(), applied);
        writer.publish();
        drop(writer);
        self.hooks.on_membership(log_id);
        Ok(())
    }

    fn apply_stamp(&self, stamp: Stamp, log_id: LogId, times: ApplyTimes) -> io::Result<()> {
        let mut history = history::read(&self.store.membership())?;
        // A later leader repeats the bump if it has not applied this one yet.
        if history.awaits_bump && stamp.first_revision > 0 {
            self.bump_to(Revision::new(stamp.first_revision))?;
            history::record_bump(&mut history, stamp.first_revision);
        }
        let revision = self.store.revision();
        let mark = TermMark {
            position: Some(log_id.into()),
            previous_term: self.store.applied().term,
            writes: writes(revision, &self.store.auth()),
            ..TermMark::default()
        };
        if is_removal(&stamp) {
            history::record_change(&mut history, log_id.into());
        }
        history::apply_stamp(&mut history, stamp, mark);
        let membership = history::attach(&self.store.membership(), history)?;
        let mut writer = self.store.writer();
        writer.set_membership(membership.into(), codec::applied_of(log_id));
        writer.publish();
        drop(writer);
        self.hooks.on_applied(revision, &[], &[], Vec::new(), log_id, times);
        self.history_changed()
    }

    /// The bump is durable before its entry counts as applied, so after a crash the store may be there already.
    fn bump_to(&self, revision: Revision) -> io::Result<()> {
        let current = self.store.revision();
        if current < revision {
            blocking(|| self.store.bump_revision(revision.get().abs_diff(current.get()))).map_err(|e| self.fail(e))?;
            tracing::info!(revision = revision.get(), "bumped the revision of the restored data");
            self.hooks.on_bump(revision);
        }
        Ok(())
    }

    fn history_changed(&self) -> io::Result<()> {
        self.lineage.as_ref().map_or(Ok(()), |lineage| lineage.history_changed())
    }

    fn apply_commands(&self, entry: Commands, applied: Applied, log_id: LogId, times: ApplyTimes) -> io::Result<()> {
        let mut records: Vec<SharedRecords> = Vec::new();
        let mut system: Vec<SystemChange> = Vec::new();
        let mut batches = Vec::with_capacity(entry.batches.len());
        let is_expiry = entry.batches.iter().flat_map(|batch| &batch.requests).all(expires_a_lease);
        let mut has_change = false;
        let mut writer = self.store.writer();
        let revision_before = writer.revision();
        let replies = ReplyBuilder::new(&self.store);
        // One clock reading per command: the end of one is the start of the next.
        let mut started = Instant::now();
        for batch in entry.batches {
            let wants_replies = self.hooks.wants_replies(batch.origin);
            let mut commands = Vec::with_capacity(if wants_replies { batch.requests.len() } else { 0 });
            for request @ Request { caller, command } in &batch.requests {
                let verdict = writer.answer_from_receipts(request, entry.time_ms, applied);
                let (succeeded, reply, delta) = if let Some(verdict) = verdict {
                    (true, wants_replies.then_some(Ok(AppliedReply::Ready(Reply::Txn(verdict)))), Delta::default())
                } else if wants_replies {
                    let (reply, delta) = replies.execute(&writer, request).map_err(|e| self.fail(e))?;
                    (reply.is_ok(), Some(reply), delta)
                } else {
                    let delta = quorate_core::try_changes(&writer, caller, command).map_err(|e| self.fail(e))?;
                    (delta.is_ok(), None, delta.unwrap_or_default())
                };
                debug_assert!(
                    succeeded || delta.records.is_empty(),
                    "INVARIANT(revision-step): a rejected command adds no revision"
                );
                system.extend(delta.system.iter().cloned());
                has_change |= !delta.system.is_empty() && is_change(command);
                let committed = writer.commit_shared(delta, applied);
                if succeeded && let Command::Txn(txn) = command {
                    self.hooks.on_txn(txn, !committed.is_empty());
                }
                if succeeded && migration::takes_or_releases_lock(command) {
                    writer.forget_times();
                }
                if !committed.is_empty() {
                    writer.add_receipt(request, entry.time_ms, applied);
                    records.push(committed);
                }
                let finished = Instant::now();
                self.hooks.on_command(command, succeeded, finished - started);
                started = finished;
                if let Some(reply) = reply {
                    commands.push(AppliedCommand { reply, revision: writer.revision(), index: log_id.index });
                }
            }
            if wants_replies {
                batches.push(AppliedBatch { first_seq: batch.first_seq, commands });
            }
        }
        writer.record_time(revision_before, entry.time_ms);
        if has_change || (is_expiry && writer.revision() > revision_before) {
            let membership = self.store.membership();
            let mut history = history::read(&membership)?;
            if has_change {
                history::record_change(&mut history, log_id.into());
            } else {
                let auth = writer.auth();
                let [before, after] = [revision_before, writer.revision()].map(|revision| writes(revision, &auth));
                history::record_automatic_writes(&mut history, before, after);
            }
            writer.set_membership(history::attach(&membership, history)?.into(), applied);
        }
        writer.publish();
        let revision = writer.revision();
        drop(writer);
        self.hooks.on_applied(revision, &records, &system, batches, log_id, times);
        Ok(())
    }

    fn current_applied_state(&self) -> io::Result<(Option<RaftLogId>, StoredMembership)> {
        let applied = codec::last_of(self.store.applied());
        let last = applied.map(|id| codec::log_id(id.term.get(), id.index));
        Ok((last, codec::decode_membership(&self.store.membership())?))
    }

    /// Writes the final row; [`Installer::prepare`] has written the rest. Retries while the disk is full, because an
    /// error would stop the member and force it to receive the whole snapshot again.
    async fn finish_install(&self, installer: &mut Installer, meta: &StoredSnapshotMeta) -> io::Result<Applied> {
        let mut last_logged = String::new();
        loop {
            match blocking(|| installer.finish(meta)) {
                Err(error) if error.is_disk_full() && !self.hooks.has_stopped() => {
                    let error = error.to_string();
                    if error != last_logged {
                        tracing::error!(error, "disk is full; waiting to finish installing a snapshot");
                        last_logged = error;
                    }
                }
                outcome => return outcome.map_err(|e| self.fail(e)),
            }
            tokio::time::sleep(DISK_FULL_BACKOFF).await;
        }
    }

    fn export(&self) -> io::Result<SmSnapshot> {
        let (last_log_id, last_membership) = self.current_applied_state()?;
        let floor = self.hooks.hold_log(last_log_id.map_or(0, |id| id.index()));
        Ok(Snapshot {
            meta: SnapshotMeta { last_log_id, last_membership },
            snapshot: SnapshotHandle::Export { store: self.store.clone(), floor },
        })
    }
}

/// Replaces the state of `to` with that of `from`. Blocks on the disk.
pub(crate) fn copy_store(from: &Store, to: &Arc<Store>) -> Result<Applied, StorageError> {
    let (mut installer, meta) = copy_records(from, to)?;
    installer.finish(&meta)
}

/// Returns an install into `to` that only has to be finished with that header.
pub(super) fn copy_records(
    from: &Store,
    to: &Arc<Store>,
) -> Result<(Installer, quorate_storage::SnapshotMeta), StorageError> {
    let mut export = from.export();
    let mut installer = to.begin_install()?;
    loop {
        let items = export.next_encoded(COPY_BYTES)?;
        if items.is_empty() {
            return Ok((installer, export.meta().clone()));
        }
        items.iter().try_for_each(|item| installer.push_encoded(item))?;
    }
}

/// Whether the leader, and not a client, has asked to end a lease.
fn expires_a_lease(request: &Request) -> bool {
    matches!(request, Request { caller: Caller::System, command: Command::LeaseRevoke { .. } })
}

/// Whether the command may read or change an unbounded number of keys.
fn may_take_long(command: &Command) -> bool {
    match command {
        Command::Txn(txn) => has_range(txn),
        Command::LeaseRevoke { .. } => true,
        Command::Compact { .. }
        | Command::LeaseGrant { .. }
        | Command::LeaseCheckpoint { .. }
        | Command::MemberPublish { .. }
        | Command::MemberForget { .. }
        | Command::AlarmActivate(_)
        | Command::AlarmDeactivate(_)
        | Command::ClusterVersionSet(_)
        | Command::DowngradeEnable(_)
        | Command::DowngradeCancel
        | Command::Auth(_) => false,
    }
}

fn has_range(txn: &Txn) -> bool {
    let is_range = |range: &KeyRange| !matches!(range, KeyRange::Single(_));
    txn.compares.iter().any(|compare| is_range(&compare.range))
        || txn.success.iter().chain(&txn.failure).any(|op| match op {
            Op::Range(request) => is_range(&request.range),
            Op::DeleteRange(delete) => is_range(&delete.range),
            Op::Put(_) => false,
            Op::Txn(txn) => has_range(txn),
        })
}

pub(super) type SmSnapshot = Snapshot<CommittedLeaderId, Membership, SnapshotHandle>;

impl<H: ApplyHooks> RaftSnapshotBuilder<Types> for StateMachine<H> {
    type SnapshotData = SnapshotHandle;

    async fn build_snapshot(&mut self) -> Result<SmSnapshot, io::Error> {
        self.export()
    }
}

impl<H: ApplyHooks> RaftStateMachine<Types> for StateMachine<H> {
    type SnapshotData = SnapshotHandle;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<RaftLogId>, StoredMembership), io::Error> {
        self.current_applied_state()
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut bodies = DeferredBodies::new(self.log.as_ref());
        while let Some((entry, responder)) = entries.try_next().await? {
            let began = Instant::now();
            self.hooks.wait_for_write_buffer().await;
            self.apply_entry(&bodies.restore(entry)?, began)?;
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotHandle) -> Result<(), io::Error> {
        self.hooks.before_snapshot(&codec::encode_membership(&meta.last_membership));
        // openraft stops after an error, as it must: a failed install can never be reported as `Ok`.
        match snapshot {
            SnapshotHandle::Received { mut installer, meta } => self.finish_install(&mut installer, &meta).await?,
            // An in-process network passes the sender's store directly.
            SnapshotHandle::Export { store, .. } => copy_store(&store, &self.store).map_err(|e| self.fail(e))?,
            SnapshotHandle::Fork(write) => {
                blocking(|| write(&self.store)).map_err(|e| self.fail(e))?;
                self.store.applied()
            }
        };
        let last = meta.last_log_id.map(LogId::from).unwrap_or_default();
        self.hooks.on_snapshot(last);
        self.history_changed()
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SmSnapshot>, io::Error> {
        // Applied state can be exported at any time, so there is always a current snapshot.
        self.export().map(|snapshot| snapshot.meta.last_log_id.is_some().then_some(snapshot))
    }
}
