//! Spawns the node's background tasks. The deterministic simulation depends on the spawn order.

use super::lost_files::FileMonitor;
use super::removal::stop_when_removed;
use super::running::Running;
use crate::cluster::attributes::publish;
use crate::cluster::expulsion::Expulsion;
use crate::cluster::membership;
use crate::cluster::peer_links::{close_stray_links, watch_membership};
use crate::cluster::removal_probe::RemovalProbe;
use crate::cluster::versions::{VersionMonitor, wait_for_compression_support};
use crate::common::settings::Settings;
use crate::common::stop_signal::stop;
use crate::env::{BoxFuture, Env};
use crate::fleet::{Fleet, Host, Monitor, send_pulses};
use crate::integrity::rebuild::{self, IntegrityMonitor, PeersFile};
use crate::integrity::scrub::{NamedGroups, Scrub};
use crate::keyspace::Group;
use crate::peer::Witness;
use crate::reconcile::Reconciler;
use crate::recovery::{Recovery, rollback};
use crate::{Config, Error};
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
        fleet.default.spawn(monitor.run());
        let mut tasks = self.tasks.lock();
        tasks.push(tokio::spawn(VersionMonitor::new(weak(), config.version_check_interval).run()));
        tasks.push(tokio::spawn(wait_for_compression_support(weak())));
        env.spawn_dedicated("quorate-scrub", Box::pin(scrub.run()));
        tasks.push(tokio::spawn(publish(weak(), config.clone(), identity.clone())));
        tasks.push(tokio::spawn(RemovalProbe::new(group, peers(), config.clone()).run()));
        tasks.push(tokio::spawn(close_stray_links(weak(), peers())));
        tasks.push(tokio::spawn(watch_membership(weak(), peers(), identity.member_id, expulsion.clone())));
        let rpc = autopilot.as_ref().map(|agent| agent.rpc.clone());
        let recovery = Arc::downgrade(&self.recovery);
        tasks.push(tokio::spawn(Recovery::watch(recovery.clone())));
        tasks.push(tokio::spawn(stop_when_removed(
            expulsion,
            recovery,
            config.clone(),
            env.clone(),
            rpc,
            stopped.clone(),
        )));
        tasks.push(tokio::spawn(watch_failure(weak(), config.clone(), env.clone(), stopped.clone())));
        tasks.push(tokio::spawn(rollback::watch(witness, config.clone(), env.clone(), stopped.clone())));
        tasks.extend(autopilot.clone().map(|agent| tokio::spawn(agent.announce())));
        tasks.push(tokio::spawn(Host::new(fleet).run()));
        tasks.push(tokio::spawn(Monitor::new(fleet).run()));
        tasks.push(tokio::spawn(send_pulses(Arc::downgrade(fleet))));
        tasks.push(tokio::spawn(Reconciler::new(fleet, autopilot.clone()).run()));
        let files = FileMonitor::new(weak(), wal.clone(), &config.data_dir, env.as_ref(), stopped.clone());
        env.spawn_dedicated("quorate-files", Box::pin(files.run()));
    }
}

fn named_groups(fleet: Weak<Fleet>) -> NamedGroups {
    Box::new(move || {
        let replicas = fleet.upgrade().map(|fleet| fleet.named_replicas()).unwrap_or_default();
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
