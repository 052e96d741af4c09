//! Converts etcd's requests to the core types.

use crate::keyspace::watch::WatchCreate;
use bytes::Bytes;
use quorate_core::{
    Compare, CompareResult, CompareTarget, DeleteRange, KeyRange, LeaseId, Op, Put, RangeRequest, Rejection, Revision,
    SortOrder, SortTarget, Txn, check_delete, check_put,
};
use quorate_proto::etcdserverpb as pb;

/// Converts a range request.
///
/// # Errors
/// Fails on an empty key or an unknown sort option.
pub fn range_request(request: pb::RangeRequest) -> Result<RangeRequest, Rejection> {
    // etcd checks the key first.
    if request.key.is_empty() {
        return Err(Rejection::EmptyKey);
    }
    Ok(RangeRequest {
        sort_order: match pb::range_request::SortOrder::try_from(request.sort_order) {
            Ok(pb::range_request::SortOrder::None) => SortOrder::None,
            Ok(pb::range_request::SortOrder::Ascend) => SortOrder::Ascend,
            Ok(pb::range_request::SortOrder::Descend) => SortOrder::Descend,
            Err(_) => return Err(Rejection::InvalidSortOption),
        },
        sort_target: match pb::range_request::SortTarget::try_from(request.sort_target) {
            Ok(pb::range_request::SortTarget::Key) => SortTarget::Key,
            Ok(pb::range_request::SortTarget::Version) => SortTarget::Version,
            Ok(pb::range_request::SortTarget::Create) => SortTarget::Create,
            Ok(pb::range_request::SortTarget::Mod) => SortTarget::Mod,
            Ok(pb::range_request::SortTarget::Value) => SortTarget::Value,
            Err(_) => return Err(Rejection::InvalidSortOption),
        },
        range: KeyRange::from_wire(request.key, request.range_end),
        limit: request.limit,
        revision: Revision::new(request.revision),
        serializable: request.serializable,
        keys_only: request.keys_only,
        count_only: request.count_only,
        min_mod_revision: Revision::new(request.min_mod_revision),
        max_mod_revision: Revision::new(request.max_mod_revision),
        min_create_revision: Revision::new(request.min_create_revision),
        max_create_revision: Revision::new(request.max_create_revision),
    })
}

/// Converts a put request.
pub fn put_request(request: pb::PutRequest) -> Put {
    Put {
        key: request.key,
        value: request.value,
        lease: LeaseId::new(request.lease),
        prev_kv: request.prev_kv,
        ignore_value: request.ignore_value,
        ignore_lease: request.ignore_lease,
    }
}

/// Converts a delete request.
pub fn delete_request(request: pb::DeleteRangeRequest) -> DeleteRange {
    DeleteRange { range: KeyRange::from_wire(request.key, request.range_end), prev_kv: request.prev_kv }
}

/// Converts and validates a transaction.
///
/// # Errors
/// Checks run in etcd's order: more than `ops_max` operations in a list, an empty key in a compare, then each empty or
/// invalid operation in sequence.
pub fn txn_request(request: pb::TxnRequest, ops_max: usize) -> Result<Txn, Rejection> {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let Some(ops_left) = ops_max.checked_sub(longest) else { return Err(Rejection::TooManyOps) };
    Ok(Txn {
        compares: request.compare.into_iter().map(compare).collect::<Result<_, _>>()?,
        success: request.success.into_iter().map(|op| request_op(op, ops_left)).collect::<Result<_, _>>()?,
        failure: request.failure.into_iter().map(|op| request_op(op, ops_left)).collect::<Result<_, _>>()?,
    })
}

fn request_op(wrapped: pb::RequestOp, ops_max: usize) -> Result<Op, Rejection> {
    op(wrapped.request.ok_or(Rejection::KeyNotFound)?, ops_max)
}

/// Converts and validates one operation.
pub fn op(request: pb::request_op::Request, ops_max: usize) -> Result<Op, Rejection> {
    Ok(match request {
        pb::request_op::Request::RequestRange(request) => Op::Range(range_request(request)?),
        pb::request_op::Request::RequestPut(request) => {
            let put = put_request(request);
            check_put(&put)?;
            Op::Put(put)
        }
        pb::request_op::Request::RequestDeleteRange(request) => {
            let delete = delete_request(request);
            check_delete(&delete)?;
            Op::DeleteRange(delete)
        }
        pb::request_op::Request::RequestTxn(request) => Op::Txn(txn_request(request, ops_max)?),
    })
}

fn compare(compare: pb::Compare) -> Result<Compare, Rejection> {
    use pb::compare::{CompareResult as Wire, CompareTarget as Target, TargetUnion as Value};
    if compare.key.is_empty() {
        return Err(Rejection::EmptyKey);
    }
    let range = KeyRange::from_wire(compare.key, compare.range_end);
    let unknown_result = Wire::try_from(compare.result).is_err();
    // An operand that does not match the target counts as unset: 0 or empty.
    let target = match (Target::try_from(compare.target), compare.target_union) {
        (Ok(Target::Version), Some(Value::Version(version))) => CompareTarget::Version(version),
        (Ok(Target::Version), _) => CompareTarget::Version(0),
        (Ok(Target::Create), Some(Value::CreateRevision(revision))) => CompareTarget::Create(Revision::new(revision)),
        (Ok(Target::Create), _) => CompareTarget::Create(Revision::ZERO),
        (Ok(Target::Mod), Some(Value::ModRevision(revision))) => CompareTarget::Mod(Revision::new(revision)),
        (Ok(Target::Mod), _) => CompareTarget::Mod(Revision::ZERO),
        (Ok(Target::Value), Some(Value::Value(value))) => CompareTarget::Value(value),
        (Ok(Target::Value), _) => CompareTarget::Value(Bytes::new()),
        (Ok(Target::Lease), Some(Value::Lease(lease))) => CompareTarget::Lease(LeaseId::new(lease)),
        (Ok(Target::Lease), _) => CompareTarget::Lease(LeaseId::NONE),
        (Err(_), _) => return Ok(compare_unknown(range, compare.result == Wire::Equal as i32 || unknown_result)),
    };
    let result = match Wire::try_from(compare.result) {
        Ok(Wire::Equal) => CompareResult::Equal,
        Ok(Wire::Greater) => CompareResult::Greater,
        Ok(Wire::Less) => CompareResult::Less,
        Ok(Wire::NotEqual) => CompareResult::NotEqual,
        // etcd treats an unknown operator as true, except that a value comparison on a missing key always fails.
        Err(_) if matches!(target, CompareTarget::Value(_)) => {
            return Ok(Compare { range, result: CompareResult::Greater, target: CompareTarget::Version(0) });
        }
        Err(_) => return Ok(compare_unknown(range, true)),
    };
    Ok(Compare { range, result, target })
}

/// A compare that is always `outcome`. It stands in for an unknown target, on which etcd treats all keys as equal, or
/// for an unknown operator.
fn compare_unknown(range: KeyRange, outcome: bool) -> Compare {
    let result = if outcome { CompareResult::NotEqual } else { CompareResult::Equal };
    // No version is negative.
    Compare { range, result, target: CompareTarget::Version(-1) }
}

/// Converts a watch create request. As in etcd, an empty key means the smallest key.
pub fn watch_create(request: pb::WatchCreateRequest) -> WatchCreate {
    use pb::watch_create_request::FilterType;
    let has = |filter: FilterType| request.filters.contains(&(filter as i32));
    let no_put = has(FilterType::Noput);
    let no_delete = has(FilterType::Nodelete);
    let key = if request.key.is_empty() { Bytes::from_static(b"\0") } else { request.key };
    WatchCreate {
        watch_id: request.watch_id,
        range: KeyRange::from_wire(key, request.range_end),
        start_revision: Revision::new(request.start_revision),
        progress_notify: request.progress_notify,
        no_put,
        no_delete,
        prev_kv: request.prev_kv,
    }
}
