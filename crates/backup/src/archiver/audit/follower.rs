//! Notices a `file://` directory that the members do not share. Each leader's uploads succeed then, so only a follower
//! can tell.

use super::super::context::Context;
use super::super::resume::own_timeline;
use super::super::status::Task;
use crate::error::BackupError;
use std::time::Duration;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_secs(10);
/// How many checks in a row may find the same head. An idle leader replaces it every 30 seconds.
const SAME_HEAD_MAX: u32 = 5;
/// The same without any head. A leader writes its first one within seconds.
const NO_HEAD_MAX: u32 = 1;

/// Reports an error while the leader's uploads do not appear in this member's directory.
pub(in crate::archiver) async fn watch_leader(context: &Context) -> ! {
    if context.options.url.local_path().is_none() {
        std::future::pending::<!>().await;
    }
    let mut last_head = None;
    let mut checks = 0;
    loop {
        sleep(INTERVAL).await;
        let outcome = async {
            context.location.check_mounted().await?;
            let head = own_timeline(context).await?.and_then(|tail| tail.head);
            checks = if head == last_head && context.node.has_leader() { checks + 1 } else { 1 };
            last_head = head;
            if checks <= if head.is_some() { SAME_HEAD_MAX } else { NO_HEAD_MAX } {
                return Ok(());
            }
            Err(BackupError::Config(format!(
                "the leader's uploads do not appear in {}; unless the leader reports an error, mount the same shared \
                 file system there on every member",
                context.options.url
            )))
        };
        context.status.report(Task::Audit, outcome.await);
    }
}
