//! Moves named keyspaces off the members that `member scale-down` removes.

use std::collections::BTreeSet;

use quorate_client::{Client, Code, Error};

use super::plan::Keyspace;
use crate::commands::member::drain::{DrainError, wait};
use crate::error::{CliError, describe};

/// The named keyspaces. etcd and older versions have none.
pub async fn list(client: &Client) -> Result<Vec<Keyspace>, Error> {
    let statuses = match client.keyspace_list().await {
        Err(error) if error.is_unimplemented() => Vec::new(),
        result => result?,
    };
    let named = statuses.into_iter().filter(|status| status.name != "default").map(|status| Keyspace {
        replicas: status.settings.and_then(|settings| settings.replicas).unwrap_or(0) as usize,
        name: status.name,
    });
    Ok(named.collect())
}

/// Returns once all `members` are empty. If one cannot be drained, cancels the drains that it started.
///
/// Call it only if there are named keyspaces: a drain writes a catalog entry, which older versions cannot apply.
pub async fn drain(client: &Client, members: &BTreeSet<u64>) -> Result<(), CliError> {
    let mut started = Vec::new();
    let Err((id, error)) = drain_all(client, members, &mut started).await else { return Ok(()) };
    for id in started {
        match client.member_cancel_drain(id).await {
            Err(error) if !is_removed(&error) => eprintln!(
                "Warning: member {id:x} may still be draining ({}); run `quorate member drain {id:x} --cancel`",
                describe(&error)
            ),
            Ok(()) | Err(_) => {}
        }
    }
    Err(CliError::failed(format!("member {id:x} cannot be drained: {error}. No member was removed")))
}

async fn drain_all(client: &Client, members: &BTreeSet<u64>, started: &mut Vec<u64>) -> Result<(), (u64, DrainError)> {
    // All drains start first, so that replicas do not move to a member that is removed next.
    for should_wait in [false, true] {
        for &id in members {
            let result = client.member_drain(id).await;
            // A request that failed may still have taken effect.
            if !should_wait && !result.as_ref().is_ok_and(|progress| progress.was_draining) {
                started.push(id);
            }
            let result = match result {
                Ok(progress) if should_wait => wait(client, id, progress).await.map(drop),
                result => result.map(drop).map_err(DrainError::from),
            };
            match result {
                Err(DrainError::Request(error)) if is_removed(&error) => {}
                result => result.map_err(|error| (id, error))?,
            }
        }
    }
    Ok(())
}

/// Waits for the `members` that were promoted while they were catalog-only. They are listed as voters at once, but vote
/// only after they have copied the default keyspace, which may take any time.
pub async fn wait_for_votes(client: &Client, members: &BTreeSet<u64>) -> Result<(), Error> {
    let mut reported = BTreeSet::new();
    loop {
        let replicas = client.keyspace_status("default").await?.replicas;
        let copying = replicas.iter().find(|it| members.contains(&it.member_id) && it.role == "learner");
        let Some(id) = copying.map(|replica| replica.member_id) else { return Ok(()) };
        if reported.insert(id) {
            eprintln!("Waiting for member {id:x} to copy the default keyspace");
        }
        tokio::time::sleep(super::RETRY_INTERVAL).await;
    }
}

/// Autopilot may remove a dead member at any time.
fn is_removed(error: &Error) -> bool {
    error.code() == Some(Code::NotFound)
}
