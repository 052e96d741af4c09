//! A careless operator: recovers on the wrong member, twice, halfway and during partitions, while clients write and old
//! machines and clones return. Each run checks the promises of `docs/contributing/adr/2026-12-31-timelines.md`, and
//! panics if one is broken.

mod acts;
mod checks;
mod ordinary;
mod repair;

use crate::Report;
use crate::bucket::Bucket;
use crate::cluster::{Cluster, address, autopilot};
use crate::determinism::TraceHash;
use crate::random::Random;
use crate::timeline::{self, Line};
use parking_lot::Mutex;
use quorate_backup::BackupOptions;
use quorate_core::{Op, Put, Txn};
use quorate_node::{Config, DEFAULT_KEYSPACE, Keyring, KeyspaceSettings, MasterKey, Node};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot::error::TryRecvError;

const STEP: Duration = Duration::from_millis(250);
const ACTS_PER_ROUND: usize = 8;
const VOTERS: usize = 3;

/// A keyspace and a key.
type Write = (&'static str, String);

/// Runs one seed. In every fifth, the operator makes no mistake, and the faults alone must not make a rival.
pub fn run(seed: u64, is_verbose: bool) -> Report {
    let makes_mistakes = !seed.is_multiple_of(5);
    let mut run = Run::new(seed, is_verbose);
    run.form();
    let past = run.copy_everything();
    run.round(makes_mistakes);
    if makes_mistakes {
        run.bring_back(past);
    }
    run.round(makes_mistakes);
    run.check_backup();
    run.survive_ordinary_events();
    run.report()
}

struct Run {
    cluster: Cluster,
    random: Random,
    /// The number of machines for members. One more runs clones and strangers.
    machines: usize,
    has_autopilot: bool,
    bucket: Option<Arc<Bucket>>,
    keyspaces: Vec<&'static str>,
    /// Without autopilot, the empty machines that wait for `member add`.
    removed: BTreeSet<usize>,
    /// Per mille, for each machine, keyspace and step.
    write_chance: u64,
    writes: usize,
    /// With their revisions.
    acknowledged: Arc<Mutex<BTreeMap<Write, i64>>>,
    /// The acknowledged writes that were found in the trash before it was purged.
    purged: BTreeSet<Write>,
    timeline: Vec<Line>,
    is_verbose: bool,
}

impl Run {
    fn new(seed: u64, is_verbose: bool) -> Self {
        let mut random = Random::new(seed);
        let has_autopilot = random.chance(600);
        let machines = VOTERS + usize::from(has_autopilot && random.chance(500));
        let keyring = random.chance(400).then(|| Keyring::new(MasterKey::new([7; 32])));
        let bucket = random.chance(600).then(|| Bucket::new(random.fork("bucket")));
        let config = Config {
            wal_segment_bytes: 256 << 10,
            quota_bytes: -1,
            // Heartbeats take most of a run's time.
            heartbeat_interval: Duration::from_millis(200),
            ..Config::default()
        };
        let mut cluster = Cluster::new(machines + 1, config, seed);
        for index in 0..=machines {
            cluster.set_address(index, address(index));
            cluster.network.set_dns(index, (0..machines).map(address).collect());
            let machine = &mut cluster.machines[index];
            machine.config_mut().initial_cluster =
                (0..machines).map(|index| (format!("m{index}"), format!("http://{}", address(index)))).collect();
            machine.options.zone = Some(format!("z{index}"));
            machine.options.encryption.clone_from(&keyring);
            machine.options.autopilot = has_autopilot.then(|| autopilot(VOTERS));
            if let Some(location) = bucket.as_ref().map(|bucket| bucket.connect(index)) {
                machine.options.archive_log_bytes = 64 << 20;
                machine.backup = Some((location.clone(), BackupOptions::new(location.url().clone())));
            }
        }
        Self {
            write_chance: *random.pick(&[20, 300]),
            cluster,
            random,
            machines,
            has_autopilot,
            bucket,
            keyspaces: vec![DEFAULT_KEYSPACE],
            removed: BTreeSet::new(),
            writes: 0,
            acknowledged: Arc::default(),
            purged: BTreeSet::new(),
            timeline: Vec::new(),
            is_verbose,
        }
    }

    fn form(&mut self) {
        self.note(format!("autopilot {}, backup {}", self.has_autopilot, self.bucket.is_some()));
        (0..self.machines).for_each(|machine| self.boot(machine));
        self.wait("the cluster to form", Self::check_whole);
        if self.random.chance(600) {
            let create = async |node: Node| node.create_keyspace("t", KeyspaceSettings::default(), None).await;
            self.call_leader(create).expect("a new keyspace");
            self.keyspaces.push("t");
            self.wait("the new keyspace", Self::check_whole);
        }
        self.pass(Duration::from_secs(3));
    }

    fn round(&mut self, makes_mistakes: bool) {
        for _ in 0..ACTS_PER_ROUND {
            if makes_mistakes && self.random.chance(500) {
                self.make_mistake();
            } else {
                self.cause_fault();
            }
            let delay = self.random.millis(250, 5000);
            self.pass(delay);
        }
        self.reunite();
        let recoveries = self.repair();
        let trash_entries = self.check_no_write_is_destroyed();
        assert!(makes_mistakes || recoveries + trash_entries == 0, "faults alone have made a rival");
    }

    fn report(self) -> Report {
        let acknowledged = self.acknowledged.lock();
        let mut hash = TraceHash::default();
        hash.add(format!("{acknowledged:?}{:?}", self.timeline).as_bytes());
        Report {
            violations: Vec::new(),
            hash: hash.value(),
            calls: (self.writes, acknowledged.len()),
            holds: 0,
            revision: acknowledged.values().copied().max().unwrap_or(0),
            simulated: self.cluster.now,
            timeline: self.timeline,
            call_lines: Vec::new(),
        }
    }

    fn note(&mut self, text: String) {
        let line = timeline::line(self.cluster.now, &text);
        if self.is_verbose {
            println!("{line}");
        }
        self.timeline.push((self.cluster.now, line));
    }

    /// Starts a write of a new key.
    fn write(&mut self, machine: usize, keyspace: &'static str) -> Write {
        self.writes += 1;
        let key = format!("m{machine}-{:?}-{}", self.cluster.now, self.writes);
        let put = Put { key: key.clone().into(), ..Put::default() };
        let write = (keyspace, key.clone());
        let acknowledged = self.acknowledged.clone();
        drop(self.cluster.spawn(machine, move |node| async move {
            let Ok(replica) = node.in_keyspace(keyspace) else { return };
            if let Ok(response) = replica.local().execute(Txn::of(Op::Put(put))).await {
                acknowledged.lock().insert(write, response.header.revision.get());
            }
        }));
        (keyspace, key)
    }

    fn running(&self) -> Vec<usize> {
        let handles = &self.cluster.handles;
        (0..self.machines)
            .filter(|machine| handles[*machine].node().is_some() && handles[*machine].failure().is_none())
            .collect()
    }

    /// Lets time pass, while clients write through every member.
    fn pass(&mut self, length: Duration) {
        let end = self.cluster.now + length;
        while self.cluster.now < end {
            self.cluster.run_for(STEP.min(length));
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

    fn wait<T>(&mut self, goal: &str, mut check: impl FnMut(&mut Self) -> Result<T, String>) -> T {
        let deadline = self.cluster.now + Duration::from_secs(150);
        loop {
            match check(self) {
                Ok(value) => return value,
                Err(problem) => assert!(self.cluster.now < deadline, "timed out waiting for {goal}: {problem}"),
            }
            self.pass(Duration::from_secs(2));
        }
    }

    /// Fails also if the member is down or stops first.
    fn call<T, E, F>(&mut self, machine: usize, job: impl FnOnce(Node) -> F + Send + 'static) -> Result<T, String>
    where
        T: Send + 'static,
        E: ToString + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        if !self.running().contains(&machine) {
            return Err(format!("m{machine} is down"));
        }
        let mut output = self.cluster.spawn(machine, job);
        let deadline = self.cluster.now + Duration::from_secs(150);
        loop {
            match output.try_recv() {
                Ok(outcome) => return outcome.map_err(|error| error.to_string()),
                Err(TryRecvError::Closed) => return Err(format!("m{machine} has stopped")),
                Err(TryRecvError::Empty) => self.pass(STEP),
            }
            assert!(self.cluster.now < deadline, "a call to m{machine} hangs");
        }
    }

    fn call_leader<T, E, F>(&mut self, job: impl FnOnce(Node) -> F + Send + 'static) -> Result<T, String>
    where
        T: Send + 'static,
        E: ToString + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let leads = |machine: &usize| {
            self.cluster.handles[*machine].node().is_some_and(|node| node.leads())
                && self.cluster.machines[*machine].has_leader()
        };
        let leader = self.running().into_iter().find(leads).ok_or("the default keyspace has no leader")?;
        self.call(leader, job)
    }
}
