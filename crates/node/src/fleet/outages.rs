//! Samples whether this member's replicas are in touch with their leaders, so that a call only reads the result.

use super::replicas::Replicas;
use crate::common::ids::{Recipient, ReplicaId};
use crate::keyspace::serving::SAMPLES_PER_ELECTION;
use crate::peer::{Peers, ResponseReceiver};
use quorate_core::MemberId;
use quorate_proto::peer as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::Duration;
use tokio::sync::oneshot::error::TryRecvError;

/// Runs until the replicas are dropped.
pub(crate) async fn observe_outages(replicas: Weak<Replicas>, election: Duration) {
    let mut in_trouble = BTreeSet::new();
    let mut pings = Pings::default();
    loop {
        tokio::time::sleep(election / SAMPLES_PER_ELECTION).await;
        let Some(replicas) = replicas.upgrade() else { return };
        let peers = replicas.cluster().peers();
        let mut undialable = peers.linked();
        undialable.retain(|member| peers.reaches(*member) == Some(false));
        // A quiescent replica hears its leader's pulses, but does not notice that its own requests would fail.
        let named = if undialable.is_empty() { replicas.awake() } else { replicas.named() };
        let mut sampled: BTreeSet<u32> = named.iter().map(|replica| replica.id).collect();
        sampled.insert(replicas.default.id);
        sampled.append(&mut in_trouble);

        pings.0.retain(|member, _| undialable.contains(member));
        let mut answered = BTreeMap::new();
        for replica in sampled.into_iter().filter_map(|id| replicas.get(ReplicaId::new(id))) {
            let reaches = |leader: MemberId| {
                !undialable.contains(&leader) || *answered.entry(leader).or_insert_with(|| pings.renew(peers, leader))
            };
            if replica.group.observe_outage(reaches) {
                in_trouble.insert(replica.id);
            }
        }
    }
}

/// The request in flight to each leader that cannot be dialed. An open connection to it may still work. If none does, the
/// request makes this member dial again.
#[derive(Default)]
struct Pings(BTreeMap<MemberId, ResponseReceiver>);

impl Pings {
    /// Returns whether the member has answered the previous ping, and sends the next unless that is still in flight.
    fn renew(&mut self, peers: &Peers, member: MemberId) -> bool {
        let is_answered = match self.0.get_mut(&member).map(ResponseReceiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return false,
            Some(Ok(response)) => response.is_ok(),
            Some(Err(TryRecvError::Closed)) | None => false,
        };
        self.0.insert(member, peers.send(member, Recipient::DEFAULT, pb::request::Kind::TermCheck(pb::TermCheck {})));
        is_answered
    }
}
