//! Receives snapshots from leaders, and keeps an interrupted one for a while so that its sender can resume it.
//!
//! A transfer belongs to one connection at a time. The sender may reconnect before this member notices that the old
//! connection is dead, so resuming takes the transfer away from that one, whose late chunks then fail.

use crate::common::budget::Budget;
use crate::common::error::Error;
use crate::common::ids::KeyspaceId;
use crate::common::rare_path;
use crate::env::blocking;
use crate::keyspace::{Group, GroupState};
use crate::peer::SNAPSHOT_RESUME_TIMEOUT;
use crate::peer::error::ProtocolError;
use parking_lot::Mutex;
use quorate_proto::peer as pb;
use quorate_storage::{Installer, SnapshotMeta, StorageError, with_low_priority};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use tokio::sync::oneshot;

/// Empty once the transfer has ended, failed or moved to another connection. Locked during disk writes.
type Slot = Mutex<Option<Transfer>>;

struct Transfer {
    begin: pb::SnapshotBegin,
    meta: SnapshotMeta,
    installer: Installer,
}

/// The latest transfer to each replica.
#[derive(Default)]
pub(crate) struct SnapshotReceiver(Mutex<BTreeMap<KeyspaceId, Resumable>>);

struct Resumable {
    slot: Weak<Slot>,
    /// Dropped when another transfer takes its place.
    _is_latest: oneshot::Sender<()>,
}

impl SnapshotReceiver {
    /// Starts or resumes a transfer. Also returns the number of records that it already has.
    pub(super) fn begin(&self, group: &Group, begin: pb::SnapshotBegin) -> Result<(Incoming, u64), Error> {
        let state = &group.state;
        let transfer = blocking(|| if begin.resume { self.resume(state, &begin) } else { start(group, begin) })?;
        let records = transfer.installer.records();
        let slot = Arc::new(Mutex::new(Some(transfer)));
        let (is_latest, replaced) = oneshot::channel();
        let (is_connected, disconnected) = oneshot::channel();
        let mut transfers = self.0.lock();
        transfers.retain(|_, it| it.slot.strong_count() > 0);
        transfers.insert(state.keyspace_id, Resumable { slot: Arc::downgrade(&slot), _is_latest: is_latest });

        let kept = slot.clone();
        let mut role = group.watch_role();
        tokio::spawn(async move {
            let expired = async {
                let _ = disconnected.await;
                // The sender may need a timeout of its own to notice the interruption.
                tokio::time::sleep(2 * SNAPSHOT_RESUME_TIMEOUT).await;
            };
            tokio::select! {
                biased;
                _ = replaced => {}
                // The transfer would keep the engine open.
                _ = role.wait_for(|role| role.stopped) => {}
                () = expired => {}
            }
            blocking(|| drop(kept));
        });
        state.metrics.snapshots_in_flight.fetch_add(1, Relaxed);
        let budget = group.options.budget.clone();
        Ok((Incoming { slot, state: state.clone(), budget, _is_connected: is_connected }, records))
    }

    fn resume(&self, state: &GroupState, begin: &pb::SnapshotBegin) -> Result<Transfer, Error> {
        let slot = self.0.lock().get(&state.keyspace_id).and_then(|it| it.slot.upgrade());
        let is_same = |it: &mut Transfer| it.begin.vote == begin.vote && it.begin.meta == begin.meta;
        let transfer = slot.and_then(|slot| slot.lock().take_if(is_same)).ok_or_else(no_transfer)?;
        let records = transfer.installer.records();
        tracing::info!(parent: &state.span, records, total = transfer.meta.records, "resuming a snapshot transfer");
        Ok(transfer)
    }
}

fn start(group: &Group, begin: pb::SnapshotBegin) -> Result<Transfer, Error> {
    let state = &group.state;
    let meta = SnapshotMeta::decode(&begin.meta)?.with_times(&begin.revision_times);
    group.raft.admit_snapshot(&meta)?;
    let mut installer = state.store.begin_install().map_err(|error| install_error(state, error))?;
    limit_index(state, &mut installer, group.options.budget.room_beside_state() as u64);
    tracing::info!(parent: &state.span, index = meta.applied.index, "receiving a snapshot from the leader");
    rare_path::reached("incoming snapshot");
    Ok(Transfer { begin, meta, installer })
}

/// Makes the new index replace the current one instead of growing beyond `room_bytes` beside it.
fn limit_index(state: &GroupState, installer: &mut Installer, room_bytes: u64) {
    // Giving up a small index first would gain little.
    if state.store.metrics().index_bytes > room_bytes / 2 {
        installer.limit_index_bytes(room_bytes);
    }
}

/// A connection's hold on a transfer. Counts in the metrics until it is dropped.
pub(crate) struct Incoming {
    slot: Arc<Slot>,
    state: Arc<GroupState>,
    budget: Budget,
    _is_connected: oneshot::Sender<()>,
}

impl Incoming {
    /// An error discards the transfer. Blocks on the disk.
    pub(super) fn push_chunk(&self, chunk: pb::SnapshotChunk) -> Result<(), Error> {
        let mut slot = self.slot.lock();
        let mut transfer = slot.take().ok_or_else(no_transfer)?;
        // Both indexes can take more than they count, so the room on paper may not exist.
        let index_bytes = transfer.installer.index_bytes();
        if self.budget.is_short() && index_bytes > 0 {
            limit_index(&self.state, &mut transfer.installer, index_bytes / 2);
        }
        with_low_priority(|| chunk.records.iter().try_for_each(|item| transfer.installer.push_encoded(item)))
            .map_err(|error| install_error(&self.state, error))?;
        *slot = Some(transfer);
        Ok(())
    }

    /// Installs the snapshot, and returns this replica's vote.
    pub(super) async fn end(self, group: &Group, end: pb::SnapshotEnd) -> Result<pb::Vote, Error> {
        let Transfer { begin, meta, mut installer } = self.slot.lock().take().ok_or_else(no_transfer)?;
        let records = installer.records();
        if records != end.records {
            return Err(ProtocolError::SnapshotIncomplete { sent: end.records, records }.into());
        }
        // A full disk here fails only the transfer. Once Raft has the snapshot, it would block everything until space
        // is freed.
        blocking(|| installer.prepare(&meta)).map_err(|error| install_error(&self.state, error))?;
        Ok(group.raft.install_snapshot(begin, meta, installer).await?)
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        self.state.metrics.snapshots_in_flight.fetch_sub(1, Relaxed);
    }
}

fn no_transfer() -> Error {
    ProtocolError::SnapshotAbandoned.into()
}

/// A full disk or an invalid snapshot aborts only the transfer. An engine failure stops the member, because nothing
/// else writes while it waits for a snapshot, so the failure would otherwise go unnoticed.
fn install_error(state: &GroupState, error: StorageError) -> Error {
    if matches!(error, StorageError::Engine(_)) && !error.is_disk_full() {
        state.fail_storage(&error);
    }
    error.into()
}
