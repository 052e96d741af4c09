//! Transfers the state to a rebuilding member. [`PullServer`] sends it and [`pull`] receives it.

use crate::cluster::expulsion::removed_message;
use crate::common::error::Error;
use crate::common::ids::{Recipient, ReplicaId};
use crate::common::keyspace_kind::DEFAULT_KEYSPACE;
use crate::common::settings::Settings;
use crate::data_dir::encryption::Ciphers;
use crate::data_dir::identity::DataIdentity;
use crate::data_dir::storage::{create_replacement, open_store, replacement_error};
use crate::env::{Env, blocking};
use crate::integrity::rebuild::RebuildMarker;
use crate::integrity::rebuild::error::RebuildError;
use crate::keyspace::Group;
use crate::peer::error::ProtocolError;
use crate::peer::{Compression, Connection, Identity, PeerError, Peers, fleet_call};
use crate::raft::{self, Stored};
use crate::timeline::relation::is_contained;
use crate::trash::Trash;
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_core::{Alarm, AlarmKind, MemberId};
use quorate_endpoint::Backoff;
use quorate_proto::fleet_v1::Empty;
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::peer as pb;
use quorate_storage::{Applied, Exporter, SnapshotMeta};
use quorate_wal::{GroupLog, Wal};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bytes of records per response.
const CHUNK_BYTES: usize = 512 << 10;

/// Timeout for one response. The sender may have to scan its index first.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for connecting to a peer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends this member's state to rebuilding peers, one at a time.
pub(crate) struct PullServer(Arc<Semaphore>);

/// An outgoing state transfer.
pub(crate) struct Outgoing {
    export: Exporter,
    _log: Box<dyn Send + Sync>,
    _permit: OwnedSemaphorePermit,
}

impl PullServer {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }

    /// Handles one request of a pull. Returns the transfer, unless it is complete, and the response.
    pub(crate) fn next(
        &self,
        group: &Group,
        transfer: Option<Outgoing>,
        request: PeerRequest,
    ) -> Result<(Option<Outgoing>, PeerResponse), Error> {
        match (request, transfer) {
            (PeerRequest::PullBegin(begin), _) => {
                let outgoing = self.begin(group, begin)?;
                let meta = outgoing.export.meta();
                let reply = pb::PullBeginReply { meta: meta.encode(), revision_times: meta.encode_times() };
                Ok((Some(outgoing), PeerResponse::PullBegin(reply)))
            }
            (_, Some(mut outgoing)) => {
                let records = outgoing.export.next_encoded(CHUNK_BYTES)?;
                let done = records.is_empty();
                Ok(((!done).then_some(outgoing), PeerResponse::PullChunk(pb::SnapshotChunk { records })))
            }
            (_, None) => Err(ProtocolError::PullNotBegun.into()),
        }
    }

    fn begin(&self, group: &Group, begin: pb::PullBegin) -> Result<Outgoing, Error> {
        // A follower serves a pull only if it has no leader. An unreachable leader may be the requester itself, or may
        // also be waiting for a rebuild.
        if !group.role().is_leader && group.has_leader() {
            return Err(RebuildError::SourceNotLeader.into());
        }
        let corrupt = Alarm { member: group.state.member, kind: AlarmKind::Corrupt };
        let store = &group.state.store;
        if group.state.quarantine_reason().is_some()
            || store.corruption().is_some()
            || store.alarms().contains(&corrupt)
        {
            return Err(RebuildError::SourceCorrupt.into());
        }
        if let Some(reason) = group.raft.lineage.hold_reason() {
            return Err(RebuildError::SourceHeld(reason.to_string()).into());
        }
        if group.state.is_catalog_only() {
            return Err(RebuildError::SourceCatalogOnly.into());
        }
        let Ok(permit) = self.0.clone().try_acquire_owned() else {
            return Err(RebuildError::SourceBusy.into());
        };
        let log = group.state.pin_log(group.state.applied().index);
        let mut export = group.state.export_data()?;
        raft::filter_snapshot(&mut export, MemberId::new(begin.member_id)).map_err(Error::fatal)?;
        let index = raft::last_of(export.meta().applied).map_or(0, |last| last.index);
        if index < begin.purged_index {
            return Err(RebuildError::SourceBehind.into());
        }
        tracing::info!(index, "sending state to a rebuilding member");
        Ok(Outgoing { export, _log: log, _permit: permit })
    }
}

/// The member that is rebuilding.
pub(crate) struct Puller<'a> {
    pub config: &'a Settings,
    pub env: &'a Arc<dyn Env>,
    pub identity: &'a DataIdentity,
    pub ciphers: Option<&'a Ciphers>,
    pub trash: &'a Trash,
}

/// Replaces this member's storage engine with a copy of a peer's state and aligns the log with it. Retries forever, so
/// the member stays out of the cluster until a peer can send its state.
///
/// After a rollback, the state must include an entry that the others have committed since.
///
/// # Errors
/// The local disk fails, or [`Error::Removed`] if the member has been removed meanwhile.
pub(crate) async fn pull(
    puller: &Puller<'_>,
    wal: &Wal,
    marker: RebuildMarker,
    is_rolled_back: bool,
) -> Result<(), Error> {
    let Puller { config, env, .. } = *puller;
    tracing::warn!(why = marker.due, attempt = marker.attempts, "rebuilding this member before it rejoins the cluster");
    let log = wal.group(ReplicaId::DEFAULT.get());
    let purged = log.state().purged.map_or(0, |(_, index)| index);
    let mut backoff = Backoff::BACKGROUND;
    let pulled = loop {
        match attempt(puller, &marker, purged, is_rolled_back).await {
            Ok(pulled) => break pulled,
            Err(removed @ Error::Removed(_)) => return Err(removed),
            Err(error) => tracing::warn!(%error, "cannot rebuild from peers yet"),
        }
        backoff.wait().await;
    };
    if is_rolled_back {
        blocking(|| keep_unless_contained(puller, &log, &pulled))?;
    }
    let applied = pulled.applied;
    env.finish_replacement(config.engine, &config.data_dir).map_err(|error| replacement_error(config, error))?;
    // The replacement engine is already durable.
    align_log(&log, applied, || Ok(())).await?;
    // Clear the marker last, so that a crash before this point restarts the rebuild.
    RebuildMarker { due: None, peer_urls: Vec::new(), ..marker }.write(&config.data_dir, env.as_ref())?;
    tracing::info!(index = applied.index, "this member has rebuilt its state from the others");
    Ok(())
}

/// An old disk usually has nothing that the cluster lacks. It does if the cluster went on from a still older copy.
fn keep_unless_contained(puller: &Puller, log: &GroupLog, pulled: &SnapshotMeta) -> Result<(), Error> {
    let Puller { config, env, identity, ciphers, trash } = *puller;
    let store = match open_store(config, env.as_ref(), ciphers) {
        Ok(store) => store,
        Err(error) => {
            tracing::warn!(%error, "cannot read the old disk's engine, so it is replaced without a comparison");
            return Ok(());
        }
    };
    let cluster_id = identity.cluster_id.get();
    let old = Stored { cluster_id, member: identity.member_id, store: &store, log };
    let pulled = raft::snapshot_standing(cluster_id, pulled).map_err(Error::fatal)?;
    if is_contained(&old.standing().map_err(Error::fatal)?, &pulled) {
        return Ok(());
    }
    trash.keep(DEFAULT_KEYSPACE, old, "the cluster continued from another copy of this member's disk")
}

/// Tries to pull the state from each known peer in turn.
async fn attempt(
    puller: &Puller<'_>,
    marker: &RebuildMarker,
    purged: u64,
    is_rolled_back: bool,
) -> Result<SnapshotMeta, Error> {
    let Puller { config, env, identity, .. } = *puller;
    let own: BTreeSet<&String> = config.initial_advertise_peer_urls.iter().chain(&config.listen_peer_urls).collect();
    let known = marker.peer_urls.iter().chain(identity.initial_members.values().flatten());
    let urls: BTreeSet<&String> = known.chain(config.initial_cluster.iter().map(|(_, url)| url)).collect();
    let me = Identity { compression: Arc::new(Compression::new(config)), ..Identity::from(identity) };
    let mut failures = Vec::new();
    for url in urls.difference(&own).map(|url| (*url).clone()) {
        let url = std::slice::from_ref(&url);
        let outcome = async {
            let connected = Peers::connect_once(env.as_ref(), &me, url, CONNECT_TIMEOUT, CHUNK_TIMEOUT).await;
            let connection = connected.map_err(|error| match error {
                PeerError::Refused(text) if text == removed_message(identity.member_id) => Error::Removed(text),
                error => Error::fatal(error),
            })?;
            let barrier = if is_rolled_back { commit_barrier(&connection).await? } else { 0 };
            let begin = pb::PullBegin {
                purged_index: purged.max(barrier),
                member_id: identity.member_id.get(),
                accepts_compressed: true,
            };
            receive(puller, &me.compression, &connection, begin).await
        };
        match outcome.await {
            Ok(pulled) => return Ok(pulled),
            Err(removed @ Error::Removed(_)) => return Err(removed),
            Err(error) => failures.push(format!("{}: {error}", url[0])),
        }
    }
    Err(if failures.is_empty() { RebuildError::NoSource } else { RebuildError::SourcesFailed(failures) }.into())
}

/// Has the peer commit a new entry, and returns its index.
async fn commit_barrier(peer: &Connection) -> Result<u64, Error> {
    let request = fleet_call::encode(Kind::Barrier(Empty {}));
    Ok(fleet_call::decode(peer.call(Recipient::DEFAULT, request, CHUNK_TIMEOUT).await)?.index)
}

/// Receives one peer's state into a new engine next to the old one.
async fn receive(
    puller: &Puller<'_>,
    compression: &Compression,
    from: &Connection,
    begin: pb::PullBegin,
) -> Result<SnapshotMeta, Error> {
    let call = async |request| from.call(Recipient::DEFAULT, request, CHUNK_TIMEOUT).await.map_err(Error::fatal);
    let unexpected = || ProtocolError::UnexpectedPullResponse.into();
    let PeerResponse::PullBegin(reply) = call(PeerRequest::PullBegin(begin)).await? else {
        return Err(unexpected());
    };
    let meta = SnapshotMeta::decode(&reply.meta)?.with_times(&reply.revision_times);
    if raft::last_of(meta.applied).is_none_or(|last| last.index < begin.purged_index) {
        return Err(ProtocolError::PulledStateTooOld.into());
    }
    let store = create_replacement(puller.config, puller.env.as_ref(), puller.ciphers)?;
    store.set_compression(compression.is_wanted())?;
    let mut installer = store.begin_install()?;
    loop {
        let PeerResponse::PullChunk(chunk) = call(PeerRequest::PullNext(pb::PullNext {})).await? else {
            return Err(unexpected());
        };
        if chunk.records.is_empty() {
            break;
        }
        chunk.records.iter().try_for_each(|item| installer.push_encoded(item))?;
    }
    installer.finish(&meta)?;
    Ok(meta)
}

/// The log is purged only up to the engine's durable index. If the engine is now behind that, the entries in between
/// are lost on this member.
pub(crate) fn gap_before_log(log: &GroupLog, store: &quorate_storage::Store) -> Option<String> {
    let purged = log.state().purged.map_or(0, |(_, index)| index);
    let applied = raft::last_of(store.applied()).map_or(0, |last| last.index);
    (applied < purged).then(|| {
        format!(
            "the log begins after entry {purged}, but the storage engine has nothing after entry {applied}: its \
             files were lost or replaced by older ones"
        )
    })
}

/// Aligns the log with the state, as after installing a snapshot. Discards only entries that the state includes or that
/// conflict with it, and so were never committed. Calls `make_durable` before discarding anything, because the engine
/// then holds the only copy.
///
/// Keeps the vote, unless it is of an earlier term than the state. A log that was cut short or rolled back may have lost
/// its last vote, and the member would lead that term a second time.
///
/// # Errors
/// Those of `make_durable`, and of the log.
pub(crate) async fn align_log(
    log: &GroupLog,
    applied: Applied,
    make_durable: impl FnOnce() -> Result<(), Error>,
) -> Result<(), Error> {
    let Some(last) = raft::last_of(applied) else { return Ok(()) };
    let state = log.state();
    let starts_after = state.purged.is_some_and(|(_, purged)| last.index <= purged);
    if !starts_after && log.term_at(last.index) != Some(last.term.get()) {
        make_durable()?;
        raft::reset_log_after(log, last).await?;
    }
    if last.term.get() > 0 {
        raft::raise_term(log, last.term).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::LogId;
    use bytes::Bytes;
    use quorate_core::Term;
    use quorate_wal::{Completion, WalError};
    use quorate_wal::{LogEntry, OsDisk, WalOptions};
    use std::path::Path;

    struct Log {
        log: GroupLog,
        wal: Wal,
        writer: tokio::task::JoinHandle<()>,
    }

    fn open(dir: &Path) -> Log {
        let hook = Arc::new(|error: &WalError| panic!("{error}"));
        let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::new(dir) };
        let (wal, writer, _preparer) = Wal::open(Arc::new(OsDisk), options, hook).unwrap();
        Log { log: wal.group(0), wal, writer: tokio::spawn(writer.run()) }
    }

    /// A log with a vote of term 4, and entries 5 to 10: up to 7 of term 1, then of term 2.
    async fn filled(dir: &Path) -> Log {
        let log = open(dir);
        raft::raise_term(&log.log, Term::new(4)).await.unwrap();
        log.log.purge(1, 4).unwrap();
        let entry = |index| LogEntry { term: if index <= 7 { 1 } else { 2 }, index, body: Bytes::from_static(b"x") };
        let (done, durable) = tokio::sync::oneshot::channel();
        let completion = Completion::new(move |outcome| drop(done.send(outcome)));
        log.log.append((5..=10).map(entry).collect(), completion).await.unwrap();
        durable.await.unwrap().unwrap();
        log
    }

    #[tokio::test]
    async fn the_log_continues_after_a_state_with_only_the_first_entry() {
        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path()).log;
        align_log(&log, raft::applied_of(LogId { term: Term::new(1), index: 0 }), || Ok(())).await.unwrap();
        assert_eq!(log.state().purged, Some((1, 0)));
    }

    #[tokio::test]
    async fn a_rebuild_keeps_the_vote_and_every_entry_that_the_state_does_not_have() {
        // The state's last entry, then the log's expected purged and last entries.
        let cases = [
            // Within the log: nothing is discarded.
            ((1, 6), (1, 4), (2, 10)),
            ((2, 10), (1, 4), (2, 10)),
            ((1, 4), (1, 4), (2, 10)),
            // Beyond the log: the state has all of it.
            ((2, 15), (2, 15), (2, 15)),
            // A different entry was committed at that index, so the log's entries from there on were not.
            ((3, 9), (3, 9), (3, 9)),
        ];
        for ((term, index), purged, last) in cases {
            let dir = tempfile::tempdir().unwrap();
            let Log { log, wal, writer } = filled(dir.path()).await;
            let vote = log.state().vote.unwrap();
            let mut made_durable = false;
            let make_durable = || {
                made_durable = true;
                Ok(())
            };
            align_log(&log, raft::applied_of(LogId { term: Term::new(term), index }), make_durable).await.unwrap();
            assert_eq!(
                made_durable,
                purged != (1, 4),
                "state {term}.{index}: entries are discarded only after a flush"
            );
            drop(log);
            wal.close();
            writer.await.unwrap();
            let state = open(dir.path()).log.state();
            assert_eq!(state.vote, Some(vote));
            assert_eq!((state.purged, state.last.or(state.purged)), (Some(purged), Some(last)), "state {term}.{index}");
        }
    }
}
