//! Seeds a named keyspace from a snapshot, which goes from the source to the cluster without a local copy.
//!
//! A restore creates a keyspace. One that already has the name is replaced only once the snapshot has been loaded, and
//! only if its revision has not changed, so no other client's write is lost.

use std::sync::Arc;

use quorate_client::{Client, ConnectOptions, Error as ClientError, RestoreOptions};
use quorate_proto::etcdserverpb::ResponseHeader;
use rand::distr::{Alphanumeric, SampleString as _};

use super::auth::Accounts;
use super::cluster::Cluster;
use super::error::{Error, Result};
use super::preflight::{self, Transfer};
use super::spool::Spool;
use super::{Migrator, control, leases};
use crate::report::{Silent, Unit};

const PASSWORD_CHARS: usize = 24;

/// The target, if it is a named keyspace.
#[derive(Clone)]
pub struct Keyspace {
    pub name: String,
    /// For the root of the default keyspace.
    pub admin_options: ConnectOptions,
    /// The password of `root` in the options for the target.
    pub root_password: Option<String>,
}

/// The keyspace that has the name now.
pub struct Existing {
    pub target: Cluster,
    /// From before it was found to have no writes of other clients.
    pub header: ResponseHeader,
}

impl Keyspace {
    /// Starts the spool, and then restores. Returns the password of `root`, if one had to be generated.
    pub async fn seed(
        &self,
        migrator: &Migrator,
        existing: Option<Existing>,
        reason: &str,
        spool: &Spool,
    ) -> Result<Option<String>> {
        let source = migrator.source();
        let admin = self.connect(migrator, reason).await?;
        let Some(Existing { target, header }) = existing else {
            preflight::check(&source, &admin.cluster, Transfer::Snapshot).await?;
            return self.restore(&source, &admin, None, reason, spool).await;
        };
        preflight::check(&source, &target, Transfer::Snapshot).await?;
        let admin =
            Administrator { needs_root: admin.needs_root || Accounts::read(&target).await?.is_enabled(), ..admin };
        control::lock(&target).await?;
        let replaces = Some((header.cluster_id, header.revision));
        // It times out while the keyspace is being replaced, and fails afterwards.
        let hold_lock = async {
            let _ = control::hold_lock(&Cluster { reporter: Arc::new(Silent), ..target.clone() }).await;
            std::future::pending().await
        };
        let restored = tokio::select! {
            restored = self.restore(&source, &admin, replaces, reason, spool) => restored,
            never = hold_lock => never,
        };
        // A renewal may have reached the new keyspace, and taken its lock.
        let _ = leases::revoke(&target, quorate_proto::migration::LOCK).await;
        restored
    }

    async fn connect(&self, migrator: &Migrator, reason: &str) -> Result<Administrator> {
        let connect = async {
            let client = Client::connect(migrator.target_endpoints.clone(), self.admin_options.clone()).await;
            let client = client.map_err(|source| Error::Request { side: "target", source })?;
            let cluster = Cluster { name: "target", client, reporter: migrator.reporter.clone() };
            // This needs the root role.
            let needs_root = Accounts::read(&cluster).await?.is_enabled();
            Ok(Administrator { cluster, needs_root })
        };
        connect.await.map_err(|error: Error| match error {
            Error::Request { source: cause @ ClientError::Rejected { .. }, .. } => Error::Unsuitable(format!(
                "keyspace {} must be restored from a snapshot, because {reason}. That needs the root of the default \
                 keyspace ({cause}); give its credentials with --admin-user, or with --admin-cert and --admin-key",
                self.name
            )),
            other => other,
        })
    }

    async fn restore(
        &self,
        source: &Cluster,
        Administrator { cluster: admin, needs_root }: &Administrator,
        replaces: Option<(u64, i64)>,
        reason: &str,
        spool: &Spool,
    ) -> Result<Option<String>> {
        let generate = || Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_CHARS);
        let generated = (*needs_root && self.root_password.is_none()).then(generate);
        let mut options = RestoreOptions::new().migration(replaces);
        if let Some(password) = self.root_password.as_ref().filter(|_| *needs_root).or(generated.as_ref()) {
            options = options.root_password(password);
        }
        let mut upload = admin.tag(admin.client.begin_keyspace_restore(&self.name, options).await)?;
        admin.report(&format!("Restoring keyspace {} from a snapshot of the source, because {reason}", self.name))?;
        spool.start_after(source.revision().await?);
        let mut snapshot = source.snapshot().await?;
        let progress = admin.reporter.progress("copying", Unit::Bytes);
        let mut done = 0;
        while let Some(chunk) = snapshot.next().await {
            let chunk = source.tag(chunk)?;
            admin.tag(upload.write(&chunk).await)?;
            done += chunk.len() as u64;
            progress.update(done, done + snapshot.remaining_bytes());
        }
        progress.clear();
        // The restore can complete although this command is killed, so the password comes first.
        if let Some(password) = &generated
            && !Accounts::read(source).await?.is_enabled()
        {
            admin.report(&format!(
                "Unless the source has authentication on, root in the restored keyspace {} has the password {password}. It \
                 is not shown again. Give it to --user from then on, or use a certificate for that keyspace",
                self.name
            ))?;
        }
        admin.report("Loading the snapshot, and copying it to the replicas")?;
        let restored = admin.tag(upload.finish().await)?;
        Ok(generated.filter(|_| !restored.has_backup_auth))
    }
}

struct Administrator {
    cluster: Cluster,
    /// Whether the keyspace must have authentication on, even if the source has it off.
    needs_root: bool,
}
