//! Seeds a Quorate cluster from a running etcd, follows it, and verifies the result at cutover.
//!
//! Revision N of the target always has the same keys as revision N of the source. A restarted migration therefore
//! continues from the target's revision, and keeps no state of its own.
//!
//! ```no_run
//! use quorate_admin::migrate::Migrator;
//! use quorate_client::{Client, ConnectOptions};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let source = Client::connect(["etcd:2379"], ConnectOptions::new()).await?;
//! let migrator = Migrator::new(source, ["quorate:2379"], ConnectOptions::new()).cutover(true);
//! let migration = tokio::spawn(migrator.run(std::future::pending()));
//! println!("the clusters match at revision {}", migration.await??);
//! # Ok(())
//! # }
//! ```

mod auth;
mod cluster;
mod control;
mod credentials;
mod cutover;
mod error;
mod follow;
mod history;
mod keyspace;
mod leases;
mod passwords;
mod preflight;
mod replay;
mod snapshot_file;
mod spool;
mod state;
mod target;
mod txn;
mod verify;

use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use quorate_client::{Client, Code, ConnectOptions};
use quorate_crypto::Keyring;
use quorate_proto::migration::{HOLD, LOCK};

use self::auth::AuthComparison;
use self::cluster::Cluster;
use self::control::Response;
use self::credentials::Credentials;
pub use self::error::Error;
use self::error::Result;
use self::history::Base;
use self::keyspace::Keyspace;
use self::snapshot_file::SnapshotFile;
use self::spool::Spool;
use self::state::Migration;
use self::target::Plan;
use crate::report::{Reporter, Silent, Unit};

/// Replaying a revision needs room for its guards beside the operations.
const TXN_OPS_MIN: usize = 8;

/// How often one run starts again, because the source has compacted revisions before they were received.
const RESTARTS_MAX: usize = 3;

/// A migration that has not started. `quorate migrate` is built on it, and its messages name that command's flags.
#[must_use]
pub struct Migrator {
    source: Client,
    target_endpoints: Vec<String>,
    target_options: ConnectOptions,
    keyspace: Option<Keyspace>,
    target_wait: Option<Duration>,
    cutover: bool,
    txn_ops_max: usize,
    reporter: Arc<dyn Reporter>,
}

impl Migrator {
    /// Migrates from `source`, whose user needs the root role. The target need not be running yet. Its options need
    /// credentials if the source has authentication enabled. In a cluster with named keyspaces, they must select
    /// `default` by name to migrate into it, because its root administers all the others.
    pub fn new(
        source: Client,
        target_endpoints: impl IntoIterator<Item = impl Into<String>>,
        target_options: ConnectOptions,
    ) -> Self {
        Migrator {
            source,
            target_endpoints: target_endpoints.into_iter().map(Into::into).collect(),
            target_options,
            keyspace: None,
            target_wait: Some(Duration::from_secs(5)),
            cutover: false,
            txn_ops_max: 128,
            reporter: Arc::new(Silent),
        }
    }

    /// Migrates into a named keyspace, which may be empty or, unless this is the cutover, missing. A missing one, and one
    /// that ordinary writes cannot seed, is restored from a snapshot. Only that uses `admin_options`, which must log in
    /// as the root of the default keyspace.
    ///
    /// If the keyspace then needs a `root` and the source has none, it gets `root_password`. Without one, a password is
    /// generated, and given to the [reporter](Self::reporter).
    pub fn keyspace(mut self, name: &str, admin_options: ConnectOptions, root_password: Option<String>) -> Self {
        self.target_options = self.target_options.keyspace(name);
        self.keyspace =
            Some(Keyspace { name: name.to_owned(), admin_options: admin_options.keyspace(""), root_password });
        self
    }

    /// Whether to finish now, which needs a source that has stopped changing. By default, the migration follows the
    /// source until a second one asks for the cutover.
    pub fn cutover(mut self, cutover: bool) -> Self {
        self.cutover = cutover;
        self
    }

    /// The target's limit on operations per transaction: at least 8, and 128 by default.
    pub fn max_txn_ops(mut self, ops: usize) -> Self {
        self.txn_ops_max = ops;
        self
    }

    /// How long to wait for the target to start. `None` has no limit, and the default is 5 s.
    pub fn target_wait(mut self, wait: Option<Duration>) -> Self {
        self.target_wait = wait;
        self
    }

    /// Where progress and warnings go. By default, they are discarded.
    pub fn reporter(mut self, reporter: Arc<dyn Reporter>) -> Self {
        self.reporter = reporter;
        self
    }

    /// Saves a snapshot of the source, encrypted if there is a keyring. Restore the target's members from it without a
    /// revision bump, and then [run](Self::run) the migration.
    ///
    /// # Errors
    /// The source or the disk fails, or the target would need credentials that its options lack. `path` is unchanged.
    pub async fn save_snapshot(&self, path: &Path, keyring: Option<&Keyring>) -> Result<(), Error> {
        let directory = path.parent().filter(|parent| !parent.is_empty());
        let file = tempfile::NamedTempFile::new_in(directory.unwrap_or(Path::new(".")))?;
        let progress = self.reporter.progress("saving", Unit::Bytes);
        let snapshot = SnapshotFile::download(&self.source(), file.as_file().try_clone()?, keyring, &*progress).await?;
        drop(progress);
        Credentials::read(snapshot)?.check_login(&self.target_options)?;
        file.as_file().sync_all()?;
        file.persist(path).map_err(|error| error.error)?;
        Ok(())
    }

    /// Runs until the cutover succeeds, and returns the revision at which the clusters match.
    ///
    /// # Errors
    /// [`Error::Interrupted`] once `stop` completes. That releases the target's lock, which otherwise takes a few
    /// seconds to expire. An outage of either cluster is no error while following.
    pub async fn run(mut self, stop: impl Future<Output = ()>) -> Result<i64, Error> {
        if self.txn_ops_max < TXN_OPS_MIN {
            return Err(Error::Unsuitable(format!("the target must allow {TXN_OPS_MIN} operations per transaction")));
        }
        let mut stop = pin!(stop);
        let mut restarts = 0;
        loop {
            let mut presence = Presence::default();
            let result = interruptible(&mut stop, self.attempt(&mut presence)).await;
            presence.end(&result, self.cutover).await;
            match result {
                Err(Error::Overtaken { .. } | Error::Gap { .. })
                    if self.keyspace.is_some() && restarts < RESTARTS_MAX =>
                {
                    self.reporter
                        .warning("the source has compacted revisions before they were received; starting again");
                    restarts += 1;
                }
                result => return result,
            }
        }
    }

    async fn attempt(&mut self, presence: &mut Presence) -> Result<i64> {
        let source = self.source();
        let spool = Spool::new();
        let work = async {
            let (target, base) = self.prepare(&spool).await?;
            presence.target = Some(target.clone());
            let auth = self.compare_auth(&target);
            let migration = Migration::new(self.source(), target, self.txn_ops_max);
            migration.leases.adopt().await?;
            tokio::select! {
                result = self.lock_and_follow(&migration, &auth, base, &spool, &mut presence.is_locked) => result,
                // Renewal starts before the wait for the lock, in case its holder was killed.
                never = migration.leases.keep_alive() => match never? {},
            }
        };
        tokio::select! {
            result = work.boxed() => result,
            never = follow::receive(&source, &spool) => match never? {},
        }
    }

    fn compare_auth(&self, target: &Cluster) -> AuthComparison {
        AuthComparison::new(self.source(), target.clone(), self.keyspace.is_some())
    }

    fn source(&self) -> Cluster {
        Cluster { name: "source", client: self.source.clone(), reporter: self.reporter.clone() }
    }

    async fn connect_to_target(&self) -> Result<Cluster> {
        let client = Client::connect(self.target_endpoints.clone(), self.target_options.clone()).await;
        let client = client.map_err(|source| Error::Request { side: "target", source })?;
        Ok(Cluster { name: "target", client, reporter: self.reporter.clone() })
    }

    /// Returns a target that can follow the source, once it has the keys of the base.
    async fn prepare(&mut self, spool: &Spool) -> Result<(Cluster, Option<Base>)> {
        let source = self.source();
        // This also fails early if the user lacks the root role.
        let accounts = auth::Accounts::read(&source).await.map_err(|error| match error {
            Error::Request { source: cause, .. } if cause.to_string().ends_with("user name is empty") => {
                Error::Unsuitable("the source needs a login; add --from-user, or --from-cert and --from-key".to_owned())
            }
            other => other,
        })?;
        let needs_login = accounts.is_enabled();
        let (existing, reason) = match target::connect(self).await {
            Err(error) if self.keyspace.is_some() && error.is(|error| error.code() == Some(Code::NotFound)) => {
                // With a mistyped name, the cutover would succeed and leave the real migration unfinished.
                if self.cutover {
                    return Err(Error::Unsuitable(format!(
                        "there is no migration to cut over ({error}). Check --keyspace; to migrate in one step, first \
                         run `quorate keyspace create`"
                    )));
                }
                (None, "it does not exist".to_owned())
            }
            target => match target::prepare(&source, accounts, target?, self).await? {
                Plan::Follow(target, base) => return Ok((target, base)),
                Plan::Restore(existing, reason) => (Some(existing), reason),
            },
        };
        let Some(keyspace) = self.keyspace.clone() else {
            return Err(Error::Unsuitable(format!(
                "the default keyspace of a running cluster cannot be seeded, because {reason}. Add --keyspace NAME to \
                 migrate into a keyspace of its own, or --data-dir to create a new cluster"
            )));
        };
        Credentials { is_enabled: needs_login, ..Credentials::default() }.check_login(&self.target_options)?;
        if let Some(password) = keyspace.seed(self, existing, &reason, spool).await? {
            self.target_options = self.target_options.clone().user("root", &password);
            self.keyspace = Some(Keyspace { root_password: Some(password), ..keyspace });
        }
        match target::connect(self).await {
            Err(Error::Request { source: cause @ quorate_client::Error::Rejected { .. }, .. }) if needs_login => {
                Err(Error::Unsuitable(format!(
                    "the keyspace now has the source's users and passwords ({cause}); to continue, run this command \
                     again with the source's root in --user"
                )))
            }
            target => Ok((target?, None)),
        }
    }

    /// Returns the revision at which the cutover succeeded.
    async fn lock_and_follow(
        &self,
        migration: &Migration,
        auth: &AuthComparison,
        base: Option<Base>,
        spool: &Spool,
        is_locked: &mut bool,
    ) -> Result<i64> {
        let target = &migration.target;
        if let Some(base) = &base {
            spool.start_after(base.revision());
        }
        if self.cutover {
            match control::request_cutover(target).await? {
                Response::Done { has_unverified_passwords } => {
                    if has_unverified_passwords {
                        self.reporter.warning(
                            "passwords that were set on the target could not be compared; the other \
                             `quorate migrate` names the users",
                        );
                    }
                    return target.revision().await;
                }
                Response::Failed => return Err(cutover::diagnose(migration, auth).await),
                Response::Locked => {}
            }
        } else {
            control::lock(target).await?;
        }
        *is_locked = true;
        let work = async {
            let revision = target.revision().await?;
            if revision == 1 {
                control::grant_hold(target).await?;
            }
            if let Some(base) = base {
                migration.applied.set(1);
                base.write(migration).await?;
            } else {
                migration.applied.set(revision);
            }
            target.report(&format!("Following the source from revision {}", migration.applied.get()))?;
            tokio::select! {
                result = cutover::cut_over(migration, auth), if self.cutover => result,
                result = cutover::serve_requests(migration, auth), if !self.cutover => result,
                never = follow(migration, auth, spool) => match never? {},
            }
        };
        tokio::select! {
            result = work => result.map(|()| migration.applied.get()),
            never = control::hold_lock(target) => match never? {},
        }
    }
}

/// What an attempt has left on the target.
#[derive(Default)]
struct Presence {
    target: Option<Cluster>,
    is_locked: bool,
}

impl Presence {
    /// A lock or a request that cannot be revoked expires soon, and a hold ends with the next write.
    async fn end(self, result: &Result<i64>, is_cutover: bool) {
        let Some(target) = &self.target else { return };
        if self.is_locked && !matches!(result, Err(Error::AlreadyRunning)) {
            if matches!(result, Ok(_) | Err(Error::ForeignWrite { .. } | Error::GuardFailed { .. })) {
                let _ = leases::revoke(target, HOLD).await;
            }
            let _ = leases::revoke(target, LOCK).await;
        } else if result.is_ok() {
            let _ = control::clear(target).await;
        } else if is_cutover {
            let _ = leases::revoke(target, control::REQUEST).await;
        }
    }
}

/// Keeps the target up to date and verified until something fails.
async fn follow(migration: &Migration, auth: &AuthComparison, spool: &Spool) -> Result<!> {
    tokio::select! {
        never = follow::replay(migration, spool) => never,
        never = control::keep_hold(migration) => never,
        never = follow::mirror_leases_and_compactions(migration) => never,
        never = follow::report_lag(migration) => never,
        never = verify::verify(migration) => never,
        never = auth.report_changes() => never,
    }
}

/// Whether a cluster responds to `client`, even if only with a rejection. One that does cannot be seeded from a snapshot.
pub async fn is_running(client: &Client) -> bool {
    !client.kv().range(cluster::probe(0)).await.is_err_and(|error| crate::retries::is_transient(&error))
}

async fn interruptible<T>(stop: impl Future<Output = ()>, work: impl Future<Output = Result<T>> + Send) -> Result<T> {
    tokio::select! {
        // Boxed, because the future is very large.
        result = work.boxed() => result,
        () = stop => Err(Error::Interrupted),
    }
}
