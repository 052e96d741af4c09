//! [`Stream`]: the backup of one local replica of a named keyspace.

use super::super::bases::Retries;
use super::super::context::Context;
use crate::format::{Segment, TimelineId, Track};
use parking_lot::Mutex;
use quorate_core::GroupId;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

/// One local replica.
pub(super) struct Stream {
    pub keyspace: GroupId,
    pub context: Context,
    /// `None` unless this member archives the keyspace.
    pub tail: Mutex<Option<Tail>>,
    /// The timeline that this replica last asked to leave, and when.
    pub fork_request: Mutex<Option<(TimelineId, Instant)>>,
    pub base_attempts: Mutex<BaseAttempts>,
    /// Whether the replica has stopped, or the backup no longer covers it.
    pub has_ended: AtomicBool,
    /// Whether the last look found a lag, an error or a base that is due.
    pub has_work: AtomicBool,
}

#[derive(Clone, Copy)]
pub(super) struct Tail {
    pub track: Track,
    /// `None` at the start of a track and after a gap.
    pub segment: Option<Segment>,
}

#[derive(Default)]
pub(super) struct BaseAttempts {
    pub backoff: Retries,
    /// Set after a failure.
    pub retry_at: Option<Instant>,
}

impl Stream {
    pub(super) fn new(context: Context) -> Self {
        Self {
            keyspace: context.source.keyspace_id(),
            context,
            tail: Mutex::default(),
            fork_request: Mutex::default(),
            base_attempts: Mutex::default(),
            has_ended: AtomicBool::new(false),
            has_work: AtomicBool::new(true),
        }
    }

    pub(super) fn name(&self) -> &str {
        self.context.node.keyspace_name()
    }

    pub(super) fn tail(&self) -> Option<Tail> {
        *self.tail.lock()
    }

    pub(super) fn leads(&self) -> bool {
        self.context.node.leads() && self.context.node.has_leader()
    }

    /// Whether the replica is idle and its backup was complete at the last look. A write or an election wakes it.
    pub(super) fn rests(&self) -> bool {
        !self.has_work.load(Ordering::Relaxed) && self.context.source.is_quiescent()
    }
}
