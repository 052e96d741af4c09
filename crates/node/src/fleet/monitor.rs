//! Checks the [`Condition`] of this member and of its replicas, and gives up the leaderships that they are unfit for.
//!
//! Raft notices none of these faults. Heartbeats are small and need no disk, and followers form a quorum without the
//! leader's disk. Raft also elects a replica that has the log, but has not applied it.

use super::replicas::Replicas;
use crate::cluster::membership;
use crate::cluster::successor::find_successor;
use crate::common::ids::ReplicaId;
use crate::common::rare_path;
use crate::common::settings::Settings;
use crate::condition::{CHECKS_PER_ELECTION, Condition, Leadership, OwnState};
use crate::replica::Replica;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_core::MemberId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// As many as may campaign at once on a successor.
const HANDOVERS_MAX: usize = 64;

/// A leader is silent for this many checks at a time. If the others elect nobody, it is better than no leader.
const SILENT_CHECKS: u32 = 4 * CHECKS_PER_ELECTION;

pub(crate) struct Monitor {
    replicas: Weak<Replicas>,
    config: Arc<Settings>,
    /// For each replica that should give up its leadership, by its ID: for how many checks in a row that has been so.
    unfit_leaders: BTreeMap<u32, u32>,
    /// The IDs of the replicas that are transferring their leadership.
    handing_over: BTreeSet<u32>,
    /// The IDs of the replicas that are checked. A quiescent one is not, while all is well.
    sampled: BTreeSet<u32>,
    is_in_leader_zone: bool,
}

impl Monitor {
    pub fn new(replicas: &Arc<Replicas>, config: Arc<Settings>) -> Self {
        Self {
            replicas: Arc::downgrade(replicas),
            config,
            unfit_leaders: BTreeMap::new(),
            handing_over: BTreeSet::new(),
            sampled: BTreeSet::new(),
            is_in_leader_zone: false,
        }
    }

    /// Runs until the replicas are dropped.
    pub async fn run(mut self) {
        let election = self.config.election_timeout;
        let mut handovers = FuturesUnordered::new();
        for check in (0..CHECKS_PER_ELECTION).cycle() {
            let due = Instant::now() + election / CHECKS_PER_ELECTION;
            loop {
                tokio::select! {
                    biased;
                    Some(id) = handovers.next() => {
                        self.handing_over.remove(&id);
                    }
                    () = tokio::time::sleep_until(due) => break,
                }
            }
            let lateness = due.elapsed();
            let Some(running) = self.replicas.upgrade() else { return };
            let has_member_fault = self.check_member(&running, lateness);
            let replicas = self.select_replicas(&running, has_member_fault);
            if check == 0 {
                self.observe_progress(&running, election);
                self.is_in_leader_zone =
                    self.config.options.zone.as_deref().is_some_and(|zone| running.is_leader_zone(zone));
            }
            let checked: Vec<_> =
                replicas.into_iter().map(|replica| (replica.group.check_condition(), replica)).collect();
            self.record_conditions(&running, &checked);
            for (replica, successor) in self.check_replicas(checked) {
                handovers.push(hand_over(replica, successor));
            }
        }
    }

    /// Returns the replicas whose condition may have changed.
    fn select_replicas(&mut self, running: &Replicas, has_member_fault: bool) -> Vec<Arc<Replica>> {
        let conditions = &running.cluster().peers().conditions;
        let mut named = running.awake();
        if has_member_fault || running.cluster().is_disk_full() {
            named = running.named();
        } else if conditions.is_any_down() {
            // A quiescent replica may hear its leader's pulses, and not notice that its own requests would fail.
            let has_lost_leader =
                |replica: &Arc<Replica>| replica.group.role().leader.is_some_and(|id| conditions.is_down(id));
            named.extend(running.named().into_iter().filter(has_lost_leader));
        }
        self.sampled.insert(running.default.id);
        self.sampled.extend(named.iter().map(|replica| replica.id));
        self.sampled.iter().filter_map(|id| running.get(ReplicaId::new(*id))).collect()
    }

    /// Tells the peers which replicas to avoid, and keeps checking each until it is well again.
    fn record_conditions(&mut self, running: &Replicas, checked: &[(Condition, Arc<Replica>)]) {
        let mut unfit_keyspaces = Vec::new();
        for (condition, replica) in checked {
            if condition.is_in_trouble() || condition.is_unsuitable() {
                self.sampled.insert(replica.id);
            }
            if condition.is_unsuitable() {
                unfit_keyspaces.push(replica.group.state.keyspace_id.get());
            }
        }
        running.cluster().peers().conditions.set_unfit_keyspaces(unfit_keyspaces);
    }

    /// A group can quiesce while a replica still applies its entries, so each is sampled until it has been seen both
    /// quiescent and up to date.
    fn observe_progress(&mut self, running: &Replicas, elapsed: Duration) {
        self.sampled.retain(|id| {
            let Some(replica) = running.get(ReplicaId::new(*id)) else { return false };
            let is_quiescent = replica.group.raft.is_quiescent();
            let is_up_to_date = replica.group.observe_progress(elapsed);
            !(is_quiescent && is_up_to_date)
        });
    }

    /// Returns whether the member has a fault.
    fn check_member(&self, running: &Replicas, lateness: Duration) -> bool {
        let cluster = running.cluster();
        let conditions = &cluster.peers().conditions;
        let before = conditions.verdict().map(|verdict| verdict.fault);
        conditions.check(OwnState {
            voters: cluster.raft.voters_in_log(),
            lateness,
            is_stopping: cluster.peers().stop_notice.is_stopping(),
            is_wal_full: cluster.log.is_short_of_space(),
            is_in_leader_zone: self.is_in_leader_zone,
        });
        let fault = conditions.verdict().map(|verdict| verdict.fault);
        match fault {
            _ if fault == before => {}
            Some(fault) => tracing::warn!(%fault, "this member is unfit; forwarding calls to other replicas"),
            None => tracing::info!("this member is fit again"),
        }
        fault.is_some()
    }

    /// Returns the leaders that hand over now, each with its successor.
    fn check_replicas(&mut self, checked: Vec<(Condition, Arc<Replica>)>) -> Vec<(Arc<Replica>, MemberId)> {
        let previous = std::mem::take(&mut self.unfit_leaders);
        let mut handovers = Vec::new();
        for (condition, replica) in checked {
            let group = &replica.group;
            group.raft.yield_elections(condition.yields_elections(), condition.refuses_leadership());
            let is_leader = group.role().is_leader && !self.handing_over.contains(&replica.id);
            let leadership = if is_leader { condition.leadership() } else { Leadership::Keep };
            let unfit_checks = previous.get(&replica.id).copied().unwrap_or(0).saturating_add(1);
            let is_silent = leadership == Leadership::GoSilent && (unfit_checks / SILENT_CHECKS).is_multiple_of(2);
            if group.raft.set_silent(is_silent) && is_silent {
                record_departure(&replica, condition, "going silent, so that the others elect a leader");
            }
            let successor = match leadership {
                Leadership::Keep => continue,
                Leadership::GoSilent => None,
                Leadership::HandOver { checks, to } => {
                    // With a full WAL, Raft cannot record that it no longer leads.
                    let is_due = unfit_checks >= checks && group.has_leader();
                    let may_start = is_due && self.handing_over.len() < HANDOVERS_MAX;
                    may_start.then(|| find_successor(group, &self.config, to)).flatten()
                }
            };
            if let Some(successor) = successor {
                // If the transfer fails, the count starts again.
                record_departure(&replica, condition, "transferring leadership");
                group.record_handover(
                    successor,
                    condition.fault.map_or("it is still applying its log".into(), |it| it.to_string()),
                );
                self.handing_over.insert(replica.id);
                handovers.push((replica, successor));
            } else {
                self.unfit_leaders.insert(replica.id, unfit_checks);
            }
        }
        handovers
    }
}

fn record_departure(replica: &Replica, condition: Condition, action: &str) {
    let keyspace = &replica.keyspace;
    let Some(fault) = condition.fault else {
        return tracing::info!(keyspace, "this replica is still applying its log; {action}");
    };
    tracing::warn!(keyspace, %fault, "this replica is unfit to lead; {action}");
    replica.group.peers().conditions.demote();
}

/// Returns the replica's ID.
async fn hand_over(replica: Arc<Replica>, successor: MemberId) -> u32 {
    rare_path::reached("handover by a slow leader");
    membership::move_leader(&replica.group, successor, membership::STEP_DOWN_TIMEOUT).await;
    replica.id
}
