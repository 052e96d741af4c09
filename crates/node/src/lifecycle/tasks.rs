//! Spawns the node's background tasks. The deterministic simulation depends on the spawn order.

use super::running::Running;
use crate::cluster::attributes::publish;
use crate::cluster::autopilot::Controller;
use crate::cluster::peer_links::{close_stray_links, watch_membership};
use crate::cluster::removal_probe::RemovalProbe;
use crate::cluster::versions::VersionMonitor;
use crate::cluster::{membership, slow_disk};
use crate::common::stop_signal::stop;
use crate::env::Env;
use crate::fleet::{self, Fleet, Host};
use crate::integrity::corruption::{CorruptionChecks, Schedule};
use crate::integrity::rebuild::{self, IntegrityMonitor, PeersFile};
use crate::integrity::scrub::{NamedGroups, Scrub};
use crate::keyspace::{Group, IndexMemory, Maintenance, inherit_alarm, maintenance_options};
use crate::{Config, Error};
use quorate_wal::Wal;
use std::sync::{Arc, Weak};
use tokio::sync::{Notify, watch};

impl Running {
    /// Spawns the background tasks.
    pub(super) fn start_tasks(&self, rebuilds: u32, has_run: bool) {
        let Self { config, env, identity, group, wal, stopped, fleet, .. } = self;
        let hashing = &fleet.default.hashing;
        let (weak, peers) = (|| Arc::downgrade(group), || group.peers().clone());
        let monitor =
            IntegrityMonitor::new(group, hashing.clone(), config.clone(), env.clone(), stopped.clone(), rebuilds);
        let (rate, interval) = (config.scrub_bytes_per_second, config.scrub_interval);
        let scrub = Scrub::new(group, named_groups(Arc::downgrade(fleet)), wal.clone(), env.clone(), rate, interval);
        let mut tasks = self.tasks.lock();
        tasks.push(tokio::spawn(VersionMonitor::new(weak(), config.version_check_interval).run()));
        tasks.push(tokio::spawn(CorruptionChecks::new(weak(), hashing.clone(), Schedule::of(config)).run()));
        tasks.push(tokio::spawn(monitor.run()));
        env.spawn_dedicated("quorate-scrub", Box::pin(scrub.run()));
        tasks.push(tokio::spawn(membership::run_promoter(weak())));
        tasks.push(tokio::spawn(slow_disk::watch(weak(), config.clone())));
        tasks.extend(has_run.then(|| tokio::spawn(inherit_alarm(weak()))));
        tasks.push(tokio::spawn(publish(weak(), config.clone(), identity.clone())));
        tasks.push(tokio::spawn(RemovalProbe::new(group, peers(), config.clone()).run()));
        tasks.push(tokio::spawn(close_stray_links(weak(), peers())));
        tasks.push(tokio::spawn(watch_membership(weak(), peers(), identity.member_id, stopped.clone())));
        tasks.push(tokio::spawn(watch_failure(weak(), config.clone(), env.clone(), stopped.clone())));
        if let Some(agent) = &self.autopilot {
            tasks.push(tokio::spawn(agent.clone().announce()));
            tasks.push(tokio::spawn(Controller::new(agent.clone()).run()));
        }
        tasks.push(tokio::spawn(Host::new(fleet).run()));
        tasks.push(tokio::spawn(fleet::Controller::new(fleet).run()));
    }
}

fn named_groups(fleet: Weak<Fleet>) -> NamedGroups {
    Box::new(move || {
        let replicas = fleet.upgrade().map(|fleet| fleet.named_replicas()).unwrap_or_default();
        replicas.iter().map(|replica| Arc::downgrade(&replica.group)).collect()
    })
}

/// Starts background maintenance. Returns its stop signal and a flag that is set once it has stopped.
pub(super) fn start_maintenance(
    config: &Config,
    env: &dyn Env,
    group: &Arc<Group>,
    wal: &Wal,
    index_memory: &Arc<IndexMemory>,
) -> (Arc<Notify>, watch::Receiver<bool>) {
    let stop = Arc::new(Notify::new());
    let (done, stopped) = watch::channel(false);
    let maintenance = Maintenance::new(group, wal.clone(), index_memory, maintenance_options(config), stop.clone());
    let peers_file = PeersFile::new(group.state.clone(), &config.data_dir);
    env.spawn_dedicated(
        "quorate-maint",
        Box::pin(async move {
            tokio::select! {
                // Poll the file first, so that a change made before the stop is still written.
                biased;
                () = peers_file.run() => {}
                () = maintenance.run() => {}
            }
            done.send_replace(true);
        }),
    );
    (stop, stopped)
}

async fn watch_failure(
    group: Weak<Group>,
    config: Arc<Config>,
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
