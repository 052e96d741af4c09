//! Networks on which connections are slow to open, or open in only one direction.

use super::scripted::{assert_value, put, start};
use super::{new_fleet, settings};
use std::time::Duration;

#[test]
fn a_cluster_forms_and_heals_although_connections_take_several_election_timeouts() {
    let mut fleet = new_fleet("abc", 3, 1);
    for from in 0..3 {
        (0..3).for_each(|to| fleet.cluster.network.set_link(from, to, |link| link.set_up = Duration::from_secs(3)));
    }
    fleet.boot(&[0, 1, 2]);
    fleet.wait_voters(&[0, 1, 2]);
    fleet.run_for(Duration::from_secs(10));
    fleet.create_keyspace("orders", settings(3, ""));
    fleet.wait_healthy();
    put(&mut fleet, "orders", "kept");
    fleet.cluster.machines[0].kill();
    fleet.boot(&[0]);
    fleet.wait_healthy();
    assert_value(&mut fleet, "orders", "kept");
}

mod slow {
    use super::*;

    #[test]
    fn a_leader_hands_over_once_a_majority_cannot_dial_it() {
        for keyspace in ["default", "orders"] {
            let mut fleet = start("abc", 3, |_| {});
            fleet.create_keyspace("orders", settings(3, ""));
            fleet.wait_healthy();
            fleet.run_for(Duration::from_secs(10));
            let replicas = fleet.serving(keyspace);
            let (leader, leading) = replicas.iter().find(|(_, replica)| replica.leads()).unwrap();
            let followers = replicas.iter().filter(|(machine, _)| machine != leader);
            for (follower, _) in followers.clone() {
                assert!(leading.leads(), "one follower alone must not depose the leader of {keyspace}");
                fleet.cluster.network.set_link(*follower, *leader, |link| link.set_up = Duration::from_hours(1));
                fleet.cluster.network.reset(*follower, *leader);
                fleet.run_for(Duration::from_secs(12));
            }
            for (follower, replica) in followers.cloned() {
                fleet.cluster.call(follower, |_| async move { replica.keyspace().put("k", "v").await }).unwrap();
            }
        }
    }
}
