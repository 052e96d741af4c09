//! Status, alarms, hashes, defragmentation and snapshots.

use super::unexpected_reply;
use crate::api::{Confirmation, MaintenanceProgress, Node, Status, WithHeader};
use crate::cluster::membership;
use crate::common::budget::Use;
use crate::common::error::Error;
use crate::keyspace::Written;
use crate::replica::Work;
use crate::snapshot::SnapshotReader;
#[cfg(doc)]
use quorate_core::Rejection;
use quorate_core::{Alarm, Command, LogIndex, Reply, Revision};
use quorate_storage::HashKv;

impl Node {
    /// This member's status. Does not contact other members or wait for the disk, so sizes may be a second old.
    pub fn status(&self) -> Status {
        let group = self.group();
        let role = group.role();
        let committed = group.raft.commit_index();
        let store = &group.state.store;
        let metrics = store.metrics();
        let usage = store.last_engine_usage();
        let quota = group.space.quota_bytes().map_or(self.config().quota_bytes, u64::cast_signed);
        let disk_bytes = store.last_engine_disk().map_or(0, |disk| disk.total_bytes);
        let disk_bytes = i64::try_from(disk_bytes).unwrap_or(i64::MAX);
        let me = self.member_id().get();
        let is_learner = membership::members(group).is_ok_and(|m| m.iter().any(|m| m.id.get() == me && m.is_learner));
        Status {
            leader: role.leader.filter(|_| group.has_leader()),
            term: role.term,
            committed_index: LogIndex::new(committed),
            applied_index: LogIndex::new(group.state.applied().index),
            is_learner,
            db_size_bytes: i64::try_from(usage.file_bytes).unwrap_or(i64::MAX),
            db_size_in_use_bytes: i64::try_from(usage.in_use_bytes()).unwrap_or(i64::MAX),
            db_quota_bytes: if quota == 0 { disk_bytes } else { quota },
            revision: metrics.revision,
            compacted: metrics.compacted,
            alarms: store.alarms(),
            keys: metrics.keys,
            versions: store.versions(),
        }
    }

    /// The active alarms in this member's applied state.
    pub fn alarms(&self) -> Vec<Alarm> {
        self.group().state.store.alarms()
    }

    /// The active alarms, including every change acknowledged before this call.
    ///
    /// # Errors
    /// [`Error::NotSupportedForLearner`]; no leader or no quorum in time.
    #[doc(hidden)]
    pub async fn alarms_linearizable(&self) -> Result<WithHeader<Vec<Alarm>>, Error> {
        self.default.reject_on_learner()?;
        self.group().linearize().await?;
        Ok(self.response(self.alarms()))
    }

    /// Raises or clears an alarm; returns the alarms that it changed.
    ///
    /// # Errors
    /// As [`Keyspace::execute`](crate::Keyspace::execute).
    pub async fn alarm_set(&self, alarm: Alarm, active: bool) -> Result<WithHeader<Vec<Alarm>>, Error> {
        self.default.reject_on_learner()?;
        let command = if active { Command::AlarmActivate(alarm) } else { Command::AlarmDeactivate(alarm) };
        let cost = if active { self.group().alarm_cost(alarm) } else { 0 };
        let Written { reply, revision, .. } = self.default.write_system_rows(command, cost).await?;
        let reply = reply.into_ready()?;
        match reply {
            Reply::Alarm(body) => Ok(WithHeader { header: self.default.header_at(revision), body }),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Hashes this member's own history up to `revision` (0 for the latest).
    ///
    /// # Errors
    /// [`Rejection::Compacted`], [`Rejection::FutureRevision`].
    pub async fn hash_kv(&self, revision: Revision) -> Result<WithHeader<HashKv>, Error> {
        self.default.check_running()?;
        self.confirm_root(Confirmation::IfStale).await?;
        let body = self.default.replica.hashing.unthrottled(revision).await;
        self.group().state.check_has_data()?;
        Ok(self.response(body?))
    }

    /// The hash of the history that the compaction to `revision` started from, which is what etcd's `HashKV` returns
    /// for a compacted revision. `None` unless that compaction is the latest, and this member applied it since it last
    /// started or installed a snapshot. To compare members, use [`Node::hash_kv`].
    ///
    /// # Errors
    /// [`Rejection::Compacted`] if another compaction is applied meanwhile.
    #[doc(hidden)]
    pub async fn compaction_hash(&self, revision: Revision) -> Result<Option<WithHeader<HashKv>>, Error> {
        self.default.check_running()?;
        self.confirm_root(Confirmation::IfStale).await?;
        Ok(self.default.replica.hashing.of_compaction(revision).await?.map(|body| self.response(body)))
    }

    /// Returns the engine's unused space to the file system. Requests are still served meanwhile.
    ///
    /// # Errors
    /// [`Error::Fatal`] if the disk fails.
    pub async fn defragment(&self) -> Result<WithHeader<()>, Error> {
        self.default.check_running()?;
        self.confirm_root(Confirmation::Preferred).await?;
        let state = self.group().state.clone();
        let progress = self.default.replica.defragmentation.clone();
        let work = move |_: &dyn Fn() -> bool| {
            let outcome = state.store.defragment(&mut |done, total| *progress.lock() = Some(Work { done, total }));
            *progress.lock() = None;
            // The next status must show the new size. Maintenance reports a failure to measure it.
            drop(state.store.engine_usage());
            // A failed copy is not fatal. A failed engine is, and it also rejects the flush.
            if let Err(error) = &outcome
                && state.store.flush().is_err_and(|error| !error.is_disk_full())
            {
                state.fail_storage(error);
            }
            outcome
        };
        self.default.spawn_full_scan("quorate-defragment", work).await??;
        Ok(self.response(()))
    }

    /// Progress of defragmentation and compaction on this member. Does not contact other members.
    pub fn maintenance_progress(&self) -> MaintenanceProgress {
        let compaction = self.group().state.store.compaction_progress();
        MaintenanceProgress {
            defragmentation: *self.default.replica.defragmentation.lock(),
            compaction: compaction.map(|(done, total)| Work { done, total }),
        }
    }

    /// Opens a snapshot file of the current keyspace, to be read in chunks with constant memory. Scans all data once
    /// before it returns. The format is described in `docs/contributing/STORAGE-FORMAT.md`.
    ///
    /// # Errors
    /// [`Error::Fatal`] if the disk fails; [`Error::TooManyHeavy`] if too many full scans are running, or
    /// the memory for one does not become free in time.
    pub async fn snapshot(&self) -> Result<SnapshotReader, Error> {
        self.default.check_running()?;
        self.confirm_root(Confirmation::Preferred).await?;
        self.default.check_not_lost().await?;
        let state = self.group().state.clone();
        let budget = &self.group().options.budget;
        // Whatever the size of the keyspace, one snapshot must be possible. One that needs more than this leaves no room
        // for a second.
        let bytes = SnapshotReader::memory_bytes(&state.store).min(budget.job_bytes_max() / 8 * 5);
        let memory = tokio::time::timeout(self.config().read_timeout, budget.reserve(Use::Jobs, bytes)).await;
        let memory = memory.map_err(|_| Error::TooManyHeavy)??;
        let open = move |is_canceled: &dyn Fn() -> bool| {
            SnapshotReader::new(state.export_data()?, is_canceled).map(|reader| reader.charged_to(memory))
        };
        self.default.spawn_full_scan("quorate-snapshot", open).await?
    }
}
