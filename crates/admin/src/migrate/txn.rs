//! Builds the transaction that reproduces one revision of the source.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_client::{Event, EventKind};
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use quorate_proto::migration::LOCK;

use super::cluster::{Cluster, FIRST_KEY, probe};
use super::error::Result;
use super::state::Revision;
use crate::requests::successor;

/// Runs of deletes shorter than this are not worth a request to find out whether they are contiguous, unless the
/// transaction must be as small as possible.
const RANGE_KEYS_MIN: usize = 16;

/// Wraps `operations` in guards, so that they run at most once and not before the preceding revision.
///
/// `previous_put` is a key that the preceding revision wrote. It stops the rest of a pipeline if a foreign write has
/// displaced that revision. No comparison covers the store's revision, so the caller must also check the response.
pub fn guarded(
    revision: &Revision,
    previous_put: Option<&Bytes>,
    operations: Vec<RequestOp>,
    ops_max: usize,
) -> TxnRequest {
    let Revision { number, events } = revision;
    let modified = |key: &Bytes, result: CompareResult, revision| Compare {
        key: key.clone(),
        result: result.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        range_end: Bytes::new(),
    };
    let first = &events[0];
    let mut compare = vec![copy_mark(), modified(&first.kv.key, CompareResult::Less, *number)];
    if first.kind == EventKind::Delete {
        compare.push(modified(&first.kv.key, CompareResult::Greater, 0));
    }
    compare.extend(previous_put.map(|key| modified(key, CompareResult::Equal, number - 1)));
    // A read at a future revision rejects the whole transaction.
    let mut success = vec![op(Request::RequestRange(probe(number - 1)))];
    success.extend(nest(operations, ops_max - 1));
    TxnRequest { compare, success, failure: Vec::new() }
}

/// Always holds. It tells the members that the migration wrote this, and no other client.
fn copy_mark() -> Compare {
    Compare {
        key: FIRST_KEY,
        result: CompareResult::NotEqual.into(),
        target: CompareTarget::Lease.into(),
        target_union: Some(TargetUnion::Lease(LOCK)),
        range_end: Bytes::new(),
    }
}

/// A transaction that is no larger than the one that the source accepted. The target must be at the preceding revision.
pub fn unguarded(operations: Vec<RequestOp>, ops_max: usize) -> TxnRequest {
    TxnRequest { success: nest(operations, ops_max), ..Default::default() }
}

/// Groups operations into nested transactions if they exceed `budget`. The server subtracts the length of each
/// enclosing list from the limit, so `depth` levels can hold `(budget / depth) ^ depth` operations.
fn nest(mut operations: Vec<RequestOp>, budget: usize) -> Vec<RequestOp> {
    let fits = |depth: &usize| (budget / depth).saturating_pow(*depth as u32) >= operations.len();
    // If nothing fits, the server's rejection names its limit.
    let depth = (1..=8).find(fits).unwrap_or(1);
    for _ in 1..depth {
        let group = |ops: &[RequestOp]| Request::RequestTxn(TxnRequest { success: ops.to_vec(), ..Default::default() });
        operations = operations.chunks(budget / depth).map(group).map(op).collect();
    }
    operations
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn delete(key: Bytes, range_end: Bytes) -> RequestOp {
    op(Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }))
}

/// The operation that causes `event`.
pub fn operation(Event { kind, kv, .. }: &Event) -> RequestOp {
    let key = kv.key.clone();
    let value = kv.value.clone();
    let lease = kv.lease;
    match kind {
        EventKind::Put => op(Request::RequestPut(PutRequest { key, value, lease, ..Default::default() })),
        EventKind::Delete => delete(key, Bytes::new()),
    }
}

/// The operations for a revision, with deletes of adjacent keys merged into ranges. `target` must be at the preceding
/// revision.
pub async fn merged_operations(target: &Cluster, revision: &Revision) -> Result<Vec<RequestOp>> {
    merge_deletes(target, revision, RANGE_KEYS_MIN).await
}

/// Like [`merged_operations`], but also leaves out each value and lease that the key already has. Events repeat those
/// in full, even if the source's request did not contain them.
pub async fn smallest_operations(target: &Cluster, revision: &Revision) -> Result<Vec<RequestOp>> {
    let mut operations = merge_deletes(target, revision, 3).await?;
    for operation in &mut operations {
        let Some(Request::RequestPut(put)) = &mut operation.request else { continue };
        let Some(previous) = target.get(&put.key, revision.number - 1).await? else { continue };
        if !put.value.is_empty() && put.value == previous.value {
            put.value = Bytes::new();
            put.ignore_value = true;
        }
        if put.lease != 0 && put.lease == previous.lease {
            put.lease = 0;
            put.ignore_lease = true;
        }
    }
    Ok(operations)
}

async fn merge_deletes(target: &Cluster, revision: &Revision, range_keys_min: usize) -> Result<Vec<RequestOp>> {
    let is_delete = |event: &Event| event.kind == EventKind::Delete;
    let puts: BTreeSet<&Bytes> = revision.events.iter().filter(|it| !is_delete(it)).map(|it| &it.kv.key).collect();
    let continues = |one: &Event, next: &Event| is_delete(one) && is_delete(next) && one.kv.key < next.kv.key;
    let mut runs: Vec<&[Event]> = revision.events.chunk_by(continues).rev().collect();
    let mut operations = Vec::new();
    while let Some(run) = runs.pop() {
        if run.len() < range_keys_min {
            operations.extend(run.iter().map(operation));
            continue;
        }
        let start = run[0].kv.key.clone();
        let end = successor(&run[run.len() - 1].kv.key);
        // A transaction may not put a key inside a range that it deletes.
        if puts.range::<&Bytes, _>(&start..&end).next().is_none()
            && target.count(start.clone(), end.clone(), revision.number - 1).await? == run.len() as i64
        {
            operations.push(delete(start, end));
        } else {
            let (left, right) = run.split_at(run.len() / 2);
            runs.extend([right, left]);
        }
    }
    Ok(operations)
}

/// The lease whose revocation deletes exactly the keys of `revision`, if there is one. `target` must be at the
/// preceding revision.
pub async fn revoked_lease(target: &Cluster, revision: &Revision) -> Result<Option<i64>> {
    let events = &revision.events;
    if events.iter().any(|event| event.kind == EventKind::Put) {
        return Ok(None);
    }
    let first = target.page(events[0].kv.key.clone(), 1, revision.number - 1).await?;
    let Some(id) = first.kvs.first().map(|kv| kv.lease).filter(|id| *id != 0) else { return Ok(None) };
    let Some(lease) = target.tag(target.client.lease_time_to_live(id).await)? else { return Ok(None) };
    let attached: BTreeSet<&[u8]> = lease.keys.iter().map(|key| &key[..]).collect();
    Ok((attached == events.iter().map(|event| &event.kv.key[..]).collect()).then_some(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the limit as the server does, and collects the keys in execution order.
    fn flatten(operations: &[RequestOp], limit: usize, keys: &mut Vec<Bytes>) {
        let left = limit.checked_sub(operations.len()).expect("the list is within the limit");
        for operation in operations {
            match &operation.request {
                Some(Request::RequestTxn(nested)) => flatten(&nested.success, left, keys),
                Some(Request::RequestDeleteRange(delete)) => keys.push(delete.key.clone()),
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn nesting_keeps_the_order_and_respects_the_limit() {
        for (count, budget) in [(1, 127), (127, 127), (128, 127), (3969, 127), (3970, 127), (80_000, 127), (9, 7)] {
            let keys: Vec<Bytes> = (0..count).map(|number: usize| number.to_string().into()).collect();
            let nested = nest(keys.iter().map(|key| delete(key.clone(), Bytes::new())).collect(), budget);
            let mut found = Vec::new();
            flatten(&nested, budget, &mut found);
            assert!(found == keys, "{count} operations with a budget of {budget}");
        }
    }
}
