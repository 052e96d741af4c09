//! Tells how two replicas of a keyspace are related.
//!
//! INVARIANT(timeline): a replica takes entries only from its own timeline. It moves to another one only if that has
//! every write that the replica may have acknowledged, or after it has put a copy of itself into the trash. A change to
//! the catalog, users, roles or other settings is a write too; see [`History::changes`].

use super::history::{self, fork_id, recency, unshared_forks};
use crate::timeline::jump;
use quorate_proto::fleet_v1::{Discard, Fork, ForkCause, History, LogPosition, Standing, TermMark};

/// What another replica's timeline is to this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Relation {
    /// Raft decides between them.
    Same,
    /// It continues this one, and has all of this replica's writes.
    Successor,
    /// An operator chose it over this one, which has writes of its own.
    Winner,
    /// This one is its successor or winner.
    Superseded,
    /// Neither may replace the other.
    Rival,
    /// It belongs to another database, as at a reused address.
    Unrelated,
}

pub(crate) fn relation(own: &Standing, other: &Standing) -> Relation {
    if !are_related(own, other) {
        Relation::Unrelated
    } else if are_on_one_timeline(own, other) {
        Relation::Same
    } else if continues(other, own) {
        Relation::Successor
    } else if has_discarded(other, own) {
        Relation::Winner
    } else if continues(own, other) || has_discarded(own, other) {
        Relation::Superseded
    } else {
        Relation::Rival
    }
}

/// Whether `own` can be deleted, because `other` has all of its writes.
pub(crate) fn is_contained(own: &Standing, other: &Standing) -> bool {
    match relation(own, other) {
        Relation::Same => recency(other.applied) >= recency(own.applied),
        Relation::Successor => true,
        Relation::Winner | Relation::Superseded | Relation::Rival | Relation::Unrelated => is_empty(own),
    }
}

/// Whether a log with these `entries` must lack an entry that `own` has applied.
pub(crate) fn lacks_applied(entries: &[LogPosition], own: &Standing) -> bool {
    contradict(entries, &applied_positions(own))
}

/// Whether the replica has received nothing yet. Index 0 holds only the first membership.
pub(crate) fn is_empty(standing: &Standing) -> bool {
    standing.last_log.is_none_or(|last| last.index == 0)
}

/// Whether an operator gave up `loser`, as it is now, for the timeline of `winner`.
pub(crate) fn has_discarded(winner: &Standing, loser: &Standing) -> bool {
    let timeline = (loser.cluster_id, fork_id(history::of(loser)));
    let last_change = recency(history::of(loser).changes.last().copied());
    let covers = |discard: &Discard| {
        loser.writes <= discard.writes && discard.last_log.is_none_or(|seen| last_change <= recency(Some(seen)))
    };
    let mut discards = history::of(winner).forks.iter().flat_map(|fork| &fork.discards);
    discards.any(|discard| (discard.cluster_id, discard.fork_id) == timeline && covers(discard))
}

/// What gives up `loser` as it is now.
pub(crate) fn discard_of(loser: &Standing) -> Discard {
    Discard {
        cluster_id: loser.cluster_id,
        fork_id: fork_id(history::of(loser)),
        writes: loser.writes,
        last_log: Some(loser.last_log.unwrap_or_default()),
    }
}

/// Whether `own` has applied a client's write since it parted from `other`. True if that is not known.
pub(crate) fn has_client_writes(own: &Standing, other: &Standing) -> bool {
    let has_writes = || history::last_client_write(own) > writes_at_parting(own, other);
    // Version 0.4.0 would not yield to such a claim, so both sides would serve.
    let has_changes = || other.knows_changes && changes_of_its_own(own, other) > 0;
    own.cluster_id != other.cluster_id || (!continues(other, own) && (has_writes() || has_changes()))
}

/// How many of the [`History::changes`] of `own` are from after it parted from `other`.
pub(crate) fn changes_of_its_own(own: &Standing, other: &Standing) -> usize {
    let [ours, theirs] = [own, other].map(history::of);
    let our_forks = unshared_forks(ours, theirs);
    // A restore forgets the earlier changes, because its log starts again.
    if our_forks.iter().any(history::is_restore) {
        return ours.changes.len();
    }
    let is_own = |change: LogPosition| match (our_forks.first(), unshared_forks(theirs, ours).first()) {
        (Some(fork), _) if recency(Some(change)) > recency(fork.start) => true,
        (_, Some(fork)) => !has_taken_change(own, change, fork, other),
        (Some(_), None) => false,
        (None, None) => !has_applied_change(own, change, other.applied.unwrap_or_default(), other),
    };
    ours.changes.iter().filter(|change| is_own(**change)).count()
}

/// A lower limit for [`Standing::writes`] at the point where `own` left the history of `other`.
fn writes_at_parting(own: &Standing, other: &Standing) -> u64 {
    let [ours, theirs] = [own, other].map(history::of);
    let first_fork = |of, without| unshared_forks(of, without).first().map(|fork| fork.parent_writes);
    let forks = [first_fork(ours, theirs), first_fork(theirs, ours)];
    if let [Some(taken_from_other), None] = forks {
        return taken_from_other;
    }
    // The logs may have diverged before any fork, in a term that only one of them has.
    let first_term = |of: &History, without: &History| {
        let is_shared = |mark: &TermMark| without.terms.iter().any(|known| known.nonce == mark.nonce);
        let Some(shared) = of.terms.iter().rposition(is_shared) else { return Some(0) };
        of.terms.get(shared + 1).map(|mark| mark.writes)
    };
    forks.into_iter().chain([first_term(ours, theirs), first_term(theirs, ours)]).flatten().fold(other.writes, u64::min)
}

fn are_related(a: &Standing, b: &Standing) -> bool {
    let [of_a, of_b] = [a, b].map(history::of);
    if of_a.root == 0 || of_b.root == 0 {
        return a.cluster_id == b.cluster_id;
    }
    of_a.root == of_b.root && !is_copy_of(of_a, of_b) && !is_copy_of(of_b, of_a)
}

/// Whether `own` comes from a restore that runs beside `original`. A restore of an old backup cannot know which
/// machines have been retired since, so it may take itself for a replacement.
fn is_copy_of(own: &History, original: &History) -> bool {
    let is_on_retired_machines = |fork: &Fork| {
        !fork.shared_urls.is_empty() && fork.shared_urls.iter().all(|url| original.retired_urls.contains(url))
    };
    unshared_forks(own, original).iter().any(|fork| fork.cause() == ForkCause::Copied || is_on_retired_machines(fork))
}

fn are_on_one_timeline(a: &Standing, b: &Standing) -> bool {
    if a.cluster_id != b.cluster_id {
        return false;
    }
    if is_empty(a) || is_empty(b) {
        return true;
    }
    let have_same_forks =
        fork_id(history::of(a)) == fork_id(history::of(b)) || jump::has_followed(a, b) || jump::has_followed(b, a);
    have_same_forks && !share_a_term_number(terms(a), b) && !contradict(&applied_positions(a), &applied_positions(b))
}

/// Whether `later` descends from the timeline of `own`, and took all of that replica's writes along.
fn continues(later: &Standing, own: &Standing) -> bool {
    let forks = &history::of(later).forks;
    let Some(first) = forks.iter().position(|fork| fork.parent == fork_id(history::of(own))) else { return false };
    let has_kept_keys = forks[first..].iter().all(|fork| fork.parent_end.is_some());
    let has_no_keys = own.revision <= 1 && own.unapplied_write.is_none();
    let fork = &forks[first];
    let has_taken_all = || {
        own.writes <= fork.parent_writes
            && (has_no_keys || (has_kept_keys && precedes(own, fork, later)))
            && history::of(own).changes.last().is_none_or(|change| has_taken_change(own, *change, fork, later))
    };
    later.cluster_id == own.cluster_id && (own.is_catalog_only || has_taken_all())
}

/// Whether `fork`, which `later` has, took this change of `own` from its parent.
fn has_taken_change(own: &Standing, change: LogPosition, fork: &Fork, later: &Standing) -> bool {
    // Version 0.4.0 records no position for a survivor without keys.
    let Some(end) = fork.changes_end.or(fork.parent_end) else { return true };
    if later.cluster_id == own.cluster_id {
        has_applied_change(own, change, end, later)
    } else {
        // A restore has forgotten the terms that would tell more.
        recency(Some(change)) <= recency(Some(end))
    }
}

/// Whether this change of `own` is among the entries that `other` has applied up to `end`.
fn has_applied_change(own: &Standing, change: LogPosition, end: LogPosition, other: &Standing) -> bool {
    change.index <= end.index && logs_agree(own, change, change.term, other, end)
}

/// Whether the last write of `own` is among the entries that `fork`, which `later` has, took from its parent.
fn precedes(own: &Standing, fork: &Fork, later: &Standing) -> bool {
    let end = fork.parent_end.unwrap_or_default();
    // In a log that would have lost an election to the survivor's, the entries that the survivor lacks are uncommitted.
    let unapplied = own.unapplied_write.filter(|_| recency(own.last_log) > recency(fork.parent_end));
    if unapplied.is_some_and(|write| write.index > end.index) {
        return false;
    }
    let last_write = unapplied.unwrap_or_else(|| end_of_applied_writes(own));
    let last_term = own.unapplied_write.map_or(last_write.term, |write| write.term);
    logs_agree(own, last_write, last_term, later, end)
}

/// Whether the log of `own` up to `last_write`, with its leaders up to `last_term`, fits that of `later` up to `end`.
fn logs_agree(own: &Standing, last_write: LogPosition, last_term: u64, later: &Standing, end: LogPosition) -> bool {
    let mut needed = applied_positions(own);
    needed.retain(|position| position.index <= last_write.index);
    needed.push(last_write);
    let mut taken = applied_positions(later);
    taken.retain(|position| position.index <= end.index);
    taken.push(end);
    let needed_terms = terms(own).filter(|mark| mark.position.unwrap_or_default().term <= last_term);
    last_write.term <= end.term && !share_a_term_number(needed_terms, later) && !contradict(&needed, &taken)
}

/// The last applied entry, apart from later terms in which nothing was written.
fn end_of_applied_writes(standing: &Standing) -> LogPosition {
    let first_idle = history::of(standing).terms.iter().find(|mark| mark.writes >= standing.writes);
    first_idle.map_or(standing.applied.unwrap_or_default(), entry_before)
}

fn entry_before(mark: &TermMark) -> LogPosition {
    LogPosition { term: mark.previous_term, index: mark.position.unwrap_or_default().index.saturating_sub(1) }
}

/// All the terms that the replica remembers, oldest first.
pub(crate) fn terms(standing: &Standing) -> impl Iterator<Item = &TermMark> {
    history::of(standing).terms.iter().chain(&standing.unapplied_terms)
}

/// Entries that the replica is known to have applied.
fn applied_positions(standing: &Standing) -> Vec<LogPosition> {
    let marks = history::of(standing).terms.iter();
    marks.flat_map(|mark| [entry_before(mark), mark.position.unwrap_or_default()]).chain(standing.applied).collect()
}

/// Whether two leaders had the same term. That takes a member whose disk went back and forgot its vote.
fn share_a_term_number<'a>(mut marks: impl Iterator<Item = &'a TermMark>, other: &Standing) -> bool {
    let term = |mark: &TermMark| mark.position.unwrap_or_default().term;
    marks.any(|mark| terms(other).any(|theirs| term(theirs) == term(mark) && theirs.nonce != mark.nonce))
}

/// Whether no log can have the entries of both lists, because its terms never decrease.
fn contradict(a: &[LogPosition], b: &[LogPosition]) -> bool {
    let overwrites = |new: &LogPosition, old: &LogPosition| new.index <= old.index && new.term > old.term;
    a.iter().any(|a| b.iter().any(|b| overwrites(a, b) || overwrites(b, a)))
}
