//! Connects to the target and rejects an unsuitable one before anything is written.

use quorate_client::Error as ClientError;
use quorate_endpoint::Backoff;
use quorate_proto::quorate_v1::MaintenanceProgressRequest;
use tokio::time::Instant;

use super::Migrator;
use super::auth::{Accounts, AuthComparison, Depth};
use super::cluster::{Cluster, FIRST_KEY, FIRST_PAGE_LIMIT};
use super::credentials::{Credentials, is_bcrypt};
use super::error::{Error, Result, list};
use super::history::{Base, needs_snapshot};
use super::state::Migration;
use super::verify::compare_page;
use crate::retries::{Retries, is_transient};

/// Connects to the target once it serves requests.
pub async fn connect(migrator: &Migrator) -> Result<Cluster> {
    let started = Instant::now();
    let has_timed_out = || migrator.target_wait.is_some_and(|wait| started.elapsed() >= wait);
    let retries = Retries::new(&migrator.reporter);
    let mut backoff = Backoff::REQUEST;
    loop {
        let result = async {
            let target = migrator.connect_to_target().await?;
            target.revision().await?;
            // A new cluster serves users only after its members have agreed on a version.
            Accounts::read(&target).await.map(|_| target)
        };
        match result.await {
            Err(error) if error.is(is_transient) && has_timed_out() => {
                return Err(Error::Unsuitable(format!(
                    "{error}. Start an empty Quorate cluster at --endpoints, or add --data-dir to create one"
                )));
            }
            result => {
                if let Some(target) = retries.tolerate(result)? {
                    return Ok(target);
                }
            }
        }
        backoff.wait().await;
    }
}

/// Checks that the target is a separate Quorate cluster. If it is empty, gives it the source's `accounts` and returns
/// the keys that it needs first. The returned client replaces `target`.
pub async fn prepare(
    source: &Cluster,
    accounts: Accounts,
    target: Cluster,
    migrator: &Migrator,
) -> Result<(Cluster, Option<Base>)> {
    if !is_quorate(&target).await? {
        return Err(Error::Unsuitable("--endpoints must name the new cluster, but it is not Quorate".to_owned()));
    }
    let (from, to) = tokio::try_join!(source.header_at(0), target.header_at(0))?;
    // The ID follows from the peer URLs and the token, so an etcd on another machine may have the same one.
    if from.cluster_id == to.cluster_id && is_quorate(source).await? {
        return Err(Error::Unsuitable("--from and --endpoints name clusters with the same ID".to_owned()));
    }
    if to.revision > 1 {
        return Ok((target, None));
    }
    let base = Base::read(source).await?;
    if !Accounts::read(&target).await?.is_empty() {
        let differences = AuthComparison::new(source.clone(), target.clone()).differences(Depth::Complete).await?;
        if !differences.is_empty() {
            return Err(Error::Unsuitable(format!("the target has users or roles of its own:{}", list(&differences))));
        }
    } else if !accounts.is_empty() {
        let credentials = Credentials::download(source).await?;
        credentials.check_login(&migrator.target_options)?;
        if !credentials.hashes.values().all(|hash| is_bcrypt(hash)) {
            return Err(needs_snapshot("some passwords of the source are not hashed with bcrypt"));
        }
        target.tag(accounts.copy_to(&target, &credentials).await)?;
        target.report("Copied the users and roles")?;
        // The old client found authentication disabled, and would not log in if it also has a certificate.
        return Ok((migrator.connect_to_target().await?, base));
    }
    Ok((target, base))
}

async fn is_quorate(cluster: &Cluster) -> Result<bool> {
    match cluster.client.quorate().maintenance_progress(MaintenanceProgressRequest {}).await {
        Err(error) if error.is_unimplemented() => Ok(false),
        result => cluster.tag(result).map(|_| true),
    }
}

/// Checks that the target holds an earlier revision of the source, by its key count and first keys. The other keys are
/// compared while following, so that a large target does not fall behind.
pub async fn check_origin(migration: &Migration) -> Result<()> {
    let applied = migration.target.revision().await?;
    let newest = migration.source.revision().await?;
    let unrelated =
        |reason| Error::Unsuitable(format!("the target is neither empty nor a copy of the source:{reason}"));
    if applied > newest {
        return Err(unrelated(format!(" it is at revision {applied}, and the source at {newest}")));
    }
    match compare_page(migration, FIRST_KEY, FIRST_PAGE_LIMIT, applied).await {
        Err(Error::Mismatch(differences)) => Err(unrelated(list(&differences))),
        Err(error) if error.is(ClientError::is_compacted) => {
            Err(Error::Overtaken { applied, compacted: migration.source.oldest_revision(applied).await? })
        }
        result => result.map(drop),
    }
}
