//! Conditional writes, TTLs, counters and calls on many keys. Each case starts with an empty keyspace at revision 1.

use futures::future::{join_all, try_join_all};
use quorate_client::store::*;
use quorate_testkit::wait::{accept_if, eventually};
use std::assert_matches;
use std::time::Duration;

const TTL: Duration = Duration::from_secs(600);

async fn lease_of(db: &Db, key: &str) -> i64 {
    db.get(key).await.unwrap().unwrap().lease
}

pub async fn conditional_writes(store: AnyStore) {
    let numbers = Db::from(store).scope("n/").json::<u32>();
    assert_eq!(numbers.put_if("a", &1, 1).await, Ok(Conditional::Conflict(None)));
    assert_eq!(numbers.create("a", &1).await, Ok(Conditional::Applied { revision: 2 }));
    let entry = numbers.get_entry("a").await.unwrap().unwrap();
    assert_eq!((&entry.key[..], entry.value, entry.revision), (&b"a"[..], 1, 2));
    let conflict = Ok(Conditional::Conflict(Some(entry)));
    assert_eq!(numbers.create("a", &2).await, conflict);
    assert_eq!(numbers.delete_if("a", 1).await, conflict);
    assert_eq!(numbers.put_if("a", &3, 2).await, Ok(Conditional::Applied { revision: 3 }));
    assert_eq!(numbers.delete_if("a", 3).await, Ok(Conditional::Applied { revision: 4 }));

    let claims = try_join_all((0..10).map(|_| numbers.create("b", &1))).await.unwrap();
    assert_eq!(claims.iter().filter(|claim| claim.is_applied()).count(), 1);
}

pub async fn ttls(store: AnyStore) {
    let db = Db::from(store);
    let expiring = db.with_ttl(TTL);
    let scope = expiring.scope("");
    expiring.put("put", "1").await.unwrap();
    assert!(expiring.create("create", "1").await.unwrap().is_applied());
    expiring.update("update", |_| Some(b"1".into())).await.unwrap();
    expiring.add("add", 1).await.unwrap();
    expiring.put_many([("many", "1"), ("more", "1")]).await.unwrap();
    db.transact(async |tx| tx.scope(&scope).put("scope", "1")).await.unwrap();
    expiring.transact(async |tx| tx.put_json("transact", &1)).await.unwrap();

    for key in ["put", "create", "update", "add", "many", "more", "scope", "transact"] {
        let lease = lease_of(&db, key).await;
        let info = db.lease_time_to_live(lease).await.unwrap().unwrap();
        assert_eq!((info.granted_seconds, info.keys), (600, vec![key.into()]), "each key has its own lease");

        assert_eq!(expiring.add(key, 1).await, Ok(2));
        db.update(key, |_| Some(b"3".into())).await.unwrap();
        expiring.transact(async |tx| tx.put_json(key, &tx.get_json::<u32>(key).await?)).await.unwrap();
        let revision = db.get(key).await.unwrap().unwrap().mod_revision;
        assert!(db.put_if(key, "4", revision).await.unwrap().is_applied());
        assert_eq!((db.renew(key).await, lease_of(&db, key).await), (Ok(true), lease), "{key}");

        db.lease_revoke(lease).await.unwrap();
        assert_eq!(db.renew(key).await, Ok(false));
    }
    expiring.add("add", 1).await.unwrap();
    assert_ne!(lease_of(&db, "add").await, 0, "an expired counter gets a TTL again");
    db.put("add", "1").await.unwrap();
    assert_eq!((db.renew("add").await, lease_of(&db, "add").await), (Ok(true), 0));
}

pub async fn renewals(store: AnyStore) {
    let db = Db::from(store).with_ttl(TTL);
    db.put("k", "v").await.unwrap();
    let lease = lease_of(&db, "k").await;
    let remaining = async || db.lease_time_to_live(lease).await.unwrap().unwrap().remaining_seconds;
    let before = eventually("a second to pass", async || accept_if(remaining().await, |&left| left <= 598)).await;
    let renewed = async || db.renew("k").await.unwrap() && remaining().await > before;
    eventually("a renewal that is read in time", renewed).await;
}

pub async fn counters(store: AnyStore) {
    let db = Db::from(store.clone());
    let other = Db::from(store);
    let additions = (0..200).map(|number| if number % 4 == 0 { other.add("n", 1) } else { db.add("n", 1) });
    let mut totals = try_join_all(additions).await.unwrap();
    totals.sort_unstable();
    assert_eq!(totals, (1..=200).collect::<Vec<_>>());
    assert!(db.get("n").await.unwrap().unwrap().version < 200, "additions share writes");

    let outcomes = join_all([-200, i64::MAX, 1, -7].map(|amount| db.add("n", amount))).await;
    assert_matches!(outcomes[..], [Ok(0), Ok(i64::MAX), Err(Error::InvalidValue { .. }), Ok(_)], "{outcomes:?}");
    assert_eq!(db.get_json("n").await, Ok(Some(i64::MAX - 7)));

    db.put("text", "1.5").await.unwrap();
    assert_matches!(db.add("text", 1).await, Err(Error::InvalidValue { .. }));
    assert_eq!(db.get("text").await.unwrap().unwrap().value, "1.5");
}

pub async fn many_keys(store: AnyStore) {
    let db = Db::from(store);
    let numbers = db.scope("n/").json::<u32>();
    let pairs = |count: u32| (0..count).map(|number| (number.to_string(), number));
    assert_eq!(numbers.put_many(pairs(0)).await, Ok(0));
    assert_eq!(numbers.put_many(pairs(100).chain(pairs(3))).await, Ok(2), "100 keys are one revision");
    assert_eq!(numbers.put_many(pairs(1000)).await, Ok(12));
    let found = numbers.get_many(pairs(1001).rev().map(|(key, _)| key)).await.unwrap();
    assert_eq!(found, [None].into_iter().chain((0..1000).rev().map(Some)).collect::<Vec<_>>());

    let writes = async {
        for _ in 0..20 {
            db.add("moving", 1).await.unwrap();
        }
    };
    let (copies, ()) = tokio::join!(db.get_many(["moving"; 1000]), writes);
    let copies = copies.unwrap();
    assert!(copies.iter().all(|copy| *copy == copies[0]), "all keys are read at one revision");

    let large = |key, bytes| (key, vec![0; bytes]);
    db.put_many(["a", "b", "c"].map(|key| large(key, 700_000))).await.unwrap();
    assert!(db.put_many([large("d", 1), large("e", 1_600_000)]).await.unwrap_err().is_unknown_outcome());
    assert_matches!(db.put_many([("f", ""), ("", "")]).await, Err(Error::InvalidArgument(_)));
    assert_eq!(db.get("f").await, Ok(None));
}
