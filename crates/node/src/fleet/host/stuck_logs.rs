//! Keeps one keyspace from making the shared WAL grow without limit.
//!
//! A replica purges the entries that keep old segments, but only once it has applied them. One that has failed, or whose
//! keyspace has no quorum, cannot. Its entries are copied to the end of the WAL instead.

use crate::common::config::Config;
use crate::common::error::Error;
use crate::common::ids::ReplicaId;
use crate::env::blocking;
use crate::fleet::replicas::Replicas;
use quorate_wal::{RECORD_BODY_BYTES_MAX, Wal};
use std::time::Duration;

/// A copy must free at least this many times its own size.
const GAIN_MIN: u64 = 4;

/// How long a copy waits for capacity in the WAL's queue.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);

/// Must not run while a replica is being deleted, which would bring its log back.
pub(super) async fn release_old_segments(wal: &Wal, replicas: &Replicas, config: &Config) -> Result<(), Error> {
    // A healthy replica purges well before this, unless it is large. Copying its few entries does no harm.
    let pinned_bytes_max = config.wal_keep_bytes.saturating_add(config.wal_segment_bytes).saturating_mul(2);
    for log in wal.groups().into_iter().map(|id| wal.group(id)) {
        let pinned_bytes = log.pinned_bytes();
        if pinned_bytes <= config.wal_keep_bytes {
            continue;
        }
        // The maintenance of a quiescent replica does not look by itself.
        if let Some(replica) = replicas.get(ReplicaId::new(log.id()))
            && replica.group.raft.is_quiescent()
            && pinned_bytes > replica.group.log_keep_bytes()
        {
            replica.group.state.write_back_wanted.notify_one();
        }
        let bytes = log.bytes_after_purge();
        if pinned_bytes < pinned_bytes_max.max(bytes * GAIN_MIN) || bytes > RECORD_BODY_BYTES_MAX {
            continue;
        }
        let entries = blocking(|| log.read(0..u64::MAX, u64::MAX))?;
        if tokio::time::timeout(QUEUE_TIMEOUT, log.rewrite(entries)).await.map_err(|_| Error::Timeout)?? {
            tracing::info!(replica = log.id(), bytes, pinned_bytes, "copied log entries to free old WAL segments");
        }
    }
    Ok(())
}
