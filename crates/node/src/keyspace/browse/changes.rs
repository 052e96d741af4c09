//! Lists the revisions that changed a key or a prefix, newest first.
//!
//! The index knows every write, so this loads only the records whose keys it shows, however busy the other keys are.

use super::{PAGE_BYTES, PAGE_ITEMS_MAX, prefix_range};
use quorate_core::{KeyRange, KeyValue, LeaseId, Rev, Revision, View};
use quorate_proto::mvccpb;
use quorate_proto::quorate_v1::{ChangesRequest, ChangesResponse, RevisionChanges};
use quorate_storage::{ReadView, StorageError};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// How much further back each search for a page's revisions reaches than the one before.
const WINDOW_GROWTH: i64 = 16;

/// The writes of one revision.
struct Tally {
    puts: u64,
    deletions: u64,
    /// The writes to the smallest and to the largest key.
    first: Rev,
    last: Rev,
}

pub(crate) fn changed_range(request: &ChangesRequest) -> KeyRange {
    if request.is_prefix { prefix_range(&request.key) } else { KeyRange::Single(request.key.clone()) }
}

/// Reads a page of the revisions after `after`, up to `until`. The response has no header.
pub(crate) fn changes(
    view: &ReadView,
    request: &ChangesRequest,
    (after, until): (Revision, Revision),
    now_ms: u64,
    convert: fn(KeyValue) -> mvccpb::KeyValue,
) -> Result<ChangesResponse, StorageError> {
    let limit = if request.limit == 0 { PAGE_ITEMS_MAX } else { PAGE_ITEMS_MAX.min(request.limit as usize) };
    // One more tells where the next page begins.
    let tallies = newest_revisions(view, request, after, until, limit + 1);
    let revisions: Vec<_> = [after.next()].into_iter().chain(tallies.keys().copied()).collect();
    let mut times_seconds = view.times_of(&revisions, now_ms).into_iter().map(|time_ms| time_ms.unwrap_or(0) / 1000);
    let mut response = ChangesResponse::default();
    response.revision = until.get();
    response.known_after_revision = after.get();
    response.known_since_seconds = times_seconds.next().unwrap_or(0);
    let mut bytes = 0;
    for ((revision, tally), time_seconds) in tallies.into_iter().zip(times_seconds).rev() {
        if response.changes.len() == limit || bytes >= PAGE_BYTES {
            response.next = revision.get();
            break;
        }
        let first = view.listed_record(tally.first)?;
        let last = if tally.last == tally.first { first.clone() } else { view.listed_record(tally.last)? };
        let mut change = RevisionChanges::default();
        change.revision = revision.get();
        change.time_seconds = time_seconds;
        change.puts = tally.puts;
        change.deletions = tally.deletions;
        // Copied, because a record's key shares its memory with the value.
        change.first_key = first.key.to_vec().into();
        change.last_key = last.key.to_vec().into();
        if tally.deletions > 0 {
            let before = [&first.key, &last.key].map(|key| view.key(key, Revision::new(revision.get() - 1)));
            change.was_leased = before.iter().all(|meta| meta.is_some_and(|meta| meta.lease != LeaseId::NONE));
            change.create_revision = before.iter().flatten().map(|meta| meta.create_revision.get()).max().unwrap_or(0);
        }
        change.kv = first.into_key_value().filter(|_| !request.is_prefix).map(convert);
        bytes += change.first_key.len() + change.last_key.len() + change.kv.as_ref().map_or(0, |kv| kv.value.len());
        response.changes.push(change);
    }
    Ok(response)
}

fn newest_revisions(
    view: &ReadView,
    request: &ChangesRequest,
    after: Revision,
    mut until: Revision,
    count: usize,
) -> BTreeMap<Revision, Tally> {
    let range = changed_range(request);
    let mut tallies = BTreeMap::<Revision, Tally>::new();
    // The index skips the keys that were written at other times, so look at recent revisions first.
    let mut revisions = count as i64;
    while tallies.len() < count && until > after {
        let start = after.max(Revision::new(until.get().saturating_sub(revisions)));
        tally_writes(view, &range, request, (start, until), count, &mut tallies);
        until = start;
        revisions = revisions.saturating_mul(WINDOW_GROWTH);
    }
    tallies
}

/// Adds the revisions after `after`, up to `until`, and keeps the newest `count`.
fn tally_writes(
    view: &ReadView,
    range: &KeyRange,
    request: &ChangesRequest,
    (after, until): (Revision, Revision),
    count: usize,
    tallies: &mut BTreeMap<Revision, Tally>,
) {
    view.visit_writes(range, after, until, &mut |rev, is_deletion| {
        if tallies.len() == count && tallies.first_key_value().is_some_and(|(oldest, _)| rev.main < *oldest) {
            return ControlFlow::Break(());
        }
        if is_deletion || !request.only_deletions {
            let tally = tallies.entry(rev.main).or_insert(Tally { puts: 0, deletions: 0, first: rev, last: rev });
            tally.puts += u64::from(!is_deletion);
            tally.deletions += u64::from(is_deletion);
            tally.last = rev;
            if tallies.len() > count {
                tallies.pop_first();
            }
        }
        ControlFlow::Continue(())
    });
}
