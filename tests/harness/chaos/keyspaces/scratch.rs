//! A keyspace that is created and deleted repeatedly under one name. No incarnation may see another's data.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use quorate_testkit::wait::try_eventually;
use tonic::Code;

use super::admin::Admin;
use crate::client::Client;

pub(super) const NAME: &str = "scratch";
/// The workloads use this key too, so a write that falls back to another keyspace is a violation there.
const KEY: &str = "chaos/0";
const VALUE: &str = "value-of-scratch";

fn clients(admin: &Admin) -> Vec<Client> {
    admin.default.named(NAME).clients(Duration::from_secs(2))
}

/// Checks that the new keyspace is empty, and writes to it.
pub(super) async fn fill(admin: &Admin) -> Result<()> {
    let clients = clients(admin);
    for (member, client) in clients.iter().enumerate() {
        let found = try_eventually("a read of the scratch keyspace", async || client.get(KEY, false).await).await?;
        ensure!(found == (1, None), "the new scratch keyspace is not empty on m{member}: {found:?}");
    }
    try_eventually("a write to the scratch keyspace", async || clients[0].put(KEY, VALUE).await).await.map(drop)
}

/// Checks that the write has survived the faults since [`fill`].
pub(super) async fn check_filled(admin: &Admin) -> Result<()> {
    for (member, client) in clients(admin).iter().enumerate() {
        let (_, found) =
            try_eventually("a read of the scratch keyspace", async || client.get(KEY, false).await).await?;
        ensure!(found.as_ref().is_some_and(|kv| kv.value == VALUE), "the scratch keyspace on m{member} has {found:?}");
    }
    Ok(())
}

/// Waits until every member rejects the keyspace as unknown.
pub(super) async fn wait_deleted(admin: &Admin) -> Result<()> {
    for (member, client) in clients(admin).iter().enumerate() {
        try_eventually("the scratch keyspace to be unknown", async || match client.get(KEY, true).await {
            Err(status) if status.code() == Code::NotFound => Ok(()),
            outcome => bail!("m{member} responds with {outcome:?}"),
        })
        .await?;
    }
    Ok(())
}
