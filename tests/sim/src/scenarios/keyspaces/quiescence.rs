//! Named keyspaces rely on their members' pulses, and still notice every failure as soon as they would with heartbeats.

use super::scripted::{assert_value, holders, put, start};
use super::settings;
use crate::cluster::LINK_DELAY_MS;
use crate::scenarios::fleet::Fleet;
use quorate_node::Node;
use std::time::Duration;

const NAME: &str = "idle";

const ROUND_TRIP: Duration = Duration::from_millis(2 * LINK_DELAY_MS);

/// A keyspace that has quiesced on three machines.
struct Idle {
    fleet: Fleet,
    leader: usize,
    followers: [usize; 2],
    election: Duration,
}

impl Idle {
    fn start() -> Self {
        let mut fleet = start("abc", 3, |_| {});
        fleet.create_keyspace(NAME, settings(3, ""));
        fleet.wait_healthy();
        put(&mut fleet, NAME, "first");
        let election = fleet.cluster.machines[0].config_mut().election_timeout;
        let mut idle = Self { fleet, leader: 0, followers: [1, 2], election };
        idle.quiesce();
        idle
    }

    #[track_caller]
    fn quiesce(&mut self) {
        self.fleet.run_for(self.election * 8);
        assert_eq!([0, 1, 2].map(|machine| self.metric(machine, "is_quiescent")), [1; 3]);
        self.leader = (0..3).find(|machine| self.replica(*machine).leads()).unwrap();
        self.followers = [(self.leader + 1) % 3, (self.leader + 2) % 3];
    }

    fn replica(&self, machine: usize) -> Node {
        let replicas = self.fleet.cluster.handles[machine].node().unwrap().local_replicas();
        replicas.into_iter().map(|(_, replica)| replica).find(|replica| replica.keyspace_name() == NAME).unwrap()
    }

    fn metric(&mut self, machine: usize, name: &str) -> u64 {
        let series = format!("quorate_keyspace_{name}{{keyspace=\"{NAME}\"}} ");
        // Only the machine's own runtime has its clock.
        let text = self.fleet.cluster.call(machine, |node| async move { node.metrics_text() });
        text.lines().find_map(|line| line.strip_prefix(&series)).unwrap().parse().unwrap()
    }

    fn term(&self) -> u64 {
        self.replica(self.leader).local().header().raft_term.get()
    }

    fn block(&self, from: usize, to: usize) {
        self.fleet.cluster.network.set_link(from, to, |link| link.blocked = true);
    }

    fn a_follower_leads(&self) -> bool {
        self.followers.iter().any(|machine| self.replica(*machine).leads())
    }
}

#[test]
fn a_quiescent_keyspace_stays_healthy_and_serves_at_once_under_the_same_leader() {
    let mut idle = Idle::start();
    let term = idle.term();
    idle.fleet.run_for(Duration::from_secs(12));
    idle.fleet.check_healthy().unwrap();
    // A backup reads every keyspace every few seconds, so a read must not wake it.
    for (request, stays_quiescent) in [put, assert_value].into_iter().zip([0, 1]) {
        idle.quiesce();
        let began = idle.fleet.cluster.now;
        request(&mut idle.fleet, NAME, "second");
        let took = idle.fleet.cluster.now - began;
        // To the leader, its heartbeats, and its quorum.
        assert!(took < ROUND_TRIP * 7 / 2, "{took:?} of simulated time");
        assert_eq!(idle.metric(idle.leader, "is_quiescent"), stays_quiescent);
    }
    assert_eq!(idle.term(), term);
}

#[test]
fn a_quiescent_leader_serves_no_read_without_its_quorum() {
    let mut idle = Idle::start();
    idle.fleet.cluster.partition(&[idle.leader]);
    let keyspace = idle.replica(idle.leader).keyspace();
    assert!(idle.fleet.cluster.call(idle.leader, |_| async move { keyspace.get("k").await }).is_err());
}

#[test]
fn a_dead_leader_is_replaced_without_any_request() {
    let mut idle = Idle::start();
    idle.fleet.cluster.machines[idle.leader].kill();
    idle.fleet.run_for(idle.election * 3 / 2);
    assert!(idle.a_follower_leads());
    assert_value(&mut idle.fleet, NAME, "first");
}

#[test]
fn a_leader_that_can_send_but_not_receive_is_replaced_and_reports_no_quorum() {
    let mut idle = Idle::start();
    idle.followers.into_iter().for_each(|follower| idle.block(follower, idle.leader));
    idle.fleet.run_for(idle.election * 11 / 10);
    assert_eq!(idle.metric(idle.leader, "has_leader"), 0);
    idle.fleet.run_for(idle.election);
    assert!(idle.replica(idle.followers[0]).local().header().raft_term.get() > idle.term(), "no election has begun");
    // The vote can split, with or without quiescence.
    idle.fleet.run_for(idle.election * 2);
    assert!(idle.a_follower_leads());
}

#[test]
fn a_follower_that_loses_its_link_to_the_leader_does_not_depose_it() {
    let mut idle = Idle::start();
    let term = idle.term();
    idle.block(idle.leader, idle.followers[0]);
    idle.fleet.run_for(idle.election * 3);
    assert_eq!(idle.followers.map(|machine| idle.metric(machine, "has_leader")), [0, 1]);
    assert_eq!(idle.term(), term);
}

#[test]
fn a_follower_that_restarts_between_two_pulses_serves_again() {
    let mut idle = Idle::start();
    let term = idle.term();
    idle.fleet.cluster.machines[idle.followers[0]].kill();
    idle.fleet.boot(&[idle.followers[0]]);
    idle.fleet.wait_healthy();
    idle.quiesce();
    assert_eq!(idle.term(), term);
}

#[test]
fn members_that_rarely_run_elect_nobody() {
    let mut idle = Idle::start();
    let term = idle.term();
    put(&mut idle.fleet, NAME, "awake");
    for _ in 0..10 {
        let cluster = &mut idle.fleet.cluster;
        cluster.machines.iter_mut().for_each(|machine| machine.pause(cluster.now, idle.election * 2));
        cluster.run_for(idle.election * 21 / 10);
    }
    put(&mut idle.fleet, NAME, "second");
    assert_eq!(idle.term(), term);
}

#[test]
fn a_keyspace_quiesces_while_a_member_is_down_and_that_catches_up_when_it_returns() {
    let mut idle = Idle::start();
    let term = idle.term();
    let [down, up] = idle.followers;
    idle.fleet.cluster.machines[down].kill();
    put(&mut idle.fleet, NAME, "second");
    idle.fleet.cluster.run_for(idle.election * 6);
    assert_eq!([idle.leader, up].map(|machine| idle.metric(machine, "is_quiescent")), [1; 2]);
    idle.fleet.boot(&[down]);
    idle.fleet.wait_healthy();
    assert_eq!(idle.replica(down).local().header().revision, idle.replica(up).local().header().revision);
    assert_eq!(idle.term(), term);
}

#[test]
fn a_keyspace_in_recent_use_takes_a_write_in_one_round_trip() {
    let mut idle = Idle::start();
    let leader = idle.replica(idle.leader);
    let mut timed_put = || {
        idle.fleet.run_for(idle.election * 2);
        let keyspace = leader.keyspace();
        let began = idle.fleet.cluster.now;
        idle.fleet.cluster.call(idle.leader, |_| async move { keyspace.put("k", "v").await }).unwrap();
        idle.fleet.cluster.now - began
    };
    let with_renewal = timed_put();
    for _ in 0..3 {
        let took = timed_put();
        assert!(took + ROUND_TRIP / 2 < with_renewal, "{took:?} against {with_renewal:?}");
    }
}

#[test]
fn a_new_keyspace_is_healthy_without_waiting_for_a_timer() {
    const HEARTBEAT: Duration = Duration::from_secs(1);
    let mut fleet = start("abc", 3, |config| {
        config.heartbeat_interval = HEARTBEAT;
        config.election_timeout = HEARTBEAT * 5;
    });
    fleet.create_keyspace("first", settings(3, ""));
    let began = fleet.cluster.now;
    let create = |node: Node| async move { node.create_keyspace("new", settings(3, ""), None).await };
    assert_eq!(fleet.cluster.call(0, create).unwrap().state, "healthy");
    let took = fleet.cluster.now - began;
    assert!(took < HEARTBEAT, "{took:?} of simulated time");
}

#[test]
fn leadership_moves_without_waiting_for_an_election_timeout() {
    let mut idle = Idle::start();
    let leader = idle.replica(idle.leader);
    let transferee = idle.replica(idle.followers[0]).member_id();
    let began = idle.fleet.cluster.now;
    idle.fleet.cluster.call(idle.leader, move |_| async move { leader.move_leader(transferee).await }).unwrap();
    assert!(idle.fleet.cluster.now - began < idle.election / 5);
}

mod nightly {
    use super::*;

    #[test]
    fn more_keyspaces_than_may_campaign_at_once_all_elect_a_leader() {
        const KEYSPACES: usize = 80;
        let mut fleet = start("abc", 3, |_| {});
        (0..KEYSPACES).for_each(|number| fleet.create_keyspace(&format!("k{number}"), settings(3, "")));
        fleet.wait_healthy();
        // Without a quorum, their attempts fail and they back off.
        fleet.cluster.partition(&[0]);
        fleet.cluster.machines[1].kill();
        fleet.cluster.run_for(Duration::from_secs(5));
        fleet.boot(&[1]);
        fleet.cluster.run_for(Duration::from_secs(12));
        let replicas =
            [1, 2].into_iter().flat_map(|machine| fleet.cluster.handles[machine].node().unwrap().local_replicas());
        let leaders = replicas.filter(|(id, replica)| *id != 0 && replica.leads());
        assert_eq!(leaders.count(), KEYSPACES);
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_resting_reconciler_acts_at_once_on_a_change_to_the_catalog() {
        let mut fleet = start("abc", 3, |_| {});
        // Enough for the reconciler to skip four rounds out of five.
        (0..40).for_each(|number| fleet.create_keyspace(&format!("k{number}"), settings(1, "")));
        fleet.wait_healthy();
        for replicas in [2, 3] {
            fleet.run_for(Duration::from_secs(6 + replicas as u64));
            let update = move |node: Node| async move { node.update_keyspace("k0", settings(replicas, "")).await };
            fleet.cluster.call(0, update).unwrap();
            fleet.run_for(Duration::from_millis(1500));
            assert_eq!(holders(&fleet, "k0").len(), replicas);
        }
    }
}
