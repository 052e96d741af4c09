//! A data disk that hangs, while the WAL's disk works, must not stall a keyspace that has other voters.

use crate::scenarios::fleet::Fleet;
use crate::scenarios::incompressible;
use crate::scenarios::keyspaces::scripted::start;
use crate::scenarios::keyspaces::settings;
use quorate_core::{Op, Put, Txn};
use quorate_node::{DEFAULT_KEYSPACE, Error, Node};
use std::time::Duration;

const NAMED: &str = "app";

const WRITE_BUFFER_BYTES: usize = 8 << 10;

fn start_with_small_buffers() -> Fleet {
    let mut fleet = start("abc", 3, |config| {
        config.tail_bytes_max = WRITE_BUFFER_BYTES;
        config.flush_interval = Duration::from_millis(100);
    });
    fleet.create_keyspace(NAMED, settings(3, ""));
    fleet.wait_healthy();
    fleet
}

fn replica(fleet: &Fleet, machine: usize, keyspace: &str) -> Node {
    fleet.cluster.handles[machine].replica(keyspace).unwrap()
}

fn leader(fleet: &Fleet, keyspace: &str) -> Option<usize> {
    let leaders = fleet.serving(keyspace).into_iter().filter(|(_, replica)| replica.leads());
    leaders.max_by_key(|(_, replica)| replica.local().header().raft_term).map(|(machine, _)| machine)
}

/// Makes `count` writes, each of which fills a write buffer.
fn write(fleet: &mut Fleet, machine: usize, keyspace: &str, count: usize) -> Result<(), Error> {
    let replica = replica(fleet, machine, keyspace);
    fleet.cluster.call(machine, move |_| async move {
        for _ in 0..count {
            replica
                .local()
                .execute(Txn::of(Op::Put(Put {
                    key: "k".into(),
                    value: incompressible(WRITE_BUFFER_BYTES).into(),
                    ..Put::default()
                })))
                .await?;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    })
}

#[test]
fn the_leader_hands_over_and_wins_no_election_until_its_disk_works() {
    for keyspace in [DEFAULT_KEYSPACE, NAMED] {
        let mut fleet = start_with_small_buffers();
        let hung = leader(&fleet, keyspace).unwrap();
        let stuck = replica(&fleet, hung, keyspace);
        let others = [1, 2].map(|offset| (hung + offset) % 3);
        fleet.cluster.machines[hung].set_data_disk_hung(true);
        write(&mut fleet, others[0], keyspace, 60).expect("the transfer comes before any write times out");
        assert_ne!(leader(&fleet, keyspace), Some(hung));

        // Readiness probes make such a read.
        let reader = stuck.clone();
        assert!(fleet.cluster.call(hung, |_| async move { reader.local().catch_up().await }).is_err());
        assert!(stuck.is_stalled());
        let forwarded = fleet.cluster.call(hung, move |node| async move {
            node.open_keyspace(keyspace).await.unwrap().put("forwarded", "v").await.map(drop)
        });
        assert_eq!(forwarded, Ok(()), "{keyspace}");

        let current = leader(&fleet, keyspace).unwrap();
        let mover = replica(&fleet, current, keyspace);
        let target = stuck.member_id();
        assert!(fleet.cluster.call(current, move |_| async move { mover.move_leader(target).await }).is_err());
        for _ in 0..4 {
            fleet.run_for(Duration::from_secs(2));
            let current = leader(&fleet, keyspace).unwrap();
            let other = others[usize::from(others[0] == current)];
            let successor = replica(&fleet, other, keyspace);
            fleet.cluster.partition(&[current]);
            fleet.cluster.run_until("an election", |_| successor.leads() || stuck.leads());
            assert!(!stuck.leads(), "{keyspace}");
            fleet.cluster.partition(&[]);
        }

        fleet.cluster.machines[hung].set_data_disk_hung(false);
        // Its progress is sampled once per election timeout.
        fleet.run_for(Duration::from_secs(3));
        fleet.wait_healthy();
        let current = leader(&fleet, keyspace).unwrap();
        let mover = replica(&fleet, current, keyspace);
        fleet.cluster.call(current, move |_| async move { mover.move_leader(target).await }).unwrap();
    }
}

#[test]
fn a_stuck_replica_with_the_longest_log_wins_and_hands_over() {
    let mut fleet = start_with_small_buffers();
    let first = leader(&fleet, NAMED).unwrap();
    let [hung, behind] = [1, 2].map(|offset| (first + offset) % 3);
    fleet.cluster.machines[hung].set_data_disk_hung(true);
    write(&mut fleet, first, NAMED, 30).unwrap();
    fleet.cluster.network.set_link(first, behind, |link| link.blocked = true);
    write(&mut fleet, first, NAMED, 1).unwrap();
    fleet.cluster.machines[first].kill();
    let heir = replica(&fleet, behind, NAMED);
    fleet.cluster.run_until("the working replica to lead", |_| heir.leads());
    write(&mut fleet, behind, NAMED, 1).unwrap();
}

#[test]
fn the_leader_stays_if_its_disk_pauses_or_all_disks_hang() {
    let mut fleet = start_with_small_buffers();
    let first = leader(&fleet, NAMED).unwrap();
    let node = replica(&fleet, first, NAMED);
    let term = node.local().header().raft_term;
    for (machines, seconds) in [(&[first][..], 2), (&[first], 2), (&[0, 1, 2], 6)] {
        machines.iter().for_each(|machine| fleet.cluster.machines[*machine].set_data_disk_hung(true));
        let writer = node.clone();
        let mut writes = fleet.cluster.spawn(first, |_| async move {
            let put = Put { key: "k".into(), value: incompressible(WRITE_BUFFER_BYTES).into(), ..Put::default() };
            for _ in 0..6 {
                writer.local().execute(Txn::of(Op::Put(put.clone()))).await.unwrap();
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
        fleet.run_for(Duration::from_secs(seconds));
        assert!(writes.try_recv().is_err(), "the writes should be waiting for the disk");
        machines.iter().for_each(|machine| fleet.cluster.machines[*machine].set_data_disk_hung(false));
        fleet.cluster.run_until("the writes", |_| !writes.is_empty());
        assert_eq!(node.local().header().raft_term, term, "{machines:?}");
    }
}
