//! Checks that an archived log continues a replica's own. A copy of the cluster has all the same IDs, so only the
//! entries and the recorded histories can tell.

use super::error::RestoreError;
use crate::raft::{self, Stored};
use crate::timeline::history::{self, recency};
use crate::timeline::relation::{Relation, relation};
use bytes::Bytes;
use quorate_proto::fleet_v1::{History, LogPosition, Standing};
use std::io;

/// How many applied entries are compared. Logs that have parted differ in nearly every later entry.
const COMPARED_ENTRIES: u64 = 1024;

pub(super) struct Continuation<'a> {
    replica: Stored<'a>,
    own: Standing,
    is_contradicted: bool,
    has_overwritten: bool,
    has_last_entry: bool,
}

impl<'a> Continuation<'a> {
    pub fn new(replica: Stored<'a>) -> io::Result<Self> {
        let mut own = replica.standing()?;
        // A recovery that was interrupted has left the log as it was.
        if history::is_forking(&own) {
            own.history.get_or_insert_default().forks.pop();
        }
        Ok(Self { replica, own, is_contradicted: false, has_overwritten: false, has_last_entry: false })
    }

    /// Compares an archived entry with the replica's. Blocks on the disk.
    pub fn compare(&mut self, archived: LogPosition, commands: &Bytes) {
        let [applied, last] = [self.own.applied, self.own.last_log].map(|position| position.unwrap_or_default().index);
        if !(applied.saturating_sub(COMPARED_ENTRIES)..=last).contains(&archived.index) {
            return;
        }
        // An entry that cannot be read proves nothing either way.
        let entry = self.replica.entry(archived.index).ok().flatten();
        let Some((own, body)) = entry.filter(|(own, _)| own.index == archived.index) else { return };
        if own.term == archived.term && (self.own.is_catalog_only || raft::commands_of(&body) == *commands) {
            self.has_last_entry |= own.index == last;
        } else if own.index > applied && own.term != archived.term {
            self.has_overwritten = true;
        } else {
            self.is_contradicted = true;
        }
    }

    /// Takes the history of the archive's base, and its last entry. Returns the end of the replica's log, if the
    /// archive is known to have all the writes up to there.
    pub fn finish(self, history: &History, end: LogPosition) -> Result<Option<LogPosition>, RestoreError> {
        let own = &self.own;
        let archived = Standing {
            cluster_id: own.cluster_id,
            history: Some(history.clone()),
            applied: Some(end),
            last_log: Some(end),
            ..Standing::default()
        };
        if self.is_contradicted || !matches!(relation(own, &archived), Relation::Same | Relation::Successor) {
            return Err(RestoreError::OtherLog);
        }
        if !own.is_catalog_only && recency(Some(end)) < recency(own.last_log) {
            return Err(RestoreError::BehindSurvivor);
        }
        let is_shown_by_history = history.root != 0 && own.unapplied_write.is_none();
        Ok(own.last_log.filter(|_| is_shown_by_history || (self.has_last_entry && !self.has_overwritten)))
    }
}
