//! A seeded simulation of keyspaces that are created, moved and deleted under faults, while clients use them.
//!
//! Each seed runs in its own process, as [`determinism`] requires: the test starts itself with `QUORATE_SIM_SEED` set.

use super::failure_log::FailureLog;
use super::operator::{KEYSPACES, Operator, assert_residency};
use super::workload::Workload;
use super::{is_allowed, new_fleet, settings};
use crate::determinism;
use crate::random::Random;
use crate::scenarios::fleet::Fleet;
use quorate_node::{DEFAULT_KEYSPACE, KeyspaceStatus};
use std::process::Command;
use std::time::Duration;

const STEP: Duration = Duration::from_millis(10);

/// Longer than the controller waits before it rebalances.
const STABLE: Duration = Duration::from_secs(5);

/// Runs seeds 1 to `QUORATE_SIM_SEEDS`, or only `QUORATE_SIM_SEED` in this process.
#[test]
fn keyspaces_survive_random_faults() {
    if let Ok(seed) = std::env::var("QUORATE_SIM_SEED") {
        return run_in_this_process(seed.parse().unwrap());
    }
    for seed in 1..=std::env::var("QUORATE_SIM_SEEDS").map_or(1, |count| count.parse().unwrap()) {
        println!("{}", run_in_child(seed));
    }
}

mod slow {
    #[test]
    fn a_seed_always_gives_the_same_run() {
        assert_eq!(super::run_in_child(2), super::run_in_child(2));
    }
}

/// Returns the summary of the run, which includes a hash of all network traffic.
fn run_in_child(seed: u64) -> String {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["keyspaces_survive_random_faults", "--nocapture", "--test-threads=1"]);
    let output = child.env("QUORATE_SIM_SEED", seed.to_string()).output().unwrap();
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}{stderr}\nreplay with QUORATE_SIM_SEED={seed}");
    stdout.lines().find(|line| line.starts_with("seed ")).unwrap().to_owned()
}

fn run_in_this_process(seed: u64) {
    let failures = FailureLog::install();
    // Tokio would contain a panic in one of a node's tasks.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
    // The test harness has already seeded this thread's hash maps.
    let simulation = std::thread::spawn(move || {
        determinism::seed_process(seed);
        Simulation::new(seed, failures).run(seed);
    });
    simulation.join().unwrap();
}

struct Simulation {
    fleet: Fleet,
    workload: Workload,
    operator: Operator,
    failures: FailureLog,
    random: Random,
    /// The machines that have not died for good.
    alive: Vec<usize>,
}

impl Simulation {
    fn new(seed: u64, failures: FailureLog) -> Self {
        let mut random = Random::new(seed).fork("keyspaces");
        let zones = *random.pick(&["aabc", "aabbc", "aabcc"]);
        let mut fleet = new_fleet(zones, 3, seed);
        // With a short log, new replicas need a snapshot.
        let (keep_bytes, flush_ms) = (*random.pick(&[1 << 10, 64 << 20]), *random.pick(&[500, 5000]));
        for machine in &mut fleet.cluster.machines {
            machine.set_sync_ms((0, *random.pick(&[0, 5, 30])));
            let config = machine.config_mut();
            (config.wal_segment_bytes, config.wal_keep_bytes) = (8 << 10, keep_bytes);
            config.flush_interval = Duration::from_millis(flush_ms);
        }
        let names = KEYSPACES.iter().map(|(name, _)| *name).chain([DEFAULT_KEYSPACE]);
        let (workload, operator) = (Workload::new(names, random.fork("clients")), Operator::new(random.fork("admin")));
        Self { fleet, workload, operator, failures, random, alive: (0..zones.len()).collect() }
    }

    fn run(mut self, seed: u64) {
        self.fleet.boot(&self.alive);
        self.fleet.wait_formed(3);
        for (name, zones) in KEYSPACES {
            let settings = self.operator.random_settings(&self.fleet, zones);
            self.fleet.create_keyspace(name, settings);
        }
        self.inject_faults();
        let mut remaining = self.heal();
        if self.random.chance(500) {
            self.lose_member(&remaining);
            self.inject_faults();
            remaining = self.heal();
        }
        self.assert_no_replica_failed();
        self.operator.verify(&remaining, &self.workload);
        let writes = self.workload.verify();
        assert!(writes >= 10, "only {writes} writes were acknowledged");
        let (now, hash) = (self.fleet.cluster.now, self.fleet.cluster.network.wire_hash());
        println!("seed {seed}: {writes} writes in {now:?}, trace {hash:016x}");
    }

    fn step(&mut self, has_load: bool) {
        self.fleet.cluster.run_for(STEP);
        self.assert_no_replica_failed();
        for machine in self.fleet.cluster.machines.iter_mut().filter(|machine| machine.disk.is_off()) {
            println!("{:?} m{} lost power", self.fleet.cluster.now, machine.index);
            machine.power_cut(self.random.number());
        }
        self.fleet.supervise();
        self.workload.step(&self.fleet, has_load);
        self.operator.step(&self.fleet);
    }

    /// Only a disk that has just lost power may cause a failure.
    fn assert_no_replica_failed(&self) {
        let failures = self.failures.take();
        let is_expected = self.fleet.cluster.machines.iter().any(|machine| machine.disk.is_off());
        assert!(failures.is_empty() || is_expected, "{failures:#?}");
    }

    fn run_under_load(&mut self, length: Duration) {
        let end = self.fleet.cluster.now + length;
        while self.fleet.cluster.now < end {
            self.step(true);
        }
        assert_residency(&self.fleet);
    }

    fn inject_faults(&mut self) {
        for _ in 0..self.random.between(8, 24) {
            if self.random.chance(900) {
                self.operator.send(&self.fleet, &self.workload);
            }
            // Long enough for a move to reach any of its steps.
            let delay = self.random.millis(0, 1500);
            self.run_under_load(delay);
            self.inject_fault();
            let delay = self.random.millis(0, 1000);
            self.run_under_load(delay);
        }
    }

    fn inject_fault(&mut self) {
        let (fleet, random) = (&mut self.fleet, &mut self.random);
        let index = *random.pick(&self.alive);
        let side: Vec<_> = self.alive.iter().copied().filter(|_| random.chance(350)).collect();
        let machine = &mut fleet.cluster.machines[index];
        let fault = match random.below(18) {
            0 => {
                machine.kill();
                format!("kill m{index}")
            }
            1 => {
                machine.power_cut(random.number());
                format!("cut the power of m{index}")
            }
            2 | 3 => {
                machine.disk.cut_power_at(machine.disk.operations() + random.below(60));
                format!("cut the power of m{index} during a disk operation")
            }
            4 => {
                side.iter().for_each(|index| fleet.cluster.machines[*index].power_cut(random.number()));
                fleet.boot(&side);
                format!("power-cycle {side:?}")
            }
            5 | 6 => {
                fleet.partition(&side);
                format!("partition {side:?}")
            }
            7 => {
                machine.pause(fleet.cluster.now, random.millis(500, 4000));
                format!("pause m{index}")
            }
            8 => {
                side.iter().for_each(|to| fleet.cluster.network.set_link(index, *to, |link| link.blocked = true));
                format!("block m{index} to {side:?}")
            }
            9..=12 => {
                fleet.partition(&[]);
                "heal the network".into()
            }
            _ => {
                fleet.boot_stopped(&self.alive);
                "boot all".into()
            }
        };
        println!("{:?} {fault}", fleet.cluster.now);
    }

    /// Kills a member for good, while replicas are moving. Only keyspaces with three replicas can survive that.
    fn lose_member(&mut self, keyspaces: &[KeyspaceStatus]) {
        for (name, zones) in KEYSPACES.into_iter().filter(|it| keyspaces.iter().any(|status| status.name == it.0)) {
            self.fleet.update_keyspace(name, settings(3, zones));
        }
        self.fleet.wait_healthy();
        let drained = self.random.pick(&self.fleet.nodes()).1.member_id();
        self.fleet.set_draining(drained, true);
        let delay = self.random.millis(0, 2000);
        self.run_under_load(delay);
        let dead = self.alive.remove(self.random.below(self.alive.len() as u64) as usize);
        println!("{:?} m{dead} dies", self.fleet.cluster.now);
        self.fleet.cluster.machines[dead].wipe();
    }

    /// Ends all faults and drains, and waits until the keyspaces are healthy and stay in place.
    fn heal(&mut self) -> Vec<KeyspaceStatus> {
        println!("{:?} heal", self.fleet.cluster.now);
        self.fleet.partition(&[]);
        self.fleet.cluster.machines.iter().for_each(|machine| machine.disk.cut_power_at(u64::MAX));
        self.fleet.boot_stopped(&self.alive);
        self.run_under_load(STABLE);
        let deadline = self.fleet.cluster.now + STABLE * 6;
        while !(self.workload.is_idle() && self.operator.is_idle()) {
            assert!(self.fleet.cluster.now < deadline, "a request has neither ended nor timed out");
            self.step(false);
        }
        let running = self.alive.len();
        self.fleet.wait("all members", |voters, learners| voters.iter().chain(learners).flatten().count() == running);
        self.allow_placement();
        let mut last_change = (self.fleet.cluster.now, Vec::new());
        let keyspaces = self.fleet.eventually(|fleet| {
            let keyspaces = fleet.check_healthy()?;
            if keyspaces != last_change.1 {
                last_change = (fleet.cluster.now, keyspaces.clone());
            }
            (fleet.cluster.now >= last_change.0 + STABLE).then_some(keyspaces).ok_or("replicas keep moving".into())
        });
        assert_residency(&self.fleet);
        if !keyspaces.is_empty() {
            self.fleet.eventually(Fleet::check_default_keyspace);
        }
        for name in keyspaces.iter().map(|status| status.name.as_str()).chain([DEFAULT_KEYSPACE]) {
            self.workload.read_back(&mut self.fleet, name);
        }
        keyspaces
    }

    /// Cancels all drains, and lowers the number of replicas where the zones no longer have enough machines.
    fn allow_placement(&mut self) {
        for (_, node) in self.fleet.nodes() {
            self.fleet.set_draining(node.member_id(), false);
        }
        for status in self.fleet.eventually(Fleet::statuses) {
            let mut settings = status.settings.unwrap();
            let machines = self.alive.iter().filter(|it| is_allowed(&settings, &self.fleet.cluster.machines[**it]));
            let machines = machines.count() as u32;
            if machines < settings.replicas() {
                settings.replicas = Some(machines);
                self.fleet.update_keyspace(&status.name, settings);
            }
        }
    }
}
