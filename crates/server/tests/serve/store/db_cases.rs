//! What every [`Db`] must do. Each case starts with an empty keyspace at revision 1.

use futures::future::try_join_all;
use futures::{FutureExt, StreamExt, TryStreamExt};
use quorate_client::store::*;
use quorate_testkit::wait::WAIT_TIMEOUT;
use std::assert_matches;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub async fn borrowed_keys(store: AnyStore) {
    let db = Db::from(store);
    let key = String::from("k");
    db.put(&key, &key).await.unwrap();
    db.delete(&db.get(&key).await.unwrap().unwrap().key).await.unwrap();
    let put = db.put_with_ttl(&key, "leased", Duration::from_millis(599_001)).await.unwrap();
    assert_eq!((put.put.revision, put.ttl_seconds), (4, 600));
    db.lease_revoke(put.lease).await.unwrap();
    let versions = db.history(&key).await.unwrap().map_ok(|version| (version.revision, version.kv.map(|kv| kv.value)));
    let expected = vec![(5, None), (4, Some("leased".into())), (3, None), (2, Some("k".into()))];
    assert_eq!(versions.try_collect().await, Ok(expected));

    // One page holds about a megabyte.
    for _ in 0..5 {
        db.put(&key, vec![0; 600_000]).await.unwrap();
    }
    let revisions = db.history(&key).await.unwrap().map_ok(|version| version.revision);
    assert_eq!(revisions.try_collect().await, Ok((2..=10).rev().collect::<Vec<_>>()));
}

pub async fn scans(store: AnyStore) {
    let db = Db::from(store);
    let keys: Vec<_> = (0..1500).map(|number| format!("k/{number:04}")).collect();
    for chunk in keys.chunks(100) {
        db.txn(Txn::new().then(chunk.iter().map(|key| Op::put(key.clone(), "", None)))).await.unwrap();
    }
    let (whole, overtaken) = tokio::try_join!(db.scan("k/"), db.scan("")).unwrap();
    let deleted = db.delete_with("k/", DeleteOptions::new().prefix()).await.unwrap();
    assert_eq!(whole.revision(), deleted.revision - 1);
    assert_eq!(whole.map_ok(|kv| kv.key).try_collect::<Vec<_>>().await.unwrap(), keys);
    db.compact(deleted.revision).await.unwrap();
    assert!(overtaken.collect::<Vec<_>>().await.pop().unwrap().unwrap_err().is_compacted());
}

pub async fn scopes(store: AnyStore) {
    fn pair<V>(entry: Entry<V>) -> (Bytes, V) {
        (entry.key, entry.value)
    }
    let db = Db::from(store);
    let raw = db.scope("app/").scope("n/");
    let numbers = raw.clone().json::<u32>();
    db.put("app/n0", "outside").await.unwrap();
    numbers.put("a", &1).await.unwrap();
    raw.put("b", "two").await.unwrap();
    assert_eq!(numbers.update("c", |old| old.unwrap_or(3)).await, Ok(3));
    assert_eq!((numbers.get("a").await, db.get_json("app/n/c").await), (Ok(Some(1)), Ok(Some(3))));

    let scan = numbers.scan().await.unwrap();
    numbers.delete("b").await.unwrap();
    numbers.put("d", &4).await.unwrap();
    let changes = numbers.watch(scan.revision()).await.unwrap().take(2).map_ok(pair);
    assert_eq!(changes.try_collect().await, Ok(vec![("b".into(), None), ("d".into(), Some(4))]));
    let values: Vec<_> = scan.map_ok(|entry| entry.value).collect().await;
    assert_matches!(&values[..], [Ok(1), Err(Error::InvalidValue { key, .. }), Ok(3)] if key == b"app/n/b");
    assert_eq!(numbers.range("b", "d").await.unwrap().map_ok(pair).try_collect().await, Ok(vec![("c".into(), 3)]));

    let mirror = numbers.mirror().await.unwrap();
    mirror.wait_for(numbers.delete("a").await.unwrap().revision).await.unwrap();
    assert_eq!((mirror.get("d"), pair(mirror.entries().unwrap().remove(0))), (Ok(Some(4)), ("c".into(), 3)));
}

pub async fn closure_transactions(store: AnyStore) {
    let db = Db::from(store);
    let transfer = async |db: Db, from: String, to: String| {
        db.transact(async |tx| {
            let (source, target) = tokio::try_join!(tx.get_json::<i64>(&from), tx.get_json::<i64>(&to))?;
            assert_eq!(source.unwrap_or(0) + target.unwrap_or(0), 0, "the reads are from one revision");
            tx.put_json(&from, &(source.unwrap_or(0) - 1))?;
            tx.put_json(&to, &(target.unwrap_or(0) + 1))?;
            tx.get_json::<i64>(&to).await
        })
        .await
    };
    let transfers = (0..20).map(|_| tokio::spawn(transfer(db.clone(), "a".into(), "b".into())));
    let mut balances: Vec<_> = try_join_all(transfers).await.unwrap().into_iter().map(Result::unwrap).collect();
    balances.sort();
    assert_eq!(balances, (1..=20).map(Some).collect::<Vec<_>>());

    let is_first_run = AtomicBool::new(true);
    let overtaken = db.transact(async |tx| {
        tx.get("a").await?;
        if is_first_run.swap(false, Ordering::Relaxed) {
            db.compact(db.put("b", "new").await?.revision).await?;
        }
        tx.get("b").await
    });
    assert_eq!(overtaken.await, Ok(Some("new".into())));

    let failed = db.transact(async |tx| {
        tx.delete("a");
        tx.get_json::<i64>("b").await
    });
    assert_matches!(failed.await, Err(Error::InvalidValue { .. }));
    assert_eq!(db.get_json("a").await, Ok(Some(-20)));

    // With 128 writes, the request ID does not fit.
    let lock = db.session(600).await.unwrap().lock("lock").await.unwrap();
    let write = async |count: usize| {
        db.transact(async |tx| {
            tx.fence(lock.is_held());
            (0..count).for_each(|number| tx.put(format!("n/{number}"), count.to_string()));
            Ok(())
        })
        .await
    };
    assert_eq!((write(1).await, write(128).await), (Ok(()), Ok(())));
    assert_eq!(write(129).await.unwrap_err().code(), Some(Code::InvalidArgument));
    db.delete(lock.key()).await.unwrap();
    assert_eq!((write(0).await, write(1).await), (Err(Error::Fenced), Err(Error::Fenced)));
    assert_eq!(db.get_json("n/0").await, Ok(Some(128)));
}

pub async fn try_locks(store: AnyStore) {
    let sessions = try_join_all((0..5).map(|_| store.session(600))).await.unwrap();
    for _ in 0..2 {
        let attempts = try_join_all(sessions.iter().map(|session| session.try_lock("lock"))).await.unwrap();
        let [winner] = attempts.into_iter().flatten().collect::<Vec<_>>().try_into().unwrap();
        assert_eq!(store.get_with("lock/", GetOptions::new().prefix()).await.unwrap().count, 1);
        winner.unlock().await.unwrap();
    }
    for _ in 0..20 {
        assert!(sessions[0].try_lock("lock").await.unwrap().is_some(), "a dropped guard does not hold the lock");
    }
}

pub async fn contended_updates(store: AnyStore) {
    let counters = Db::from(store).scope("counters/").json::<usize>();
    let increment =
        async |counters: Scope<Json<usize>>| counters.update("n", |old| old.unwrap_or(0) + 1).await.unwrap();
    let mut counts = try_join_all((0..200).map(|_| tokio::spawn(increment(counters.clone())))).await.unwrap();
    counts.sort_unstable();
    assert_eq!(counts, (1..=200).collect::<Vec<_>>());
}

/// Drops each kind of call after one poll, after two, and so on. None may leave anything that blocks the next.
pub async fn dropped_calls(store: AnyStore) {
    let db = Db::from(store);
    let session = db.session(600).await.unwrap();
    let mut abandoned = db.update_json("n", |old| old.unwrap_or(0) + 1).boxed();
    let _ = (&mut abandoned).now_or_never();
    for polls in 1..=5 {
        let calls = [
            db.update_json("n", |old| old.unwrap_or(0) + 1).map(drop).boxed(),
            db.transact(async |tx| tx.put_json("m", &tx.get_json::<u32>("n").await?)).map(drop).boxed(),
            session.try_lock("lock").map(drop).boxed(),
            session.lock("lock").then(|lock| lock.unwrap().unlock()).map(drop).boxed(),
            session.campaign("lock", "").map(drop).boxed(),
            db.mirror("n").map(drop).boxed(),
        ];
        for mut call in calls {
            let mut polls_left = polls;
            std::future::poll_fn(|context| {
                polls_left -= 1;
                let poll = call.poll_unpin(context);
                if polls_left == 0 { std::task::Poll::Ready(()) } else { poll }
            })
            .await;
        }
    }
    let other = db.session(600).await.unwrap();
    drop(tokio::time::timeout(WAIT_TIMEOUT, other.lock("lock")).await.unwrap().unwrap());
    assert!((1..=7).contains(&db.update_json("n", |old| old.unwrap_or(0) + 1).await.unwrap()));
}
