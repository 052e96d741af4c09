//! Checks the appends of one stream against the replica's [`Lineage`].
//!
//! A leader describes itself only until the follower has accepted that, so later appends cost no comparison.

use super::codec::last_of;
use super::lineage::{Lineage, Refusal};
use super::types::LogId;
use prost::Message;
use quorate_core::Term;
use quorate_proto::fleet_v1::Standing;
use quorate_proto::peer as pb;
use std::io;
use std::sync::Arc;

pub(super) struct AppendCheck {
    lineage: Arc<Lineage>,
    /// The leader that was admitted, and the lineage's epoch at that time.
    admitted: Option<(pb::Vote, u64)>,
    has_logged_lost_entries: bool,
}

impl AppendCheck {
    pub fn new(lineage: Arc<Lineage>) -> Self {
        Self { lineage, admitted: None, has_logged_lost_entries: false }
    }

    /// `own_term` is the term of this replica's vote.
    pub fn check(&mut self, append: &pb::Append, own_term: u64) -> Result<(), Refusal> {
        let vote = append.vote.unwrap_or_default();
        let sender = Some((vote, self.lineage.epoch()));
        match &append.standing {
            // A new leader sends no commit index until it has committed an entry.
            None => self.lineage.admit(None, log_ids(append).map(|id| id.index).max().unwrap_or(0))?,
            Some(_) if self.admitted == sender => {}
            Some(standing) if standing.is_empty() => return Err(Refusal::Unverified),
            Some(standing) => {
                let standing = Standing::decode(standing.clone()).map_err(io::Error::from)?;
                let last = standing.last_log.unwrap_or_default();
                self.lineage.admit(Some(&standing), last.index)?;
                // Before its first entry, a leader has no nonce to compare.
                self.admitted = sender.filter(|_| last.term == vote.term);
            }
        }
        // Standings show only what a leader has applied, and it may need this replica to commit the entry that differs.
        // An earlier leader may have entries that were never committed.
        let applied = last_of(self.lineage.stored().store.applied()).filter(|_| vote.term >= own_term);
        if applied.is_some_and(|applied| log_ids(append).any(|id| id.index <= applied.index && id.term > applied.term))
        {
            if !std::mem::replace(&mut self.has_logged_lost_entries, true) {
                tracing::error!("{}", Refusal::LostEntries);
            }
            self.admitted = None;
            return Err(Refusal::LostEntries);
        }
        Ok(())
    }
}

/// Entries that the sender's log has.
fn log_ids(append: &pb::Append) -> impl Iterator<Item = LogId> {
    let of_entries = append.entries.iter().map(|entry| LogId { term: Term::new(entry.term), index: entry.index });
    append.prev.into_iter().chain(append.leader_commit).map(LogId::from).chain(of_entries)
}
