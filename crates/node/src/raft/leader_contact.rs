//! Tracks when this member last heard from a leader.
//!
//! Raft's state does not show this. With pre-vote, a member that loses its leader campaigns without raising its term,
//! and keeps reporting the old leader until a peer responds.

use parking_lot::Mutex;
use quorate_core::{MemberId, Term};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The time of the last leader contact, shared between clones.
#[derive(Clone)]
pub(super) struct LeaderContact {
    start: Instant,
    /// Milliseconds since `start`, plus one. 0 means never.
    last: Arc<AtomicU64>,
    /// The highest commit index in a leader's messages. Raft's own is limited to the entries that this member has.
    commit_index: Arc<AtomicU64>,
    /// The latest term whose leader has begun to transfer its leadership.
    transferred_term: Arc<AtomicU64>,
    former_leader: Arc<Mutex<Option<(Term, MemberId)>>>,
}

impl LeaderContact {
    pub fn new() -> Self {
        Self {
            start: Instant::now(),
            last: Arc::default(),
            commit_index: Arc::default(),
            transferred_term: Arc::default(),
            former_leader: Arc::default(),
        }
    }

    /// Records that this member heard from a leader or became the leader.
    pub fn record(&self) {
        self.last.fetch_max(self.now() + 1, Ordering::Relaxed);
    }

    pub fn record_commit_index(&self, index: u64) {
        self.commit_index.fetch_max(index, Ordering::Relaxed);
    }

    pub fn commit_index(&self) -> u64 {
        self.commit_index.load(Ordering::Relaxed)
    }

    pub fn record_transfer(&self, term: Term) {
        self.transferred_term.fetch_max(term.get(), Ordering::Relaxed);
    }

    pub fn is_transferring(&self, term: Term) -> bool {
        self.transferred_term.load(Ordering::Relaxed) == term.get()
    }

    /// Records that `leader` no longer leads in `term`. One that was only remembered from before the start is ignored, and so
    /// is the ID 0 in the vote with which a recovery begins.
    pub fn record_end(&self, term: Term, leader: MemberId) {
        if self.ago().is_some() && leader.get() != 0 {
            *self.former_leader.lock() = Some((term, leader));
        }
    }

    pub fn former_leader(&self) -> Option<(Term, MemberId)> {
        *self.former_leader.lock()
    }

    /// The time since the last contact, or `None` if there was none.
    pub fn ago(&self) -> Option<Duration> {
        let last = self.last.load(Ordering::Relaxed).checked_sub(1)?;
        Some(Duration::from_millis(self.now().saturating_sub(last)))
    }

    fn now(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reports_time_since_last_contact() {
        let contact = LeaderContact::new();
        tokio::time::advance(Duration::from_millis(700)).await;
        assert_eq!(contact.ago(), None);
        contact.clone().record();
        assert_eq!(contact.ago(), Some(Duration::ZERO));
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(contact.ago(), Some(Duration::from_secs(60)));
    }
}
