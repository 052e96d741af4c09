//! Request validation, shared by gRPC, JSON and embedded callers.
//!
//! A committed entry cannot be withdrawn, so every command that passes these checks fits in a WAL record and decodes on
//! every member.

use crate::common::config::Config;
use quorate_core::auth::Permission;
use quorate_core::{
    AuthCommand, Caller, Command, CompareTarget, KeyRange, Op, RangeRequest, Rejection, Txn, check_embedded_key,
    check_embedded_txn,
};

/// Upper bound on the encoded size of a command, excluding its byte strings and list items.
const COMMAND_OVERHEAD_BYTES: usize = 256;

/// Upper bound on the encoded size of a list item, such as an operation, excluding its byte strings.
const ITEM_OVERHEAD_BYTES: usize = 96;

/// The largest command. The margin is for the smaller commands and entries that share its WAL record and peer frame.
const COMMAND_BYTES_MAX: u64 = quorate_wal::RECORD_BODY_BYTES_MAX - (4 << 20);

pub(crate) fn range(request: &RangeRequest) -> Result<(), Rejection> {
    check_embedded_key(&request.range)
}

/// Returns the transaction if it is valid and within the configured limits.
pub(crate) fn txn(txn: Txn, config: &Config) -> Result<Txn, Rejection> {
    // A plain put or delete is a transaction of one operation, and is allowed whatever the limit.
    if let Err(rejection) = check_embedded_txn(&txn, config.txn_ops_max.max(1)) {
        drop_iteratively(txn);
        return Err(rejection);
    }
    if !txn.is_read_only() && txn_bytes(&txn, 0) > config.request_bytes_max {
        return Err(Rejection::RequestTooLarge);
    }
    Ok(txn)
}

/// Checks that a command fits in the log, and returns an upper bound on its encoded size in bytes.
pub(crate) fn proposal(caller: &Caller, command: &Command) -> Result<u32, Rejection> {
    let caller_bytes = match caller {
        Caller::User { name, .. } => name.len(),
        Caller::Anonymous | Caller::System => 0,
    };
    u32::try_from(COMMAND_OVERHEAD_BYTES + caller_bytes + command_bytes(command))
        .ok()
        .filter(|bytes| u64::from(*bytes) <= COMMAND_BYTES_MAX)
        .ok_or(Rejection::RequestTooLarge)
}

/// A rejected transaction may be nested deeply enough for the recursive drop to overflow the stack.
fn drop_iteratively(txn: Txn) {
    let mut pending = vec![Op::Txn(txn)];
    while let Some(op) = pending.pop() {
        if let Op::Txn(txn) = op {
            pending.extend(txn.success.into_iter().chain(txn.failure));
        }
    }
}

fn command_bytes(command: &Command) -> usize {
    match command {
        Command::Txn(txn) => txn_bytes(txn, ITEM_OVERHEAD_BYTES),
        Command::LeaseCheckpoint { remaining } => remaining.len() * ITEM_OVERHEAD_BYTES,
        Command::MemberPublish { attributes, .. } => {
            let urls = attributes.client_urls.iter().map(|url| ITEM_OVERHEAD_BYTES + url.len());
            attributes.name.len() + urls.sum::<usize>()
        }
        Command::Auth(command) => auth_bytes(command),
        Command::Compact { .. }
        | Command::LeaseGrant { .. }
        | Command::LeaseRevoke { .. }
        | Command::MemberForget { .. }
        | Command::AlarmActivate(_)
        | Command::AlarmDeactivate(_)
        | Command::ClusterVersionSet(_)
        | Command::DowngradeEnable(_)
        | Command::DowngradeCancel => 0,
    }
}

pub(super) fn auth_bytes(command: &AuthCommand) -> usize {
    match command {
        AuthCommand::Enable | AuthCommand::Disable | AuthCommand::TokenRevoke { .. } => 0,
        AuthCommand::UserAdd { user, password: Some(password) }
        | AuthCommand::UserChangePassword { user, password } => user.len() + password.expose().len(),
        AuthCommand::UserAdd { user, password: None }
        | AuthCommand::UserDelete { user }
        | AuthCommand::TokenAssign { user, .. } => user.len(),
        AuthCommand::UserGrantRole { user, role } | AuthCommand::UserRevokeRole { user, role } => {
            user.len() + role.len()
        }
        AuthCommand::RoleAdd { role } | AuthCommand::RoleDelete { role } => role.len(),
        AuthCommand::RoleGrantPermission { role, permission: Permission { range, .. } }
        | AuthCommand::RoleRevokePermission { role, range } => role.len() + range_bytes(range),
    }
}

/// The size of all keys and values, plus `overhead` for each compare and operation.
fn txn_bytes(txn: &Txn, overhead: usize) -> usize {
    let compares = txn.compares.iter().map(|compare| match &compare.target {
        CompareTarget::Value(value) => range_bytes(&compare.range) + value.len(),
        CompareTarget::Version(_) | CompareTarget::Create(_) | CompareTarget::Mod(_) | CompareTarget::Lease(_) => {
            range_bytes(&compare.range)
        }
    });
    let ops = txn.success.iter().chain(&txn.failure).map(|op| match op {
        Op::Put(put) => put.key.len() + put.value.len(),
        Op::Range(request) => range_bytes(&request.range),
        Op::DeleteRange(delete) => range_bytes(&delete.range),
        Op::Txn(nested) => txn_bytes(nested, overhead),
    });
    compares.chain(ops).map(|bytes| overhead + bytes).sum()
}

fn range_bytes(range: &KeyRange) -> usize {
    range.start().len() + range.wire_end().len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use quorate_core::codec::{Batch, decode_entry, encode_batch, encode_entry};
    use quorate_core::{Compare, CompareResult, DeleteRange, LeaseId, MemberId, Put, Request, Revision, TXN_DEPTH_MAX};

    fn bytes() -> impl Strategy<Value = Bytes> {
        (any::<u8>(), 0..2000_usize).prop_map(|(byte, len)| vec![byte; len].into())
    }

    fn key_range() -> impl Strategy<Value = KeyRange> {
        prop_oneof![
            bytes().prop_map(KeyRange::Single),
            bytes().prop_map(|start| KeyRange::From { start }),
            (bytes(), bytes()).prop_map(|(start, end)| KeyRange::Interval { start, end }),
        ]
    }

    fn op() -> impl Strategy<Value = Op> {
        (key_range(), bytes(), any::<i64>(), 0..3).prop_map(|(range, value, number, kind)| match kind {
            0 => Op::Put(Put { key: value.clone(), value, lease: LeaseId::new(number), ..Put::default() }),
            1 => Op::DeleteRange(DeleteRange { range, prev_kv: true }),
            _ => Op::Range(RangeRequest { limit: number, revision: Revision::new(number), ..RangeRequest::new(range) }),
        })
    }

    /// Transactions on both sides of the depth limit, nested through either branch.
    fn any_txn() -> impl Strategy<Value = Txn> {
        let compare = (key_range(), bytes()).prop_map(|(range, value)| Compare {
            range,
            result: CompareResult::Equal,
            target: CompareTarget::Value(value),
        });
        let branches = prop_oneof![vec(any::<bool>(), 0..3), vec(any::<bool>(), TXN_DEPTH_MAX - 3..TXN_DEPTH_MAX + 3)];
        (vec(compare, 0..3), vec(op(), 0..4), vec(op(), 0..4), branches).prop_map(
            |(compares, success, failure, branches)| {
                branches.into_iter().fold(Txn { compares, success, failure }, |inner, on_success| {
                    let op = Op::Txn(inner);
                    if on_success { Txn::of(op) } else { Txn { failure: vec![op], ..Txn::default() } }
                })
            },
        )
    }

    proptest! {
        #[test]
        fn valid_commands_decode_and_fit_their_size_estimate(request in any_txn(), name in ".{0,300}") {
            let accepted = txn(request, &Config::default());
            prop_assume!(accepted.is_ok());
            let command = Command::Txn(accepted.unwrap());
            let caller = Caller::User { name: name.into(), auth_revision: u64::MAX };
            let bound = proposal(&caller, &command).unwrap();
            let requests = vec![Request { caller, command }];
            let batch = Batch { origin: MemberId::new(u64::MAX), first_seq: u64::MAX, requests };
            let entry = encode_entry(u64::MAX, &[encode_batch(&batch)]);
            prop_assert!(entry.len() <= bound as usize);
            prop_assert_eq!(decode_entry(entry).unwrap().batches, [batch]);
        }
    }
}
