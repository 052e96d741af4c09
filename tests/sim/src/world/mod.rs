//! Runs one seed from start to finish: machines, clients, faults and final verification.

mod autopilot;
pub(crate) mod backup;
mod compaction;
mod corruption;
mod divergence;
mod faults;
mod incidents;
mod keyspaces;
mod membership;
mod monitor;
mod operator;
mod restore;
mod tenant;
mod verify;
mod workload;

use self::compaction::CompactionStep;
use self::keyspaces::Keyspaces;
use self::monitor::Terms;
use self::operator::AdminOp;
use self::tenant::{DEFAULT, Tenant};
use crate::bucket::Bucket;
use crate::client::Rpc;
use crate::clock::MachineClock;
use crate::coverage::{self, INCOMING_SNAPSHOT};
use crate::determinism;
use crate::grpc::GrpcClient;
use crate::history::{Op, Outcome, Span};
use crate::machine::{Machine, MachineHandle, MachineHandles, ProcessKind, paused_runtime};
use crate::network::Network;
use crate::oracle::Rule;
use crate::plan::{Encryption, Mode, Plan};
use crate::random::Random;
use crate::replacement::{Replacement, ResponseSlot};
use crate::timeline::{self, Line};
use crate::workers::Stop;
use futures::FutureExt;
use parking_lot::Mutex;
use quorate_core::MemberId;
use quorate_node::{Config, DEFAULT_KEYSPACE, InitialClusterState, Node};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

/// Every member must serve again within this time after the last fault.
const RECOVERY: Duration = Duration::from_secs(10);

/// The key and timeout used to probe whether a member is serving.
const PROBE_KEY: &str = "zprobe";
const PROBE_TIME: Duration = Duration::from_millis(800);

/// A process must exit within this time after a failed fsync or engine write.
const SYNC_FAILURE_MAX: Duration = Duration::from_millis(500);

/// The result of running a seed.
pub struct Report {
    /// The violations found. Empty if the seed passed.
    pub violations: Vec<String>,
    /// Trace hash, for checking determinism.
    pub hash: u64,
    /// Number of calls, and how many had a known outcome.
    pub calls: (usize, usize),
    /// Number of times a lock or leadership was held.
    pub holds: usize,
    /// The final revision, summed over the keyspaces.
    pub revision: i64,
    /// Simulated time.
    pub simulated: Duration,
    /// Faults, restarts and leader changes.
    pub timeline: Vec<Line>,
    /// One line per client call.
    pub call_lines: Vec<Line>,
}

/// The simulated cluster, its clients and its fault schedule.
pub struct World {
    plan: Plan,
    now: Duration,
    machines: Vec<Machine>,
    handles: MachineHandles,
    network: Network,
    random: Random,
    clients: Runtime,
    client_clock: Arc<MachineClock>,
    /// The default keyspace comes first.
    tenants: Vec<Tenant>,
    /// `None` in a run without named keyspaces.
    keyspaces: Option<Keyspaces>,
    /// `None` in a run without a continuous backup.
    bucket: Option<Arc<Bucket>>,
    /// When the bucket is checked next.
    next_listing: Duration,
    stop: Stop,
    /// Number of workers started so far.
    workers: usize,
    /// Scheduled actions and their due times.
    deferred: Vec<(Duration, Deferred)>,
    /// Indexed by machine.
    states: Vec<MachineState>,
    replacement: Option<Replacement>,
    /// The operator's client, in `full` mode.
    operator: Arc<Mutex<Option<GrpcClient>>>,
    /// What the operators have logged since the last tick.
    admin_log: Arc<Mutex<Vec<String>>>,
    last_admin_line: Option<String>,
    /// When all faults were healed.
    healed: Option<Duration>,
    leaders: BTreeMap<u64, String>,
    violations: Vec<String>,
    timeline: Vec<Line>,
    /// Prints timeline entries as they are added.
    pub verbose: bool,
}

/// What the world tracks about a machine, to distinguish expected behaviour from violations.
#[derive(Clone, Debug, Default)]
struct MachineState {
    /// Number of process exits that injected faults can still explain.
    expected_exits: u32,
    /// Whether the member joined an existing cluster.
    has_joined: bool,
    joined_at: Duration,
    /// The member id when the node was last up.
    member: Option<MemberId>,
    /// Its data is corrupt. It may exit, and the operator will replace it.
    needs_replacement: bool,
    /// Its data is corrupt, and it will rebuild itself from its peers.
    rebuilds: bool,
    /// The corruption was injected while it was running, so it may not have noticed yet.
    corrupted_live: bool,
    /// The same, for a replica of a named keyspace.
    replica_corrupted_live: bool,
    /// This disk was corrupted at some point. The corruption may be in data that only the scrubber reads, such as
    /// compacted revisions.
    was_corrupted: bool,
    /// The disk was replaced by an older copy at some point.
    was_rolled_back: bool,
    is_full: bool,
    /// When the disk last stopped being full.
    space_freed_at: Option<Duration>,
    /// The latest revision observed.
    revision: i64,
    /// Cut the power at the next term change, with this downtime and seed.
    cut_at_term: Option<(Duration, u64)>,
    /// Kill the process when it reaches this compaction step.
    crash_at: Option<CompactionStep>,
    /// Fail the next fsync once a snapshot begins to arrive.
    fails_sync_in_snapshot: bool,
    terms: Terms,
    /// Number of failed fsyncs accounted for, and when a further one was first observed.
    failed_syncs: u64,
    sync_failed_at: Option<Duration>,
}

impl MachineState {
    /// Resets the state after the disk is replaced.
    fn reset(&mut self) {
        *self = MachineState { has_joined: self.has_joined, ..MachineState::default() };
    }
}

#[derive(Clone, Debug)]
enum Deferred {
    FreeSpace(usize),
    Start(usize),
    Unblock(Vec<(usize, usize)>),
    RestoreLink(usize, usize),
    RestoreDisk(usize),
    RestoreStore,
    PowerCut(usize, Duration, u64),
    Kill(usize),
    /// Machine, page selector, an engine file and its earlier contents.
    Misdirect(usize, u64, PathBuf, Vec<u8>),
}

impl World {
    /// Creates the world for `plan`, with all machines off.
    pub fn new(plan: Plan) -> World {
        let root = Random::new(plan.seed);
        let count = plan.members + plan.learners;
        // The last index is the client machine.
        let network = Network::new(count + 1, &plan.link, root.fork("network"));
        network.split_writes(plan.server.split_writes);
        let handles: MachineHandles = Arc::new((0..count).map(|_| Arc::new(MachineHandle::default())).collect());
        let machine = |index| {
            let mut seed = root.fork(&format!("machine {index}"));
            let mut machine = Machine::new(
                index,
                network.clone(),
                handles.clone(),
                config(&plan, index),
                process_kind(&plan),
                seed.number(),
            );
            machine.pages = plan.pages;
            machine.toggles_compression = seed.chance(400);
            machine.set_sync_ms(plan.sync_ms);
            machine
        };
        let machines = (0..count).map(machine).collect();
        World {
            now: Duration::ZERO,
            machines,
            handles,
            network,
            random: root.fork("world"),
            clients: paused_runtime(),
            client_clock: Arc::new(MachineClock::new(Duration::ZERO, 1.0)),
            tenants: vec![Tenant::new(DEFAULT_KEYSPACE, plan.load.clone())],
            keyspaces: None,
            bucket: None,
            next_listing: Duration::ZERO,
            stop: Stop::default(),
            workers: 0,
            deferred: Vec::new(),
            states: vec![MachineState::default(); count],
            replacement: None,
            operator: Arc::default(),
            admin_log: Arc::default(),
            last_admin_line: None,
            healed: None,
            leaders: BTreeMap::new(),
            violations: Vec::new(),
            timeline: Vec::new(),
            verbose: false,
            plan,
        }
    }

    /// Runs the plan and verifies the result.
    pub fn run(mut self) -> Report {
        self.enable_autopilot();
        self.enable_backup();
        self.hand_out_keys(Encryption::FromStart);
        (0..self.plan.members).for_each(|index| self.machines[index].start(Duration::ZERO));
        if !self.wait_until(Duration::from_secs(20), World::all_ready) {
            self.violation(Rule::Recovery, "the cluster did not start within 20 s".into());
        }
        self.connect_operator();
        self.add_learners();
        self.start_keyspaces();
        self.hand_out_keys(Encryption::AtRestart);
        (0..self.tenants.len()).for_each(|tenant| self.start_load(tenant));
        let mut faults = std::mem::take(&mut self.plan.faults);
        faults.reverse();
        let begin = self.now;
        while self.now < begin + self.plan.length {
            while faults.last().is_some_and(|(at, _)| begin + *at <= self.now) {
                if let Some((_, fault)) = faults.pop() {
                    self.inject(fault);
                }
            }
            self.tick();
        }
        self.heal();
        self.check_service();
        for incident in std::mem::take(&mut self.plan.incidents) {
            self.run_incident(incident);
        }
        let recovered = self.now;
        self.tenants.iter_mut().for_each(|tenant| tenant.settled = recovered);
        self.wind_down();
        self.check_unexpected_rebuilds();
        self.wait_for_placement(recovered);
        self.restore_backup();
        self.diverge_one_member();
        self.check_placement();
        self.check_encryption();
        self.verify()
    }

    /// Requires every replica to serve soon, now that no fault is left.
    fn check_service(&mut self) {
        let healed = self.now;
        if !self.wait_until(RECOVERY, World::all_serve) {
            let states: Vec<String> = self.handles.iter().map(|handle| describe_state(handle)).collect();
            self.violation(
                Rule::Recovery,
                format!("not all members are serving {RECOVERY:?} after the last fault: {states:?}"),
            );
        }
        self.log(format!("all members serving after {:?}", self.now - healed));
        for tenant in DEFAULT + 1..self.tenants.len() {
            if !self.wait_until(RECOVERY, |world| world.replicas_serve(tenant)) {
                let name = self.tenants[tenant].keyspace;
                self.violation(Rule::Recovery, format!("{name} is not serving {RECOVERY:?} after the members"));
            }
        }
    }

    /// Lets the clients run briefly, stops them and waits for their leases to expire, polling the lease lists
    /// throughout.
    fn wind_down(&mut self) {
        let stop = self.now + Duration::from_secs(2);
        let quiet = stop + self.plan.load.deadline + Duration::from_secs(9);
        let mut lists = Vec::new();
        // A new leader may have extended the leases.
        while self.now < quiet || self.now < quiet + Duration::from_secs(15) && !self.has_no_leases() {
            if self.now >= stop {
                self.stop.stop();
            }
            for tenant in 0..self.tenants.len() {
                let list =
                    self.fetch(tenant, self.first_replica(tenant), |node| async move { node.local().leases().await });
                lists.push((tenant, self.now, list));
            }
            self.run_for(Duration::from_millis(250));
        }
        for (tenant, requested_at, list) in lists {
            if let Some(Some(Ok(list))) = list.lock().take() {
                self.tenants[tenant].last_seen.extend(list.body.iter().map(|lease| (lease.get(), requested_at)));
            }
        }
    }

    /// The machines that should hold a tenant's data.
    fn replicas(&self, tenant: usize) -> Vec<usize> {
        let is_everywhere = tenant == DEFAULT && self.plan.autopilot.is_none();
        if is_everywhere { (0..self.machines.len()).collect() } else { self.rpc(tenant).replicas() }
    }

    fn first_replica(&self, tenant: usize) -> usize {
        self.replicas(tenant).first().copied().unwrap_or(0)
    }

    /// Adds the learners before any fault is injected.
    fn add_learners(&mut self) {
        if self.plan.autopilot.is_some() {
            return self.start_standbys();
        }
        for index in self.plan.members..self.machines.len() {
            let urls = vec![peer_url(index)];
            let added = self.submit_admin(0, AdminOp::Add { urls, learner: true });
            self.wait_until(Duration::from_secs(25), |_| added.lock().is_some());
            if *added.lock() == Some(Some(true)) {
                self.machines[index].config_mut().initial_cluster_state = InitialClusterState::Existing;
                self.states[index].has_joined = true;
                self.machines[index].start(self.now);
            } else {
                self.violation(Rule::Recovery, format!("m{index} cannot be added as a learner"));
            }
        }
    }

    fn log(&mut self, text: String) {
        let line = timeline::line(self.now, &text);
        if self.verbose {
            println!("{line}");
        }
        self.timeline.push((self.now, line));
    }

    fn violation(&mut self, rule: Rule, text: String) {
        let text = format!("{rule}: {text}");
        self.log(format!("VIOLATION {text}"));
        self.violations.push(text);
    }

    /// Advances the whole world by one tick.
    fn tick(&mut self) {
        determinism::set_clock(self.now);
        let due: Vec<Deferred> = {
            let now = self.now;
            let (due, rest) = std::mem::take(&mut self.deferred).into_iter().partition(|(at, _)| *at <= now);
            self.deferred = rest;
            let due: Vec<(Duration, Deferred)> = due;
            due.into_iter().map(|(_, deferred)| deferred).collect()
        };
        due.into_iter().for_each(|deferred| self.run_deferred(deferred));
        let mut order: Vec<usize> = (0..self.machines.len()).collect();
        self.random.shuffle(&mut order);
        for index in order {
            let snapshots = self.states[index].fails_sync_in_snapshot.then(|| coverage::count(INCOMING_SNAPSHOT));
            self.tick_machine(index);
            if snapshots.is_some_and(|before| coverage::count(INCOMING_SNAPSHOT) > before) {
                self.states[index].fails_sync_in_snapshot = false;
                self.states[index].expected_exits += 1;
                self.machines[index].fails_next_write.store(true, Ordering::SeqCst);
            }
        }
        self.clients.block_on(async {
            let end = self.client_clock.begin_tick(self.now, self.plan.tick, Duration::ZERO);
            tokio::time::sleep_until(end).await;
        });
        self.now += self.plan.tick;
        let admin_log = std::mem::take(&mut *self.admin_log.lock());
        for text in admin_log {
            // The operator retries many times per second, so skip repeated errors.
            if self.last_admin_line.as_ref() != Some(&text) {
                self.log(text.clone());
                self.last_admin_line = Some(text);
            }
        }
        self.monitor();
    }

    fn run_deferred(&mut self, deferred: Deferred) {
        match deferred {
            Deferred::Start(index) => {
                if !self.machines[index].is_up() && !self.waits_to_join(index) {
                    self.log(format!("m{index} starts"));
                    self.machines[index].start(self.now);
                }
            }
            Deferred::FreeSpace(index) => {
                self.log(format!("m{index} has free disk space again"));
                self.machines[index].disk.set_capacity(None);
                self.states[index].is_full = false;
                self.states[index].space_freed_at = Some(self.now);
            }
            Deferred::Unblock(cut) => {
                self.log(format!("unblocking {cut:?}"));
                for (from, to) in cut {
                    self.network.set_link(from, to, |link| link.blocked = false);
                }
            }
            Deferred::RestoreLink(one, other) => self.network.repair(one, other, &self.plan.link),
            Deferred::RestoreDisk(index) => self.machines[index].set_sync_ms(self.plan.sync_ms),
            Deferred::RestoreStore => self.bucket.iter().for_each(|bucket| bucket.end_outages()),
            Deferred::PowerCut(index, down, seed) => {
                self.log(format!("m{index} loses power"));
                self.power_cut(index, down, seed);
            }
            Deferred::Misdirect(index, selector, file, before) => self.misdirect(index, selector, &file, &before),
            Deferred::Kill(index) => self.kill(index, Duration::from_millis(20)),
        }
    }

    fn schedule_start(&mut self, index: usize, down: Duration) {
        self.deferred.push((self.now + down, Deferred::Start(index)));
    }

    fn run_for(&mut self, length: Duration) {
        let end = self.now + length;
        while self.now < end {
            self.tick();
        }
    }

    fn wait_until(&mut self, limit: Duration, mut done: impl FnMut(&mut World) -> bool) -> bool {
        let end = self.now + limit;
        while self.now < end {
            self.run_for(Duration::from_millis(50));
            if done(self) {
                return true;
            }
        }
        false
    }

    fn all_ready(&mut self) -> bool {
        self.machines.iter().take(self.plan.members).all(Machine::has_leader)
    }

    fn has_no_leases(&mut self) -> bool {
        let replicas = self.tenants.iter().flat_map(|it| self.handles.iter().map(|handle| handle.replica(it.keyspace)));
        replicas.flatten().all(|replica| replica.local().lease_count() == 0)
    }

    fn all_serve(&mut self) -> bool {
        self.replicas_serve(DEFAULT)
    }

    fn replicas_serve(&mut self, tenant: usize) -> bool {
        let serving = self.serving(tenant);
        !serving.is_empty() && !serving.contains(&false)
    }

    fn a_voter_serves(&mut self) -> bool {
        self.serving(DEFAULT)[..self.plan.members].contains(&true)
    }

    /// Probes each replica. A voter must serve a linearizable read and a write, and a learner a serializable read.
    fn serving(&mut self, tenant: usize) -> Vec<bool> {
        let probe = |member: usize| {
            let rpc = Rpc { deadline: PROBE_TIME, ..self.rpc(tenant) };
            let is_learner = tenant == DEFAULT && member >= self.plan.members && self.plan.autopilot.is_none();
            let value = format!("{} m{member} at {:?}", probe_value(rpc.keyspace), self.now);
            let put = Op::Put { key: PROBE_KEY.into(), value, lease: 0 };
            let get = Op::Get { span: Span::key(PROBE_KEY), serializable: is_learner, revision: 0 };
            self.clients.spawn(async move {
                let writes = async { is_learner || matches!(rpc.run(0, member, put).await, Outcome::Done { .. }) };
                let (writes, read) = tokio::join!(writes, rpc.run(0, member, get));
                writes && matches!(read, Outcome::Read { .. })
            })
        };
        let replicas = self.replicas(tenant);
        let probes: Vec<_> = replicas.iter().copied().map(probe).collect();
        self.wait_until(PROBE_TIME, |_| probes.iter().all(JoinHandle::is_finished));
        let responded = probes.into_iter().map(|probe| matches!(probe.now_or_never(), Some(Ok(true))));
        responded.zip(replicas).map(|(responded, machine)| responded && self.machines[machine].has_leader()).collect()
    }

    /// Starts a background call that is not recorded in the history.
    fn fetch<T, F>(&self, tenant: usize, member: usize, job: impl FnOnce(Node) -> F + Send + 'static) -> ResponseSlot<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let slot = Arc::new(Mutex::new(None));
        let rpc = Rpc { deadline: Duration::from_secs(20), ..self.rpc(tenant) };
        let result_slot = slot.clone();
        self.clients.spawn(async move {
            let result = rpc.call(member, job).await;
            *result_slot.lock() = Some(result);
        });
        slot
    }

    /// Like `fetch`, and runs the world until the call completes.
    fn wait_for<T, F>(
        &mut self,
        tenant: usize,
        member: usize,
        job: impl FnOnce(Node) -> F + Send + 'static,
    ) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let slot = self.fetch(tenant, member, job);
        self.wait_until(Duration::from_secs(25), |_| slot.lock().is_some());
        let result = slot.lock().take().flatten();
        if result.is_none() {
            self.violation(
                Rule::Recovery,
                format!(
                    "m{member} does not respond after all faults were healed: {}",
                    describe_state(&self.handles[member])
                ),
            );
        }
        result
    }
}

/// The start of the values that probes write to a keyspace.
fn probe_value(keyspace: &str) -> String {
    format!("probe of {keyspace}")
}

fn describe_state(handle: &MachineHandle) -> String {
    match (handle.node(), handle.failure().or(handle.fatal())) {
        (_, Some(text)) => text,
        (Some(node), None) => format!("leader {}, revision {}", node.has_leader(), node.local().header().revision),
        (None, None) => "not started".into(),
    }
}

fn process_kind(plan: &Plan) -> ProcessKind {
    match plan.mode {
        Mode::Fast => ProcessKind::Node,
        Mode::Full => ProcessKind::Server { request_bytes_max: plan.server.request_bytes_max },
    }
}

fn peer_url(index: usize) -> String {
    format!("http://m{index}:2380")
}

fn config(plan: &Plan, index: usize) -> Config {
    Config {
        name: format!("m{index}"),
        data_dir: format!("/m{index}").into(),
        listen_peer_urls: vec![peer_url(index)],
        initial_advertise_peer_urls: vec![peer_url(index)],
        advertise_client_urls: vec![format!("http://m{index}:2379")],
        initial_cluster: (0..plan.members.max(index + 1)).map(|index| (format!("m{index}"), peer_url(index))).collect(),
        wal_segment_bytes: plan.wal_segment_bytes,
        wal_keep_bytes: plan.wal_keep_bytes,
        watch_queue_events_max: plan.watch_queue_events,
        watch_progress_interval: Duration::from_secs(1),
        engine_cache_bytes: plan.cache_bytes.0,
        record_cache_bytes: plan.cache_bytes.1,
        tail_bytes_max: 256 << 10,
        flush_interval: Duration::from_secs(1),
        compaction_batch: plan.compaction_steps.0,
        compaction_pause: plan.compaction_steps.1,
        quota_bytes: -1,
        self_rebuild: plan.self_rebuild,
        scrub_interval: Duration::from_secs(2),
        ..Config::default()
    }
}
