//! Ticks the [`Liveness`] of every replica, and sends each peer one pulse for all groups that this member leads.

use super::replicas::Replicas;
use super::shares::tick_period;
use crate::common::ids::{Recipient, ReplicaId};
use crate::peer::fleet_call::{decode, encode};
use crate::peer::{Peers, await_response};
use crate::raft::Liveness;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::fleet_v1::{LedGroup, Pulse, PulseAnswer, Response};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The most leases that one tick renews. A write to any other group first waits for a round of heartbeats.
const RENEWALS_MAX: usize = 64;

/// How long an answer still counts, in election timeouts. A late one shows that its member is busy, not down.
const ANSWER_ELECTIONS: u32 = 3;

/// The groups in the pulse for one member.
#[derive(Default)]
struct Batch {
    groups: Vec<LedGroup>,
    /// The local leader of each.
    leaders: Vec<Arc<Liveness>>,
}

/// Runs until the replicas are dropped.
pub(crate) async fn send_pulses(replicas: Weak<Replicas>, election_timeout: Duration) {
    let period = tick_period(election_timeout);
    // Each has a timeout.
    let mut in_flight = JoinSet::new();
    loop {
        let due = Instant::now() + period;
        tokio::time::sleep_until(due).await;
        while in_flight.try_join_next().is_some() {}
        let Some(replicas) = replicas.upgrade() else { return };
        let is_overloaded = due.elapsed() > period / 4;
        let mut renewals = if is_overloaded { 0 } else { RENEWALS_MAX };
        let mut batches = BTreeMap::<MemberId, Batch>::new();
        for row in replicas.table.read().rows() {
            if !row.liveness.is_quiescent() {
                row.replica.group.raft.prepare_tick(&mut renewals);
            }
            row.liveness.tick(|member, group| {
                let batch = batches.entry(member).or_default();
                batch.groups.push(group);
                batch.leaders.push(row.liveness.clone());
            });
        }
        for (member, batch) in batches {
            let peers = replicas.cluster().peers().clone();
            in_flight.spawn(batch.send(
                peers,
                MemberId::new(replicas.me()),
                member,
                election_timeout * ANSWER_ELECTIONS,
            ));
        }
    }
}

impl Batch {
    async fn send(self, peers: Arc<Peers>, from: MemberId, to: MemberId, timeout: Duration) {
        let sent = Instant::now();
        let request = encode(Kind::Pulse(Pulse { leader_id: from.get(), groups: self.groups.clone() }));
        let response = await_response(peers.send_heartbeat(to, Recipient::DEFAULT, request), timeout).await;
        let Ok(response) = decode(response) else { return };
        let answers = response.answers.into_iter().map(|answer| PulseAnswer::try_from(answer).unwrap_or_default());
        for ((leader, group), answer) in self.leaders.iter().zip(&self.groups).zip(answers) {
            leader.record_answer(to, group, answer, sent);
        }
    }
}

pub(super) fn answer_pulse(replicas: &Replicas, pulse: &Pulse) -> Response {
    let replicas = replicas.table.read();
    let leader = MemberId::new(pulse.leader_id);
    let now = Instant::now();
    let mut response = Response::default();
    for group in &pulse.groups {
        let answer = match replicas.get(ReplicaId::new(group.replica_id)) {
            Some(row) if row.liveness.accept_repeated_pulse(leader, group, now) => PulseAnswer::UpToDate,
            Some(row) => row.replica.group.raft.answer_pulse(leader, group),
            None => PulseAnswer::Absent,
        };
        response.push_answers(answer);
    }
    response
}
