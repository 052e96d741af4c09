//! Finds the keys that a request is about without decoding it, for `quorate top` and the slow-request log.

use super::txn_scan::{COMPARE, FAILURE, REQUEST_TXN, SUCCESS, next_field};
use crate::request::method::Method;

/// A longer key is cut off.
const KEY_BYTES_MAX: usize = 256;

/// Field numbers. Most requests start with their key, and `range_end` follows it.
const KEY: u32 = 1;
const RANGE_END: u32 = 2;
const COMPARE_KEY: u32 = 3;
const REQUEST_PUT: u32 = 2;
const WATCH_CREATE: u32 = 1;

/// A key, and the end of its range. They are copies, so that a stream does not keep a whole message in memory.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RequestKeys {
    pub key: Vec<u8>,
    pub range_end: Vec<u8>,
}

impl RequestKeys {
    pub fn new(key: &[u8], range_end: &[u8]) -> Self {
        let [key, range_end] = [key, range_end].map(|bytes| bytes[..bytes.len().min(KEY_BYTES_MAX)].to_vec());
        Self { key, range_end }
    }

    /// Both are empty if the request names no key or is malformed.
    pub fn of(method: Method, request: &[u8]) -> Self {
        use Method::*;
        match method {
            Range | RangeStream | DeleteRange => Self::of_range(request),
            Put | PutWithTtl | List | History | Diff | ArchiveDiff | Usage | Changes | Lock | Unlock | Campaign
            | Leader | Observe => Self::new(field(request, KEY), &[]),
            Watch => Self::of_range(field(request, WATCH_CREATE)),
            Txn => Self::of_txn(request),
            _ => Self::default(),
        }
    }

    fn of_range(request: &[u8]) -> Self {
        Self::new(field(request, KEY), field(request, RANGE_END))
    }

    /// The keys of the first operation, or else of the first comparison.
    fn of_txn(mut txn: &[u8]) -> Self {
        loop {
            let op = fields(txn).find(|(number, _)| matches!(*number, SUCCESS | FAILURE));
            match op.and_then(|(_, op)| fields(op).next()) {
                Some((REQUEST_TXN, nested)) => txn = nested,
                Some((REQUEST_PUT, put)) => return Self::new(field(put, KEY), &[]),
                Some((_, range_or_delete)) => return Self::of_range(range_or_delete),
                None => return Self::new(field(field(txn, COMPARE), COMPARE_KEY), &[]),
            }
        }
    }
}

fn fields(mut message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    // Decoding past the end would allocate an error.
    std::iter::from_fn(move || if message.is_empty() { None } else { next_field(&mut message) })
}

fn field(message: &[u8], wanted: u32) -> &[u8] {
    fields(message).find(|(number, _)| *number == wanted).map_or(&[], |(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use quorate_proto::etcdserverpb::request_op::Request;
    use quorate_proto::etcdserverpb::*;

    #[test]
    fn finds_keys_but_never_values_or_passwords() {
        let put = PutRequest { key: "k".into(), value: "secret".into(), ..Default::default() };
        let range = RangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() };
        let compares =
            TxnRequest { compare: vec![Compare { key: "c".into(), ..Default::default() }], ..Default::default() };
        let txn = |op| TxnRequest { failure: vec![RequestOp { request: Some(op) }], ..compares.clone() };
        let login = AuthenticateRequest { name: "root".into(), password: "secret".into() };
        for (method, request, key, range_end) in [
            (Method::Put, put.encode_to_vec(), "k", ""),
            (Method::Range, range.encode_to_vec(), "a", "b"),
            (Method::Txn, compares.encode_to_vec(), "c", ""),
            (Method::Txn, txn(Request::RequestPut(put)).encode_to_vec(), "k", ""),
            (Method::Txn, txn(Request::RequestTxn(txn(Request::RequestRange(range)))).encode_to_vec(), "a", "b"),
            (Method::Txn, vec![0xff; 9], "", ""),
            (Method::Authenticate, login.encode_to_vec(), "", ""),
        ] {
            assert_eq!(RequestKeys::of(method, &request), RequestKeys::new(key.as_bytes(), range_end.as_bytes()));
        }
    }
}
