//! Autopilot under partitions, crashes, lost disks and stale DNS.

use super::fleet::{Fleet, LONG};
use crate::cluster::{DEAD_MEMBER_TIMEOUT, address};
use crate::random::Random;
use futures::FutureExt;
use std::collections::BTreeSet;

#[test]
fn a_partition_of_six_candidates_delays_the_one_cluster() {
    let mut fleet = Fleet::new("aabbcc", 3, 1);
    fleet.cluster.partition(&[0, 2, 4]);
    fleet.boot(&[0, 1, 2, 3, 4, 5]);
    fleet.run_for(LONG);
    assert_eq!(fleet.cluster_id, None);
    fleet.cluster.partition(&[]);
    fleet.wait_converged(3);
    let zones: BTreeSet<_> = fleet.membership().unwrap()[0].iter().flatten().map(|machine| machine / 2).collect();
    assert_eq!(zones.len(), 3);
}

#[test]
fn a_candidate_stops_if_it_cannot_store_what_a_member_announces() {
    let mut fleet = Fleet::formed("abcd");
    fleet.set_dns(&[3], &[3]);
    fleet.boot(&[3]);
    fleet.run_for(DEAD_MEMBER_TIMEOUT);
    let disk = &fleet.cluster.machines[3].disk;
    disk.fail_sync_at(disk.syncs());
    fleet.set_dns(&[0, 1, 2], &[0, 1, 2, 3]);
    fleet
        .cluster
        .run_until("the candidate stops", |it| it.failures()[3].as_ref().is_some_and(|it| it.contains("CANDIDATE")));
}

#[test]
fn empty_members_never_replace_a_cluster_that_lost_quorum() {
    // The survivor is down but still in DNS, or running but no longer in DNS.
    for survivor_runs in [false, true] {
        let mut fleet = Fleet::formed("abcd");
        fleet.cluster.machines[0].wipe();
        fleet.cluster.machines[1].wipe();
        if survivor_runs {
            fleet.set_dns(&[0, 1, 2, 3], &[0, 1, 3]);
        } else {
            fleet.cluster.machines[2].kill();
        }
        fleet.boot(&[0, 1, 3]);
        fleet.run_for(LONG);
        assert!(fleet.nodes().iter().all(|(machine, _)| *machine == 2));
        if survivor_runs {
            // They remember it across a restart, after the survivor has gone too.
            [0, 1, 2, 3].into_iter().for_each(|machine| fleet.cluster.machines[machine].power_cut(1));
            fleet.boot(&[0, 1, 3]);
            fleet.run_for(LONG);
            assert!(fleet.nodes().is_empty());
        }
    }
}

#[test]
fn a_dead_voter_stays_until_a_replacement_is_ready() {
    let mut fleet = Fleet::formed("abcc");
    fleet.cluster.machines[2].kill();
    fleet.run_for(LONG);
    assert_eq!(fleet.membership(), Some([vec![None, Some(0), Some(1)], vec![]]));
    fleet.boot(&[3]);
    fleet.wait_voters(&[0, 1, 3]);
    fleet.assert_no_write_lost();
}

#[test]
fn no_voter_is_removed_without_a_quorum() {
    let mut fleet = Fleet::formed("abcc");
    fleet.boot(&[3]);
    fleet.wait_converged(3);
    fleet.run_for(DEAD_MEMBER_TIMEOUT);
    let leader = fleet.leader().unwrap().0;
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let ids = |fleet: &Fleet| fleet.nodes().iter().map(|(_, node)| node.member_id()).collect::<Vec<_>>();
    let before = ids(&fleet);
    followers.iter().for_each(|machine| fleet.cluster.machines[*machine].kill());
    fleet.run_for(LONG);
    fleet.boot(&followers);
    fleet.run_for(LONG);
    assert_eq!(ids(&fleet), before);
    fleet.wait_voters(&[0, 1, 2]);
}

#[test]
fn a_vote_moves_to_a_new_zone() {
    let mut fleet = Fleet::formed("aabc");
    fleet.boot(&[3]);
    fleet.wait("the swap", |voters, learners| {
        matches!((voters, learners), ([Some(0 | 1), Some(2), Some(3)], [Some(0 | 1)]))
    });
    fleet.assert_no_write_lost();
}

#[test]
fn a_member_keeps_its_identity_at_a_new_address() {
    let mut fleet = Fleet::formed("abc");
    let id = fleet.nodes()[2].1.member_id();
    fleet.cluster.machines[2].kill();
    fleet.cluster.set_address(2, address(9));
    fleet.boot(&[2]);
    fleet.cluster.wait_ready(2);
    assert_eq!(fleet.nodes()[2].1.member_id(), id);
}

#[test]
fn a_move_during_an_outage_is_recorded_although_the_new_leader_reaches_the_member() {
    let mut fleet = Fleet::formed("abc");
    let id = fleet.nodes()[2].1.member_id();
    fleet.cluster.machines[2].kill();
    fleet.run_for(DEAD_MEMBER_TIMEOUT);
    // Machine 2 misses this write, so it cannot win the election and record its own move.
    fleet.write();
    [0, 1].into_iter().for_each(|machine| fleet.cluster.machines[machine].kill());
    fleet.cluster.set_address(2, address(9));
    fleet.boot(&[0, 2]);
    fleet.run_for(LONG);
    let members = fleet.leader().unwrap().1.members(false).now_or_never().unwrap().unwrap().body;
    let moved = members.iter().find(|member| member.id == id).unwrap();
    assert_eq!(moved.peer_urls, [format!("http://{}", address(9))]);
}

mod nightly {
    use super::*;

    /// Runs seeds 1 to `QUORATE_SIM_SEEDS`, or only seed 1.
    #[test]
    fn random_faults_leave_one_cluster_with_every_write() {
        let seeds = std::env::var("QUORATE_SIM_SEEDS").map_or(1, |count| count.parse().unwrap());
        for seed in 1..=seeds {
            println!("seed {seed}");
            run(seed);
        }
    }

    fn run(seed: u64) {
        let mut random = Random::new(seed).fork("autopilot");
        let size = *random.pick(&[1, 3, 3, 5]);
        let machines = (size + random.between(1, 4) as usize).min(7);
        let mut fleet = Fleet::new(&"abcabca"[..machines], size, seed);
        for _ in 0..random.between(5, 25) {
            inject_fault(&mut fleet, &mut random);
        }
        heal(&mut fleet, size);
        for _ in 0..2 {
            // Losing one disk is survivable only once the data is replicated.
            if size > 1 {
                fleet.cluster.machines[random.below(machines as u64) as usize].wipe();
            }
            for _ in 0..8 {
                inject_fault(&mut fleet, &mut random);
            }
            heal(&mut fleet, size);
        }
        fleet.assert_no_write_lost();
    }

    fn inject_fault(fleet: &mut Fleet, random: &mut Random) {
        let count = fleet.cluster.machines.len();
        let machine = random.below(count as u64) as usize;
        let subset: Vec<_> = (0..count).filter(|_| random.chance(500)).collect();
        match random.below(8) {
            0 => fleet.cluster.partition(&subset),
            1 => fleet.cluster.partition(&[]),
            // Stale DNS. No protocol can connect views that have nothing in common, so machine 0 is in all of them.
            2 => (0..count).for_each(|viewer| {
                fleet.set_dns(
                    &[viewer],
                    &(0..count).filter(|other| *other == 0 || random.chance(400)).collect::<Vec<_>>(),
                );
            }),
            3 => fleet.cluster.machines[machine].kill(),
            4 => fleet.cluster.machines[machine].power_cut(random.number()),
            _ => fleet.boot_stopped(&subset),
        }
        fleet.write();
        fleet.run_for(random.millis(100, 5000));
    }

    fn heal(fleet: &mut Fleet, size: usize) {
        let all: Vec<_> = (0..fleet.cluster.machines.len()).collect();
        fleet.cluster.partition(&[]);
        fleet.set_dns(&all, &all);
        fleet.boot_stopped(&all);
        fleet.wait_converged(size);
        fleet.run_for(DEAD_MEMBER_TIMEOUT);
        fleet.wait_converged(size);
        fleet.write();
    }
}
