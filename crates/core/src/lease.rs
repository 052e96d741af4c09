//! Replicated lease state: grant, checkpoint and revoke. Expiry is tracked outside the state machine.

use crate::apply::{Abort, Outcome, system};
use crate::overlay::Overlay;
use crate::{Change, Delta, KeyRange, Lease, LeaseId, Rejection, Reply, Rev, SystemChange, View};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;

/// Maximum lease TTL, in seconds.
pub const LEASE_TTL_SECONDS_MAX: i64 = 9_000_000_000;

/// A lease with fewer keys is revoked without a scan.
const SCAN_KEYS_MIN: usize = 256;

/// The number of keys that a scan visits for the cost of one lookup.
const SCANNED_KEYS_PER_LOOKUP: usize = 4;

pub(crate) fn grant<V: View>(view: &V, id: LeaseId, ttl_seconds: i64) -> Result<(Reply, Delta), Rejection> {
    if !id.is_some() {
        return Err(Rejection::LeaseNotFound);
    }
    if ttl_seconds > LEASE_TTL_SECONDS_MAX {
        return Err(Rejection::LeaseTtlTooLarge);
    }
    if view.lease(id).is_some() {
        return Err(Rejection::LeaseExists);
    }
    let lease = Lease { id, ttl_seconds, remaining_ttl_seconds: 0 };
    Ok((Reply::LeaseGrant { id, ttl_seconds }, system(SystemChange::LeaseSet(lease))))
}

/// Deletes the lease and its keys in one revision, in key order. Revoking a lease without keys adds no revision.
pub(crate) fn revoke<V: View>(view: &V, id: LeaseId) -> Outcome<(Reply, Delta), V> {
    if view.lease(id).is_none() {
        return Err(Abort::Rejected(Rejection::LeaseNotFound));
    }
    let mut overlay = Overlay::new(view);
    let keys = view.lease_keys(id);
    overlay.reserve(keys.len());
    let mut scanned = scan_neighbors(view, &keys).into_iter();
    for key in keys {
        // Attachments are derived from the records, so an attached key is always live.
        if let Some(replaced) = scanned.next().or_else(|| Some(view.key(&key, view.revision())?.modified)) {
            overlay.push(key, Change::Delete, Some(replaced));
        }
    }
    let delta = Delta { records: overlay.into_records(), compacted: None, system: vec![SystemChange::LeaseRemove(id)] };
    Ok((Reply::LeaseRevoke, delta))
}

/// Returns the latest put of each key in a prefix of the sorted `keys`. The prefix ends where the keys are so far apart
/// that a lookup for each is cheaper than a scan.
fn scan_neighbors<V: View>(view: &V, keys: &[Bytes]) -> Vec<Rev> {
    let mut found = Vec::new();
    if keys.len() < SCAN_KEYS_MIN {
        return found;
    }
    found.reserve_exact(keys.len());
    let range = KeyRange::Interval { start: keys[0].clone(), end: keys[keys.len() - 1].clone() };
    let mut visited = 0;
    view.keys(&range, view.revision(), &mut |key, meta| {
        if keys[found.len()] == key {
            found.push(meta.modified);
        }
        visited += 1;
        let is_dense = visited < SCAN_KEYS_MIN + found.len() * SCANNED_KEYS_PER_LOOKUP;
        if is_dense { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    found
}

/// Records remaining TTLs. Skips leases that were revoked while the checkpoint was in flight.
pub(crate) fn checkpoint<V: View>(view: &V, remaining: &[(LeaseId, i64)]) -> (Reply, Delta) {
    let system: Vec<SystemChange> = remaining
        .iter()
        .filter_map(|&(id, remaining_ttl_seconds)| {
            let lease = view.lease(id)?;
            Some(SystemChange::LeaseSet(Lease { remaining_ttl_seconds, ..lease }))
        })
        .collect();
    (Reply::LeaseCheckpoint, Delta { system, ..Delta::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::MemoryView;
    use crate::{Command, Op, Put, Txn};
    use alloc::format;

    #[test]
    fn a_large_lease_loses_exactly_its_keys_however_they_are_spread() {
        let id = LeaseId::new(7);
        let spreads: [fn(usize) -> bool; 4] = [|_| true, |i| i % 2 == 0, |i| i % 9 == 0, |i| i < 300 || i % 50 == 0];
        for is_attached in spreads {
            let mut view = MemoryView::new();
            view.run(&Command::LeaseGrant { id, ttl_seconds: 60 }).unwrap();
            let mut expected = Vec::new();
            for i in 0..2400 {
                let lease = if is_attached(i) { id } else { LeaseId::NONE };
                let put = Put { key: format!("{i:04}").into(), lease, ..Put::default() };
                let record = view.run(&Command::Txn(Txn::of(Op::Put(put)))).unwrap().delta.records.remove(0);
                expected.extend(is_attached(i).then_some((record.key, Change::Delete, Some(record.rev))));
            }
            let records = view.run(&Command::LeaseRevoke { id }).unwrap().delta.records;
            let deleted: Vec<_> =
                records.into_iter().map(|record| (record.key, record.change, record.replaces)).collect();
            assert_eq!(deleted, expected);
        }
    }
}
