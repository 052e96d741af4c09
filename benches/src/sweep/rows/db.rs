//! The calls of `Db`, through the client library, whose CPU time counts too.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use futures::TryStreamExt;
use quorate_client::store::Db;
use quorate_client::{Compare, DeleteOptions, GetOptions, Op, PutOptions, Txn, WatchOptions};
use serde_json::Value;

use super::preparations::{CALLS, VERSIONS};
use crate::sweep::row::{Row, Step, db};
use crate::sweep::site::At;

/// A step from an expression that may await and use `?`.
macro_rules! call {
    (|$db:pat_param, $at:pat_param| $body:expr) => {
        db(|$db, $at| {
            Box::pin(async move {
                $body;
                Ok(())
            })
        })
    };
}

const DAY: Duration = Duration::from_secs(86_400);

async fn revision_of(db: &Db, at: At<'_>) -> Result<i64> {
    Ok(db.get(at.key()).await?.map_or(0, |kv| kv.mod_revision))
}

pub fn rows() -> Vec<Row> {
    let each = |name, step: Step| step.times(CALLS).row(name);
    let put_json = call!(|db, at| db.put_json(at.name(), &at.n).await?).times(CALLS);
    let transact = call!(|db, at| {
        let key = at.key();
        let key = &key;
        db.transact(|tx| async move {
            tx.put(key, tx.get(key).await?.unwrap_or_default());
            Ok(())
        })
        .await?
    });
    let txn = call!(|db, at| db
        .txn(Txn::new().when([Compare::exists(at.key())]).then([Op::put(at.key(), at.value(), None)]))
        .await?);
    let watch = call!(|db, at| {
        let mut watch = db.watch(at.prefix(), WatchOptions::new().prefix().start_revision(1)).await?;
        let mut events = 0;
        while events < at.site.data.keys {
            events += watch.next().await.context("the watch ended")??.events.len() as u64;
        }
    });
    let mirror = call!(|db, at| ensure!(db.mirror(at.prefix()).await?.len() as u64 == at.site.data.keys));
    let get_many = call!(|db, at| db.get_many((0..at.site.data.keys).map(|n| at.site.at(n).key())).await?);
    let put_many = call!(|db, at| db
        .put_many((0..at.site.data.keys).map(|n| at.site.at(n)).map(|at| (at.key(), at.value())))
        .await?);
    let put_with_ttl = call!(|db, at| db.put_with_ttl(at.key(), at.value(), DAY).await?);
    let put_if =
        call!(|db, at| ensure!(db.put_if(at.key(), at.value(), revision_of(db, at).await?).await?.is_applied()));
    let delete_if = call!(|db, at| ensure!(db.delete_if(at.key(), revision_of(db, at).await?).await?.is_applied()));
    let lock = call!(|db, at| db.session(60).await?.lock(at.name()).await?.unlock().await?);
    let campaign = call!(|db, at| db.session(60).await?.campaign(at.name(), "me").await?.resign().await?);
    vec![
        each("get", call!(|db, at| db.get(at.key()).await?.context("the key is missing")?)),
        call!(|db, at| db.get_with(at.prefix(), GetOptions::new().prefix()).await?).row("get_with a prefix"),
        call!(|db, at| db.scan(at.prefix()).await?.try_collect::<Vec<_>>().await?).row("scan"),
        call!(|db, at| db.scope(at.prefix()).scan().await?.try_collect::<Vec<_>>().await?).row("scope scan"),
        call!(|db, _| db.history("one").await?.try_collect::<Vec<_>>().await?)
            .row("history")
            .after(&[VERSIONS])
            .quorate_only(),
        each("revision_at", call!(|db, _| db.revision_at(SystemTime::now()).await?)).quorate_only(),
        each("put", call!(|db, at| db.put(at.key(), at.value()).await?)),
        each("put_with prev_kv", call!(|db, at| db.put_with(at.key(), at.value(), PutOptions::new().prev_kv()).await?)),
        each("put_with_ttl", put_with_ttl),
        each("renew", call!(|db, at| ensure!(db.renew(at.key()).await?))).after(&[put_with_ttl.times(CALLS)]),
        get_many.row("get_many"),
        put_many.row("put_many"),
        each("create", call!(|db, at| ensure!(db.create(at.name(), at.value()).await?.is_applied()))),
        each("get and put_if", put_if),
        each("get and delete_if", delete_if),
        each("add", call!(|db, _| db.add("sum", 1).await?)).without_data(),
        each("delete", call!(|db, at| db.delete(at.key()).await?)),
        call!(|db, at| db.delete_with(at.prefix(), DeleteOptions::new().prefix()).await?).row("delete_with a prefix"),
        each("update", call!(|db, at| db.update(at.key(), |old| old.map(|value| [value, b" "].concat())).await?)),
        each("transact", transact),
        each("txn", txn),
        watch.row("watch of all history"),
        mirror.row("mirror"),
        put_json.row("put_json").without_data(),
        each("get_json", call!(|db, at| db.get_json::<Value>(at.name()).await?)).after(&[put_json]).without_data(),
        each("update_json", call!(|db, _| db.update_json("sum", |old: Option<u64>| old.unwrap_or(0) + 1).await?))
            .without_data(),
        each("session", call!(|db, _| db.session(60).await?.close().await?)).without_data(),
        each("session and lock", lock).without_data(),
        each("session and campaign", campaign).without_data(),
        each("leader", call!(|db, at| db.leader(at.name()).await?)).without_data(),
        each("watch_leader", call!(|db, at| db.watch_leader(at.name()).await?.next().await?)).without_data(),
    ]
}
