//! Reads and extends a replica's [`History`].
//!
//! The history is stored behind the Raft membership, so every snapshot, rebuild and backup carries it.

use prost::{DecodeError, Message};
use quorate_proto::fleet_v1::{
    Fork, ForkCause, History, LogPosition, Stamp, Standing, StoredHistory, TermMark, WriteRange,
};
use quorate_proto::peer::Membership;

/// A replica that has missed more recoveries than this is a rival, even if it has no writes of its own.
const FORKS_MAX: usize = 16;

/// A divergence is recognized as long as both sides remember one of the terms since.
const TERMS_MAX: usize = 64;

/// Only the latest change decides anything. The others are for the count that an operator sees.
pub(crate) const CHANGES_MAX: usize = 32;

/// A restore on a machine that was retired before these is a rival again.
const RETIRED_URLS_MAX: usize = 32;

/// The history in a stored membership. It is empty if an earlier version wrote that.
pub(crate) fn read(membership: &[u8]) -> Result<History, DecodeError> {
    Ok(StoredHistory::decode(membership)?.history.unwrap_or_default())
}

/// A stored membership with `history` in place of its own.
pub(crate) fn attach(membership: &[u8], history: History) -> Result<Vec<u8>, DecodeError> {
    let history = Some(history).filter(|history| *history != History::default());
    Ok([Membership::decode(membership)?.encode_to_vec(), StoredHistory { history }.encode_to_vec()].concat())
}

pub(crate) fn of(standing: &Standing) -> &History {
    static UNKNOWN: History = History {
        root: 0,
        forks: Vec::new(),
        terms: Vec::new(),
        automatic_writes: None,
        retired_urls: Vec::new(),
        awaits_bump: false,
        changes: Vec::new(),
    };
    standing.history.as_ref().unwrap_or(&UNKNOWN)
}

/// The ID of the latest fork, or 0 on the first timeline.
pub(crate) fn fork_id(history: &History) -> u64 {
    history.forks.last().map_or(0, |fork| fork.id)
}

/// The ID of the current timeline, or 0 if the history is not known.
pub(crate) fn timeline_id(history: &History) -> u64 {
    history.forks.last().map_or(history.root, |fork| fork.id)
}

/// The forks of `own` that `other` lacks, oldest first.
pub(crate) fn unshared_forks<'a>(own: &'a History, other: &History) -> &'a [Fork] {
    let is_shared = |fork: &Fork| other.forks.iter().any(|theirs| theirs.id == fork.id);
    &own.forks[own.forks.iter().rposition(is_shared).map_or(0, |shared| shared + 1)..]
}

pub(crate) fn is_restore(fork: &Fork) -> bool {
    matches!(fork.cause(), ForkCause::Restored | ForkCause::Copied)
}

/// Orders log positions as an election does.
pub(crate) fn recency(position: Option<LogPosition>) -> (u64, u64) {
    position.map_or((0, 0), |position| (position.term, position.index))
}

/// Whether the replica has begun a fork, and has not reached its start.
pub(crate) fn is_forking(standing: &Standing) -> bool {
    of(standing).forks.last().is_some_and(|fork| recency(standing.applied) < recency(fork.start))
}

/// What a leader puts into the first entry of its term, at `index`. A keyspace's first leader begins its history.
pub(crate) fn stamp(own: &History, index: u64, nonce: u64) -> Stamp {
    let root = if index == 1 { nonce } else { own.root };
    let history = History { root, forks: own.forks.clone(), ..History::default() };
    Stamp { nonce, history: Some(history), ..Stamp::default() }
}

/// Applies a stamped entry. `mark` describes it, apart from the nonce.
pub(crate) fn apply_stamp(history: &mut History, stamp: Stamp, mark: TermMark) {
    let leaders = stamp.history.unwrap_or_default();
    if timeline_id(history) == 0 {
        history.forks = leaders.forks;
    }
    if history.root == 0 {
        history.root = leaders.root;
    }
    if stamp.nonce != 0 {
        push_bounded(&mut history.terms, TermMark { nonce: stamp.nonce, ..mark }, TERMS_MAX);
    }
    for url in stamp.retired_urls {
        push_bounded(&mut history.retired_urls, url, RETIRED_URLS_MAX);
    }
}

/// Records the bump that a restore has left to the first leader.
pub(crate) fn record_bump(history: &mut History, revision: i64) {
    history.awaits_bump = false;
    if let Some(restore) = history.forks.iter_mut().rfind(|fork| is_restore(fork)) {
        restore.start_revision = revision;
    }
}

/// Records that a client changed something other than keys in the entry at `position`.
pub(crate) fn record_change(history: &mut History, position: LogPosition) {
    push_bounded(&mut history.changes, position, CHANGES_MAX);
}

/// Records that [`Standing::writes`] went from `before` to `after` without a client.
pub(crate) fn record_automatic_writes(history: &mut History, before: u64, after: u64) {
    history.automatic_writes = Some(WriteRange { before: without_automatic_writes(history, before), after });
}

/// What [`Standing::writes`] was after the latest write of a client. A write of unknown origin counts as a client's.
pub(crate) fn last_client_write(standing: &Standing) -> u64 {
    without_automatic_writes(of(standing), standing.writes)
}

fn without_automatic_writes(history: &History, writes: u64) -> u64 {
    history.automatic_writes.filter(|run| run.after == writes).map_or(writes, |run| run.before)
}

/// Call it with the members' peer URLs whenever they change.
pub(crate) fn record_members(history: &mut History, urls: &[&String]) {
    history.retired_urls.retain(|retired| !urls.contains(&retired));
}

/// Makes `fork` the child of the current timeline.
pub(crate) fn push_fork(history: &mut History, fork: Fork) {
    let parent = fork_id(history);
    push_bounded(&mut history.forks, Fork { parent, ..fork }, FORKS_MAX);
}

fn push_bounded<T>(items: &mut Vec<T>, item: T, count_max: usize) {
    items.push(item);
    items.drain(..items.len().saturating_sub(count_max));
}
