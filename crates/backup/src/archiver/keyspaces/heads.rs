//! Reads the members' heads in the background, so that a slow listing delays no upload.
//!
//! In a versioned bucket, a listing passes over a delete marker for every head that was ever replaced, until the
//! bucket's lifecycle rule removes it.

use crate::Location;
use crate::error::Result;
use crate::format::{Mark, MemberHead, TimelineId};
use crate::shared;
use quorate_core::{GroupId, MemberId};
use quorate_node::env::bulkhead;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// After a reading, the next one that no keyspace waits for is put off by this multiple of its duration.
const REST_FACTOR: u32 = 4;

type Found = Option<Vec<(MemberHead, Vec<Mark>)>>;

/// One reading of the heads. Dropping it cancels the requests.
pub(super) struct Reading {
    task: JoinSet<(Result<Found>, Duration)>,
    /// The keyspaces that this member led before the listing began, and that wait for it.
    pub new_leaders: BTreeSet<GroupId>,
    /// This member's heads at the start, and those that it has written since.
    pub familiar: Vec<MemberHead>,
    /// Whether this member has written a head since the start.
    pub is_overtaken: bool,
}

impl Reading {
    /// Unless it `needs_marks`, it reads the heads only if there is one in the name of `member` that is not among
    /// `own`, as a copy of that member would leave.
    pub(super) fn start(
        location: Location,
        timeline: TimelineId,
        (member, own): (MemberId, Vec<MemberHead>),
        needs_marks: bool,
    ) -> Self {
        let familiar = own.clone();
        let read = async move {
            if !needs_marks {
                let listed = shared::list_heads(&location, timeline).await?.recent;
                if listed.iter().all(|(head, _)| head.member != member || own.contains(head)) {
                    return Ok(None);
                }
            }
            // A keyspace whose head is corrupt continues from an older one, or starts a new track.
            Ok(Some(shared::heads(&location, timeline).await?.found))
        };
        let mut task = JoinSet::new();
        task.spawn(async move {
            let started = Instant::now();
            let found = bulkhead::run_async(Box::pin(read)).await.unwrap_or_else(|panicked| Err(panicked.into()));
            (found, started.elapsed())
        });
        Self { task, new_leaders: BTreeSet::new(), familiar, is_overtaken: false }
    }

    /// The outcome, and how long to rest after it. `None` if the reading has not ended within `patience`.
    pub(super) async fn finish(&mut self, patience: Duration) -> Option<(Result<Found>, Duration)> {
        Some(match timeout(patience, self.task.join_next()).await.ok()? {
            Some(Ok((found, duration))) => (found, duration * REST_FACTOR),
            Some(Err(_)) | None => (Err(quorate_node::Error::Stopped.into()), Duration::ZERO),
        })
    }
}
