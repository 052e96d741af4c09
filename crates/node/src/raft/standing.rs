//! Reads a replica's [`Standing`] from its store and its log, whether or not Raft is running.

use super::catalog_only::is_catalog_only;
use super::codec::{self, last_of};
use super::types::LogId;
use crate::env::blocking;
use crate::timeline::history;
use bytes::Bytes;
use quorate_core::codec::decode_entry;
use quorate_core::{AuthCommand, AuthState, Command, MemberId, Revision, Term};
use quorate_proto::fleet_v1::{LogPosition, Stamp, Standing, TermMark};
use quorate_storage::{SnapshotMeta, Store};
use quorate_wal::GroupLog;
use std::io;

/// A replica's files.
#[derive(Clone, Copy)]
pub(crate) struct Stored<'a> {
    pub cluster_id: u64,
    pub member: MemberId,
    pub store: &'a Store,
    pub log: &'a GroupLog,
}

/// See [`Standing::writes`].
pub(crate) fn writes(revision: Revision, auth: &AuthState) -> u64 {
    revision.get().unsigned_abs() + auth.revision()
}

/// Whether the command may change keys, users or roles.
pub(crate) fn is_client_write(command: &Command) -> bool {
    matches!(command, Command::Txn(_) | Command::LeaseRevoke { .. } | Command::Auth(_))
}

/// Whether the command belongs in the history's changes if it has an effect.
pub(super) fn is_change(command: &Command) -> bool {
    match command {
        Command::Auth(command) => !matches!(command, AuthCommand::TokenAssign { .. } | AuthCommand::TokenRevoke { .. }),
        Command::DowngradeEnable(_) | Command::DowngradeCancel => true,
        // The revision counts what these do to keys. A lease without keys and a compaction hold no data.
        Command::Txn(_) | Command::LeaseGrant { .. } | Command::LeaseRevoke { .. } | Command::Compact { .. } => false,
        // Each timeline keeps these up to date by itself.
        Command::LeaseCheckpoint { .. }
        | Command::MemberPublish { .. }
        | Command::MemberForget { .. }
        | Command::AlarmActivate(_)
        | Command::AlarmDeactivate(_)
        | Command::ClusterVersionSet(_) => false,
    }
}

/// Whether the stamp records that an operator has removed a member, which is one of the history's changes.
pub(super) fn is_removal(stamp: &Stamp) -> bool {
    !stamp.retired_urls.is_empty()
}

/// Whether applying this log body may add to a replica's writes or changes.
fn may_write(body: &Bytes) -> io::Result<bool> {
    if let Some(stamp) = codec::stamp_of(body) {
        return Ok(is_removal(&stamp?));
    }
    if let Some(change) = codec::catalog_change_of(body) {
        return Ok(change?.is_requested);
    }
    let commands = codec::commands_of(body);
    if commands.is_empty() {
        return Ok(false);
    }
    let batches = decode_entry(commands).map_err(io::Error::other)?.batches;
    let mut requests = batches.iter().flat_map(|batch| &batch.requests);
    Ok(requests.any(|request| is_client_write(&request.command) || is_change(&request.command)))
}

/// The standing of a replica that has just installed this snapshot.
pub(crate) fn snapshot_standing(cluster_id: u64, meta: &SnapshotMeta) -> io::Result<Standing> {
    let applied = last_of(meta.applied).map(LogPosition::from);
    Ok(Standing {
        cluster_id,
        history: Some(history::read(&meta.membership)?),
        applied,
        last_log: applied,
        revision: meta.revision.get(),
        writes: writes(meta.revision, meta.auth()),
        knows_changes: true,
        ..Standing::default()
    })
}

/// Whether the log goes on from the state. A follower's state can be ahead of its log, whose later entries are then
/// those of a deposed leader.
pub(crate) fn log_continues(log: &GroupLog, applied: Option<LogId>) -> bool {
    let purged = log.state().purged;
    applied.map_or(purged.is_none(), |LogId { term, index }| {
        purged == Some((term.get(), index)) || log.term_at(index) == Some(term.get())
    })
}

impl Stored<'_> {
    /// Suffices to tell whether another replica is on the same timeline.
    pub fn brief_standing(self) -> io::Result<Standing> {
        // A snapshot may replace the state meanwhile.
        let (membership, applied, revision) = loop {
            let read = (self.store.membership(), last_of(self.store.applied()), self.store.revision());
            if read.0 == self.store.membership() {
                break read;
            }
        };
        let state = self.log.state();
        let last = state.last.filter(|_| log_continues(self.log, applied));
        let last = last.map(|(term, index)| LogId { term: Term::new(term), index }).max(applied);
        let vote = state.vote.as_ref().map(codec::vote_from_bytes).transpose()?;
        Ok(Standing {
            cluster_id: self.cluster_id,
            history: Some(history::read(&membership)?),
            applied: applied.map(Into::into),
            last_log: last.map(Into::into),
            term: vote.map_or(0, |vote| vote.leader_id().term),
            revision: revision.get(),
            writes: writes(revision, &self.store.auth()),
            unapplied_write: None,
            unapplied_terms: self.terms_between(applied.unwrap_or_default(), last.unwrap_or_default())?,
            is_catalog_only: is_catalog_only(&membership, self.member)? == Some(true),
            knows_changes: true,
        })
    }

    pub fn standing(self) -> io::Result<Standing> {
        let mut standing = self.brief_standing()?;
        let [applied, last] = [standing.applied, standing.last_log].map(|position| position.unwrap_or_default().index);
        for index in (applied + 1..=last).rev() {
            let Some((position, body)) = self.entry(index)? else { continue };
            if may_write(&body)? {
                standing.unapplied_write = Some(position);
                break;
            }
        }
        Ok(standing)
    }

    fn terms_between(self, applied: LogId, last: LogId) -> io::Result<Vec<TermMark>> {
        let mut marks = Vec::new();
        let mut term = applied.term.get();
        for index in applied.index + 1..=last.index {
            if term >= last.term.get() {
                break;
            }
            if self.log.term_at(index).is_some_and(|next| next > term)
                && let Some((position, body)) = self.entry(index)?
            {
                term = position.term;
                let nonce = codec::stamp_of(&body).transpose()?.map(|stamp| stamp.nonce);
                marks.extend(nonce.map(|nonce| TermMark { position: Some(position), nonce, ..TermMark::default() }));
            }
        }
        Ok(marks)
    }

    /// `None` if Raft has just truncated or purged it.
    pub fn entry(self, index: u64) -> io::Result<Option<(LogPosition, Bytes)>> {
        let read = || self.log.read(index..index + 1, u64::MAX);
        let entries = if self.log.uncached_bytes(index..index + 1, u64::MAX) > 0 { blocking(read) } else { read() };
        let entry = entries.map_err(io::Error::other)?.pop();
        Ok(entry.map(|entry| (LogPosition { term: entry.term, index: entry.index }, entry.body)))
    }
}
