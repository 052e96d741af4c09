//! Starts the workload's clients.

use super::tenant::DEFAULT;
use super::{RECOVERY, World};
use crate::client::Rpc;
use crate::grpc::{ClientProfile, GrpcClient};
use crate::history::{Span, WatchLog};
use crate::oracle::Rule;
use crate::plan::Mode;
use crate::random::Random;
use crate::workers::{CONNECT_BACKOFF, QUIET_KEY, ROOT, WatchPace, Worker};
use parking_lot::Mutex;
use std::sync::Arc;

impl World {
    pub(super) fn rpc(&self, tenant: usize) -> Rpc {
        Rpc {
            handles: self.handles.clone(),
            network: self.network.clone(),
            clock: self.client_clock.clone(),
            keyspace: self.tenants[tenant].keyspace,
            history: self.tenants[tenant].history.clone(),
            me: self.machines.len(),
            deadline: self.plan.load.deadline,
            grpc: None,
        }
    }

    /// Creates a worker and, in `full` mode, the profile of its gRPC client.
    pub(super) fn next_worker(&mut self, tenant: usize) -> (Worker, Option<ClientProfile>) {
        self.workers += 1;
        let number = self.workers;
        let worker = Worker {
            rpc: self.rpc(tenant),
            number,
            members: if self.plan.autopilot.is_some() { self.machines.len() } else { self.plan.members },
            machines: self.machines.len(),
            load: self.tenants[tenant].load.clone(),
            random: Random::new(self.plan.seed).fork(&format!("worker {number}")),
            stop: self.stop.clone(),
        };
        (worker, self.client_profile(tenant, number))
    }

    fn client_profile(&self, tenant: usize, number: usize) -> Option<ClientProfile> {
        let mut random = Random::new(self.plan.seed).fork(&format!("library {number}"));
        let profile = ClientProfile {
            pins_member: random.chance(300),
            connect_timeout: random.millis(300, 2500),
            ping_interval: random.millis(5000, 10_000),
            watch_buffer: *random.pick(&[1, 4, 64]),
            json: !self.tenants[tenant].load.auth && random.chance(200),
            user: self.tenants[tenant].load.auth.then_some(ROOT),
        };
        match self.plan.mode {
            Mode::Fast => None,
            Mode::Full => Some(profile),
        }
    }

    /// Connects the operator's client in `full` mode. Must run before authentication is enabled.
    pub(super) fn connect_operator(&mut self) {
        let Some(profile) = self.client_profile(DEFAULT, 0) else { return };
        let rpc = self.rpc(DEFAULT);
        let operator = self.operator.clone();
        self.clients.spawn(async move {
            while operator.lock().is_none() {
                match GrpcClient::new(&rpc, profile.clone()).await {
                    Ok(grpc) => *operator.lock() = Some(grpc),
                    // Connecting can fail with a short deadline on a slow network.
                    Err(_) => tokio::time::sleep(CONNECT_BACKOFF).await,
                }
            }
        });
        if !self.wait_until(RECOVERY, |world| world.operator.lock().is_some()) {
            self.violation(Rule::Recovery, "the client library cannot connect to a new cluster".into());
        }
    }

    /// Starts `count` clients that run `work`.
    fn spawn<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        tenant: usize,
        count: usize,
        work: impl Fn(Worker) -> F + Clone + Send + 'static,
    ) {
        for _ in 0..count {
            let (worker, profile) = self.next_worker(tenant);
            let work = work.clone();
            self.clients.spawn(async move {
                worker.wait_for_keyspace().await;
                let worker = match profile {
                    None => Some(worker),
                    Some(profile) => worker.with_grpc_client(profile).await,
                };
                if let Some(worker) = worker {
                    work(worker).await;
                }
            });
        }
    }

    pub(super) fn start_load(&mut self, tenant: usize) {
        let load = self.tenants[tenant].load.clone();
        self.spawn(tenant, load.clients, Worker::read_and_write);
        self.spawn(tenant, load.lease_clients, Worker::hold_leases);
        self.spawn(tenant, load.account_clients, Worker::transfer_money);
        self.spawn(tenant, load.list_clients, Worker::grow_lists);
        self.spawn(tenant, load.set_clients, Worker::update_set);
        self.spawn(tenant, load.lock_clients, Worker::take_locks);
        self.spawn(tenant, load.object_clients, Worker::update_objects);
        self.spawn(tenant, load.txn_clients, Worker::run_random_txns);
        self.spawn(tenant, load.recipe_clients, Worker::use_recipes);
        match self.plan.mode {
            Mode::Fast => self.spawn(tenant, usize::from(load.auth), Worker::check_permissions),
            Mode::Full => self.spawn(tenant, usize::from(load.auth), Worker::check_grpc_permissions),
        }
        let latest = self.tenants[tenant].backup.clone();
        self.spawn(tenant, usize::from(load.snapshots), move |worker| worker.save_snapshots(latest.clone()));
        let recorder = self.tenants[tenant].recorder.clone();
        self.tenants[tenant].history.lock().watch_logs.push(recorder.clone());
        let progress = recorder.clone();
        self.spawn(tenant, 1, move |worker| worker.compact(progress.clone()));
        self.spawn(tenant, 1, move |worker| worker.watch(recorder.clone(), WatchPace::Prompt));
        for _ in 0..load.watchers {
            let key = self.random.below(load.keys);
            let span = match self.random.below(3) {
                0 => Span::key(&format!("k{key}")),
                1 => Span::prefix("k"),
                _ => Span::all(),
            };
            let filter = self.random.below(6);
            let from = if self.random.chance(500) { 1 } else { 0 };
            let pace = if self.random.chance(400) { WatchPace::Intermittent } else { WatchPace::Prompt };
            let no_put = filter == 0;
            let no_delete = filter == 1;
            self.add_watcher(tenant, WatchLog { span, from, no_put, no_delete, ..WatchLog::default() }, pace);
        }
        self.spawn(tenant, load.election_clients, Worker::campaign_and_lead);
        self.spawn(tenant, load.slow_readers, Worker::read_slowly);
        if load.quiet_watchers > 0 {
            self.spawn(tenant, 1, Worker::write_quiet_key);
        }
        for _ in 0..load.quiet_watchers {
            self.add_watcher(
                tenant,
                WatchLog { span: Span::key(QUIET_KEY), from: 1, ..WatchLog::default() },
                WatchPace::Slow,
            );
        }
        for _ in 0..load.late_watchers {
            self.add_watcher(tenant, WatchLog { span: Span::all(), from: 1, ..WatchLog::default() }, WatchPace::Late);
        }
        self.spawn(tenant, 1, Worker::watch_for_stalls);
        self.spawn(tenant, load.register_clients, Worker::use_register_key);
    }

    fn add_watcher(&mut self, tenant: usize, watch_log: WatchLog, pace: WatchPace) {
        let name = format!("watcher {}", self.workers + 1);
        let watch_log = Arc::new(Mutex::new(WatchLog { name, ..watch_log }));
        self.tenants[tenant].history.lock().watch_logs.push(watch_log.clone());
        self.spawn(tenant, 1, move |worker| worker.watch(watch_log.clone(), pace));
    }
}
