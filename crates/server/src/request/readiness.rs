//! Whether the client listeners serve data yet.
//!
//! As in etcd, they do not until the member has caught up to its state before the restart, so that reads from this
//! member never go back in time. With `--enable-auth`, they also wait until authentication is on. Unlike in etcd, a
//! member that stays unready, as it does without a quorum, responds to the calls that diagnose and end an outage.

use quorate_node::{StartProgress, StartStage};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Becomes ready once, and stays so. Clones share the state.
#[derive(Clone)]
pub struct Readiness {
    ready: CancellationToken,
    /// `--enable-auth`.
    pub enables_auth: bool,
}

impl Readiness {
    pub fn new(enables_auth: bool) -> Self {
        Self { ready: CancellationToken::new(), enables_auth }
    }

    pub fn set_ready(&self) {
        self.ready.cancel();
    }

    pub fn is_ready(&self) -> bool {
        self.ready.is_cancelled()
    }

    pub async fn wait(&self) {
        self.ready.cancelled().await;
    }
}

/// Request extension: the request arrived on a client listener before the member was ready.
#[derive(Clone)]
pub struct NotReady(pub Readiness);

/// Resolves once a slow start is at a stage that lasts for as long as the other members have no quorum.
pub async fn until_waiting_for_peers(progress: &StartProgress) {
    const CHECK_INTERVAL: Duration = Duration::from_secs(3);
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        match progress.stage() {
            StartStage::AskingOthers | StartStage::Rebuilding => return,
            StartStage::Opening | StartStage::Comparing => {}
        }
    }
}
