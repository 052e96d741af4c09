//! [`Recorder`]: samples the state of this member, and writes its changes to the [journal](crate::journal).
//!
//! It only reads, so nothing depends on it. Time is counted in samples, so that after a pause of this process the others
//! do not seem to have been down.

mod absence;
mod peer;
mod replica;

use super::local_catalog::LocalCatalog;
use super::replicas::Replicas;
use crate::cluster::membership;
use crate::common::ids::KeyspaceId;
use crate::journal::{Event, EventKind, Mention, Source, length};
use crate::keyspace::Group;
use absence::SAMPLES_PER_ELECTION;
use peer::PeerWatch;
use quorate_core::MemberId;
use replica::ReplicaWatch;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// Quiescent replicas are sampled only this rarely.
const SAMPLES_PER_SWEEP: u32 = 30 * SAMPLES_PER_ELECTION;

pub(crate) struct Recorder {
    replicas: Weak<Replicas>,
    catalog: Weak<LocalCatalog>,
    interval: Duration,
    peer_watches: BTreeMap<MemberId, PeerWatch>,
    replica_watches: BTreeMap<KeyspaceId, ReplicaWatch>,
    /// The keyspaces that are sampled next even if they are quiescent.
    unsettled: BTreeSet<KeyspaceId>,
}

impl Recorder {
    pub fn new(replicas: &Arc<Replicas>, catalog: &Arc<LocalCatalog>, election: Duration) -> Self {
        Self {
            replicas: Arc::downgrade(replicas),
            catalog: Arc::downgrade(catalog),
            interval: election / SAMPLES_PER_ELECTION,
            peer_watches: BTreeMap::new(),
            replica_watches: BTreeMap::new(),
            unsettled: BTreeSet::new(),
        }
    }

    /// Runs until the replicas are dropped.
    pub async fn run(mut self) {
        let mut has_recorded_start = false;
        for sample in (0..SAMPLES_PER_SWEEP).cycle() {
            let due = Instant::now() + self.interval;
            tokio::time::sleep_until(due).await;
            let Some((replicas, catalog)) = self.replicas.upgrade().zip(self.catalog.upgrade()) else { return };
            let cluster = replicas.cluster();
            let me = Mention(cluster.state.member);
            // Only now are there links to send the peers a copy.
            if !std::mem::replace(&mut has_recorded_start, true) {
                let started =
                    Event::info(format!("{me} starts")).detail(concat!("version ", env!("CARGO_PKG_VERSION")));
                cluster.record_event(EventKind::Process, started.age(cluster.peers().journal.age()));
            }
            let lateness = due.elapsed();
            if lateness > self.interval * SAMPLES_PER_ELECTION {
                let paused = Event::warning(format!("{me} is paused, or gets no CPU")).age(lateness);
                cluster.record_event(EventKind::Process, paused.detail(format!("for {}", length(lateness))));
            }
            if sample.is_multiple_of(SAMPLES_PER_ELECTION) {
                let members = membership::members(cluster).unwrap_or_default();
                cluster.peers().journal.set_member_names(members.into_iter().map(|it| (it.id, it.name)).collect());
            }
            let _ = catalog.observe(replicas.default.can_serve());
            self.observe_peers(cluster);
            self.observe_replicas(&replicas, sample == 0);
        }
    }

    fn observe_peers(&mut self, cluster: &Group) {
        let peers = cluster.peers();
        let linked = peers.linked();
        for (removed, _) in self.peer_watches.extract_if(.., |member, _| !linked.contains(member)) {
            peers.journal.abandon(|source| source.member == removed);
        }
        for member in linked {
            let problem = self.peer_watches.entry(member).or_default().observe(peers, member, self.interval);
            let source = Source { keyspace: KeyspaceId::DEFAULT, kind: EventKind::Peer, member };
            peers.journal.report(source, problem.into_iter().collect());
        }
    }

    fn observe_replicas(&mut self, replicas: &Replicas, is_sweep: bool) {
        let mut sampled = std::mem::take(&mut self.unsettled);
        sampled.insert(KeyspaceId::DEFAULT);
        let named = if is_sweep { replicas.named() } else { replicas.awake() };
        sampled.extend(named.iter().map(|replica| replica.group.state.keyspace_id));
        if is_sweep {
            sampled.extend(self.replica_watches.keys());
        }
        for keyspace in sampled {
            let Some(replica) = replicas.of_keyspace(keyspace) else {
                self.replica_watches.remove(&keyspace);
                replicas.cluster().peers().journal.abandon(|source| source.keyspace == keyspace);
                continue;
            };
            let is_quiescent = replica.group.raft.is_quiescent();
            let has_problems = self.replica_watches.entry(keyspace).or_default().observe(&replica, self.interval);
            if has_problems || !is_quiescent {
                self.unsettled.insert(keyspace);
            }
        }
    }
}
