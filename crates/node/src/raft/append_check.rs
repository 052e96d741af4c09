//! Checks the appends of one stream against the replica's [`Lineage`].
//!
//! A leader describes itself only until the follower has accepted that, so later appends cost no comparison.

use super::codec::last_of;
use super::lineage::{Lineage, Refusal};
use super::types::LogId;
use crate::timeline::relation::lacks_applied;
use prost::Message;
use quorate_core::Term;
use quorate_proto::fleet_v1::{LogPosition, Standing};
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
        if vote.term >= own_term && self.leader_lacks_applied(append, vote.term)? {
            if !std::mem::replace(&mut self.has_logged_lost_entries, true) {
                tracing::error!("{}", Refusal::LostEntries);
            }
            self.admitted = None;
            return Err(Refusal::LostEntries);
        }
        Ok(())
    }

    fn leader_lacks_applied(&self, append: &pb::Append, term: u64) -> io::Result<bool> {
        let stored = self.lineage.stored();
        let Some(applied) = last_of(stored.store.applied()) else { return Ok(false) };
        // Spares the usual append the reading of the history.
        if log_ids(append).all(|id| id.term == applied.term || (id.term > applied.term && id.index > applied.index)) {
            return Ok(false);
        }
        let own = stored.brief_standing()?;
        let entries: Vec<_> = log_ids(append).map(LogPosition::from).collect();
        Ok(term >= own.term && lacks_applied(&entries, &own))
    }
}

/// Entries that the sender's log has.
fn log_ids(append: &pb::Append) -> impl Iterator<Item = LogId> {
    let of_entries = append.entries.iter().map(|entry| LogId { term: Term::new(entry.term), index: entry.index });
    append.prev.into_iter().chain(append.leader_commit).map(LogId::from).chain(of_entries)
}
