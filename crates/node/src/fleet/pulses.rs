//! Sends each peer one pulse per tick for all [quiescent](crate::raft::Quiescence) groups that this member leads.

use super::Fleet;
use crate::peer::fleet_call::{decode, encode};
use crate::peer::{Peers, await_response};
use crate::raft::Quiescence;
use quorate_core::{GroupId, MemberId};
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::fleet_v1::{IdleGroup, Pulse};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The groups in the pulse for one member.
#[derive(Default)]
struct Batch {
    groups: Vec<IdleGroup>,
    /// The local leader of each.
    leaders: Vec<Arc<Quiescence>>,
}

/// Runs until the fleet is dropped.
pub(crate) async fn send_pulses(fleet: Weak<Fleet>) {
    let Some(period) = fleet.upgrade().map(|fleet| fleet.tick_period()) else { return };
    // Each ends within an election timeout.
    let mut in_flight = JoinSet::new();
    loop {
        tokio::time::sleep(period).await;
        while in_flight.try_join_next().is_some() {}
        let Some(fleet) = fleet.upgrade() else { return };
        let now = Instant::now();
        let mut batches = BTreeMap::<MemberId, Batch>::new();
        for row in fleet.replicas.read().rows() {
            row.quiescence.collect_pulses(now, fleet.config.election_timeout, |member, group| {
                let batch = batches.entry(member).or_default();
                batch.groups.push(group);
                batch.leaders.push(row.quiescence.clone());
            });
        }
        for (member, batch) in batches {
            let peers = fleet.cluster().peers().clone();
            in_flight.spawn(batch.send(peers, MemberId::new(fleet.me()), member, fleet.config.election_timeout));
        }
    }
}

impl Batch {
    /// An earlier version fails the request, so the groups that it has a replica of keep their heartbeats.
    async fn send(self, peers: Arc<Peers>, from: MemberId, to: MemberId, timeout: Duration) {
        let sent = Instant::now();
        let request = encode(Kind::Pulse(Pulse { leader_id: from.get(), groups: self.groups }));
        let response = await_response(peers.send_heartbeat(to, GroupId::DEFAULT, request), timeout).await;
        let accepted = decode(response).map(|response| response.accepted).unwrap_or_default();
        for (position, leader) in self.leaders.iter().enumerate() {
            if accepted.get(position) == Some(&true) {
                leader.record_acknowledgement(to, sent);
            } else {
                leader.wake();
            }
        }
    }
}

impl Fleet {
    /// Returns, for each group in a peer's pulse, whether it may stay quiescent.
    pub(super) fn accept_pulse(&self, pulse: &Pulse) -> Vec<bool> {
        let replicas = self.replicas.read();
        let leader = MemberId::new(pulse.leader_id);
        let now = Instant::now();
        let accepts = |group: &IdleGroup| {
            replicas.get(group.replica_id).is_some_and(|row| {
                row.quiescence.accept_repeated_pulse(leader, group, now)
                    || row.replica.group.raft.accept_pulse(leader, group)
            })
        };
        pulse.groups.iter().map(accepts).collect()
    }
}
