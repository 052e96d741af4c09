//! Invalid requests from an embedding program are rejected and change nothing.

use bytes::Bytes;
use quorate_core::codec::{BatchEncoder, encode_entry};
use quorate_core::{
    AuthCommand, Caller, Command, Compare, CompareResult, CompareTarget, DeleteRange, KeyRange, MemberId, Op, Put,
    RangeRequest, Rejection, Revision, TXN_DEPTH_MAX, Txn,
};
use quorate_node::{Config, Error, Node};
use quorate_wal::{LogEntry, RECORD_BODY_BYTES_MAX};
use std::path::Path;

fn config(dir: &Path) -> Config {
    Config { data_dir: dir.join("data"), listen_peer_urls: Vec::new(), wal_segment_bytes: 1 << 20, ..Config::default() }
}

async fn start(config: Config) -> Node {
    let node = Node::start(config).await.unwrap();
    node.wait_ready().await.unwrap();
    node
}

fn put(key: &str) -> Op {
    Op::Put(Put { key: key.to_owned().into(), value: "v".into(), ..Put::default() })
}

fn all_of(success: Vec<Op>) -> Txn {
    Txn { success, ..Txn::default() }
}

fn nested(depth: usize, key: &str) -> Txn {
    (1..depth).fold(Txn::of(put(key)), |inner, _| Txn::of(Op::Txn(inner)))
}

fn comparing(key: &'static str, value_bytes: usize) -> Txn {
    let target = CompareTarget::Value(vec![0; value_bytes].into());
    let compare = Compare { range: KeyRange::Single(key.into()), result: CompareResult::Equal, target };
    Txn { compares: vec![compare], ..Txn::of(put("k")) }
}

async fn keys(node: &Node) -> Vec<Bytes> {
    let reply = node.local().range(RangeRequest::new(KeyRange::From { start: Bytes::new() })).await.unwrap();
    reply.body.kvs.into_iter().map(|kv| kv.key).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_are_rejected_and_change_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(config(dir.path())).await;
    let empty = || KeyRange::Single(Bytes::new());
    let ignoring = Put { key: "k".into(), value: "v".into(), ignore_value: true, ..Put::default() };
    for (txn, expected) in [
        (nested(TXN_DEPTH_MAX + 1, "k"), Rejection::TooManyOps),
        (nested(100_000, "k"), Rejection::TooManyOps),
        (all_of((0..129).map(|i| put(&i.to_string())).collect()), Rejection::TooManyOps),
        (all_of(vec![put("k"), put("k")]), Rejection::DuplicateKey),
        (Txn::of(put("")), Rejection::EmptyKey),
        (Txn::of(Op::Range(RangeRequest::new(empty()))), Rejection::EmptyKey),
        (Txn::of(Op::DeleteRange(DeleteRange { range: empty(), prev_kv: false })), Rejection::EmptyKey),
        (comparing("", 1), Rejection::EmptyKey),
        (comparing("k", 2 << 20), Rejection::RequestTooLarge),
        (Txn::of(Op::Put(ignoring)), Rejection::ValueProvided),
    ] {
        assert_eq!(node.local().execute(txn).await.unwrap_err(), Error::Rejected(expected));
    }
    assert_eq!(node.local().execute(Txn::of(Op::Put(Put::default()))).await.unwrap_err(), Rejection::EmptyKey.into());
    assert_eq!(node.local().range(RangeRequest::new(empty())).await.unwrap_err(), Rejection::EmptyKey.into());
    assert_eq!(node.local().range_chunks(RangeRequest::new(empty())).await.err(), Some(Rejection::EmptyKey.into()));
    let unnamed = AuthCommand::UserAdd { user: String::new(), password: None };
    assert_eq!(node.auth_change(unnamed).await.unwrap_err(), Rejection::UserEmpty.into());
    assert_eq!(node.status().revision, Revision::new(1));

    node.local().execute(nested(TXN_DEPTH_MAX, "deepest")).await.unwrap();
    assert_eq!(keys(&node).await, ["deepest"]);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_too_large_for_the_log_is_rejected_whatever_the_configured_limit() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(Config { request_bytes_max: usize::MAX, ..config(dir.path()) }).await;
    let too_large = comparing("k", RECORD_BODY_BYTES_MAX as usize);
    assert_eq!(node.local().execute(too_large).await.unwrap_err(), Rejection::RequestTooLarge.into());
    node.local().execute(Txn::of(put("k"))).await.unwrap();
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_with_unvalidated_commands_opens_and_keeps_its_other_writes() {
    let dir = tempfile::tempdir().unwrap();
    start(config(dir.path())).await.shutdown().await;
    let mut batch = BatchEncoder::new(MemberId::new(1), 0);
    let too_deep = Txn { failure: vec![put("else"), Op::Txn(nested(70, "deep")), put("last")], ..comparing("k", 3) };
    for txn in [Txn::of(put("a")), too_deep, all_of(vec![put("twice"), put("twice")]), Txn::of(put(""))] {
        batch.push(&Caller::Anonymous, &Command::Txn(txn));
    }
    // The first byte marks a normal Raft entry.
    let body = [&[1], &encode_entry(0, &[batch.finish()])[..]].concat().into();
    crate::log_edit::write_entry(&config(dir.path()).data_dir, |term, index| LogEntry { term, index: index + 1, body })
        .await;

    // The first start replays the log. The second reads the result from the engine.
    for _ in 0..2 {
        let node = start(config(dir.path())).await;
        node.local().execute(Txn::of(put("z"))).await.unwrap();
        assert_eq!(keys(&node).await, ["", "a", "twice", "z"]);
        node.shutdown().await;
    }
}
