//! Inspects a transaction's operations before it is decoded. An operation can take two bytes on the wire and a hundred
//! times that in memory, so an unchecked 2 MiB request could allocate hundreds of megabytes.

use crate::request::method::Method;
use crate::request::status::rejected;
use bytes::Buf;
use prost::encoding::{WireType, decode_key, decode_varint};
use quorate_core::{Rejection, TXN_DEPTH_MAX};
use tonic::Status;

/// A message this small cannot grow much or be nested too deeply: each level takes at least four bytes.
const SMALL_BYTES: usize = 4 * (TXN_DEPTH_MAX - 1);

/// Field numbers of `TxnRequest` (compare, success, failure) and `RequestOp` (request_range, request_txn).
pub(super) const COMPARE: u32 = 1;
pub(super) const SUCCESS: u32 = 2;
pub(super) const FAILURE: u32 = 3;
const REQUEST_RANGE: u32 = 1;
pub(super) const REQUEST_TXN: u32 = 4;

/// Rejects a `Txn` request that has too many operations to decode safely, even for the audit log.
pub fn check_txn_ops(method: Method, request: &[u8], ops_max: usize) -> Result<(), Status> {
    if method == Method::Txn && has_too_many_ops(request, ops_max) {
        Err(rejected(Rejection::TooManyOps))
    } else {
        Ok(())
    }
}

/// Whether any list in the encoded transaction has more than `ops_max` entries, or the nesting is too deep. Returns
/// `false` for malformed input, which the decoder then rejects.
pub fn has_too_many_ops(txn: &[u8], ops_max: usize) -> bool {
    txn.len() > SMALL_BYTES && scan_txn(txn, ops_max, TXN_DEPTH_MAX).unwrap_or(false)
}

fn scan_txn(mut txn: &[u8], ops_max: usize, depth: usize) -> Option<bool> {
    if depth == 0 {
        return Some(true);
    }
    let mut counts = [0; 3];
    while txn.has_remaining() {
        let (field, value) = next_field(&mut txn)?;
        if !matches!(field, COMPARE | SUCCESS | FAILURE) {
            continue;
        }
        let count = &mut counts[field as usize - 1];
        *count += 1;
        if *count > ops_max {
            return Some(true);
        }
        if field != COMPARE && scan_op(value, ops_max, depth)? {
            return Some(true);
        }
    }
    Some(false)
}

fn scan_op(mut op: &[u8], ops_max: usize, depth: usize) -> Option<bool> {
    while op.has_remaining() {
        let (field, value) = next_field(&mut op)?;
        if field == REQUEST_TXN && scan_txn(value, ops_max, depth - 1)? {
            return Some(true);
        }
    }
    Some(false)
}

/// Whether the encoded transaction only reads, in every branch. Returns `false` for malformed input.
pub fn is_read_only(txn: &[u8]) -> bool {
    only_reads(txn, TXN_DEPTH_MAX).unwrap_or(false)
}

fn only_reads(mut txn: &[u8], depth: usize) -> Option<bool> {
    let depth = depth.checked_sub(1)?;
    while txn.has_remaining() {
        let (list, mut op) = next_field(&mut txn)?;
        while matches!(list, SUCCESS | FAILURE) && op.has_remaining() {
            let (kind, request) = next_field(&mut op)?;
            if kind != REQUEST_RANGE && !(kind == REQUEST_TXN && only_reads(request, depth)?) {
                return Some(false);
            }
        }
    }
    Some(true)
}

/// Whether every operation of the encoded transaction is a range that `is_serializable_range` accepts. Returns `false` for
/// malformed input.
pub fn is_serializable(mut txn: &[u8], is_serializable_range: impl Fn(&[u8]) -> bool) -> bool {
    while txn.has_remaining() {
        let Some((list, mut op)) = next_field(&mut txn) else { return false };
        while matches!(list, SUCCESS | FAILURE) && op.has_remaining() {
            if !next_field(&mut op).is_some_and(|(kind, range)| kind == REQUEST_RANGE && is_serializable_range(range)) {
                return false;
            }
        }
    }
    true
}

/// The next field and, if it is length-delimited, its content.
pub(super) fn next_field<'a>(bytes: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (field, wire_type) = decode_key(bytes).ok()?;
    let length = match wire_type {
        WireType::Varint => {
            decode_varint(bytes).ok()?;
            0
        }
        WireType::SixtyFourBit => 8,
        WireType::ThirtyTwoBit => 4,
        WireType::LengthDelimited => usize::try_from(decode_varint(bytes).ok()?).ok()?,
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    let (value, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some((field, value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use quorate_proto::etcdserverpb as pb;

    fn nested(success: Vec<pb::RequestOp>) -> pb::RequestOp {
        let txn = pb::TxnRequest { success, ..Default::default() };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestTxn(txn)) }
    }

    fn put(bytes: usize) -> pb::RequestOp {
        let put = pb::PutRequest { key: "a".into(), value: vec![1; bytes].into(), ..Default::default() };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
    }

    fn scan(success: Vec<pb::RequestOp>) -> bool {
        has_too_many_ops(&pb::TxnRequest { success, ..Default::default() }.encode_to_vec(), 128)
    }

    #[test]
    fn counts_operations_at_any_depth_regardless_of_value_size() {
        let many = vec![pb::RequestOp::default(); 10_000];
        assert!(scan(many.clone()));
        assert!(scan(vec![put(10), nested(vec![nested(many)])]));
        assert!(!scan(vec![put(1_000); 128]));
        assert!(scan(vec![put(1_000); 129]));
        assert!(!scan(vec![put(1_000_000), nested(vec![put(1_000_000)])]));
    }

    #[test]
    fn a_transaction_is_read_only_unless_some_branch_writes() {
        let get = || pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(Default::default())) };
        for (success, failure, expected) in [
            (vec![], vec![], true),
            (vec![get(), nested(vec![get()])], vec![get()], true),
            (vec![get(), put(1)], vec![], false),
            (vec![get()], vec![nested(vec![put(1)])], false),
        ] {
            let txn = pb::TxnRequest { compare: vec![pb::Compare::default()], success, failure };
            assert_eq!(is_read_only(&txn.encode_to_vec()), expected, "{txn:?}");
        }
        assert!(!is_read_only(&[0xff; 10]));
    }

    #[test]
    fn limits_depth_and_leaves_malformed_input_to_the_decoder() {
        let mut op = put(20_000);
        for _ in 0..80 {
            op = nested(vec![op]);
        }
        assert!(scan(vec![op]));
        assert!(!has_too_many_ops(&[0xff; 20_000], 128));
        let mut truncated = pb::TxnRequest { success: vec![put(20_000)], ..Default::default() }.encode_to_vec();
        truncated.truncate(18_000);
        assert!(!has_too_many_ops(&truncated, 128));
    }
}
