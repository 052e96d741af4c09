//! What every [`Store`] must do. Each case starts with an empty keyspace at revision 1.

use futures::future::join_all;
use quorate_client::store::*;
use std::assert_matches;
use std::collections::BTreeMap;

fn pairs(kvs: &[KeyValue]) -> Vec<String> {
    kvs.iter().map(|kv| format!("{}={}", kv.key.escape_ascii(), kv.value.escape_ascii())).collect()
}

async fn events(watch: &mut Watch, count: usize) -> Vec<Event> {
    let mut events = Vec::new();
    while events.len() < count {
        events.extend(watch.next().await.unwrap().unwrap().events);
    }
    events
}

async fn wait_for_keys(mirror: &mut Mirror, count: usize) {
    while mirror.len() != count {
        mirror.changed().await.unwrap();
    }
}

pub async fn keys(db: AnyStore) {
    assert_eq!(db.get("a/1").await, Ok(None));
    for key in ["a/1", "a/2", "b"] {
        db.put(key, "old").await.unwrap();
    }
    let put = db.put_with("a/1", b"\xff\0", PutOptions::new().prev_kv()).await.unwrap();
    assert_eq!((put.revision, put.prev_kv.unwrap().value), (5, "old".into()));
    let kv = db.get("a/1").await.unwrap().unwrap();
    assert_eq!((kv.create_revision, kv.mod_revision, kv.version, &kv.value[..]), (2, 5, 2, &b"\xff\0"[..]));

    let prefix = || GetOptions::new().prefix();
    let oldest = db.get_with("a/", prefix().sort_ascending(SortBy::ModRevision).limit(1)).await.unwrap();
    assert_eq!((pairs(&oldest.kvs), oldest.count, oldest.more, oldest.revision), (vec!["a/2=old".into()], 2, true, 5));
    assert_eq!(pairs(&db.get_with("", prefix().revision(2)).await.unwrap().kvs), ["a/1=old"]);
    let rest = GetOptions::new().from_key().keys_only().serializable();
    assert_eq!(pairs(&db.get_with("a/2", rest).await.unwrap().kvs), ["a/2=", "b="]);

    let deleted = db.delete_with("a/", DeleteOptions::new().prefix().prev_kv()).await.unwrap();
    assert_eq!((deleted.revision, deleted.deleted, deleted.prev_kvs.len()), (6, 2, 2));
    assert_eq!(db.delete("a/1").await, Ok(DeleteResponse { revision: 6, deleted: 0, prev_kvs: Vec::new() }));
}

pub async fn transactions(db: AnyStore) {
    let claim = |owner| {
        Txn::new().when([Compare::missing("job")]).then([Op::put("job", owner, None)]).or_else([Op::get("job", None)])
    };
    assert!(db.txn(claim("a")).await.unwrap().succeeded);
    let lost = db.txn(claim("b")).await.unwrap();
    assert!(!lost.succeeded && matches!(&lost.responses[..], [OpResponse::Get(get)] if get.kvs[0].value == "a"));

    let only_conditions = db.txn(Txn::new().when([Compare::value("job", Is::Equal, "a")])).await;
    assert_eq!(only_conditions, Ok(TxnResponse { revision: 2, succeeded: true, responses: Vec::new() }));

    let innermost = Txn::new().then([Op::delete("job", None)]);
    let mut response = db.txn((0..60).fold(innermost, |txn, _| Txn::new().then([Op::txn(txn)]))).await.unwrap();
    while let [OpResponse::Txn(inner)] = &response.responses[..] {
        response = inner.clone();
    }
    assert_matches!(&response.responses[..], [OpResponse::Delete(delete)] if delete.deleted == 1);
}

pub async fn rejections(db: AnyStore) {
    db.put("k", "1").await.unwrap();
    db.compact(2).await.unwrap();
    let twice = Txn::new().then([Op::put("k", "2", None), Op::put("k", "3", None)]);
    let at = async |revision| db.get_with("k", GetOptions::new().revision(revision)).await.err();
    for (error, code, text) in [
        (db.get("").await.err(), Code::InvalidArgument, "key is not provided"),
        (db.txn(twice).await.err(), Code::InvalidArgument, "duplicate key"),
        (db.put("k", vec![0; 1600 << 10]).await.err(), Code::InvalidArgument, "request is too large"),
        (db.put_with("k", "", PutOptions::new().lease(7)).await.err(), Code::NotFound, "lease not found"),
        (db.put_with("x", "", PutOptions::new().keep_value()).await.err(), Code::InvalidArgument, "key not found"),
        (db.lease_grant(i64::MAX).await.err(), Code::OutOfRange, "too large lease TTL"),
        (db.compact(2).await.err(), Code::OutOfRange, "compacted"),
    ] {
        let Some(Error::Rejected { code: actual, message }) = &error else { panic!("{text}: {error:?}") };
        assert!(*actual == code && message.contains(text), "{text}: {error:?}");
    }
    assert!(at(1).await.unwrap().is_compacted() && at(3).await.unwrap().is_future_revision());
    let empty_range = db.watch("b", WatchOptions::new().range_end("a")).await;
    assert_matches!(empty_range, Err(Error::WatchCanceled { .. }));
    assert_eq!(db.get("k").await.unwrap().unwrap().mod_revision, 2);
}

pub async fn watches(db: AnyStore) {
    db.put("w/a", "before").await.unwrap();
    let mut live = db.watch("w/", WatchOptions::new().prefix().prev_kv()).await.unwrap();
    assert_eq!(live.created_revision(), 2);
    for number in 0..20 {
        db.put("w/a", number.to_string()).await.unwrap();
    }
    db.put("other", "").await.unwrap();
    db.delete("w/a").await.unwrap();
    let seen = events(&mut live, 21).await;
    assert!(seen.iter().map(|event| event.kv.mod_revision).eq((3..=22).chain([24])));
    assert_eq!(seen[0].prev_kv.as_ref().unwrap().value, "before");
    assert_eq!(seen[20].kind, EventKind::Delete);

    let deletions = || WatchOptions::new().start_revision(2).no_puts().prev_kv();
    assert_eq!(events(&mut db.watch("w/a", deletions()).await.unwrap(), 1).await, seen[20..]);
    db.compact(10).await.unwrap();
    let mut late = db.watch("w/a", deletions()).await.unwrap();
    assert_eq!(late.next().await, Some(Err(Error::WatchCompacted { compact_revision: 10 })));
    assert_eq!(late.next().await, None);
}

pub async fn leases(db: AnyStore) {
    let lease = db.lease_grant(600).await.unwrap();
    db.put_with("k", "v", PutOptions::new().lease(lease.id)).await.unwrap();
    let info = db.lease_time_to_live(lease.id).await.unwrap().unwrap();
    assert_eq!((info.granted_seconds, info.keys), (600, vec![b"k".to_vec()]));
    assert!(db.lease_keep_alive(lease.id).await.unwrap().is_alive());
    db.lease_revoke(lease.id).await.unwrap();
    assert_eq!(db.get("k").await, Ok(None));
    assert_eq!(db.lease_time_to_live(lease.id).await, Ok(None));
    assert!(db.lease_keep_alive(lease.id).await.unwrap_err().is_lease_lost());

    // Only a renewal in the background can notice this.
    let session = db.session(6).await.unwrap();
    db.lease_revoke(session.lease()).await.unwrap();
    assert!(session.lost().await.to_string().contains("does not exist"));
}

pub async fn locks(db: AnyStore) {
    let first = db.session(600).await.unwrap().lock("jobs").await.unwrap();
    let second_session = db.session(600).await.unwrap();
    let second = tokio::spawn(async move { second_session.lock("jobs").await.unwrap() });
    let mut queue = db.mirror("jobs/").await.unwrap();
    wait_for_keys(&mut queue, 2).await;
    let guarded = Txn::new().when([first.is_held()]).then([Op::put("k", "v", None)]);
    assert!(db.txn(guarded.clone()).await.unwrap().succeeded);
    assert!(!second.is_finished());

    let first_token = first.token();
    first.unlock().await.unwrap();
    let second = second.await.unwrap();
    assert!(second.token() > first_token);
    assert!(!db.txn(guarded).await.unwrap().succeeded);
    drop(second);
    wait_for_keys(&mut queue, 0).await;

    let broken = db.session(600).await.unwrap().lock("jobs").await.unwrap();
    let (reason, deleted) = tokio::join!(broken.lost(), db.delete(broken.key()));
    deleted.unwrap();
    assert!(reason.to_string().contains("its key was deleted"), "{reason}");
}

pub async fn elections(db: AnyStore) {
    let mut leaders = db.watch_leader("scheduler").await.unwrap();
    let mut next_value = async || leaders.next().await.unwrap().map(|kv| kv.value);
    assert_eq!(next_value().await, None);
    let session = db.session(600).await.unwrap();
    let first = session.campaign("scheduler", "a").await.unwrap();
    assert_eq!(next_value().await.unwrap(), "a");

    let other = db.session(600).await.unwrap();
    let second = tokio::spawn(async move { other.campaign("scheduler", "b").await.unwrap() });
    wait_for_keys(&mut db.mirror("scheduler/").await.unwrap(), 2).await;
    first.proclaim("a2").await.unwrap();
    assert_eq!(next_value().await.unwrap(), "a2");
    assert_eq!(db.leader("scheduler").await.unwrap().unwrap().value, "a2");

    session.close().await.unwrap();
    assert_eq!(next_value().await.unwrap(), "b");
    assert!(first.proclaim("a3").await.unwrap_err().is_lease_lost());
    second.await.unwrap().resign().await.unwrap();
    assert_eq!(next_value().await, None);
    assert_eq!(db.leader("scheduler").await, Ok(None));
}

/// Generic and spawned, so that the compiler checks that the futures of any store are `Send`.
pub async fn updates(db: impl Store) {
    let writers = (0..16).map(|_| {
        let db = db.clone();
        tokio::spawn(async move { db.update_json("count", |old: Option<u32>| old.unwrap_or(0) + 1).await.unwrap() })
    });
    let mut counts: Vec<u32> = join_all(writers).await.into_iter().map(Result::unwrap).collect();
    counts.sort_unstable();
    assert!(counts.into_iter().eq(1..=16));

    let lease = db.lease_grant(600).await.unwrap().id;
    db.put_with("k", "a", PutOptions::new().lease(lease)).await.unwrap();
    let spawned = db.clone();
    let append = async move { spawned.update("k", |old| Some([old?, b"b"].concat())).await };
    assert_eq!(tokio::spawn(append).await.unwrap(), Ok(Some(b"ab".to_vec())));
    db.update("k", |old| old.map(<[u8]>::to_vec)).await.unwrap();
    let refusal = Error::InvalidArgument("refused".into());
    assert_eq!(db.try_update("k", |_| Err(refusal.clone())).await, Err(refusal.clone()));
    let kv = db.get("k").await.unwrap().unwrap();
    assert_eq!((kv.version, kv.lease), (2, lease));
    assert_eq!(db.update("k", |_| None).await, Ok(None));
    assert_eq!(db.get("k").await, Ok(None));
}

pub async fn typed_values(db: AnyStore) {
    let ports = BTreeMap::from([("wéb".to_owned(), 80_u16)]);
    db.put_json("ports", &ports).await.unwrap();
    assert_eq!(db.get("ports").await.unwrap().unwrap().value, r#"{"wéb":80}"#);
    let error = db.update_json("ports", |_: Option<u32>| 1).await.unwrap_err().to_string();
    assert!(error.starts_with(r#"invalid value for key "ports": invalid type: map"#), "{error}");
    assert_eq!(db.get_json("ports").await, Ok(Some(ports)));

    assert_matches!(db.update_json("ratio", |_| f64::NAN).await, Err(Error::InvalidValue { .. }));
    let nested = BTreeMap::from([("a", vec![(1_u128, Ok::<_, ()>(Some(f32::INFINITY)))])]);
    assert!(db.put_json("ratio", &nested).await.unwrap_err().to_string().contains("cannot hold the float inf"));
    assert_matches!(db.put_json("ratio", &f64::NAN).await, Err(Error::InvalidValue { .. }));
    assert_eq!(db.get_json::<f64>("ratio").await, Ok(None));
    let floats: Vec<_> = (0..1000).map(|number| (number > 0).then(|| f64::from(number).sin())).collect();
    db.put_json("floats", &floats).await.unwrap();
    assert_eq!(db.get_json("floats").await, Ok(Some(floats)));
    db.put("from-a-file", "\u{feff}7\r\n").await.unwrap();
    assert_eq!(db.get_json("from-a-file").await, Ok(Some(7)));

    #[derive(serde::Serialize, serde::Deserialize)]
    struct FirstVersion {
        old: u32,
    }
    db.put("versions", r#"{"old":1,"new":2}"#).await.unwrap();
    db.update_json("versions", |_| FirstVersion { old: 3 }).await.unwrap();
    assert_eq!(db.get("versions").await.unwrap().unwrap().value, r#"{"old":3,"new":2}"#);
}

pub async fn mirrors(db: AnyStore) {
    // More than one page.
    for batch in 0..11 {
        db.txn(Txn::new().then((0..100).map(|n| Op::put(format!("m/{batch}/{n}"), "1", None)))).await.unwrap();
    }
    db.put("n", "outside").await.unwrap();
    let mirror = db.mirror("m/").await.unwrap();
    assert_eq!((mirror.len(), mirror.revision()), (1100, 13));

    let change = Txn::new().then([Op::put("m/0/0", "2", None), Op::delete("m/1", DeleteOptions::new().prefix())]);
    mirror.wait_for(db.txn(change).await.unwrap().revision).await.unwrap();
    db.put("n", "changed").await.unwrap();
    mirror.wait_for(db.delete("m/absent").await.unwrap().revision).await.unwrap();
    assert_eq!(mirror.get_json("m/0/0"), Ok(Some(2)));
    for key in ["m/new", "outside"] {
        db.put(key, "1").await.unwrap();
        mirror.sync().await.unwrap();
        assert!(mirror.get("m/new").is_some());
    }
    assert_eq!(mirror.entries(), db.get_with("m/", GetOptions::new().prefix()).await.unwrap().kvs);
}
