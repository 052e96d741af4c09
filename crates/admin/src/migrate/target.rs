//! Connects to the target and rejects an unsuitable one before anything is written.

use quorate_client::Error as ClientError;
use quorate_endpoint::Backoff;
use quorate_proto::migration::HOLD;
use quorate_proto::quorate_v1::MaintenanceProgressRequest;
use tokio::time::Instant;

use super::auth::{Accounts, Depth};
use super::cluster::{Cluster, FIRST_KEY, FIRST_PAGE_LIMIT};
use super::credentials::{Credentials, is_bcrypt};
use super::error::{Error, Result, list};
use super::history::{Base, Seeding};
use super::keyspace::Existing;
use super::preflight::{self, Transfer};
use super::state::Migration;
use super::verify::{compare_page, compare_survivors};
use super::{Migrator, control};
use crate::retries::{Retries, is_transient};

/// What the target needs before it can follow the source.
pub enum Plan {
    /// Nothing, or the keys of a base. The client replaces the one that was given.
    Follow(Cluster, Option<Base>),
    /// A snapshot, for this reason.
    Restore(Existing, String),
}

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

/// Checks that the target is a separate Quorate cluster, and that it is empty or a copy of the source. If ordinary
/// writes can seed it, gives it the source's `accounts`.
pub async fn prepare(source: &Cluster, accounts: Accounts, target: Cluster, migrator: &Migrator) -> Result<Plan> {
    if !is_quorate(&target).await? {
        return Err(Error::Unsuitable("--endpoints must name the new cluster, but it is not Quorate".to_owned()));
    }
    let (from, header) = tokio::try_join!(source.header_at(0), target.header_at(0))?;
    // The ID follows from the peer URLs and the token, so an etcd on another machine may have the same one.
    if from.cluster_id == header.cluster_id && is_quorate(source).await? {
        return Err(Error::Unsuitable("--from and --endpoints name clusters with the same ID".to_owned()));
    }
    if header.revision > 1 {
        return resume(source, Existing { target, header }, migrator).await;
    }
    if !migrator.target_options.has_keyspace() && has_tenants(&target).await? {
        return Err(Error::Unsuitable(
            "the cluster has named keyspaces, and the source's root would administer them all as the root of the \
             default keyspace. Add --keyspace NAME, or --keyspace default if you mean that"
                .to_owned(),
        ));
    }
    let own = Accounts::read(&target).await?;
    let has_root = own.has_root();
    let own = if migrator.keyspace.is_some() { own.without_root() } else { own };
    if !own.is_empty() {
        let differences = migrator.compare_auth(&target).differences(Depth::Complete).await?;
        if !differences.is_empty() {
            return Err(Error::Unsuitable(format!("the target has users or roles of its own:{}", list(&differences))));
        }
    }
    let restore = |target, reason: &str| Ok(Plan::Restore(Existing { target, header }, reason.to_owned()));
    let base = match Base::read(source).await? {
        Seeding::Snapshot(reason) => return restore(target, &reason),
        Seeding::Base(base) => Some(base),
        Seeding::Replay => None,
    };
    let needs_accounts = own.is_empty() && !accounts.is_empty();
    if needs_accounts && has_root && accounts.has_root() {
        let differences = migrator.compare_auth(&target).differences(Depth::Complete).await?;
        return if differences.is_empty() {
            Ok(Plan::Follow(target, base))
        } else {
            restore(target, "the source's users must take the place of its root")
        };
    }
    preflight::check(source, &target, Transfer::Keys).await?;
    if !needs_accounts {
        return Ok(Plan::Follow(target, base));
    }
    let credentials = Credentials::download(source).await?;
    credentials.check_login(&migrator.target_options)?;
    if !credentials.hashes.values().all(|hash| is_bcrypt(hash)) {
        return restore(target, "some passwords of the source are not hashed with bcrypt");
    }
    target.tag(accounts.copy_to(&target, &credentials).await)?;
    target.report("Copied the users and roles")?;
    // The old client found authentication disabled, and would not log in if it also has a certificate.
    Ok(Plan::Follow(migrator.connect_to_target().await?, base))
}

/// A keyspace that the source's compactions have overtaken is seeded again, if its hold shows that no other client has
/// written to it.
async fn resume(source: &Cluster, existing: Existing, migrator: &Migrator) -> Result<Plan> {
    let Existing { target, header } = &existing;
    let is_held = control::exists(target, HOLD).await?;
    // Their leases end on the source, and following that would delete their keys.
    if !is_held && control::has_lease_holders(target).await? {
        return Err(Error::Unsuitable(
            "clients already hold leases on the target, so nothing was changed. Either the cutover is done, or the target \
             is in use; check --endpoints and --keyspace"
                .to_owned(),
        ));
    }
    let migration = Migration::new(source.clone(), target.clone(), migrator.txn_ops_max);
    match check_origin(&migration).await {
        Ok(()) if is_held => Ok(Plan::Follow(existing.target, None)),
        Ok(()) => {
            preflight::check(source, target, Transfer::Nothing).await.map(|()| Plan::Follow(existing.target, None))
        }
        // The process that holds the lock has those revisions in its spool.
        Err(Error::Overtaken { .. }) if migrator.cutover && control::is_lock_renewed(target).await? => {
            Ok(Plan::Follow(existing.target, None))
        }
        Err(Error::Overtaken { compacted, .. }) if migrator.keyspace.is_some() => {
            let reason = format!(
                "the source has compacted its history up to revision {compacted}, but the keyspace is at revision {}",
                header.revision
            );
            // The leader may have been about to revoke the hold when the revision was read.
            if is_held && control::stays(target, HOLD).await? {
                return Ok(Plan::Restore(existing, reason));
            }
            Err(Error::Unsuitable(format!(
                "{reason}. It may hold the writes of other clients, so it was not replaced; migrate into another \
                 keyspace"
            )))
        }
        Err(error) => Err(error),
    }
}

async fn has_tenants(target: &Cluster) -> Result<bool> {
    match target.client.keyspace_list().await {
        // The caller is the target's root, so this is a named keyspace's own port, or a version without keyspaces.
        Err(error) if !is_transient(&error) => Ok(false),
        keyspaces => Ok(target.tag(keyspaces)?.iter().any(|keyspace| keyspace.name != "default")),
    }
}

async fn is_quorate(cluster: &Cluster) -> Result<bool> {
    match cluster.client.quorate().maintenance_progress(MaintenanceProgressRequest {}).await {
        Err(error) if error.is_unimplemented() => Ok(false),
        result => cluster.tag(result).map(|_| true),
    }
}

/// Checks that the target holds an earlier revision of the source, by its key count and first keys. The other keys are
/// compared while following, so that a large target does not fall behind.
async fn check_origin(migration: &Migration) -> Result<()> {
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
            let differences = compare_survivors(migration, applied).await?;
            if !differences.is_empty() {
                return Err(unrelated(list(&differences)));
            }
            Err(Error::Overtaken { applied, compacted: migration.source.oldest_revision(applied).await? })
        }
        result => result.map(drop),
    }
}
