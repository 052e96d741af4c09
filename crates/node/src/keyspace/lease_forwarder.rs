//! Forwards the single lease renewals of many clients to the leader together.
//!
//! On a local network, one round is in flight at a time, and renewals that arrive meanwhile form the next. They then
//! share socket writes and the leader's quorum check.

use super::GroupState;
use crate::common::ids::KeyspaceId;
use crate::common::supervisor::Supervisor;
use crate::peer::{Peers, Pipeline, Slot};
use crate::raft::{RaftGroup, Role};
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_core::LeaseId;
use quorate_proto::peer as pb;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// The most renewals in one round, and in the queue for the next. Further callers wait.
const ROUND_RENEWALS_MAX: usize = 2048;

/// A lease, and the receiver of its TTL. The sender is dropped if the renewal fails.
type Renewal = (LeaseId, oneshot::Sender<i64>);

/// Renews leases at another member.
pub(super) struct LeaseForwarder {
    client: LeaderClient,
    queue: mpsc::Sender<Renewal>,
}

impl LeaseForwarder {
    pub(super) fn spawn(
        supervisor: &Supervisor,
        peers: Arc<Peers>,
        group: KeyspaceId,
        raft: Arc<RaftGroup<GroupState>>,
        timeout: Duration,
    ) -> Self {
        let client = LeaderClient { peers, group, role: raft.role(), timeout };
        let (queue, receiver) = mpsc::channel(ROUND_RENEWALS_MAX);
        supervisor.spawn("lease forwarder", client.clone().run_rounds(receiver, raft));
        Self { client, queue }
    }

    /// Returns the TTLs, in seconds, of the leases before the first that the leader did not renew.
    pub(super) async fn renew(&self, ids: &[LeaseId]) -> Vec<i64> {
        // Several leases are a batch already, and a large one would hold up the rounds.
        let &[id] = ids else { return self.client.renew(ids).await.into_iter().map_while(|ttl| ttl).collect() };
        let (sender, ttl) = oneshot::channel();
        // A failure drops the sender.
        let _ = self.queue.send((id, sender)).await;
        ttl.await.into_iter().collect()
    }
}

#[derive(Clone)]
struct LeaderClient {
    peers: Arc<Peers>,
    group: KeyspaceId,
    role: watch::Receiver<Role>,
    timeout: Duration,
}

impl LeaderClient {
    /// Runs until the [`LeaseForwarder`] is dropped.
    async fn run_rounds(self, mut queue: mpsc::Receiver<Renewal>, raft: Arc<RaftGroup<GroupState>>) {
        let mut pipeline = Pipeline::new(1);
        while let Some((round, slot)) = pipeline.next_batch(&mut queue, || raft.transit_time()).await {
            tokio::spawn(self.clone().run_round(round, slot));
        }
    }

    async fn run_round(self, mut round: Vec<Renewal>, _slot: Slot) {
        round.retain(|(_, sender)| !sender.is_closed());
        let ttls = self.renew(&round.iter().map(|(id, _)| *id).collect::<Vec<_>>()).await;
        for ((_, sender), ttl) in round.into_iter().zip(ttls) {
            if let Some(ttl) = ttl {
                // The caller may have given up.
                let _ = sender.send(ttl);
            }
        }
    }

    /// Sends one request per lease, which leaders of every version understand. Returns only the first results if the
    /// leader is slow, and none if it changes first.
    async fn renew(&self, ids: &[LeaseId]) -> Vec<Option<i64>> {
        let mut role = self.role.clone();
        let leader = Some(role.borrow().clone()).filter(|role| !role.is_leader).and_then(|role| role.leader);
        let Some(leader) = leader else { return Vec::new() };
        let request = |id: LeaseId| PeerRequest::LeaseRenew(pb::LeaseRenew { id: id.get() });
        let responses = tokio::select! {
            biased;
            responses = self.peers.call_bulk(leader, self.group.into(), ids, request, self.timeout) => responses,
            _ = role.wait_for(|role| role.leader != Some(leader)) => return Vec::new(),
        };
        let ttls = responses.into_iter().map(|response| match response {
            Ok(PeerResponse::LeaseRenew(reply)) => Some(reply.ttl_seconds),
            Ok(_) | Err(_) => None,
        });
        ttls.collect()
    }
}
