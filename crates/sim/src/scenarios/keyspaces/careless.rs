//! A careless operator: recovers on the wrong member, twice, halfway and during partitions, while clients write and old
//! machines and clones return. Each run checks the promises of `docs/adr/2026-12-31-timelines.md`.
//!
//! `QUORATE_CARELESS_SEEDS=FIRST..END` selects the seeds.

use super::recovery::{request, restore, trash};
use super::{new_fleet, settings};
use crate::random::Random;
use crate::scenarios::fleet::{Fleet, address};
use parking_lot::Mutex;
use quorate_core::{KeyRange, Put, RangeRequest};
use quorate_node::{DEFAULT_KEYSPACE, Node};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const STEP: Duration = Duration::from_millis(250);
const ACTS: usize = 12;

/// Long enough for every member to have asked every other.
const CONTACT: Duration = Duration::from_secs(9);

/// A keyspace and a key.
type Write = (&'static str, String);

struct Run {
    fleet: Fleet,
    random: Random,
    /// The machine after these runs clones.
    machines: usize,
    keyspaces: Vec<&'static str>,
    acknowledged: Arc<Mutex<BTreeSet<Write>>>,
    /// Per mille, for each machine, keyspace and step.
    write_chance: u64,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let machines = random.between(3, 4) as usize;
        let mut fleet = new_fleet(&"abcde"[..=machines], 3, seed);
        let running = Vec::from_iter(0..machines);
        fleet.set_dns(&Vec::from_iter(0..=machines), &running);
        fleet.boot(&running);
        fleet.wait_formed(3);
        let mut keyspaces = vec![DEFAULT_KEYSPACE];
        if random.chance(700) {
            fleet.create_keyspace("t", settings(3, ""));
            fleet.wait_healthy();
            keyspaces.push("t");
        }
        let write_chance = *random.pick(&[20, 300]);
        Self { fleet, random, machines, keyspaces, acknowledged: Arc::default(), write_chance }
    }

    fn note(&self, text: String) {
        println!("{:>8.2?} {text}", self.fleet.cluster.now);
    }

    fn write(&mut self, machine: usize, keyspace: &'static str) -> String {
        let key = format!("m{machine}-{:?}", self.fleet.cluster.now);
        let put = Put { key: key.clone().into(), ..Put::default() };
        let write = (keyspace, key.clone());
        let acknowledged = self.acknowledged.clone();
        drop(self.fleet.cluster.spawn(machine, move |node| async move {
            let Ok(replica) = node.in_keyspace(keyspace) else { return };
            if replica.put(put).await.is_ok() {
                acknowledged.lock().insert(write);
            }
        }));
        key
    }

    fn running(&self) -> Vec<usize> {
        let handles = &self.fleet.cluster.handles;
        (0..self.machines)
            .filter(|machine| handles[*machine].node().is_some() && handles[*machine].failure().is_none())
            .collect()
    }

    /// Restarts the members that stop for a good reason, as a service manager and an operator would.
    fn supervise(&mut self) {
        for (machine, failure) in self.fleet.cluster.failures().into_iter().enumerate() {
            let Some(failure) = failure else { continue };
            self.note(format!("m{machine} stopped: {failure}"));
            if machine == self.machines {
                self.fleet.cluster.machines[machine].kill();
            } else if failure.contains("permanently removed") {
                self.fleet.rejoin(machine);
            } else {
                assert!(failure.contains("--force-new-cluster"), "m{machine}: {failure}");
                self.boot(machine, false);
            }
        }
    }

    fn pass(&mut self, length: Duration) {
        let end = self.fleet.cluster.now + length;
        while self.fleet.cluster.now < end {
            self.fleet.cluster.run_for(STEP.min(length));
            self.supervise();
            for machine in self.running() {
                for keyspace in self.keyspaces.clone() {
                    if self.random.chance(self.write_chance) {
                        self.write(machine, keyspace);
                    }
                }
            }
        }
    }

    /// `None` if the member stops first.
    fn call<F>(&mut self, machine: usize, job: impl FnOnce(Node) -> F + Send + 'static) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let mut output = self.running().contains(&machine).then(|| self.fleet.cluster.spawn(machine, job))?;
        loop {
            match output.try_recv() {
                Err(tokio::sync::oneshot::error::TryRecvError::Empty) => self.pass(STEP),
                outcome => return outcome.ok(),
            }
        }
    }

    fn boot(&mut self, machine: usize, is_forced: bool) {
        self.note(format!("boot m{machine}{}", if is_forced { " with --force-new-cluster" } else { "" }));
        self.fleet.cluster.machines[machine].kill();
        let config = self.fleet.cluster.machines[machine].config_mut();
        config.force_new_cluster = is_forced;
        config.force_new_cluster_bump = *self.random.pick(&[0, 1000]);
        self.fleet.boot(&[machine]);
    }

    fn cut_power(&mut self, machine: usize) {
        self.note(format!("cut the power of m{machine}"));
        self.fleet.cluster.machines[machine].power_cut(self.random.number());
    }

    /// Plans a recovery, and picks a side of each split brain. `None` if there is nothing to do.
    fn plan(&mut self, machine: usize) -> Option<Vec<String>> {
        let plan = self.call(machine, |node| async move { node.recover(request(Vec::new(), true)).await })?.unwrap();
        let split = plan.keyspaces.iter().filter(|entry| !entry.sides.is_empty());
        let keep = split.map(|entry| self.random.pick(&entry.sides).timeline.clone()).collect();
        self.note(format!("m{machine} plans {:?}; keep {keep:?}", plan.keyspaces));
        (!plan.keyspaces.is_empty()).then_some(keep)
    }

    fn cause_fault(&mut self) {
        let machine = self.random.below(self.machines as u64) as usize;
        match self.random.below(6) {
            0 => self.cut_power(machine),
            1 => (0..self.machines).filter(|other| *other != machine).for_each(|other| self.cut_power(other)),
            2 | 3 => self.boot(machine, false),
            4 => {
                self.note(format!("isolate m{machine}"));
                self.fleet.partition(&[machine]);
            }
            _ => self.reunite(),
        }
    }

    fn make_mistake(&mut self) {
        let machine = self.random.below(self.machines as u64) as usize;
        match self.random.below(8) {
            0 => return self.run_clone(machine),
            1..=3 => self.boot(machine, true),
            _ => {
                let Some(keep) = self.plan(machine).filter(|_| self.running().contains(&machine)) else { return };
                drop(self.fleet.cluster.spawn(machine, |node| async move { node.recover(request(keep, false)).await }));
            }
        }
        if self.random.chance(300) {
            let delay = self.random.millis(5, 2500);
            self.pass(delay);
            self.cut_power(machine);
        }
    }

    /// As in a test of VM backups, beside a running original.
    fn run_clone(&mut self, machine: usize) {
        if !self.running().contains(&machine) || !self.fleet.cluster.machines[machine].has_leader() {
            return;
        }
        self.note(format!("run a clone of m{machine}"));
        let clone = self.machines;
        let machines = &mut self.fleet.cluster.machines;
        machines[clone].disk = machines[machine].disk.copy();
        *machines[clone].config_mut() = machines[machine].config_mut().clone();
        self.fleet.set_address(clone, address(clone));
        self.boot(clone, false);
        self.pass(Duration::from_secs(3));
        self.fleet.cluster.machines[clone].kill();
    }

    /// Heals the network and checks the second promise. Then boots the other machines, and checks the third.
    fn reunite(&mut self) {
        self.note("heal the network".into());
        self.fleet.partition(&[]);
        self.pass(CONTACT);
        let served = self.check_one_side_serves();
        let stopped: Vec<_> =
            (0..self.machines).filter(|machine| !self.fleet.cluster.machines[*machine].is_up()).collect();
        if stopped.is_empty() {
            return;
        }
        stopped.into_iter().for_each(|machine| self.boot(machine, false));
        self.pass(CONTACT);
        self.check_one_side_serves();
        for (keyspace, key) in served {
            let holders = self.running();
            let is_served =
                holders.into_iter().any(|machine| self.keys(machine, keyspace).is_some_and(|keys| keys.contains(&key)));
            assert!(is_served, "machines that returned have stopped or replaced {keyspace}");
        }
    }

    /// Writes through every member, and returns the writes that succeeded. Each such member must see all of them.
    fn check_one_side_serves(&mut self) -> Vec<Write> {
        let mut served = Vec::new();
        for keyspace in self.keyspaces.clone() {
            let mut writes: Vec<_> =
                self.running().into_iter().map(|machine| (machine, self.write(machine, keyspace))).collect();
            self.pass(Duration::from_secs(1));
            writes.retain(|(_, key)| self.acknowledged.lock().contains(&(keyspace, key.clone())));
            for (machine, _) in &writes {
                let Some(keys) = self.keys(*machine, keyspace) else { continue };
                assert!(
                    writes.iter().all(|(_, key)| keys.contains(key)),
                    "two timelines of {keyspace} took {writes:?}"
                );
            }
            served.extend(writes.pop().map(|(_, key)| (keyspace, key)));
        }
        served
    }

    fn keys(&mut self, machine: usize, keyspace: &str) -> Option<BTreeSet<String>> {
        let keyspace = keyspace.to_owned();
        let all = RangeRequest::new(KeyRange::From { start: "m".into() });
        let response =
            self.call(machine, |node| async move { node.in_keyspace(&keyspace).ok()?.range(all).await.ok() })??;
        Some(response.body.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect())
    }

    /// Runs `quorate recover` until the cluster is whole. Returns how often that had something to do.
    fn repair(&mut self) -> usize {
        let mut recoveries = 0;
        for _ in 0..30 {
            let running = self.running();
            let machine = *self.random.pick(&running);
            if let Some(keep) = self.plan(machine) {
                let outcome = self.call(machine, |node| async move { node.recover(request(keep, false)).await });
                self.note(format!("m{machine} recovers: {outcome:?}"));
                recoveries += 1;
            } else if self.fleet.membership().is_some_and(|[voters, learners]| {
                voters.len() == 3 && voters.iter().chain(&learners).flatten().count() == self.machines
            }) && self.fleet.check_healthy().is_ok()
            {
                return recoveries;
            }
            self.pass(Duration::from_secs(3));
        }
        panic!("the cluster is not whole: {:?}, {:?}", self.fleet.membership(), self.fleet.check_healthy());
    }

    /// Checks the first promise.
    fn check_no_write_is_destroyed(&mut self) {
        self.write_chance = 0;
        let mut missing = self.acknowledged.lock().clone();
        let mut sources: Vec<_> =
            self.keyspaces.iter().map(|keyspace| (keyspace.to_string(), keyspace.to_string())).collect();
        for entry in trash(&mut self.fleet) {
            self.note(format!("restore {entry:?}"));
            sources.push((restore(&mut self.fleet, &entry), entry.keyspace));
        }
        for (name, origin) in sources {
            let keys =
                self.running().into_iter().find_map(|machine| self.keys(machine, &name)).expect("a member serves it");
            missing.retain(|(keyspace, key)| *keyspace != origin || !keys.contains(key));
        }
        assert!(missing.is_empty(), "acknowledged writes are neither served nor in the trash: {missing:?}");
    }
}

fn run(seed: u64, mistake_chance: u64) {
    println!("seed {seed}");
    let mut run = Run::new(seed);
    for _ in 0..ACTS {
        if run.random.chance(mistake_chance) {
            run.make_mistake()
        } else {
            run.cause_fault()
        }
        let delay = run.random.millis(250, 5000);
        run.pass(delay);
    }
    run.reunite();
    let recoveries = run.repair();
    if mistake_chance == 0 {
        assert_eq!((recoveries, trash(&mut run.fleet)), (0, Vec::new()), "faults alone have made a rival");
    }
    run.check_no_write_is_destroyed();
}

fn seeds() -> std::ops::Range<u64> {
    let text = std::env::var("QUORATE_CARELESS_SEEDS").unwrap_or("1..3".into());
    let (first, end) = text.split_once("..").expect("FIRST..END");
    first.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn no_mistake_destroys_a_write_or_lets_two_timelines_serve() {
    seeds().for_each(|seed| run(seed, 500));
}

#[test]
fn crashes_and_partitions_alone_make_no_rival() {
    seeds().for_each(|seed| run(seed, 0));
}
