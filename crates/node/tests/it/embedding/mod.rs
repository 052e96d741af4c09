//! The embedding API: `Node::open`, the builder and `Keyspace`.

mod config;
mod growth;
mod lifecycle;
mod sole_voter;
mod temporary;

use quorate_node::core::{Alarm, AlarmKind, AuthCommand, Caller, MemberId, Rejection};
use quorate_node::kv::{
    Compare, DeleteOptions, EventKind, GetOptions, Is, LeaseId, Op, OpResponse, PutOptions, SortBy, Txn, WatchError,
    WatchOptions,
};
use quorate_node::{Error, Keyspace, Node};
use std::assert_matches;
use tempfile::TempDir;

fn free_url() -> String {
    format!("http://{}", quorate_testkit::free_address())
}

async fn open() -> (TempDir, Node, Keyspace) {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::open(dir.path()).await.unwrap();
    let db = node.keyspace();
    (dir, node, db)
}

#[tokio::test]
async fn data_survives_reopening() {
    let (dir, node, db) = open().await;
    assert_eq!(db.get("k").await, Ok(None));
    let revision = db.put("k", "v").await.unwrap().revision;
    assert_eq!(node.local().header().revision, revision);
    node.shutdown().await;
    assert_eq!(db.put("k", "late").await, Err(Error::Stopped));
    drop((node, db));

    let node = Node::open(dir.path()).await.unwrap();
    let kv = node.keyspace().get("k").await.unwrap().unwrap();
    assert_eq!((&kv.value[..], kv.mod_revision), (&b"v"[..], revision));
    node.shutdown().await;
}

#[tokio::test]
async fn options_select_ranges() {
    let (_dir, node, db) = open().await;
    let keys: [&[u8]; 5] = [b"a", b"a/1", b"a\xff\xff", b"b", b"\xff\x01"];
    let first = db.put(keys[0], "").await.unwrap().revision;
    for key in &keys[1..] {
        db.put(*key, "").await.unwrap();
    }
    let cases: [(&[u8], GetOptions, &[usize]); 9] = [
        (b"a", GetOptions::new(), &[0]),
        (b"a", GetOptions::new().prefix(), &[0, 1, 2]),
        (b"a\xff", GetOptions::new().prefix(), &[2]),
        (b"\xff", GetOptions::new().prefix(), &[4]),
        (b"", GetOptions::new().prefix(), &[0, 1, 2, 3, 4]),
        (b"b", GetOptions::new().from_key(), &[3, 4]),
        (b"a/", GetOptions::new().range_end("b"), &[1, 2]),
        (b"a", GetOptions::new().prefix().sort_descending(SortBy::Key).limit(2), &[2, 1]),
        (b"a", GetOptions::new().prefix().revision(first), &[0]),
    ];
    for (key, options, expected) in cases {
        let response = db.get_with(key, options.clone()).await.unwrap();
        let found: Vec<&[u8]> = response.kvs.iter().map(|kv| &kv.key[..]).collect();
        let expected: Vec<&[u8]> = expected.iter().map(|index| keys[*index]).collect();
        assert_eq!(found, expected, "{key:?} {options:?}");
    }
    assert_eq!(db.delete("a").await.unwrap().deleted, 1);
    let deleted = db.delete_with("", DeleteOptions::new().prefix().prev_kv()).await.unwrap();
    assert_eq!((deleted.deleted, deleted.prev_kvs.len()), (4, 4));
    node.shutdown().await;
}

#[tokio::test]
async fn transactions_take_the_branch_that_their_conditions_select() {
    let (_dir, node, db) = open().await;
    let claim =
        Txn::new().when([Compare::missing("job")]).then([Op::put("job", "me", None)]).or_else([Op::get("job", None)]);
    let won = db.txn(claim.clone()).await.unwrap();
    let lost = db.txn(claim).await.unwrap();
    assert_eq!((won.succeeded, lost.succeeded), (true, false));
    assert_matches!(&lost.responses[..], [OpResponse::Get(get)] if get.kvs[0].value == "me");

    for (condition, holds) in [
        (Compare::exists("job"), true),
        (Compare::missing("j").prefix(), false),
        (Compare::value("job", Is::NotEqual, "me"), false),
        (Compare::mod_revision("job", Is::Equal, won.revision), true),
        (Compare::create_revision("job", Is::Less, won.revision), false),
    ] {
        assert_eq!(db.txn(Txn::new().when([condition.clone()])).await.unwrap().succeeded, holds, "{condition:?}");
    }
    node.shutdown().await;
}

#[tokio::test]
async fn a_watch_sees_a_leased_key_come_and_go() {
    let (_dir, node, db) = open().await;
    let mut watch = db.watch("k", WatchOptions::new().prefix().prev_kv()).await.unwrap();
    let (lease, _) = db.lease_grant(LeaseId::new(0), 600).await.unwrap().body;
    db.put("other", "").await.unwrap();
    db.put_with("k1", "v", PutOptions::new().lease(lease)).await.unwrap();
    let put = watch.next().await.unwrap().unwrap().events.remove(0);
    assert_eq!((put.kind, &put.kv.key[..], put.kv.lease), (EventKind::Put, &b"k1"[..], lease));

    let revoked = db.lease_revoke(lease).await.unwrap().header.revision;
    let delete = watch.next().await.unwrap().unwrap().events.remove(0);
    assert_eq!((delete.kind, delete.kv.mod_revision, delete.prev_kv), (EventKind::Delete, revoked, Some(put.kv)));

    node.shutdown().await;
    assert_eq!(watch.next().await, Some(Err(WatchError::Node(Error::Stopped))));
    assert_eq!(watch.next().await, None);
}

#[tokio::test]
async fn a_watch_reports_compaction() {
    let (_dir, node, db) = open().await;
    let first = db.put("k", "1").await.unwrap().revision;
    let second = db.put("k", "2").await.unwrap().revision;
    db.compact(second, false).await.unwrap();
    let mut watch = db.watch("k", WatchOptions::new().start_revision(first)).await.unwrap();
    assert_eq!(watch.next().await, Some(Err(WatchError::Compacted(second))));
    assert_eq!(watch.next().await, None);
    node.shutdown().await;
}

#[tokio::test]
async fn builder_settings_apply_and_requests_are_validated() {
    let dir = tempfile::tempdir().unwrap();
    assert!(Node::builder(dir.path()).configure(|config| config.waiting_max = 0).open().await.is_err());
    let builder = Node::builder(dir.path()).name("solo").configure(|config| config.request_bytes_max = 1024);
    let node = builder.open().await.unwrap();
    assert_eq!(node.members(true).await.unwrap().body[0].name, "solo");

    let db = node.keyspace();
    assert_eq!(db.get("").await, Err(Rejection::EmptyKey.into()));
    assert_eq!(db.put("", "v").await, Err(Rejection::EmptyKey.into()));
    assert_eq!(db.put("k", vec![0; 2048]).await, Err(Rejection::RequestTooLarge.into()));
    let duplicate = Txn::new().then([Op::put("k", "1", None), Op::put("k", "2", None)]);
    assert_eq!(db.txn(duplicate).await, Err(Rejection::DuplicateKey.into()));
    assert_eq!(db.watch("", None).await.err(), Some(WatchError::Node(Rejection::EmptyKey.into())));
    assert!(matches!(db.watch("b", WatchOptions::new().range_end("a")).await, Err(WatchError::Rejected(_))));
    node.shutdown().await;
}

#[tokio::test]
async fn a_keyspace_has_the_permissions_of_its_node_handle() {
    let (_dir, node, db) = open().await;
    for command in [
        AuthCommand::UserAdd { user: "root".into(), password: None },
        AuthCommand::RoleAdd { role: "root".into() },
        AuthCommand::UserGrantRole { user: "root".into(), role: "root".into() },
        AuthCommand::Enable,
    ] {
        node.auth_change(command).await.unwrap();
    }
    db.put("k", "v").await.unwrap();

    let anonymous = node.on_behalf_of(Caller::Anonymous).keyspace();
    let denied = Error::Rejected(Rejection::UserEmpty);
    assert_eq!(anonymous.get("k").await, Err(denied.clone()));
    assert_eq!(anonymous.put("k", "w").await, Err(denied.clone()));
    assert_eq!(anonymous.watch("k", None).await.err(), Some(WatchError::Node(denied)));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_keyspaces_releases_its_files_after_a_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::open(dir.path()).await.unwrap();
    node.create_keyspace("a", quorate_node::KeyspaceSettings::default(), None).await.unwrap();
    node.open_keyspace("a").await.unwrap().put("k", "v").await.unwrap();
    node.shutdown().await;
    drop(node);

    let node = Node::open(dir.path()).await.unwrap();
    let keyspace = node.open_keyspace("a").await.unwrap();
    assert_eq!(keyspace.get("k").await.unwrap().unwrap().value, "v");
    node.delete_keyspace("a").await.unwrap();
    assert_eq!(node.open_keyspace("a").await.err(), Some(quorate_node::KeyspaceError::NotFound("a".into())));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_restored_into_a_keyspace_without_its_alarms() {
    for engine in [quorate_node::EngineKind::Redb, quorate_node::EngineKind::Sled] {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::builder(dir.path()).configure(|config| config.engine = engine).open().await.unwrap();
        node.keyspace().put("k", "v").await.unwrap();
        let alarm = Alarm { member: MemberId::new(1), kind: AlarmKind::NoSpace };
        node.alarm_set(alarm, true).await.unwrap();
        let mut reader = node.snapshot().await.unwrap();
        let mut file = Vec::new();
        while let Some(chunk) = reader.next().await.unwrap() {
            file.extend(chunk);
        }
        let mut restore = quorate_node::KeyspaceRestore::default();
        restore.skip_hash_check = true;
        let restored = node.restore_keyspace("a", restore, file.as_slice()).await.unwrap();
        assert_eq!(restored.status.keys, 1);
        assert!(restored.status.revision > 1_000_000_002, "the revision follows the clock: {restored:?}");
        let keyspace = node.open_keyspace("a").await.unwrap();
        keyspace.put("other", "w").await.unwrap();
        assert_eq!(keyspace.get("k").await.unwrap().unwrap().value, "v");
        node.shutdown().await;
    }
}
