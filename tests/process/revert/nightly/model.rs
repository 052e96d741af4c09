//! Compares reverts with a model while other clients write, through gRPC and embedded.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use quorate_admin::revert::{Point, Revert};
use quorate_client::store::{Db, Store as _};
use quorate_client::{DeleteOptions, GetOptions, Op, Txn};
use quorate_node::Node;
use quorate_tests::cluster::ClusterSpec;

type Model = BTreeMap<String, String>;
/// `None` deletes the key.
type Writes = BTreeMap<String, Option<String>>;

#[derive(Debug)]
struct Case {
    before: Writes,
    mistake: Writes,
    prefixes: Vec<String>,
    only_missing: bool,
    compacts: bool,
    /// These come after the preview, and race with the revert.
    concurrent: Writes,
}

fn writes(values: &'static str, count_max: usize) -> impl Strategy<Value = Writes> {
    prop::collection::btree_map("k[a-c][a-m][a-m]", prop::option::weighted(0.7, values), 0..count_max)
}

prop_compose! {
    fn case()(
        before in writes("[xy]?", 400),
        mistake in writes("[xy]?", 400),
        prefixes in prop::collection::vec("k[a-c]{0,2}", 1..4),
        only_missing in prop::bool::weighted(0.25),
        compacts: bool,
        concurrent in writes("[xz]", 60),
    ) -> Case {
        Case { before, mistake, prefixes, only_missing, compacts, concurrent }
    }
}

fn op((key, value): (&String, &Option<String>)) -> Op {
    value.as_deref().map_or_else(|| Op::delete(key.as_str(), None), |value| Op::put(key.as_str(), value, None))
}

fn after(model: &Model, writes: &Writes) -> Model {
    let untouched = model.clone().into_iter().filter(|(key, _)| !writes.contains_key(key));
    untouched.chain(writes.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?)))).collect()
}

/// Returns a new revision.
async fn write(db: &Db, writes: &Writes) -> i64 {
    for ops in writes.iter().map(op).collect::<Vec<_>>().chunks(100) {
        db.txn(Txn::new().then(ops.to_vec())).await.unwrap();
    }
    db.put("outside", "").await.unwrap().revision
}

async fn read(db: &Db) -> Model {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let kvs = db.get_with("k", GetOptions::new().prefix()).await.unwrap().kvs;
    kvs.iter().map(|kv| (text(&kv.key), text(&kv.value))).collect()
}

/// Returns the number of transactions, and of keys that were left alone.
async fn check(db: &Db, case: &Case) -> (u64, u64) {
    db.delete_with("k", DeleteOptions::new().prefix()).await.unwrap();
    let target = write(db, &case.before).await;
    let latest = write(db, &case.mistake).await;
    let then = after(&Model::new(), &case.before);
    let now = after(&then, &case.mistake);
    let is_selected = |key: &String| {
        case.prefixes.iter().any(|prefix| key.starts_with(prefix)) && !(case.only_missing && now.contains_key(key))
    };
    let differing = case.mistake.keys().filter(|key| is_selected(key) && then.get(*key) != now.get(*key));
    let expected: Writes = differing.map(|key| (key.clone(), then.get(key).cloned())).collect();

    let revert = Revert::prefixes(&case.prefixes, Point::Revision(target));
    let plan = if case.only_missing { revert.only_missing() } else { revert }.preview(db).await.unwrap();
    let planned: Vec<_> = plan.changes().map(|change| change.unwrap().1).collect();
    assert_eq!(planned, expected.keys().cloned().collect::<Vec<_>>());
    if case.compacts {
        db.compact(latest).await.unwrap();
    }

    // Deleting a missing key is no write. Every other one must survive, whether it comes before the revert's or after.
    let mut concurrent = case.concurrent.clone();
    concurrent.retain(|key, value| value.is_some() || now.contains_key(key));
    let ops: Vec<_> = concurrent.iter().map(op).collect();
    let writers = ops.chunks(4).map(async |ops| {
        for op in ops {
            db.txn(Txn::new().then([op.clone()])).await.unwrap();
        }
    });
    let (_, outcome) = tokio::join!(join_all(writers), plan.apply());
    let outcome = outcome.unwrap();
    assert_eq!(read(db).await, after(&after(&now, &expected), &concurrent));
    assert_eq!(
        outcome.counts.written() + outcome.counts.left_alone + outcome.counts.already_reverted,
        expected.len() as u64
    );
    let touched: BTreeSet<_> = concurrent.keys().map(String::as_bytes).collect();
    assert!(outcome.left_alone.iter().all(|key| touched.contains(&key[..])));

    if let Some(revision) = outcome.undo_revision {
        Revert::prefixes(&plan.prefixes, Point::Revision(revision)).preview(db).await.unwrap().apply().await.unwrap();
    }
    assert_eq!(after(&read(db).await, &concurrent), after(&now, &concurrent), "after the undo");
    (outcome.transactions, outcome.counts.left_alone)
}

#[test]
fn a_revert_matches_the_model_and_loses_no_concurrent_write() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let _context = runtime.enter();
    let Some((_cluster, _, remote)) = runtime.block_on(crate::revert::start(ClusterSpec::new(1))) else { return };
    let embedded = runtime.block_on(Node::temporary()).unwrap().db();
    let outcomes = std::cell::RefCell::new(Vec::new());
    let config = Config { cases: 32, max_shrink_iters: 100, failure_persistence: None, ..Config::default() };
    let result = TestRunner::new(config).run(&case(), |case| {
        let found = [&remote, &embedded].map(|db| runtime.block_on(check(db, &case)));
        outcomes.borrow_mut().extend(found);
        Ok(())
    });
    result.unwrap();
    let outcomes = outcomes.into_inner();
    assert!(outcomes.iter().any(|(transactions, _)| *transactions > 1), "every revert was atomic");
    assert!(outcomes.iter().any(|(_, left_alone)| *left_alone > 0), "no write came before the revert's");
}
