//! Moves the cluster to a new timeline when the archive holds entries of a named keyspace that its leader lacks.
//!
//! The keyspace uploads nothing until the default keyspace's leader has forked, so each timeline keeps one history.

use super::stream::Stream;
use crate::error::Result;
use crate::format::{ForkRequest, Name, TimelineId};
use bytes::Bytes;
use std::time::{Duration, Instant};

/// How long a keyspace waits for the fork. The default keyspace may have no leader, or one that runs an earlier
/// version, and a second track in the same timeline is better than no backup.
pub(super) const FORK_TIMEOUT: Duration = Duration::from_mins(1);
/// The least time between two requests. Two histories whose writers both follow each fork would otherwise never stop.
const REQUEST_INTERVAL: Duration = Duration::from_mins(10);

impl Stream {
    pub(super) async fn request_fork(&self, timeline: TimelineId) -> Result<()> {
        if self.fork_request.lock().is_some_and(|(_, since)| since.elapsed() < REQUEST_INTERVAL) {
            return Ok(());
        }
        self.context.location.put(&ForkRequest(self.keyspace).path(timeline), Bytes::new()).await?;
        tracing::warn!(
            keyspace = self.name(),
            timeline = timeline.to_string(),
            "the archive holds log entries that this keyspace lacks; waiting for a new timeline"
        );
        *self.fork_request.lock() = Some((timeline, Instant::now()));
        *self.tail.lock() = None;
        Ok(())
    }

    pub(super) fn awaits_fork(&self, timeline: TimelineId) -> bool {
        self.fork_request.lock().is_some_and(|(left, since)| left == timeline && since.elapsed() < FORK_TIMEOUT)
    }
}
