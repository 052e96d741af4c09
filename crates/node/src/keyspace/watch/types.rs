//! Watch requests and messages. See [`Keyspace::watch_stream`](crate::Keyspace::watch_stream).

use quorate_core::{KeyRange, KeyValue, Record, Revision};

/// A request to create a watcher.
#[derive(Clone, Debug)]
pub struct WatchCreate {
    /// The requested watcher id, or 0 to let the stream assign one.
    pub watch_id: i64,
    /// The keys to watch. An empty interval is rejected.
    pub range: KeyRange,
    /// The first revision to deliver, or 0 to start after the current revision.
    pub start_revision: Revision,
    /// Send periodic progress notifications while there are no events.
    pub progress_notify: bool,
    /// Filter out puts.
    pub no_put: bool,
    /// Filter out deletes.
    pub no_delete: bool,
    /// Include the previous key-value pair in each event.
    pub prev_kv: bool,
}

impl WatchCreate {
    /// Returns etcd's reason if no replica would accept this watch.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        if self.start_revision < Revision::ZERO {
            return Err("etcdserver: mvcc: required revision has been compacted");
        }
        if self.range.is_empty() {
            return Err("mvcc: watcher range is empty");
        }
        Ok(())
    }
}

/// One change delivered to a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchEvent {
    /// The change.
    pub record: Record,
    /// The previous key-value pair, if requested and not compacted.
    pub prev_kv: Option<KeyValue>,
}

/// A message from a watch stream. Messages must be sent to the client in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchMessage {
    /// A watcher was created. Responses follow request order and precede the watcher's events.
    Created {
        /// The watcher.
        watch_id: i64,
        /// The current revision. A watcher with a start revision of 0 receives everything after it.
        revision: Revision,
    },
    /// A create request was rejected.
    Refused {
        /// Current revision.
        revision: Revision,
        /// The error message, in etcd's wording.
        reason: &'static str,
    },
    /// Changes in order. A revision is split across messages only after
    /// [`WatchStream::allow_fragments`](super::WatchStream::allow_fragments).
    Events {
        /// The watcher.
        watch_id: i64,
        /// The revision for the response header. No later message for this watcher has events at or before it.
        revision: Revision,
        /// The changes; never empty.
        events: Vec<WatchEvent>,
    },
    /// All events at or before `revision` have been delivered.
    Progress {
        /// The watcher, or -1 for every watcher on the stream.
        watch_id: i64,
        /// The revision up to which events have been delivered.
        revision: Revision,
    },
    /// A watcher was canceled.
    Canceled {
        /// The watcher.
        watch_id: i64,
        /// The current revision, or 0 if compaction caused the cancellation, as in etcd.
        revision: Revision,
        /// The compacted revision if compaction caused the cancellation, otherwise 0.
        compact_revision: Revision,
    },
}

/// What a transport needs to know about a [`WatchMessage`] besides its content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MessageDetails {
    /// The last revision of these events continues in the stream's next message.
    pub is_fragment: bool,
    /// For events that were read from history: the store's revision at that time.
    pub store_revision: Option<Revision>,
    /// The watcher was canceled because the revision before `compact_revision` does not fit in memory.
    pub is_too_large: bool,
}
