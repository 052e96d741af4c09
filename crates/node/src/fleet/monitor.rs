//! Samples the progress of all of this member's replicas, and gives up leaderships that it is unfit for.
//!
//! Raft does not detect a slow disk, because heartbeats need no disk and followers form a quorum without the leader.
//! Once the leader's queues fill up, the whole keyspace writes at the speed of its disk.
//!
//! The check is relative, not a fixed latency. If all disks are slow, no entry commits long before the leader has
//! synced it, and the leader stays.
//!
//! Nor does Raft notice a data disk that is full or hangs. A leader that the others have
//! [relieved](crate::keyspace::seek_relief) for that reason hands over to one of them.
//!
//! Raft also elects a replica that has the log, but has [not applied it](crate::keyspace::Group::has_backlog). That one
//! passes the leadership on too. Keeping it from campaigning would not do, because it may have the longest log.
//!
//! So does a leader behind a firewall that lets connections only out. Its heartbeats arrive, but the followers cannot
//! forward their clients' requests.

use super::replicas::Replicas;
use crate::cluster::membership;
use crate::common::ids::ReplicaId;
use crate::common::rare_path;
use crate::common::settings::Settings;
use crate::keyspace::Group;
use crate::replica::Replica;
use futures::future::join_all;
use parking_lot::Mutex;
use quorate_core::MemberId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// Checks per election timeout. Entries committed at one check should be durable locally by the next.
const CHECKS_PER_ELECTION: u32 = 4;

/// Consecutive late checks that trigger a transfer. A single one-second fsync should not cause an election.
const LATE_MAX: u32 = 12;

/// Consecutive checks with a backlog that trigger a transfer. A short backlog is applied sooner than that.
const BACKLOGGED_MAX: u32 = 2;

/// How long after a slow disk the reconciler gives this member no leaderships. An idle follower cannot tell whether its
/// disk has recovered.
const SLOW_DISK_MEMORY: Duration = Duration::from_secs(600);

/// When a replica last gave up its leadership because of the disk.
#[derive(Default)]
pub(crate) struct SlowDisk(Mutex<Option<Instant>>);

impl SlowDisk {
    pub fn is_recent(&self) -> bool {
        self.0.lock().is_some_and(|at| at.elapsed() < SLOW_DISK_MEMORY)
    }
}

pub(crate) struct Monitor {
    replicas: Weak<Replicas>,
    config: Arc<Settings>,
    slow_disk: Arc<SlowDisk>,
    /// For each replica that leads, by its ID.
    leaders: BTreeMap<u32, Lag>,
    /// The IDs of the replicas whose progress is sampled.
    sampled: BTreeSet<u32>,
}

#[derive(Clone, Copy, Default)]
struct Lag {
    /// The applied index at the previous check.
    committed: u64,
    late_checks: u32,
    backlogged_checks: u32,
    undialable_checks: u32,
}

/// Why a leader holds its keyspace back.
#[derive(Clone, Copy)]
enum Handicap {
    WalDisk,
    /// Its disk is full or hangs, and that of this voter works.
    Relieved(MemberId),
    Backlog,
    Undialable,
}

impl Lag {
    /// `locked_out` are the members that cannot dial this one. Unless they are a majority, the fault may be theirs, and
    /// would follow the leadership from member to member.
    fn after_check(self, group: &Group, locked_out: &BTreeSet<MemberId>) -> Self {
        let is_undialable = !locked_out.is_empty() && {
            let voters = group.raft.voters_in_log();
            voters.intersection(locked_out).count() > voters.len() / 2
        };
        Self {
            committed: group.state.applied().index,
            late_checks: if group.is_syncing(self.committed) { self.late_checks + 1 } else { 0 },
            backlogged_checks: if group.has_backlog() { self.backlogged_checks + 1 } else { 0 },
            undialable_checks: if is_undialable { self.undialable_checks + 1 } else { 0 },
        }
    }

    fn handicap(self) -> Option<Handicap> {
        if self.late_checks >= LATE_MAX {
            return Some(Handicap::WalDisk);
        }
        if self.undialable_checks >= LATE_MAX {
            return Some(Handicap::Undialable);
        }
        (self.backlogged_checks >= BACKLOGGED_MAX).then_some(Handicap::Backlog)
    }
}

impl Monitor {
    pub fn new(replicas: &Arc<Replicas>, config: Arc<Settings>, slow_disk: Arc<SlowDisk>) -> Self {
        let replicas = Arc::downgrade(replicas);
        Self { replicas, config, slow_disk, leaders: BTreeMap::new(), sampled: BTreeSet::new() }
    }

    /// Runs until the replicas are dropped.
    pub async fn run(mut self) {
        let election = self.config.election_timeout;
        for check in (0..CHECKS_PER_ELECTION).cycle() {
            tokio::time::sleep(election / CHECKS_PER_ELECTION).await;
            let Some(running) = self.replicas.upgrade() else { return };
            let mut replicas = running.awake();
            replicas.push(running.default.clone());
            if check == 0 {
                self.observe_progress(&running, &replicas, election);
            }
            let locked_out = running.cluster().peers().unable_to_dial_back();
            if !locked_out.is_empty() || running.cluster().is_disk_full() {
                // No request can wake a quiescent leader then.
                replicas = running.all();
            }
            let unfit = self.find_unfit_leaders(replicas, &locked_out);
            join_all(unfit.iter().map(|(replica, handicap)| self.hand_over(replica, *handicap))).await;
        }
    }

    /// A group can quiesce while a replica still applies its entries, so each is sampled until it has been seen both
    /// quiescent and up to date.
    fn observe_progress(&mut self, running: &Replicas, awake: &[Arc<Replica>], elapsed: Duration) {
        self.sampled.extend(awake.iter().map(|replica| replica.id));
        self.sampled.retain(|id| {
            let Some(replica) = running.get(ReplicaId::new(*id)) else { return false };
            let is_quiescent = replica.group.raft.is_quiescent();
            let is_up_to_date = replica.group.observe_progress(elapsed);
            !(is_quiescent && is_up_to_date)
        });
    }

    fn find_unfit_leaders(
        &mut self,
        replicas: Vec<Arc<Replica>>,
        locked_out: &BTreeSet<MemberId>,
    ) -> Vec<(Arc<Replica>, Handicap)> {
        let previous = std::mem::take(&mut self.leaders);
        let mut unfit = Vec::new();
        for replica in replicas.into_iter().filter(|replica| replica.group.role().is_leader) {
            let lag = previous.get(&replica.id).copied().unwrap_or_default().after_check(&replica.group, locked_out);
            // With a full WAL, Raft cannot record that it no longer leads.
            let heir = replica.group.relieving_voter().filter(|_| replica.group.has_leader());
            if let Some(handicap) = heir.map(Handicap::Relieved).or(lag.handicap()) {
                // If the transfer fails, the count starts again.
                unfit.push((replica, handicap));
            } else {
                self.leaders.insert(replica.id, lag);
            }
        }
        unfit
    }

    async fn hand_over(&self, replica: &Replica, handicap: Handicap) {
        let transferee = match handicap {
            Handicap::Relieved(voter) => Some(voter),
            Handicap::WalDisk | Handicap::Backlog | Handicap::Undialable => {
                membership::transferee(&replica.group, &self.config)
            }
        };
        let Some(transferee) = transferee else { return };
        let keyspace = &replica.keyspace;
        let heir = format!("{transferee:x}");
        match handicap {
            Handicap::WalDisk => {
                tracing::warn!(keyspace, heir, "the WAL disk is much slower than the others'; transferring leadership");
                *self.slow_disk.0.lock() = Some(Instant::now());
            }
            Handicap::Relieved(_) => {
                tracing::warn!(keyspace, heir, "a disk is full or hangs; transferring leadership");
                *self.slow_disk.0.lock() = Some(Instant::now());
            }
            Handicap::Undialable => {
                tracing::warn!(keyspace, heir, "most voters cannot connect to this member; transferring leadership");
            }
            Handicap::Backlog => {
                tracing::info!(keyspace, heir, "this replica is still applying its log; transferring leadership");
            }
        }
        rare_path::reached("handover by a slow leader");
        membership::move_leader(&replica.group, transferee, membership::STEP_DOWN_TIMEOUT).await;
    }
}
