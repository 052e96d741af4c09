//! Makes room while the log is applied again at a start. The upkeep, which does that later, needs a group that runs.
//!
//! Without it a log that holds more than the tail may would stop its own replay for good.

use super::GroupState;
use super::upkeep::{DRAIN_BYTES, FULL_DISK_PAUSE};
use crate::Error;
use crate::env::Env;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Drains until it is dropped.
pub(super) struct ReplayDrain {
    _running: oneshot::Sender<Infallible>,
}

impl ReplayDrain {
    pub(super) fn start(env: &dyn Env, state: Arc<GroupState>) -> Self {
        let (running, dropped) = oneshot::channel();
        env.spawn_dedicated("quorate-replay", Box::pin(run(state, dropped)));
        Self { _running: running }
    }
}

async fn run(state: Arc<GroupState>, mut dropped: oneshot::Receiver<Infallible>) {
    loop {
        let mut disk_full = false;
        while state.store.tail_is_full() {
            match state.store.drain(DRAIN_BYTES) {
                Ok(_) => state.room.notify_waiters(),
                // To end would not help: the next start would come to the same place.
                Err(error) if error.is_disk_full() => {
                    tracing::error!(%error, "the disk is full: the start waits until there is room");
                    disk_full = true;
                    break;
                }
                Err(error) => {
                    state.fail(Error::Fatal(error.to_string()));
                    state.room.notify_waiters();
                    return;
                }
            }
        }
        // Whoever waits for room says so first, and the word is kept until it is heard here.
        tokio::select! {
            _ = &mut dropped => break,
            () = state.drain_news.notified() => {}
            () = tokio::time::sleep(FULL_DISK_PAUSE), if disk_full => {}
        }
    }
    // What it was told last is for the upkeep.
    state.drain_news.notify_one();
}
