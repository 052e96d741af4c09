//! How soon named keyspaces react.

use super::scripted::{put, start};
use super::settings;
use std::time::Duration;

#[test]
fn restarted_replicas_do_not_each_wait_for_a_silent_member() {
    const NAMES: [&str; 4] = ["a", "b", "c", "d"];
    let mut fleet = start("abc", 3, |_| {});
    for name in NAMES {
        fleet.create_keyspace(name, settings(3, ""));
        put(&mut fleet, name, "before");
    }
    // Long enough for the engines to have the memberships, so that the replicas know whom to ask.
    fleet.run_for(Duration::from_secs(3));
    fleet.cluster.set_isolated(2, true);
    [0, 1].into_iter().for_each(|machine| fleet.cluster.machines[machine].kill());
    fleet.boot(&[0, 1]);
    let began = fleet.cluster.now;
    fleet
        .cluster
        .run_until("all keyspaces", |cluster| NAMES.iter().all(|name| cluster.handles[0].replica(name).is_some()));
    // One election timeout for the silent member, half of one for autopilot's addresses, and an election.
    assert!(fleet.cluster.now - began < Duration::from_millis(3500), "it took {:?}", fleet.cluster.now - began);
}
