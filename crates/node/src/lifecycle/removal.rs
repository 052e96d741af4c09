//! Stops a member that has been removed from the cluster, but not while a keyspace may still need its data.
//!
//! With autopilot, a removed member sets its data aside and rejoins under a new identity. Its removal from the default
//! keyspace says nothing about the other keyspaces, so it first waits until the cluster has
//! [released](crate::cluster::catalog::Catalog::has_released) each of its replicas. They keep running meanwhile.

use crate::cluster::autopilot::Rpc;
use crate::cluster::expulsion::{Expulsion, wiped_message};
use crate::common::config::Config;
use crate::common::error::{Error, FatalError};
use crate::common::settings::Settings;
use crate::common::stop_signal::stop;
use crate::data_dir::identity::{missing_identity, stored_identity};
use crate::data_dir::retired;
use crate::env::{Env, blocking};
use crate::integrity::rebuild;
use crate::recovery::departure::Departure;
use crate::replica::stored_replica_ids;
use quorate_core::MemberId;
use quorate_endpoint::Backoff;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use tokio::sync::watch;

/// The wait is logged once in this many attempts.
const LOG_EVERY: u32 = 30;

pub(super) async fn stop_when_removed(
    me: MemberId,
    expulsion: Expulsion,
    departure: Weak<Departure>,
    config: Arc<Settings>,
    env: Arc<dyn Env>,
    rpc: Option<Arc<Rpc>>,
    stopped: watch::Sender<Option<Error>>,
) {
    let mut backoff = Backoff::BACKGROUND;
    let mut reason = loop {
        let reason = expulsion.wait().await;
        let Some(departure) = departure.upgrade() else { return };
        if departure.accepts_removal().await {
            break reason;
        }
        drop(departure);
        expulsion.dismiss();
        backoff.wait().await;
    };
    // The cluster still lists such a member, so without autopilot this is a failure and not a removal.
    let is_wiped = rpc.is_none() && reason == wiped_message(me);
    let mut released = if is_wiped { Ok(()) } else { accept_removal(&config, env.as_ref(), rpc.as_deref()).await };
    if let Some(departure) = departure.upgrade().filter(|_| released.is_ok() && rpc.is_some()) {
        released = departure.secure_replicas().await;
    }
    let rejoins = rpc.is_some() && !blocking(|| retired::is_recorded(&config.data_dir, env.as_ref()));
    if let Some(departure) = departure.upgrade().filter(|_| !rejoins)
        && departure.hand_over_trash().await != Ok(true)
    {
        let trash = config.data_dir.join("trash");
        reason += &format!(
            ". Keep {}: no other member has taken it, and it may have the only copy of some writes",
            trash.display()
        );
    }
    let end = if is_wiped { FatalError::Invalid(reason).into() } else { Error::Removed(reason) };
    stop(&stopped, released.err().unwrap_or(end));
}

/// Returns when the removed member may stop. Without autopilot it only records the removal, because it does not rejoin
/// by itself and leaves its files as they are.
pub(super) async fn accept_removal(config: &Config, env: &dyn Env, autopilot: Option<&Rpc>) -> Result<(), Error> {
    if let Some(rpc) = autopilot {
        return wait_for_release(config, env, rpc).await;
    }
    if let Err(error) = blocking(|| retired::record(&config.data_dir, env)) {
        tracing::warn!(%error, "cannot record this member's removal; empty its data directory before you add it again");
    }
    Ok(())
}

async fn wait_for_release(config: &Config, env: &dyn Env, rpc: &Rpc) -> Result<(), Error> {
    let identity = blocking(|| stored_identity(&config.data_dir, env))?;
    let identity = identity.ok_or_else(|| missing_identity(&config.data_dir))?;
    let others = blocking(|| rebuild::others(config, env, &identity));
    let mut released = BTreeSet::new();
    let mut backoff = Backoff::BACKGROUND;
    for attempt in (0..LOG_EVERY).cycle() {
        let needed = &blocking(|| stored_replica_ids(config, env))? - &released;
        if needed.is_empty() || blocking(|| retired::is_recorded(&config.data_dir, env)) {
            break;
        }
        released.extend(rpc.released_replicas(&identity, &others, &needed).await);
        if needed.is_subset(&released) {
            continue;
        }
        if attempt == 0 {
            tracing::error!(
                replicas = ?&needed - &released,
                "this member was removed, but keeps its data and does not rejoin while keyspaces still count on its \
                 replicas; see `quorate keyspace list`"
            );
        }
        backoff.wait().await;
    }
    Ok(())
}
