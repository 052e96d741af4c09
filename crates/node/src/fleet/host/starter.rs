//! Starts and configures the [`Replica`] of a named keyspace according to its record in the catalog.

use super::{Fleet, is_in_cluster_backup, recovered};
use crate::common::config::Config;
use crate::common::error::{Context, Error};
use crate::common::ids::KeyspaceId;
use crate::data_dir::identity::keyspace_cluster_id;
use crate::env::blocking;
use crate::integrity::corruption::HashRunner;
use crate::replica::{Launch, MaintenancePool, Replica, align_log, founding, open_state};
use quorate_core::ClusterId;
use quorate_proto::fleet_v1::{KeyspaceRecord, ReplicaState};
use quorate_storage::Store;
use quorate_wal::{GroupLog, LogState};
use std::sync::Arc;
use std::sync::atomic::Ordering;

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
    let launch = Launch {
        keyspace: &record.name,
        keyspace_id: KeyspaceId::new(record.id),
        cluster_id: cluster_id(fleet, record),
        member: fleet.cluster().state.member,
        config: &config,
        node_options: &fleet.config.options,
        cluster_store: Some(fleet.cluster().state.store.clone()),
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
    fleet.start_sequence.begin(&replica, has_run, rank);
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
