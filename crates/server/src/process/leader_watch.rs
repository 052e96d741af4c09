//! Logs a prolonged loss of the leader, and its end.

use quorate_node::Node;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The number of election timeouts without a leader that are not yet an outage, as in etcd.
const LEADERLESS_TIMEOUTS_MAX: u32 = 3;

/// The background task.
pub struct LeaderWatch {
    node: Node,
    election_timeout: Duration,
}

impl LeaderWatch {
    pub fn new(node: Node, election_timeout: Duration) -> Self {
        Self { node, election_timeout }
    }

    /// Runs until `stop` is cancelled.
    pub async fn run(self, stop: CancellationToken) {
        let mut leaderless_timeouts = 0;
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(self.election_timeout) => {}
            }
            let has_leader = self.node.has_leader();
            if has_leader && leaderless_timeouts > LEADERLESS_TIMEOUTS_MAX {
                tracing::info!("leader is available again; serving all requests");
            }
            leaderless_timeouts = if has_leader { 0 } else { leaderless_timeouts + 1 };
            if leaderless_timeouts == LEADERLESS_TIMEOUTS_MAX + 1 {
                tracing::error!(
                    "no leader with a quorum; writes and linearizable reads fail until a majority of members is \
                     reachable"
                );
            }
        }
    }
}
