//! Brings back a member whose disk was restored from an old copy, once the [`Witness`] has found that out.
//!
//! INVARIANT(rollback): a member that has forgotten votes or acknowledgements takes no part in a group until none of
//! them can matter. In the default keyspace, it waits until the others have committed a new entry without it, and
//! copies a state that includes that entry. Every entry that it acknowledged is then in its state, and every candidate
//! that it voted for lacks the entry and cannot win. Its replicas of named keyspaces do not run again, and are replaced
//! under new IDs. `docs/contributing/adr/2026-12-27-incidents.md` has the full argument.

use crate::cluster::catalog::Catalog;
use crate::common::config::Config;
use crate::common::error::Error;
use crate::common::rare_path;
use crate::common::settings::Settings;
use crate::common::stop_signal::stop;
use crate::data_dir::error::DataDirError;
use crate::data_dir::generation::Generation;
use crate::data_dir::identity::DataIdentity;
use crate::env::{Env, blocking};
use crate::integrity::rebuild;
use crate::peer::{Identity, Peers, Witness};
use crate::raft::members_of;
use futures::future::join_all;
use quorate_core::MemberId;
use quorate_proto::peer::DiskMark;
use quorate_storage::Store;
use quorate_wal::Wal;
use std::sync::Arc;
use tokio::sync::watch;

pub(crate) const REASON: &str =
    "its disk was restored from an old copy, so it has forgotten votes and acknowledged writes";

/// Returns the generation in which the member starts, once its default keyspace is open.
///
/// A member that forces a new cluster continues the default keyspace as it is, whatever its peers have seen of it.
pub(crate) fn settle(config: &Config, env: &dyn Env, store: &Store, is_forced: bool) -> Result<Generation, Error> {
    let stored = Generation::read(&config.data_dir, env)?;
    let mut generation = Generation { is_rolled_back: false, ..stored };
    if stored.is_rolled_back {
        generation.first_trusted_id = Catalog::decode(store.catalog())?.next_id();
    }
    if is_forced {
        generation.number = Generation::number_after(stored.number, env);
    }
    if generation != stored {
        generation.write(&config.data_dir, env)?;
    }
    Ok(generation)
}

/// Gives every peer that is up the chance to speak before this member votes. Two members with old disks could
/// otherwise elect one of themselves first.
pub(crate) async fn greet_peers(peers: &Peers, store: &Store, me: MemberId) -> Result<(), Error> {
    let others = members_of(&store.membership())?.into_iter().filter(|member| member.id != me);
    join_all(others.map(async |member| peers.greet(member.id, &member.node.peer_urls).await)).await;
    Ok(())
}

/// Lets a forced start go on despite a rollback, if there is one. Only the default keyspace is trusted then.
pub(crate) fn accept(config: &Config, env: &dyn Env, rollback: Option<DiskMark>) -> Result<(), Error> {
    let Some(known) = rollback else { return Ok(()) };
    tracing::warn!("this member's replicas of named keyspaces will not run again: {REASON}");
    write_generation(config, env, known)
}

/// Returns the mark that shows a rollback, if a peer has one.
pub(crate) async fn ask_peers(
    config: &Config,
    env: &dyn Env,
    identity: &DataIdentity,
    wal: &Wal,
    urls: &[String],
) -> Result<Option<DiskMark>, Error> {
    let generation = Generation::read(&config.data_dir, env)?.number;
    let wal_end = wal.durable_end();
    let witness = Witness::new(identity.data_dir_id, env.random_u64(), generation, wal_end.position(), wal_end);
    let me = Identity { witness: Some(witness.clone()), ..Identity::from(identity) };
    let timeout = config.election_timeout;
    // A peer that is down knows nothing.
    drop(join_all(urls.chunks(1).map(|url| Peers::connect_once(env, &me, url, timeout, timeout))).await);
    Ok(*witness.watch_rollback().borrow())
}

fn write_generation(config: &Config, env: &dyn Env, known: DiskMark) -> Result<(), Error> {
    rare_path::reached("rollback");
    let number = Generation::number_after(known.generation, env);
    Generation { number, is_rolled_back: true, ..Generation::read(&config.data_dir, env)? }.write(&config.data_dir, env)
}

/// Records the rollback that `known` shows, and returns the error with which the node stops.
pub(crate) fn record(config: &Config, env: &dyn Env, known: DiskMark) -> Error {
    if !rebuild::is_enabled(config) {
        return DataDirError::RolledBack { dir: config.data_dir.clone(), reason: REASON }.into();
    }
    let recorded = write_generation(config, env, known);
    recorded.err().unwrap_or_else(|| Error::Rebuild(format!("the member rebuilds itself from the others: {REASON}")))
}

/// Stops the node once a peer that was unreachable at the start shows a rollback.
pub(crate) async fn watch(
    witness: Arc<Witness>,
    config: Arc<Settings>,
    env: Arc<dyn Env>,
    stopped: watch::Sender<Option<Error>>,
) {
    let Ok(Some(known)) = witness.watch_rollback().wait_for(Option::is_some).await.map(|known| *known) else { return };
    stop(&stopped, blocking(|| record(&config, env.as_ref(), known)));
}
