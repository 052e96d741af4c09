//! Spawns the node's background tasks. The deterministic simulation depends on the spawn order.

use super::lost_files::FileMonitor;
use super::removal::stop_when_removed;
use super::running::Running;
use crate::cluster::attributes::publish;
use crate::cluster::expulsion::Expulsion;
use crate::cluster::peer_links::{close_stray_links, watch_membership};
use crate::cluster::removal_probe::RemovalProbe;
use crate::cluster::versions::VersionMonitor;
use crate::cluster::{membership, old_members};
use crate::common::config::Config;
use crate::common::error::{Error, FatalError};
use crate::common::settings::Settings;
use crate::common::stop_signal::stop;
use crate::common::supervisor::Supervisor;
use crate::env::{BoxFuture, Env};
use crate::fleet::{Fleet, HostLoop, Monitor, Recorder, send_pulses};
use crate::integrity::rebuild::{self, IntegrityMonitor, PeersFile};
use crate::integrity::scrub::{NamedGroups, Scrub};
use crate::keyspace::Group;
use crate::peer::{Witness, probe_peers};
use crate::reconcile::Reconciler;
use crate::recovery::rollback;
use crate::recovery::watcher::Watcher;
use std::sync::{Arc, Weak};
use tokio::sync::watch;

impl Running {
    /// Spawns the background tasks.
    pub(super) fn start_tasks(&self, rebuilds: u32, expulsion: Expulsion, witness: Arc<Witness>) {
        let Self { config, env, identity, group, wal, stopped, fleet, autopilot, .. } = self;
        let hashing = fleet.default.hashing.clone();
        let weak = || Arc::downgrade(group);
        let peers = || group.peers().clone();
        let monitor = IntegrityMonitor::new(group, hashing, config.clone(), env.clone(), stopped.clone(), rebuilds);
        let rate = config.scrub_bytes_per_second;
        let interval = config.scrub_interval;
        let scrub = Scrub::new(group, named_groups(Arc::downgrade(fleet)), wal.clone(), env.clone(), rate, interval);
        fleet.default.spawn("integrity monitor", monitor.run());
        self.spawn("version monitor", VersionMonitor::new(weak(), config.version_check_interval).run());
        self.spawn("old members", old_members::report(weak(), config.version_check_interval));
        self.spawn_dedicated("quorate-scrub", scrub.run());
        self.spawn("attributes", publish(weak(), config.clone(), identity.clone()));
        self.spawn("removal probe", RemovalProbe::new(group, peers(), config.clone()).run());
        self.spawn("stray links", close_stray_links(weak(), peers()));
        self.spawn("membership watch", watch_membership(weak(), peers(), identity.member_id, expulsion.clone()));
        let rpc = autopilot.as_ref().map(|agent| agent.rpc.clone());
        self.spawn("timeline watch", Watcher::run(Arc::downgrade(&self.recovery.watcher)));
        let departure = Arc::downgrade(&self.recovery.departure);
        self.spawn(
            "removal",
            stop_when_removed(
                identity.member_id,
                expulsion,
                departure,
                config.clone(),
                env.clone(),
                rpc,
                stopped.clone(),
            ),
        );
        self.spawn("failure watch", watch_failure(weak(), config.clone(), env.clone(), stopped.clone()));
        self.spawn("rollback watch", rollback::watch(witness, config.clone(), env.clone(), stopped.clone()));
        if let Some(agent) = autopilot {
            self.spawn("autopilot", agent.clone().announce());
        }
        self.spawn("replica host", HostLoop::new(&fleet.host).run());
        self.spawn("probes", probe_peers(peers()));
        self.spawn("replica monitor", Monitor::new(&fleet.replicas, config.clone()).run());
        self.spawn("pulses", send_pulses(Arc::downgrade(&fleet.replicas), config.election_timeout));
        self.spawn("reconciler", Reconciler::new(fleet, autopilot.clone()).run());
        self.spawn("recorder", Recorder::new(&fleet.replicas, &fleet.catalog, config.election_timeout).run());
        self.spawn("WAL watch", stop_if_wal_panics(self.log_ended.clone(), stopped.clone()));
        let files = FileMonitor::new(weak(), wal.clone(), &config.data_dir, env.as_ref(), stopped.clone());
        self.spawn_dedicated("quorate-files", files.run());
    }

    /// Runs a task until the node shuts down. If it panics, the node stops.
    pub(crate) fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().push(self.runtime.spawn(self.supervisor().supervise(name, task)));
    }

    /// As [`Self::spawn`], on a thread with this name. The task must end by itself once the node has stopped.
    fn spawn_dedicated(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.env.spawn_dedicated(name, self.supervisor().supervise(name, task));
    }

    fn supervisor(&self) -> Supervisor {
        let stopped = self.stopped.clone();
        Supervisor::new(tracing::Span::none(), move |error| stop(&stopped, error))
    }
}

fn named_groups(fleet: Weak<Fleet>) -> NamedGroups {
    Box::new(move || {
        let replicas = fleet.upgrade().map(|fleet| fleet.replicas.named()).unwrap_or_default();
        replicas.iter().map(|replica| Arc::downgrade(&replica.group)).collect()
    })
}

/// Runs the default keyspace's `maintenance` on a thread of its own, which also keeps the `PEERS` file current.
pub(super) fn start_maintenance(config: &Config, env: &dyn Env, group: &Group, maintenance: BoxFuture<()>) {
    let peers_file = PeersFile::new(group.state.clone(), &config.data_dir);
    env.spawn_dedicated(
        "quorate-maint",
        Box::pin(async move {
            tokio::select! {
                // Poll the file first, so that a change made before the stop is still written.
                biased;
                () = peers_file.run() => {}
                () = maintenance => {}
            }
        }),
    );
}

/// The writer starts before there is a node to supervise it. Unless it panics, it announces its end.
async fn stop_if_wal_panics(mut ended: watch::Receiver<bool>, stopped: watch::Sender<Option<Error>>) {
    if ended.wait_for(|ended| *ended).await.is_err() {
        stop(&stopped, FatalError::TaskPanicked { name: "quorate-wal" }.into());
    }
}

async fn watch_failure(
    group: Weak<Group>,
    config: Arc<Settings>,
    env: Arc<dyn Env>,
    stopped: watch::Sender<Option<Error>>,
) {
    let Some(mut failure) = group.upgrade().map(|group| group.state.watch_failure()) else { return };
    let Ok(Some(error)) = failure.wait_for(Option::is_some).await.map(|error| error.clone()) else { return };
    let Some(group) = group.upgrade() else { return stop(&stopped, error) };
    let others = membership::members(&group).unwrap_or_default();
    let others = others.into_iter().filter(|other| other.id != group.state.member);
    let urls: Vec<String> = others.flat_map(|other| other.peer_urls).collect();
    let due = match group.state.store.corruption() {
        // The member cannot continue anyway, so it needs no permit.
        Some(corruption) if rebuild::is_enabled(&config) && !urls.is_empty() => {
            Some(rebuild::schedule(&config, env.as_ref(), &corruption, urls))
        }
        Some(_) | None => None,
    };
    stop(
        &stopped,
        match due {
            Some(Ok(())) => Error::Rebuild(error.to_string()),
            Some(Err(schedule_error)) => schedule_error,
            None => error,
        },
    );
}
