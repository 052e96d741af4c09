//! An embedded handle keeps working on a member without a replica, through moves and failures.

use super::scripted::{holders, put, start};
use super::settings;
use crate::scenarios::fleet::Fleet;
use quorate_node::store::Store;
use quorate_node::{Error, Keyspace};
use std::time::Duration;

const NAME: &str = "app";

/// The machine that starts without a replica.
const OUTSIDER: usize = 3;

fn start_with_outsider() -> (Fleet, Keyspace) {
    let mut fleet = start("abcd", 4, |_| {});
    fleet.create_keyspace(NAME, settings(3, "abc"));
    fleet.wait_healthy();
    let handle = fleet.cluster.call(OUTSIDER, |node| async move { node.open_keyspace(NAME).await.unwrap() });
    assert!(!handle.is_local());
    (fleet, handle)
}

fn put_through(fleet: &mut Fleet, handle: &Keyspace) -> Result<quorate_node::kv::PutResponse, Error> {
    let handle = handle.clone();
    fleet.cluster.call(OUTSIDER, |_| async move { handle.put("k", "v").await })
}

#[test]
fn a_write_whose_reply_is_lost_is_not_repeated_and_the_next_avoids_that_member() {
    let (mut fleet, handle) = start_with_outsider();
    let asked = handle.clone();
    let serving = fleet.cluster.call(OUTSIDER, |_| async move { asked.leases().await.unwrap().header.member_id });
    let (machine, _) = fleet.nodes().into_iter().find(|(_, node)| node.member_id() == serving).unwrap();
    fleet.cluster.network.set_link(machine, OUTSIDER, |link| link.blocked = true);
    assert_eq!(put_through(&mut fleet, &handle), Err(Error::TimeoutConnectionLost));
    assert_eq!(put_through(&mut fleet, &handle).unwrap().revision.get(), 3, "each write was applied once");
}

#[test]
fn a_mirror_catches_up_after_a_partition_during_which_the_history_was_compacted() {
    let (mut fleet, handle) = start_with_outsider();
    put(&mut fleet, NAME, "old");
    let mirror = fleet.cluster.call(OUTSIDER, |_| async move { handle.mirror("").await.unwrap() });
    fleet.cluster.partition(&[OUTSIDER]);
    fleet.run_for(Duration::from_secs(2));
    fleet.cluster.call(holders(&fleet, NAME)[0], |node| async move {
        let db = node.open_keyspace(NAME).await.unwrap();
        db.delete("k").await.unwrap();
        db.compact(db.put("new", "v").await.unwrap().revision, true).await.unwrap();
    });
    assert_eq!(mirror.get("k").unwrap().value, "old");
    fleet.cluster.partition(&[]);
    fleet.cluster.run_until("the mirror to catch up", |_| mirror.get("new").is_some());
    assert_eq!((mirror.len(), mirror.failure()), (1, None));
}

mod slow {
    use super::*;

    #[test]
    fn a_watch_gets_each_event_once_while_a_replica_arrives_and_leaves() {
        const WRITES: usize = 60;
        let (mut fleet, handle) = start_with_outsider();
        let watched = handle.clone();
        let mut watch = fleet.cluster.call(OUTSIDER, |_| async move { watched.watch("k", None).await.unwrap() });
        let mut versions = fleet.cluster.spawn(OUTSIDER, |_| async move {
            let mut versions = Vec::new();
            while versions.len() < WRITES {
                versions.extend(watch.next().await.unwrap().unwrap().events.iter().map(|event| event.kv.version));
            }
            versions
        });
        for (zones, is_local) in [("abd", true), ("abc", false)] {
            fleet.update_keyspace(NAME, settings(3, zones));
            for _ in 0..WRITES / 2 {
                put_through(&mut fleet, &handle).unwrap();
                fleet.run_for(Duration::from_millis(200));
            }
            fleet.wait_healthy();
            assert_eq!(handle.is_local(), is_local);
        }
        assert!(versions.try_recv().unwrap().into_iter().eq(1..=WRITES as i64));
    }
}
