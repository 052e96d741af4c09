//! Exactly-once updates. Each request puts a key of its own, whose version then tells how often it was applied.

use super::{SETTLE, config};
use crate::cluster::Cluster;
use crate::random::Random;
use futures::future::try_join_all;
use quorate_core::request_id::{RequestId, Tag};
use quorate_core::{Op, OpReply, Put, Revision, Txn, TxnReply};
use quorate_node::{Error, Node};
use std::time::Duration;

/// More than the receipts that outlast any time.
const EVICTING_REQUESTS: i64 = 1200;
const RECEIPT_AGE_MAX: Duration = Duration::from_secs(61);

fn key(id: RequestId) -> String {
    format!("once/{}", id.nonce)
}

async fn write(node: Node, id: RequestId) -> Result<TxnReply, Error> {
    let put = Op::Put(Put { key: key(id).into(), ..Put::default() });
    let success = vec![put, Tag::Write { id, ticket: None }.to_op(key(id).into())];
    Ok(node.local().execute(Txn { success, ..Txn::default() }).await?.body)
}

/// Whether the request was applied, if the cluster knows.
async fn settle(node: Node, id: RequestId) -> Result<Option<bool>, Error> {
    let reply = node.local().execute(Txn::of(Tag::Settle(id).to_op(key(id).into()))).await?.body;
    Ok(matches!(&reply.responses[..], [OpReply::Txn(tag)] if tag.succeeded).then_some(reply.succeeded))
}

fn applications(cluster: &mut Cluster, member: usize, id: RequestId) -> i64 {
    let found = cluster.call(member, move |node| async move { node.keyspace().get(key(id)).await });
    found.unwrap().map_or(0, |kv| kv.version)
}

/// A cluster that records request IDs.
fn start() -> Cluster {
    let mut cluster = Cluster::start(3, config());
    cluster.run_for(SETTLE);
    let leader = cluster.leader();
    let first = new_id(&cluster, leader, -1);
    cluster.call(leader, move |node| write(node, first)).unwrap();
    assert_eq!(cluster.call(leader, move |node| settle(node, first)), Ok(Some(true)));
    cluster
}

fn new_id(cluster: &Cluster, member: usize, nonce: i64) -> RequestId {
    RequestId { sent_after: Revision::new(cluster.revision(member)), nonce }
}

/// Sends a copy of each request to every member, and checks that its verdict stays true.
fn assert_final(cluster: &mut Cluster, verdicts: &[(RequestId, bool)]) {
    for &(id, was_applied) in verdicts {
        for member in 0..3 {
            cluster.call(member, move |node| write(node, id)).unwrap();
            assert_eq!(applications(cluster, member, id), i64::from(was_applied), "{id:?}");
        }
    }
}

#[test]
fn a_verdict_is_final_although_copies_arrive_across_failovers() {
    let mut cluster = start();
    let mut random = Random::new(1);
    let mut verdicts = Vec::new();
    for nonce in 0..8 {
        let leader = cluster.leader();
        let [sender, settler] = [1, 2].map(|offset| (leader + offset) % 3);
        let id = new_id(&cluster, sender, nonce);
        // A member that is cut off holds the first copy back until after the verdict.
        let is_delayed = nonce % 2 == 0;
        cluster.set_isolated(sender, is_delayed);
        let _in_flight = cluster.spawn(sender, move |node| write(node, id));
        cluster.run_for(random.millis(0, 12));
        if !is_delayed {
            cluster.machines[leader].power_cut(random.number());
            cluster.boot(leader);
            cluster.wait_ready(leader);
        }
        let was_applied = cluster.call(settler, move |node| settle(node, id)).unwrap().expect("a verdict");
        verdicts.push((id, was_applied));
        cluster.set_isolated(sender, false);
        cluster.run_for(Duration::from_secs(2));
        assert_final(&mut cluster, &verdicts);
    }
    assert!(
        verdicts.iter().any(|(_, was_applied)| *was_applied) && verdicts.iter().any(|(_, was_applied)| !was_applied)
    );
}

#[test]
fn a_copy_is_not_applied_after_its_receipt_is_evicted() {
    let mut cluster = start();
    let leader = cluster.leader();
    let applied = new_id(&cluster, leader, 1);
    cluster.call(leader, move |node| write(node, applied)).unwrap();
    let canceled = new_id(&cluster, leader, 2);
    assert_eq!(cluster.call(leader, move |node| settle(node, canceled)), Ok(Some(false)));
    cluster.run_for(RECEIPT_AGE_MAX);

    // These leave receipts, but no revision.
    let others = (0..EVICTING_REQUESTS).map(move |number| RequestId { nonce: 100 + number, ..canceled });
    cluster.call(leader, |node| try_join_all(others.map(move |id| settle(node.clone(), id)))).unwrap();
    assert_final(&mut cluster, &[(applied, true), (canceled, false)]);

    for nonce in 3..6 {
        let id = new_id(&cluster, leader, nonce);
        cluster.call(leader, move |node| write(node, id)).unwrap();
    }
    for id in [applied, canceled] {
        assert_eq!(cluster.call(leader, move |node| settle(node, id)), Ok(None), "the receipt should be gone");
    }
    assert_final(&mut cluster, &[(applied, true), (canceled, false)]);
}
