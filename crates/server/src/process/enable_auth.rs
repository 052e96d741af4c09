//! `--enable-auth`: turns authentication on before the member serves its first client.
//!
//! Every step may be repeated, so the members of a new cluster can race, and one can finish what another began.

use quorate_core::auth::{PasswordHash, ROOT_ROLE, ROOT_USER};
use quorate_core::{AuthCommand, Rejection};
use quorate_endpoint::Backoff;
use quorate_node::{Error, Node};
use std::time::Duration;
use tokio::time::Instant;

const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Root's first password hash. As in `/etc/shadow`, it is not the hash of any password. A user that is created with no
/// hash at all can never get a password, and root cannot be recreated while authentication is on.
const LOCKED: &str = "!";

/// Returns once this member has applied the entry that turns authentication on in the default keyspace. A learner
/// cannot write, so it waits for a voter to do that, or for its own promotion.
pub(super) async fn wait_until_enabled(node: &Node) {
    let mut next_warning = Instant::now();
    let mut backoff = Backoff::REQUEST;
    while !node.auth().enabled() {
        let Err(error) = enable(node).await else { continue };
        if Instant::now() >= next_warning {
            next_warning = Instant::now() + WARNING_INTERVAL;
            if matches!(error, Error::NotSupportedForLearner) {
                tracing::warn!("--enable-auth: waiting for a voter to enable authentication; clients must wait");
            } else {
                tracing::warn!(%error, "--enable-auth: cannot enable authentication yet; clients must wait");
            }
        }
        backoff.wait().await;
    }
}

async fn enable(node: &Node) -> Result<(), Error> {
    // The local state may be behind the cluster's.
    if node.auth_linearizable().await?.body.enabled() {
        return Ok(());
    }
    for command in [
        AuthCommand::UserAdd { user: ROOT_USER.into(), password: Some(PasswordHash::new(LOCKED)) },
        AuthCommand::RoleAdd { role: ROOT_ROLE.into() },
        AuthCommand::UserGrantRole { user: ROOT_USER.into(), role: ROOT_ROLE.into() },
        AuthCommand::Enable,
    ] {
        match node.auth_change(command).await {
            Ok(_) | Err(Error::Rejected(Rejection::UserAlreadyExists | Rejection::RoleAlreadyExists)) => {}
            Err(error) => return Err(error),
        }
    }
    tracing::info!("--enable-auth: enabled authentication");
    Ok(())
}
