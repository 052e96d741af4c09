//! Prepares a member's data in three steps: reads the directory and asks the peers, [decides](super::start_plan), and
//! carries that plan out. A plan that replaces the data is followed by another round.

use super::directory::{Directory, LockedWal};
use super::encryption;
use super::start_plan::{Data, Facts, StartPlan};
use crate::cluster::autopilot::Rpc;
use crate::common::config::Config;
use crate::common::error::{Error, FatalError};
use crate::common::ids::{KeyspaceId, ReplicaId};
use crate::common::settings::Settings;
use crate::common::start_stage::StartStage;
use crate::env::Env;
use crate::integrity::corruption::HashRunner;
use crate::integrity::rebuild;
use crate::peer::Peers;
use crate::raft::{Stored, members_of};
use crate::recovery::force::Force;
use crate::recovery::rollback;
use crate::recovery::views::ask::has_other_timeline;
use crate::replica::{OpenError, StartSequence, align_log, open_state};
use quorate_storage::Store;
use std::sync::Arc;

/// Returns the default keyspace's state, ready to serve. The log either contains its last entry or starts after it.
/// Sets `log` as soon as the WAL is open, even if a later step fails.
///
/// Returns `None` after staging the encrypted copy of a plaintext directory. The next call switches to that copy.
pub(super) async fn recover(
    config: &Arc<Settings>,
    env: &Arc<dyn Env>,
    rpc: Option<&Rpc>,
    log: &mut Option<LockedWal>,
) -> Result<Option<(Directory, Arc<Store>)>, Error> {
    config.start_progress.enter(StartStage::Opening);
    let mut directory = Directory::open(config, env, rpc, log).await?;
    let store = loop {
        let plan = read(config, env.as_ref(), &directory).await?.decide(&directory.markers);
        let Directory { identity, ciphers, trash, wal, markers, .. } = &directory;
        let log = wal.group(ReplicaId::DEFAULT.get());
        match plan {
            StartPlan::Resume(store) => {
                align_log(config, env.as_ref(), &log, &store).await?;
                break store;
            }
            StartPlan::Rebuild { marker, is_rolled_back } => {
                config.start_progress.enter(StartStage::Rebuilding);
                let puller = rebuild::Puller { config, env, identity, ciphers: ciphers.as_ref(), trash };
                rebuild::pull(&puller, wal, marker, is_rolled_back).await?;
                config.start_progress.enter(StartStage::Opening);
                directory.markers.is_rebuilt = true;
            }
            StartPlan::ReportCorruption(corruption) => {
                return Err(rebuild_or_fail(config, env.as_ref(), corruption, markers.rebuild_sources()));
            }
            StartPlan::ReportRollback(known) => return Err(rollback::record(config, env.as_ref(), known)),
            StartPlan::Encrypt { store, keyring, rollback } => {
                rollback::accept(config, env.as_ref(), rollback)?;
                align_log(config, env.as_ref(), &log, &store).await?;
                wal.close();
                // An error means that the writer is gone.
                let _ = directory.log_ended.clone().wait_for(|ended| *ended).await;
                let staged = encryption::stage(config, env.as_ref(), identity, keyring, wal, &store).await;
                return staged.map(|()| None).map_err(|error| match store.corruption() {
                    Some(corruption) => rebuild_or_fail(config, env.as_ref(), corruption, markers.rebuild_sources()),
                    None => error,
                });
            }
            StartPlan::Force { store, rollback } => {
                rollback::accept(config, env.as_ref(), rollback)?;
                align_log(config, env.as_ref(), &log, &store).await?;
                let cluster_id = identity.cluster_id.get();
                let replica = Stored { cluster_id, member: identity.member_id, store: &store, log: &log };
                let force = Force::check(config, env.as_ref(), replica, &markers.peer_urls).await?;
                force.apply(config, env.as_ref(), identity, &log, &store).await?;
                break store;
            }
        }
    };
    directory.markers.update(config, env.as_ref())?;
    Ok(Some((directory, store)))
}

async fn read<'a>(config: &'a Settings, env: &dyn Env, directory: &Directory) -> Result<Facts<'a, Arc<Store>>, Error> {
    let Directory { identity, markers, wal, ciphers, .. } = directory;
    let encrypt_with = config.options.encryption.as_ref().filter(|_| ciphers.is_none());
    if markers.is_rebuild_due() {
        return Ok(Facts { data: Data::Condemned, encrypt_with, rollback: None });
    }
    // Any other start learns of a rollback from its first handshakes. These two would hide it by then: a conversion
    // advances the WAL, and a forced start begins a new generation.
    let rollback = if markers.is_forced() || encrypt_with.is_some() {
        rollback::ask_peers(config, env, identity, wal, &markers.peer_urls).await?
    } else {
        None
    };
    let log = wal.group(ReplicaId::DEFAULT.get());
    let data = match open_state(config, env, ciphers.as_ref(), &log, !markers.rebuild_sources().is_empty()).await {
        Ok(store) => Data::Intact(store),
        Err(OpenError::BehindLog(gap)) => Data::Corrupt(format!(
            "{gap}. A member with peers rebuilds itself (--self-rebuild). Otherwise restore the files, or remove the \
             member (`quorate member remove`), add it again (`quorate member add`), and start it with an empty data \
             directory and --initial-cluster-state existing"
        )),
        Err(OpenError::Engine(error)) if error.is_corruption() => Data::Corrupt(error.to_string()),
        Err(error) => return Err(Error::fatal(error)),
    };
    Ok(Facts { data, encrypt_with, rollback })
}

/// Compares the data with the peers'. Schedules a rebuild if it is corrupt or differs from a majority's.
pub(super) async fn check_data(
    config: &Config,
    env: &dyn Env,
    sequence: &StartSequence,
    replica: Stored<'_>,
    hashing: &HashRunner,
    peers: &Peers,
) -> Result<(), Error> {
    let member = replica.member;
    let checked = sequence.check(KeyspaceId::DEFAULT, member, hashing, peers).await;
    if matches!(checked, Ok(Some(_))) && has_other_timeline(env, replica).await? {
        return Ok(());
    }
    let store = hashing.store();
    let (failure, reason) = match (checked, store.corruption()) {
        (Ok(None), _) => return Ok(()),
        (Ok(Some(mismatch)), _) => {
            let reason = "its data differs from that of a majority of the members".to_owned();
            (FatalError::Invalid(mismatch.message).into(), mismatch.by_majority.then_some(reason))
        }
        (Err(error), corruption) => (error, corruption),
    };
    let Some(reason) = reason.filter(|_| rebuild::is_enabled(config)) else { return Err(failure) };
    let members = members_of(&store.membership())?;
    let others = members.into_iter().filter(|other| other.id != member);
    rebuild::schedule(config, env, &reason, others.flat_map(|other| other.node.peer_urls).collect())?;
    Err(Error::Rebuild(failure.to_string()))
}

/// Schedules a rebuild if that is possible, and returns the error that ends this attempt to start.
fn rebuild_or_fail(config: &Config, env: &dyn Env, corruption: String, others: &[String]) -> Error {
    if !rebuild::is_enabled(config) || others.is_empty() {
        return FatalError::Invalid(corruption).into();
    }
    rebuild::schedule(config, env, &corruption, others.to_vec()).err().unwrap_or(Error::Rebuild(corruption))
}
