//! [`RaftOptions`], and the openraft configuration that follows from them.

use openraft::SnapshotPolicy;
use std::time::Duration;

/// Raft's timing and election settings.
#[derive(Clone, Debug)]
pub(crate) struct RaftOptions {
    pub heartbeat: Duration,
    pub election: Duration,
    pub pre_vote: bool,
    /// Set for a named keyspace, which relies on its member's [pulses](super::liveness) in place of heartbeats.
    pub uses_pulses: bool,
}

/// Before campaigning, openraft waits for the leader lease (the maximum election timeout) and then for a random time
/// between the minimum and the maximum. With these fractions of the configured election timeout, a dead leader is
/// replaced after 1 to 1.3 times that timeout, which is no slower than etcd.
const ELECTION_MIN_PERCENT: u64 = 35;
const ELECTION_MAX_PERCENT: u64 = 65;

/// A leader without a quorum sends nothing for this many leases, then tries for as long, and so on. Otherwise its
/// heartbeats could prevent a connected quorum from electing another.
const MUTED_LEASES: u32 = 3;

/// How long after hearing from a leader a member refuses to support another.
pub(super) fn leader_lease(election: Duration) -> Duration {
    election * ELECTION_MAX_PERCENT as u32 / 100
}

pub(super) fn raft_config(options: &RaftOptions) -> openraft::Config {
    let election_ms = options.election.as_millis() as u64;
    let heartbeat_ms = (options.heartbeat.as_millis() as u64).max(1);
    // openraft rejects an election timeout within its longest gap between heartbeats: the suppression after an append
    // and the interval. With timeouts of a few milliseconds, rounding would get there.
    let heartbeat_gap_ms = heartbeat_ms / 2 + heartbeat_ms;
    let election_min_ms = (election_ms * ELECTION_MIN_PERCENT / 100).max(heartbeat_gap_ms + 1);
    let election_max_ms = (election_ms * ELECTION_MAX_PERCENT / 100).max(election_min_ms + 1);
    openraft::Config {
        cluster_name: "quorate".into(),
        heartbeat_interval: heartbeat_ms,
        election_timeout_min: election_min_ms,
        election_timeout_max: election_max_ms,
        heartbeat_min_interval: Some(heartbeat_ms / 2),
        max_payload_entries: 1024,
        api_batch_linger_ms: Some(0),
        enable_tick: !options.uses_pulses,
        enable_pre_vote: Some(options.pre_vote),
        // A restarted leader would campaign at once, before its replica has been checked.
        enable_leader_restore: Some(false),
        // openraft would take the lack of heartbeats for a lost quorum, so `Liveness` mutes the groups with pulses.
        quorum_loss_probe_interval: (!options.uses_pulses).then_some(election_max_ms * u64::from(MUTED_LEASES)),
        // `purge` triggers snapshots, based on the log's size in bytes.
        snapshot_policy: SnapshotPolicy::Never,
        // A snapshot covers applied state, which is ahead of the engine's durable state. If taking one purged the log,
        // a crash would lose the entries in between. Only `purge` may drop entries.
        max_in_snapshot_log_to_keep: u64::MAX,
        install_snapshot_timeout: 600_000,
        ..openraft::Config::default()
    }
}
