//! One member that is sick but alive gives up its leaderships and is named as unfit. Nothing moves if all are alike.

use crate::cluster::LINK_DELAY_MS;
use crate::network::{Link, LinkFault};
use crate::scenarios::fleet::Fleet;
use crate::scenarios::incompressible;
use crate::scenarios::keyspaces::{new_fleet, settings};
use quorate_core::{Op, Put, Txn};
use quorate_node::{DEFAULT_KEYSPACE, KeyspaceSettings, Node};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const NAMED: &str = "app";

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn put() -> Txn {
    Txn::of(Op::Put(Put { key: "k".into(), ..Put::default() }))
}

/// Voters in zones of their own, and the keyspace under test.
struct Ward {
    fleet: Fleet,
    keyspace: &'static str,
    /// The keyspace's first leader.
    first: usize,
    others: Vec<usize>,
}

#[derive(Default)]
struct Writes {
    succeeded: AtomicUsize,
    failed: AtomicUsize,
}

impl Ward {
    fn start(size: usize, keyspace: &'static str) -> Self {
        let mut fleet = new_fleet(&"abcde"[..size], size, 1);
        fleet.boot(&Vec::from_iter(0..size));
        fleet.wait_formed(size);
        if keyspace != DEFAULT_KEYSPACE {
            fleet.create_keyspace(keyspace, settings(size, ""));
            fleet.wait_healthy();
        }
        // Long enough to learn the usual round trips, and for a named keyspace to quiesce.
        fleet.run_for(seconds(8));
        let mut ward = Self { fleet, keyspace, first: 0, others: Vec::new() };
        ward.first = ward.leader().unwrap();
        ward.others = (0..size).filter(|machine| *machine != ward.first).collect();
        ward
    }

    fn replica(&self, machine: usize) -> Node {
        self.fleet.cluster.handles[machine].replica(self.keyspace).unwrap()
    }

    fn leader(&self) -> Option<usize> {
        let leaders = self.fleet.serving(self.keyspace).into_iter().filter(|(_, replica)| replica.leads());
        leaders.max_by_key(|(_, replica)| replica.local().header().raft_term).map(|(machine, _)| machine)
    }

    fn term(&self) -> u64 {
        self.replica(self.others[0]).local().header().raft_term.get()
    }

    fn impair(&self, machine: usize, fault: LinkFault) {
        let others = (0..self.fleet.cluster.machines.len()).filter(|other| *other != machine);
        others.for_each(|other| self.fleet.cluster.network.impair(machine, other, fault));
    }

    fn repair(&self, machine: usize) {
        let healthy = Link::with_delay((LINK_DELAY_MS, LINK_DELAY_MS));
        let machines = 0..self.fleet.cluster.machines.len();
        machines.for_each(|other| self.fleet.cluster.network.repair(machine, other, &healthy));
    }

    /// Starts five writes a second on a member, each larger than a packet.
    fn keep_writing(&self, machine: usize) -> Arc<Writes> {
        let writes = Arc::<Writes>::default();
        let counts = writes.clone();
        let name = self.keyspace;
        drop(self.fleet.cluster.spawn(machine, move |node| async move {
            let keyspace = node.open_keyspace(name).await.unwrap();
            loop {
                let keyspace = keyspace.clone();
                let counts = counts.clone();
                tokio::spawn(async move {
                    let outcome = keyspace.put("k", incompressible(2000)).await;
                    let count = if outcome.is_ok() { &counts.succeeded } else { &counts.failed };
                    count.fetch_add(1, Ordering::Relaxed);
                });
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }));
        writes
    }

    #[track_caller]
    fn assert_replaced_within(&mut self, limit: Duration) {
        let deadline = self.fleet.cluster.now + limit;
        while self.leader().is_none_or(|leader| leader == self.first) {
            assert!(self.fleet.cluster.now < deadline, "{} has no new leader after {limit:?}", self.keyspace);
            self.fleet.cluster.run_for(Duration::from_millis(20));
        }
    }

    /// Each member that calls itself unfit, with the reason.
    fn unfit(&mut self) -> Vec<(usize, String)> {
        let machines = 0..self.fleet.cluster.machines.len();
        let reason = |machine| {
            let reason = self.fleet.cluster.call(machine, |node| async move {
                let health = node.cluster_health().await.unwrap();
                let own = health.into_iter().find(|member| member.id == node.member_id()).unwrap();
                own.state.unwrap().errors.iter().find_map(|error| Some(error.strip_prefix("unfit: ")?.to_owned()))
            });
            Some((machine, reason?))
        };
        machines.filter_map(reason).collect()
    }

    #[track_caller]
    fn assert_only_unfit(&mut self, machine: usize, reason: &str) {
        let unfit = self.unfit();
        assert!(matches!(&unfit[..], [(found, text)] if *found == machine && text.contains(reason)), "{unfit:?}");
    }

    #[track_caller]
    fn assert_nothing_moves(&mut self, length: Duration) {
        let term = self.term();
        self.fleet.run_for(length);
        assert_eq!((self.term(), self.unfit()), (term, Vec::new()));
    }
}

#[test]
fn a_leader_whose_path_drops_large_packets_is_replaced_within_five_seconds() {
    for (size, keyspace) in [(3, DEFAULT_KEYSPACE), (3, NAMED), (5, DEFAULT_KEYSPACE)] {
        let mut ward = Ward::start(size, keyspace);
        ward.impair(ward.first, LinkFault::DropsLargePackets);
        ward.keep_writing(ward.first);
        let writes = ward.keep_writing(ward.others[0]);
        ward.assert_replaced_within(seconds(5));
        ward.fleet.run_for(seconds(3));
        assert!(writes.succeeded.load(Ordering::Relaxed) > 10);
        ward.assert_only_unfit(ward.first, "drops large packets");

        ward.repair(ward.first);
        ward.assert_nothing_moves(seconds(8));
    }
}

#[test]
fn a_leader_with_slow_or_blocked_links_hands_over() {
    for (fault, limit, reason) in [
        (LinkFault::Lossy, 15, "loses packets"),
        (LinkFault::Distant, 15, "much slower"),
        (LinkFault::BlockedPort, 6, "lacks a connection"),
    ] {
        let mut ward = Ward::start(3, DEFAULT_KEYSPACE);
        ward.keep_writing(ward.others[0]);
        ward.impair(ward.first, fault);
        ward.assert_replaced_within(seconds(limit));
        ward.fleet.run_for(seconds(8));
        ward.assert_only_unfit(ward.first, reason);
    }
}

#[test]
fn a_sick_follower_is_named_and_the_leader_stays() {
    for (fault, reason) in [(LinkFault::DropsLargePackets, "large packets"), (LinkFault::BlockedPort, "connection")] {
        let mut ward = Ward::start(3, DEFAULT_KEYSPACE);
        let term = ward.term();
        let sick = ward.others[1];
        ward.keep_writing(ward.first);
        ward.impair(sick, fault);
        ward.fleet.run_for(seconds(7));
        ward.assert_only_unfit(sick, reason);
        assert_eq!(ward.term(), term);
    }
}

#[test]
fn a_leader_with_slow_fsyncs_forwards_and_then_hands_over_without_a_failed_write() {
    for keyspace in [DEFAULT_KEYSPACE, NAMED] {
        let mut ward = Ward::start(3, keyspace);
        let writes = [ward.first, ward.others[0]].map(|machine| ward.keep_writing(machine));
        ward.fleet.cluster.machines[ward.first].set_sync_ms((3000, 3000));
        ward.fleet.run_for(Duration::from_millis(2750));
        ward.assert_only_unfit(ward.first, "WAL disk");
        assert_eq!(ward.leader(), Some(ward.first), "it forwards first");
        ward.assert_replaced_within(seconds(2));
        ward.fleet.run_for(seconds(10));
        assert_eq!(writes.map(|writes| writes.failed.load(Ordering::Relaxed)), [0, 0], "{keyspace}");
    }
}

#[test]
fn a_killed_leader_is_replaced_without_an_election_timeout() {
    for (size, keyspace) in [(3, DEFAULT_KEYSPACE), (3, NAMED), (5, DEFAULT_KEYSPACE)] {
        let mut ward = Ward::start(size, keyspace);
        let term = ward.term();
        ward.fleet.cluster.machines[ward.first].kill();
        ward.assert_replaced_within(Duration::from_millis(300));
        assert_eq!(ward.term(), term + 1, "only one voter campaigns");
    }
}

#[test]
fn a_leader_that_only_seems_to_be_killed_serves_no_stale_read() {
    for keyspace in [DEFAULT_KEYSPACE, NAMED] {
        let mut ward = Ward::start(3, keyspace);
        let [former, other] = [ward.first, ward.others[0]].map(|machine| ward.replica(machine));
        ward.impair(ward.first, LinkFault::RefusedPort);
        // It must not learn of the election.
        ward.others.iter().for_each(|to| ward.fleet.cluster.network.impair(*to, ward.first, LinkFault::BlockedPort));
        ward.assert_replaced_within(Duration::from_millis(300));
        ward.fleet.cluster.call(ward.others[0], |_| async move { other.local().execute(put()).await }).unwrap();
        assert!(former.leads());
        let read = ward.fleet.cluster.call(ward.first, |_| async move { former.local().catch_up().await });
        assert!(read.is_err(), "{keyspace}");
    }
}

#[test]
fn a_slow_name_server_is_not_taken_for_lost_packets() {
    let mut ward = Ward::start(3, DEFAULT_KEYSPACE);
    let network = ward.fleet.cluster.network.clone();
    for (from, to) in (0..3).flat_map(|from| (0..3).map(move |to| (from, to))) {
        network.set_link(from, to, |link| link.set_up = seconds(8));
    }
    network.impair(ward.first, ward.others[0], LinkFault::DropsLargePackets);
    ward.keep_writing(ward.first);
    let term = ward.term();
    ward.fleet.run_for(seconds(10));
    assert_eq!(ward.term(), term);
    assert!(ward.unfit().iter().all(|(machine, _)| *machine != ward.first));
}

#[test]
fn a_disk_that_is_slow_again_and_again_causes_one_handover() {
    let mut ward = Ward::start(3, DEFAULT_KEYSPACE);
    let term = ward.term();
    let writes = ward.keep_writing(ward.others[0]);
    for sync_ms in [500, 1, 500, 1, 500, 1] {
        ward.fleet.cluster.machines[ward.first].set_sync_ms((sync_ms, sync_ms));
        ward.fleet.run_for(seconds(6));
    }
    assert_eq!((ward.term(), writes.failed.load(Ordering::Relaxed)), (term + 1, 0));
}

#[test]
fn reset_connections_cause_no_election() {
    let mut ward = Ward::start(3, DEFAULT_KEYSPACE);
    ward.others.iter().for_each(|other| ward.fleet.cluster.network.reset(ward.first, *other));
    ward.assert_nothing_moves(seconds(3));
}

#[test]
fn nothing_moves_if_all_members_are_slow() {
    let mut ward = Ward::start(3, DEFAULT_KEYSPACE);
    ward.keep_writing(ward.first);
    ward.fleet.cluster.machines.iter().for_each(|machine| machine.set_sync_ms((200, 400)));
    (0..3).for_each(|machine| ward.impair(machine, LinkFault::Distant));
    ward.assert_nothing_moves(seconds(20));
}

#[test]
fn a_leader_stays_in_the_distant_zone_that_the_operator_chose() {
    let mut ward = Ward::start(3, DEFAULT_KEYSPACE);
    let mut wanted = KeyspaceSettings::default();
    wanted.leader_zone = ward.fleet.cluster.machines[ward.first].options.zone.clone();
    ward.fleet.update_keyspace(DEFAULT_KEYSPACE, wanted);
    ward.keep_writing(ward.first);
    ward.impair(ward.first, LinkFault::Distant);
    ward.assert_nothing_moves(seconds(20));
}

#[test]
fn a_slow_member_keeps_its_idle_keyspaces() {
    let mut ward = Ward::start(3, NAMED);
    let term = ward.term();
    ward.impair(ward.first, LinkFault::Distant);
    ward.fleet.run_for(seconds(12));
    ward.assert_only_unfit(ward.first, "much slower");
    assert_eq!(ward.term(), term);
    ward.keep_writing(ward.others[0]);
    ward.assert_replaced_within(seconds(3));
}

#[test]
fn slow_links_that_follow_the_leader_move_it_at_most_once_to_each_voter() {
    let mut ward = Ward::start(3, DEFAULT_KEYSPACE);
    let term = ward.term();
    for _ in 0..4 {
        let leader = ward.leader().unwrap();
        ward.impair(leader, LinkFault::Distant);
        ward.fleet.run_for(seconds(12));
        ward.repair(leader);
        ward.fleet.run_for(seconds(8));
    }
    assert_eq!(ward.term(), term + 2);
}

mod nightly {
    use super::*;

    const KEYSPACES: usize = 24;

    #[test]
    fn a_sick_member_gives_up_all_of_many_keyspaces() {
        let mut ward = Ward::start(3, DEFAULT_KEYSPACE);
        let names: Vec<_> = (0..KEYSPACES).map(|number| format!("k{number}")).collect();
        for name in &names {
            ward.fleet.create_keyspace(name, settings(3, ""));
        }
        ward.fleet.wait_healthy();
        let count_led = |ward: &Ward, machines: &[usize]| {
            let leads = |machine: usize, name: &str| {
                ward.fleet.cluster.handles[machine].replica(name).is_some_and(|it| it.leads())
            };
            names.iter().filter(|name| machines.iter().any(|machine| leads(*machine, name.as_str()))).count()
        };
        assert!(count_led(&ward, &ward.others) < KEYSPACES);
        ward.impair(ward.first, LinkFault::BlockedPort);
        ward.fleet.run_for(seconds(8));
        assert_eq!(count_led(&ward, &ward.others), KEYSPACES);

        ward.repair(ward.first);
        ward.fleet.run_for(seconds(6));
        ward.fleet.cluster.machines[ward.others[0]].kill();
        ward.fleet.cluster.run_for(Duration::from_millis(800));
        assert_eq!(count_led(&ward, &[ward.first, ward.others[1]]), KEYSPACES, "without an election timeout");
    }
}
