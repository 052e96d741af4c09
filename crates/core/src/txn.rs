//! Transaction execution, which also covers standalone puts and deletes.
//!
//! As in etcd, there are three steps:
//!
//! 1. Evaluate all compares, including nested ones, against the initial state to choose the branches.
//! 2. Validate the ops of those branches, also against the initial state.
//! 3. Run the ops in order. Each sees the writes of the ops before it.

use crate::apply::{Abort, Outcome, ReplyMode};
use crate::key_copier::KeyCopier;
use crate::overlay::Overlay;
use crate::range::{limit, value};
use crate::{
    Change, Compare, CompareResult, CompareTarget, DeleteRange, Delta, KeyMeta, KeyRange, LeaseId, Op, OpReply, Put,
    RangeReply, RangeRequest, Record, Rejection, Reply, Rev, Revision, SortTarget, Txn, TxnReply, View, range,
};
use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Ordering;
use core::ops::ControlFlow;
use core::slice;

pub(crate) fn apply<V: View>(view: &V, txn: &Txn, mode: ReplyMode) -> Outcome<(Reply, Delta), V> {
    let plan = Plan::new(view, txn)?;
    check(view, &plan)?;
    let mut overlay = Overlay::new(view);
    overlay.reserve(plan.branch.iter().filter(|op| matches!(op, Op::Put(_))).count());
    let reply = run(&mut overlay, &plan, mode)?;
    Ok((Reply::Txn(reply), Delta { records: overlay.into_records(), ..Delta::default() }))
}

/// Builds the reply to a transaction that has already been applied, on top of revision `before`. This lets a replica
/// apply a transaction with [`changes`](crate::changes) and load the values that it returns later.
///
/// `view` must be able to read every revision that the transaction could. Permissions, alarms and leases are not
/// checked again, because they may have changed since.
///
/// # Errors
/// The outer error is the view's. The inner one occurs only if the transaction was rejected when it was applied.
pub fn reply_to_applied<V: View>(
    view: &V,
    txn: &Txn,
    before: Revision,
) -> Result<Result<TxnReply, Rejection>, V::Error> {
    let mut overlay = Overlay::at(view, before);
    match Plan::new(&overlay, txn).and_then(|plan| run(&mut overlay, &plan, ReplyMode::Full)) {
        Ok(reply) => Ok(Ok(reply)),
        Err(Abort::Rejected(rejection)) => Ok(Err(rejection)),
        Err(Abort::View(error)) => Err(error),
    }
}

impl Txn {
    /// An upper bound on the key-value pairs that are loaded to build the reply. `usize::MAX` if there is none.
    pub fn reply_keys_max(&self) -> usize {
        let branch = |ops: &[Op]| ops.iter().map(reply_keys_max).fold(0, usize::saturating_add);
        branch(&self.success).max(branch(&self.failure))
    }
}

fn reply_keys_max(op: &Op) -> usize {
    let keys_in = |range: &KeyRange| if matches!(range, KeyRange::Single(_)) { 1 } else { usize::MAX };
    match op {
        Op::Put(put) => usize::from(put.prev_kv),
        Op::DeleteRange(delete) if delete.prev_kv => keys_in(&delete.range),
        Op::DeleteRange(_) => 0,
        Op::Range(request) if request.count_only => 0,
        Op::Range(request) if request.sort_target == SortTarget::Value => keys_in(&request.range),
        Op::Range(request) => keys_in(&request.range).min(limit(request)),
        Op::Txn(txn) => txn.reply_keys_max(),
    }
}

/// The chosen branch of a transaction, with a plan for each transaction nested in that branch, in order.
struct Plan<'a> {
    succeeded: bool,
    branch: &'a [Op],
    nested: Vec<Plan<'a>>,
}

impl<'a> Plan<'a> {
    fn new<V: View>(view: &V, txn: &'a Txn) -> Outcome<Self, V> {
        let succeeded = all_hold(view, &txn.compares)?;
        let branch = if succeeded { &txn.success } else { &txn.failure };
        let mut nested = Vec::new();
        for op in branch {
            match op {
                Op::Txn(txn) => nested.push(Plan::new(view, txn)?),
                Op::Range(_) | Op::Put(_) | Op::DeleteRange(_) => {}
            }
        }
        Ok(Self { succeeded, branch, nested })
    }

    /// Calls `visit` on every op that will run, in order, stopping at the first error.
    fn each_op(&self, visit: &mut dyn FnMut(&Op) -> Result<(), Rejection>) -> Result<(), Rejection> {
        let mut nested = self.nested.iter();
        for op in self.branch {
            match op {
                Op::Txn(_) => nested.next().map_or(Ok(()), |plan| plan.each_op(visit))?,
                Op::Range(_) | Op::Put(_) | Op::DeleteRange(_) => visit(op)?,
            }
        }
        Ok(())
    }
}

fn all_hold<V: View>(view: &V, compares: &[Compare]) -> Outcome<bool, V> {
    for compare in compares {
        if !holds(view, compare)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn holds<V: View>(view: &V, compare: &Compare) -> Outcome<bool, V> {
    let field: fn(&KeyMeta) -> i64;
    let wanted = match &compare.target {
        CompareTarget::Value(wanted) => return value_holds(view, compare, wanted),
        CompareTarget::Version(version) => {
            field = |meta| meta.version;
            *version
        }
        CompareTarget::Create(revision) => {
            field = |meta| meta.create_revision.get();
            revision.get()
        }
        CompareTarget::Mod(revision) => {
            field = |meta| meta.modified.main.get();
            revision.get()
        }
        CompareTarget::Lease(lease) => {
            field = |meta| meta.lease.get();
            lease.get()
        }
    };
    let mut found = false;
    let mut holds = true;
    view.keys(&compare.range, view.revision(), &mut |_, meta| {
        found = true;
        holds = compare.result.accepts(field(&meta).cmp(&wanted));
        if holds { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    // A missing key has 0 in all numeric fields.
    Ok(if found { holds } else { compare.result.accepts(0.cmp(&wanted)) })
}

/// A value compare never holds on a missing key, not even `NotEqual`.
fn value_holds<V: View>(view: &V, compare: &Compare, wanted: &Bytes) -> Outcome<bool, V> {
    let mut revs: Vec<Rev> = Vec::new();
    view.keys(&compare.range, view.revision(), &mut |_, meta| {
        revs.push(meta.modified);
        ControlFlow::Continue(())
    });
    for rev in &revs {
        let current = value(view, *rev).map_err(Abort::View)?.value;
        if !compare.result.accepts(current.cmp(wanted)) {
            return Ok(false);
        }
    }
    Ok(!revs.is_empty())
}

impl CompareResult {
    /// Whether `ordering` (left operand against right) satisfies the operator.
    fn accepts(self, ordering: Ordering) -> bool {
        match self {
            Self::Equal => ordering.is_eq(),
            Self::Greater => ordering.is_gt(),
            Self::Less => ordering.is_lt(),
            Self::NotEqual => ordering.is_ne(),
        }
    }
}

/// Validates the plan before anything is written. As in etcd, puts are checked before reads, which determines the error
/// returned when a transaction has several.
fn check<V: View>(view: &V, plan: &Plan<'_>) -> Result<(), Rejection> {
    plan.each_op(&mut |op| if let Op::Put(put) = op { check_put_state(view, put) } else { Ok(()) })?;
    plan.each_op(&mut |op| if let Op::Range(request) = op { check_revision(view, request) } else { Ok(()) })
}

fn check_revision<V: View>(view: &V, request: &RangeRequest) -> Result<(), Rejection> {
    if request.revision == Revision::ZERO {
        Ok(())
    } else if request.revision > view.revision() {
        Err(Rejection::FutureRevision)
    } else if request.revision < view.compacted().max(Revision::ZERO) || view.jump_over(request.revision).is_some() {
        Err(Rejection::Compacted)
    } else {
        Ok(())
    }
}

fn check_put_state<V: View>(view: &V, put: &Put) -> Result<(), Rejection> {
    if put.lease.is_some() && view.lease(put.lease).is_none() {
        return Err(Rejection::LeaseNotFound);
    }
    if (put.ignore_value || put.ignore_lease) && view.key(&put.key, view.revision()).is_none() {
        return Err(Rejection::KeyNotFound);
    }
    Ok(())
}

fn run<V: View>(overlay: &mut Overlay<'_, V>, plan: &Plan<'_>, mode: ReplyMode) -> Outcome<TxnReply, V> {
    let mut nested = plan.nested.iter();
    let mut responses = Vec::with_capacity(plan.branch.len());
    for op in plan.branch {
        responses.push(run_op(overlay, op, &mut nested, mode)?);
    }
    Ok(TxnReply { succeeded: plan.succeeded, responses })
}

fn run_op<V: View>(
    overlay: &mut Overlay<'_, V>,
    op: &Op,
    nested: &mut slice::Iter<'_, Plan<'_>>,
    mode: ReplyMode,
) -> Outcome<OpReply, V> {
    overlay.index_pending();
    match op {
        // `check` has already validated the read, so it can be skipped.
        Op::Range(_) if mode == ReplyMode::DeltaOnly => {
            Ok(OpReply::Range { revision: overlay.revision(), reply: RangeReply::default() })
        }
        Op::Range(request) => {
            let revision = overlay.revision();
            let reply = range(&*overlay, request).map_err(Abort::View)??;
            Ok(OpReply::Range { revision, reply })
        }
        Op::Put(put) => run_put(overlay, put, mode),
        Op::DeleteRange(delete) => run_delete(overlay, delete, mode),
        Op::Txn(_) => match nested.next() {
            Some(plan) => Ok(OpReply::Txn(run(overlay, plan, mode)?)),
            None => unreachable!("a plan has one nested plan for each nested transaction of its branch"),
        },
    }
}

fn run_put<V: View>(overlay: &mut Overlay<'_, V>, put: &Put, mode: ReplyMode) -> Outcome<OpReply, V> {
    let current = overlay.key(&put.key, overlay.revision());
    if current.is_none() && (put.ignore_value || put.ignore_lease) {
        // The key existed before the transaction, but an earlier op deleted it.
        return Err(Rejection::KeyNotFound.into());
    }
    let returns_prev = put.prev_kv && mode == ReplyMode::Full;
    let old = match current {
        Some(meta) if returns_prev || put.ignore_value => Some(value(overlay, meta.modified).map_err(Abort::View)?),
        Some(_) | None => None,
    };
    let new_value = match &old {
        Some(old) if put.ignore_value => old.value.clone(),
        Some(_) | None => put.value.clone(),
    };
    let revision = overlay.next_revision();
    let change = Change::Put {
        create_revision: current.map_or(revision, |meta| meta.create_revision),
        version: current.map_or(1, |meta| meta.version + 1),
        lease: if put.ignore_lease { current.map_or(LeaseId::NONE, |meta| meta.lease) } else { put.lease },
        value: new_value,
    };
    overlay.push(put.key.clone(), change, current.map(|meta| meta.modified));
    Ok(OpReply::Put { revision, prev_kv: old.filter(|_| returns_prev) })
}

fn run_delete<V: View>(overlay: &mut Overlay<'_, V>, delete: &DeleteRange, mode: ReplyMode) -> Outcome<OpReply, V> {
    // Other writes wait while a large delete is applied, and most of that time goes into touching new memory.
    let mut records = Vec::with_capacity(overlay.count(&delete.range, overlay.revision()) as usize);
    let first = overlay.next_rev();
    let mut copier = KeyCopier::default();
    overlay.keys(&delete.range, overlay.revision(), &mut |key, meta| {
        let rev = Rev::new(first.main, first.sub + records.len() as u32);
        records.push(Record { rev, key: copier.copy(key), change: Change::Delete, replaces: Some(meta.modified) });
        ControlFlow::Continue(())
    });
    let mut prev_kvs = Vec::new();
    if delete.prev_kv && mode == ReplyMode::Full {
        for rev in records.iter().filter_map(|record| record.replaces) {
            prev_kvs.push(value(overlay, rev).map_err(Abort::View)?);
        }
    }
    let deleted = records.len() as i64;
    overlay.append(records);
    // A delete that matches no keys adds no revision, but reports the transaction's if an earlier op wrote.
    Ok(OpReply::DeleteRange { revision: overlay.revision(), deleted, prev_kvs })
}
