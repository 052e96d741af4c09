//! Checks the first three promises.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use prost::Message;
use quorate_proto::fleet_v1::{Activity, Rivals};
use quorate_testkit::wait::try_eventually;

use super::writers::{PREFIX, Write};
use super::{Episode, MEMBERS, list, text};
use crate::client::Target;

/// Long enough for every member to have asked every other.
const CONTACT: Duration = Duration::from_secs(12);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

async fn keys(target: &Target, member: usize) -> Result<BTreeSet<String>> {
    let response = target.client(member, REQUEST_TIMEOUT).get_prefix(PREFIX).await?;
    Ok(response.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect())
}

async fn served_keys(target: &Target) -> Result<BTreeSet<String>> {
    let mut attempts = 0;
    try_eventually(&format!("any member to serve {}", target.name()), async || {
        attempts += 1;
        keys(target, attempts % MEMBERS).await
    })
    .await
}

/// The writes of `keyspace` that are not among `keys`, and those of the other keyspaces.
fn without(mut writes: BTreeSet<Write>, keyspace: &str, keys: &BTreeSet<String>) -> BTreeSet<Write> {
    writes.retain(|(name, key)| name != keyspace || !keys.contains(key));
    writes
}

impl Episode {
    /// Heals the network and checks the second promise. Then boots the other machines, and checks the third.
    pub(super) async fn reunite(&mut self) -> Result<()> {
        self.timeline.log("heal the network");
        self.cluster.links().heal()?;
        self.pass(CONTACT).await?;
        let mut served = self.check_one_side_serves().await?;
        let stopped: Vec<_> = (0..MEMBERS).filter(|member| !self.cluster.is_running(*member)).collect();
        if stopped.is_empty() {
            return Ok(());
        }
        for member in stopped {
            let file = std::fs::read(self.cluster.data_dir(member).join("RIVALS")).unwrap_or_default();
            served.retain(|(target, _)| !records_a_tie(&file, target.keyspace.is_none()));
            self.boot(member, &[]);
        }
        self.pass(CONTACT).await?;
        self.check_one_side_serves().await?;
        for (target, key) in served {
            ensure!(served_keys(&target).await?.contains(&key), "machines that returned replaced {}", target.name());
        }
        Ok(())
    }

    /// Writes through every member, and returns a write of each keyspace that serves.
    async fn check_one_side_serves(&self) -> Result<Vec<(Target, String)>> {
        let mut served = Vec::new();
        for target in &self.targets {
            let mut writes = Vec::new();
            for member in self.cluster.running() {
                let key = format!("{PREFIX}probe-{:?}", self.timeline.now());
                if target.client(member, REQUEST_TIMEOUT).put(&key, "").await.is_ok() {
                    writes.push((member, key));
                }
            }
            for (member, _) in &writes {
                let Ok(keys) = keys(target, *member).await else { continue };
                ensure!(
                    writes.iter().all(|(_, key)| keys.contains(key)),
                    "two timelines of {} took {writes:?}",
                    target.name()
                );
            }
            served.extend(writes.pop().map(|(_, key)| (target.clone(), key)));
        }
        Ok(served)
    }

    /// Whether every member says that every keyspace is healthy.
    pub(super) fn check_whole(&self) -> Result<()> {
        for member in 0..MEMBERS {
            let listing = self.query(member, &["keyspace", "list"])?;
            for keyspace in list(&listing, "keyspaces")? {
                ensure!(text(keyspace, "state")? == "healthy", "m{member} reports {keyspace}");
            }
        }
        Ok(())
    }

    /// Checks the first promise in a whole cluster, and then purges the trash.
    pub(super) async fn check_no_write_is_destroyed(&self) -> Result<()> {
        let mut missing = self.writers.acknowledged().clone();
        let acknowledged = missing.len();
        ensure!(acknowledged > 0, "no write was acknowledged");
        for target in &self.targets {
            missing = without(missing, target.name(), &served_keys(target).await?);
        }
        let unserved = missing.len();
        self.writers.acknowledged().retain(|write| !missing.contains(write));
        let trash = self.query(0, &["trash", "list"])?;
        for entry in list(&trash, "entries")? {
            let id = text(entry, "id")?;
            self.run_command(0, &["trash", "restore", id, id, "--replicas=1", "--reuse-name"])?;
            missing = without(missing, text(entry, "keyspace")?, &served_keys(&self.targets[0].named(id)).await?);
            self.run_command(0, &["keyspace", "delete", id, "--purge", "--yes"])?;
        }
        ensure!(missing.is_empty(), "acknowledged writes are neither served nor in the trash: {missing:?}");
        self.timeline.log(&format!("{acknowledged} acknowledged writes, of which {unserved} are only in the trash"));
        self.run_command(0, &["trash", "purge", "--all", "--yes"])
    }
}

/// Whether a `RIVALS` file shows that the member stopped serving a keyspace because both sides had taken writes. That is
/// the exception in the third promise.
fn records_a_tie(file: &[u8], is_default: bool) -> bool {
    let message = file.strip_prefix(b"quorate-rivals-1\n").and_then(<[u8]>::split_last_chunk::<4>);
    let rivals = message.and_then(|(message, _checksum)| Rivals::decode(message).ok()).unwrap_or_default();
    rivals.held.iter().any(|held| (held.id == 0) == is_default && held.activity() == Activity::Writing)
}
