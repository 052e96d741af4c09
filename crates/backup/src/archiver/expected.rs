//! What the uploads and the audit tell each other.

use crate::format::{Cause, Segment, TimelineId};
use std::collections::BTreeSet;

/// What the leader knows to be in its timeline. The uploads fill it in, and the audit answers with a verdict.
#[derive(Clone)]
pub(super) struct Expected {
    pub timeline: TimelineId,
    pub members: BTreeSet<u64>,
    /// The newest segment.
    pub segment: Option<Segment>,
    /// The position of the newest base.
    pub base_next: Option<u64>,
    pub verdict: Option<Verdict>,
}

/// Why the leader must stop writing its timeline.
#[derive(Clone)]
pub(super) enum Verdict {
    /// Another member has begun to encrypt it, and this one has no key.
    Encrypted,
    /// A new timeline must take its place.
    Replace { cause: Cause, reason: String },
}
