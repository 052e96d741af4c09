//! Starts and configures the [`Replica`] of a named keyspace according to its record in the catalog.

use super::{Fleet, founding, is_in_cluster_backup, recovered};
use crate::common::config::Config;
use crate::common::error::{Context, Error};
use crate::common::ids::KeyspaceId;
use crate::data_dir::identity::keyspace_cluster_id;
use crate::env::blocking;
use crate::integrity::corruption::HashRunner;
use crate::keyspace::{Group, group_options};
use crate::raft::ElectionPermits;
use crate::replica::{Launch, MaintenancePool, Replica, StartChecks, align_log, open_state};
use quorate_core::ClusterId;
use quorate_proto::fleet_v1::{KeyspaceRecord, ReplicaState};
use quorate_storage::Store;
use quorate_wal::{GroupLog, LogState};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

/// How much log a backup retains if the node's options give no size.
const ARCHIVE_LOG_BYTES: u64 = 1 << 30;

/// The ID in the response headers of a keyspace.
pub(crate) fn cluster_id(fleet: &Fleet, record: &KeyspaceRecord) -> ClusterId {
    keyspace_cluster_id(fleet.default.cluster_id, record.id)
}

/// Opens the files of replica `id`, and launches it. Call it in the keyspace's span.
pub(super) async fn start(
    fleet: &Fleet,
    record: &KeyspaceRecord,
    id: u32,
    pool: &mut MaintenancePool,
) -> Result<Arc<Replica>, Error> {
    let env = fleet.env();
    let config = fleet.replica_config(id);
    let log = fleet.wal.group(id);
    let store = open(fleet, record, &config, &log).await?;
    let has_run = log.state() != LogState::default();
    let rank = founding::write_first_entry(&log, &record.founders).await?;
    let resources = fleet.default.resources.share();
    let mut options = group_options(&config, &fleet.config.options, env, &resources);
    options.cluster_store = Some(fleet.cluster().state.store.clone());
    options.raft.uses_pulses = true;
    let launch = Launch {
        keyspace: &record.name,
        keyspace_id: KeyspaceId::new(record.id),
        cluster_id: cluster_id(fleet, record),
        member: fleet.cluster().state.member,
        config: &config,
        options,
        retention: fleet.config.options.retention,
        env,
        peers: fleet.cluster().peers().clone(),
        wal: &fleet.wal,
        log,
        has_run,
        hashing: HashRunner::new(env.clone(), store, resources.full_scans.clone()),
        resources,
    };
    let (replica, maintenance) = launch.start().await?;
    // Maintenance purges the log, so it must first know whether a backup holds that.
    configure(fleet, &replica, record);
    pool.spawn(env.as_ref(), maintenance);
    let check = has_run.then(|| fleet.start_checks.clone());
    replica.spawn(
        "elections",
        enable_elections_and_serving(Arc::downgrade(&replica), check, rank, fleet.elections.clone()),
    );
    replica.spawn("failure watch", stop_raft_on_failure(Arc::downgrade(&replica.group), record.name.clone()));
    Ok(replica)
}

/// Applies the keyspace's settings. Returns whether they have changed.
pub(super) fn configure(fleet: &Fleet, replica: &Replica, record: &KeyspaceRecord) -> bool {
    let group = &replica.group;
    group.state.are_leases_paused.store(record.restore.is_some(), Ordering::Relaxed);
    let Some(new) = &record.settings else { return false };
    if !replica.replace_settings(new) {
        return false;
    }
    group.space.set_quota_bytes(new.quota_bytes.or(group.options.quota_bytes));
    group.state.share.set_weight(new.weight());
    replica.rate_limit.set(new.requests_per_second());
    let archive_bytes = Some(fleet.config.options.archive_log_bytes).filter(|bytes| *bytes > 0);
    let archive_bytes = new.backup_url.as_ref().map(|_| archive_bytes.unwrap_or(ARCHIVE_LOG_BYTES));
    group.archive_hold.enable(archive_bytes.unwrap_or(0));
    let cluster_bytes = if is_in_cluster_backup(record) { fleet.config.options.archive_log_bytes } else { 0 };
    group.archive_hold.enable_for_cluster(cluster_bytes);
    true
}

/// Opens the engine, and makes it consistent with the log.
async fn open(fleet: &Fleet, record: &KeyspaceRecord, config: &Config, log: &GroupLog) -> Result<Arc<Store>, Error> {
    let env = fleet.env();
    let dir = &config.data_dir;
    blocking(|| env.disk().create_dir_all(dir)).context(dir.display())?;
    let copies = record.replicas.iter().filter(|replica| replica.state() != ReplicaState::Retired).count();
    let store =
        open_state(config, env.as_ref(), fleet.ciphers.as_ref(), log, copies > 1).await.map_err(Error::fatal)?;
    align_log(config, env.as_ref(), log, &store).await?;
    if let Some(recovery) = recovered::due_recovery(record, log.id(), &store) {
        recovered::begin_timeline(fleet, &record.name, recovery, log, &store).await?;
    }
    Ok(store)
}

/// Lets the replica campaign and serve as soon as each is safe. It votes in any case.
async fn enable_elections_and_serving(
    replica: Weak<Replica>,
    check: Option<StartChecks>,
    founder_rank: Option<u32>,
    permits: ElectionPermits,
) {
    if let Some(check) = check
        && !check.passes(&replica).await
    {
        return;
    }
    let Some((group, id)) = replica.upgrade().map(|it| (it.group.clone(), it.id)) else { return };
    if let Some(rank) = founder_rank {
        founding::wait_for_turn(&group, rank).await;
    }
    let raft = group.raft.clone();
    drop(group);
    tokio::join!(raft.run_elections(id, permits), Replica::catch_up(replica));
}

/// A replica that cannot apply entries must not stay the leader. The other keyspaces keep running.
async fn stop_raft_on_failure(group: Weak<Group>, keyspace: String) {
    let Some(mut failure) = group.upgrade().map(|group| group.state.watch_failure()) else { return };
    let Ok(Some(error)) = failure.wait_for(Option::is_some).await.map(|error| error.clone()) else { return };
    tracing::error!(keyspace, %error, "replica failed; it will be restarted or replaced");
    if let Some(group) = group.upgrade() {
        group.raft.shutdown().await;
    }
}
