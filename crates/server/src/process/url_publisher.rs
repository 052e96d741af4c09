//! Publishes, in each named keyspace that has a replica here, the URLs at which this member serves only that keyspace.

use super::keyspace_tasks::pause_after_visiting;
use crate::config::KeyspaceUrls;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_node::Node;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// How often the published URLs are compared with the configuration. This also retries the writes that have failed.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The background task.
pub(super) struct UrlPublisher {
    pub node: Node,
    pub urls: KeyspaceUrls,
}

impl UrlPublisher {
    /// Runs until `stop` is cancelled. Each replica has at most one write in flight, so a keyspace without a quorum
    /// does not delay the others.
    pub async fn run(self, stop: CancellationToken) {
        let mut changes = self.node.watch_local_replicas();
        let mut writes = FuturesUnordered::new();
        let mut writing = BTreeSet::new();
        let mut next_check = Instant::now();
        let mut earliest_check = next_check;
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                Some(id) = writes.next() => {
                    writing.remove(&id);
                    continue;
                }
                () = sleep_until(next_check) => {}
                Ok(()) = changes.changed() => {
                    next_check = earliest_check;
                    continue;
                }
            }
            let replicas = self.node.local_replicas();
            earliest_check = Instant::now() + pause_after_visiting(replicas.len());
            next_check = Instant::now() + CHECK_INTERVAL;
            for (id, replica) in replicas {
                let urls = self.urls.of(replica.keyspace_name());
                let published = replica.keyspace_urls().remove(&replica.member_id()).unwrap_or_default();
                if published != urls && writing.insert(id) {
                    writes.push(publish(id, replica, urls));
                }
            }
        }
    }
}

/// Returns `id`.
async fn publish(id: u32, replica: Node, urls: Vec<String>) -> u32 {
    if let Err(error) = replica.publish_keyspace_urls(urls).await {
        tracing::debug!(keyspace = replica.keyspace_name(), %error, "cannot publish the keyspace's URLs yet");
    }
    id
}
