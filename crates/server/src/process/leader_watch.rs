//! Detects a prolonged loss of the leader, logs it, and notifies the streams whose clients require a leader
//! (`hasleader`).

use crate::grpc::LEADERLESS_TIMEOUTS_MAX;
use quorate_node::Node;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The background task. Streams hold the receivers of its channel.
pub struct LeaderWatch {
    node: Node,
    election_timeout: Duration,
    lost: watch::Sender<u64>,
}

impl LeaderWatch {
    /// Creates the task, and a receiver whose value keeps changing while the leader is lost.
    pub fn new(node: Node, election_timeout: Duration) -> (Self, watch::Receiver<u64>) {
        let (lost, receiver) = watch::channel(0);
        (Self { node, election_timeout, lost }, receiver)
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
            if leaderless_timeouts > LEADERLESS_TIMEOUTS_MAX {
                self.lost.send_modify(|times| *times += 1);
            }
        }
    }
}
