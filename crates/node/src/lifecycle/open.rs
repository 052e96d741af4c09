//! Opens the data directory and brings the WAL and the store to a consistent state.
//!
//! Corrupt or lost state schedules a rebuild from the other members, if there are any.

use super::start_plan::{Markers, StartPlan};
use super::wal::{OpenWal, open_wal, reject_stale_wal, retry_space};
use crate::cluster::autopilot::{self, Rpc};
use crate::common::settings::Settings;
use crate::common::start_stage::StartStage;
use crate::data_dir::encryption::Ciphers;
use crate::data_dir::identity::{self, DataIdentity};
use crate::data_dir::lock::{lock_data_dir_with_retry, lock_error, lock_wal_dir_with_retry};
use crate::data_dir::replicas::{StoredReplica, stored_replicas};
use crate::data_dir::storage::wal_dir;
use crate::env::{Env, blocking};
use crate::integrity::corruption::{self, HashRunner};
use crate::integrity::rebuild::{self, RebuildMarker};
use crate::lifecycle::{bootstrap, encryption};
use crate::peer::{Peers, open_listeners};
use crate::raft::{LogId, Stored, last_of, members_of};
use crate::recovery::force::Force;
use crate::recovery::{has_other_timeline, rollback};
use crate::replica::{has_replicas, open_engine, suspect_all_engines};
use crate::trash::Trash;
use crate::{Config, Error};
use quorate_core::GroupId;
use quorate_storage::Store;
use quorate_wal::Wal;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// A recovered data directory, ready to serve. The log either contains the state's last entry or starts after it.
pub(super) struct Recovered {
    pub identity: DataIdentity,
    pub wal: Wal,
    pub log_ended: watch::Receiver<bool>,
    /// Runs [`retry_space`] until it is dropped.
    pub log_retries: JoinSet<()>,
    pub store: Arc<Store>,
    pub ciphers: Option<Ciphers>,
    pub trash: Arc<Trash>,
    /// The number of consecutive rebuilds so far.
    pub rebuilds: u32,
    /// Whether this start applies `--force-new-cluster`.
    pub forced: bool,
    pub lock: Box<dyn Send + Sync>,
}

/// Opens the data directory. Sets `log` as soon as the WAL is open, even if a later step fails.
///
/// Returns `None` after staging the encrypted copy of a plaintext directory. The next call switches to that copy.
pub(super) async fn recover(
    config: &Arc<Settings>,
    env: &Arc<dyn Env>,
    rpc: Option<&Rpc>,
    log: &mut Option<OpenWal>,
) -> Result<Option<Recovered>, Error> {
    let keyring = config.options.encryption.as_ref();
    config.start_progress.enter(StartStage::Opening);
    let lock = lock_data_dir_with_retry(config, env.as_ref()).await?;
    let (mut identity, fresh) = bootstrap::identity(config, env.as_ref(), rpc).await?;
    let wal_dir = wal_dir(config);
    let ciphers = if fresh {
        // Test the listeners before storing the identity, which would outlive a correction of the flags.
        drop(open_listeners(config, env.as_ref()).await?);
        keyring.map(Ciphers::generate).transpose()?.inspect(|ciphers| identity.data_key = Some(ciphers.data_key))
    } else {
        let ciphers = encryption::unlock(config, env.as_ref(), &mut identity, keyring).await?;
        bootstrap::reject_missing_wal(env.as_ref(), &wal_dir)?;
        ciphers
    };
    let ciphers = ciphers.as_ref();
    let convert_with = keyring.filter(|_| ciphers.is_none());
    let log_lock = lock_wal_dir_with_retry(config, env.as_ref()).await?;
    match ciphers {
        Some(ciphers) => tracing::info!(key_id = %ciphers.data_key.key_id(), "encryption at rest is on"),
        None if fresh => {}
        None => encryption::discard_staged(config, env.as_ref())?,
    }
    if let Some(ciphers) = ciphers
        && has_replicas(config, env.as_ref())?
    {
        encryption::convert_skipped(config, env.as_ref(), ciphers).await?;
    }
    suspect_all_engines(config, env.as_ref())?;
    let markers = Markers::read(config, env.as_ref(), &identity)?;
    let plan = markers.decide(config.force_new_cluster);
    let forced = plan == StartPlan::Force;
    let others = if forced { Vec::new() } else { markers.peer_urls.clone() };
    let ((wal, mut ended), preparer) = open_wal(config, wal_dir.clone(), &identity, ciphers, &others, env).await?;
    // It would create and rename files while a conversion replaces them.
    if convert_with.is_none() {
        env.spawn_dedicated("quorate-prepare", Box::pin(preparer.run()));
    }
    *log = Some((wal.clone(), ended.clone()));
    let mut log_retries = JoinSet::new();
    log_retries.spawn(retry_space(wal.clone()));
    if fresh {
        reject_stale_wal(&wal, &wal_dir)?;
        identity::store_identity(config, env.as_ref(), &identity)?;
    }
    autopilot::remove_candidate_file(&config.data_dir, env.as_ref())?;
    let trash = blocking(|| Trash::open(config, env, &identity, ciphers))?;
    let rebuilds = match plan {
        StartPlan::Resume { rebuilds } => rebuilds,
        StartPlan::Rebuild { marker, is_rolled_back } => {
            let attempts = marker.attempts;
            config.start_progress.enter(StartStage::Rebuilding);
            let puller = rebuild::Puller { config, env, identity: &identity, ciphers, trash: &trash };
            rebuild::pull(&puller, &wal, marker, is_rolled_back).await?;
            config.start_progress.enter(StartStage::Opening);
            attempts
        }
        StartPlan::Force => {
            rollback::check_before_force(config, env.as_ref(), &identity, &wal, &markers.peer_urls).await?;
            0
        }
    };
    let store = open_or_rebuild(config, env.as_ref(), ciphers, &wal, &others).await?;
    // Engines do not sync the directory entry of a new file, and an earlier process may have crashed before it did.
    // Without this, a power failure could lose the state after the log has been purged.
    env.disk().sync_dir(&config.data_dir).map_err(|error| lock_error(&config.data_dir, error))?;
    align_log(&wal, &store).await?;
    if let Some(keyring) = convert_with {
        rollback::check_before_conversion(config, env.as_ref(), &identity, &wal, &others).await?;
        wal.close();
        // An error means that the writer is gone.
        let _ = ended.wait_for(|ended| *ended).await;
        return match (
            encryption::stage(config, env.as_ref(), &identity, keyring, &wal, &store).await,
            store.corruption(),
        ) {
            (Ok(()), _) => Ok(None),
            (Err(_), Some(corruption)) => Err(rebuild_or_fail(config, env.as_ref(), corruption, &others)),
            (Err(error), None) => Err(error),
        };
    }
    if forced {
        let log = wal.group(GroupId::DEFAULT.get());
        let replica =
            Stored { cluster_id: identity.cluster_id.get(), member: identity.member_id, store: &store, log: &log };
        let force = Force::check(config, env.as_ref(), replica, &markers.peer_urls).await?;
        force.apply(config, env.as_ref(), &identity, &log, &store).await?;
    }
    markers.update(config, env.as_ref())?;
    // The data directory's lock is released last, so a process waiting for it finds the WAL unlocked.
    let lock = Box::new((log_lock, lock));
    Ok(Some(Recovered {
        identity,
        wal,
        log_ended: ended,
        log_retries,
        store,
        ciphers: ciphers.cloned(),
        trash,
        rebuilds,
        forced,
        lock,
    }))
}

/// Compares the data with the peers'. Schedules a rebuild if it is corrupt or differs from a majority's.
pub(super) async fn check_data(
    config: &Config,
    env: &dyn Env,
    replica: Stored<'_>,
    hashing: &HashRunner,
    peers: &Peers,
) -> Result<(), Error> {
    let member = replica.member;
    let checked = corruption::check_at_start(config, GroupId::DEFAULT, member, hashing, peers).await;
    if matches!(checked, Ok(Some(_))) && has_other_timeline(env, replica).await? {
        return Ok(());
    }
    let store = hashing.store();
    let (failure, reason) = match (checked, store.corruption()) {
        (Ok(None), _) => return Ok(()),
        (Ok(Some(mismatch)), _) => {
            let reason = "its data differs from that of a majority of the members".to_owned();
            (Error::Fatal(mismatch.message), mismatch.by_majority.then_some(reason))
        }
        (Err(error), corruption) => (error, corruption),
    };
    let Some(reason) = reason.filter(|_| rebuild::is_enabled(config)) else { return Err(failure) };
    let members = members_of(&store.membership())?;
    let others = members.into_iter().filter(|other| other.id != member);
    rebuild::schedule(config, env, &reason, others.flat_map(|other| other.node.peer_urls).collect())?;
    Err(Error::Rebuild(failure.to_string()))
}

/// The term and index of the last durable entry in each engine, by group. Omits the engines that cannot be read.
pub(super) async fn durable_positions(
    config: &Config,
    env: &dyn Env,
    ciphers: Option<&Ciphers>,
    others: &[String],
) -> Result<BTreeMap<u32, (u64, u64)>, Error> {
    let mut positions = BTreeMap::new();
    // Opening an engine creates its files. Without an identity, the next start would mistake them for an interrupted
    // restore.
    if identity::is_unclaimed(&config.data_dir, env) {
        return Ok(positions);
    }
    for replica in stored_replicas(&config.data_dir, env)? {
        match durable_position(config, env, &replica, ciphers, others).await {
            Ok(last) => positions.extend(last.map(|last| (replica.group.get(), (last.term.get(), last.index)))),
            Err(error) => tracing::warn!(
                keyspace = replica.keyspace,
                %error,
                "cannot read the storage engine, so none of this keyspace's log entries can be discarded"
            ),
        }
    }
    Ok(positions)
}

/// `None` if the engine has applied nothing, or is about to be replaced.
async fn durable_position(
    member: &Config,
    env: &dyn Env,
    replica: &StoredReplica,
    ciphers: Option<&Ciphers>,
    others: &[String],
) -> Result<Option<LogId>, Error> {
    let is_rebuild_due = RebuildMarker::read(&replica.engine_dir, env)?.is_some_and(|marker| marker.due.is_some());
    if is_rebuild_due || !replica.has_engine_dir(env) {
        return Ok(None);
    }
    let ciphers = replica.engine_ciphers(ciphers, env)?;
    let store = open_engine(&replica.config(member), env, ciphers, !others.is_empty()).await?;
    Ok(last_of(store.flush()?))
}

/// A follower applies committed entries even before its own log has synced them. If it crashes after an engine flush,
/// the state is ahead of the log, which may still hold a deposed leader's entries at those indexes.
async fn align_log(wal: &Wal, store: &Store) -> Result<(), Error> {
    let make_durable = || {
        let durable = store.flush().map_err(Error::fatal)?;
        tracing::info!(index = durable.index, "the state is ahead of the log; the log now continues after it");
        Ok(())
    };
    rebuild::align_log(&wal.group(GroupId::DEFAULT.get()), store.applied(), make_durable).await
}

/// Opens the storage engine. Schedules a rebuild if its data is corrupt or lost and the member has peers.
async fn open_or_rebuild(
    config: &Config,
    env: &dyn Env,
    ciphers: Option<&Ciphers>,
    wal: &Wal,
    others: &[String],
) -> Result<Arc<Store>, Error> {
    let corruption = match open_engine(config, env, ciphers, !others.is_empty()).await {
        Ok(store) => match rebuild::gap_before_log(&wal.group(GroupId::DEFAULT.get()), &store) {
            Some(gap) => format!(
                "{gap}. A member with peers rebuilds itself (--self-rebuild). Otherwise restore the files, or remove \
                 the member (`quorate member remove`), add it again (`quorate member add`), and start it with an \
                 empty data directory and --initial-cluster-state existing"
            ),
            None => return Ok(store),
        },
        Err(error) if error.is_corruption() => error.to_string(),
        Err(error) => return Err(Error::fatal(error)),
    };
    Err(rebuild_or_fail(config, env, corruption, others))
}

/// Schedules a rebuild if that is possible, and returns the error that ends this attempt to start.
fn rebuild_or_fail(config: &Config, env: &dyn Env, corruption: String, others: &[String]) -> Error {
    if !rebuild::is_enabled(config) || others.is_empty() {
        return Error::Fatal(corruption);
    }
    rebuild::schedule(config, env, &corruption, others.to_vec()).err().unwrap_or(Error::Rebuild(corruption))
}
