//! `migrate`: seeds a Quorate cluster from a running etcd, follows it, and verifies the result at cutover.
//!
//! Revision N of the target always has the same keys as revision N of the source. The target's revision is therefore
//! the only state, and a restarted migration continues from there.

mod auth;
mod cluster;
mod control;
mod credentials;
mod cutover;
mod error;
mod follow;
mod history;
mod leases;
mod passwords;
mod replay;
mod seed;
mod snapshot_file;
mod state;
mod target;
mod txn;
mod verify;

use std::convert::Infallible;

use clap::Args;
use tokio::time::Instant;

use self::auth::AuthComparison;
use self::cluster::Cluster;
use self::control::Response;
use self::error::Result;
use self::history::Base;
use self::seed::SeedOptions;
use self::state::Migration;
use crate::context::Context;
use crate::error::{CliError, Exit};
use crate::options::GlobalOptions;
use crate::output::print_line;
use crate::signals::Signals;

/// Arguments of `migrate`.
#[derive(Debug, Clone, Args)]
pub struct MigrateArgs {
    /// Comma-separated client addresses of the etcd cluster to migrate from
    #[arg(long, required = true, value_delimiter = ',', value_name = "ENDPOINTS")]
    from: Vec<String>,

    /// Finish: catch up, check that the source has stopped changing, verify the target and exit
    #[arg(long)]
    cutover: bool,

    /// User with the root role in the source; prompts for the password if none is given
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    from_user: Option<String>,

    /// Password for --from-user
    #[arg(long, value_name = "PASSWORD", requires = "from_user")]
    from_password: Option<String>,

    /// Client certificate (PEM) for the source
    #[arg(long, value_name = "FILE", requires = "from_key")]
    from_cert: Option<String>,

    /// Private key (PEM) for --from-cert
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    from_key: Option<String>,

    /// CA bundle (PEM) for verifying the source
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<String>,

    /// The target's limit on operations per transaction
    #[arg(long, default_value_t = 128, value_parser = clap::value_parser!(u32).range(8..), value_name = "NUMBER")]
    max_txn_ops: u32,

    #[command(flatten)]
    seed: SeedOptions,
}

impl MigrateArgs {
    /// Runs until the cutover succeeds, a signal arrives or an error occurs.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        if self.seed.is_requested() && context.named_keyspace().is_some() {
            return Err(CliError::usage(
                "--data-dir creates the default keyspace of a new cluster; omit it to migrate into a named keyspace",
            ));
        }
        let started = Instant::now();
        let mut signals = Signals::new()?;
        let (migration, base) = interruptible(&mut signals, self.prepare(context)).await?;
        let auth = AuthComparison::new(migration.source.clone(), migration.target.clone());
        let mut is_locked = false;
        let work = async {
            tokio::select! {
                result = self.lock_and_follow(&migration, &auth, base, &mut is_locked) => result,
                // Renewal starts before the wait for the lock, in case its holder was killed.
                never = migration.leases.keep_alive() => match never? {},
            }
        };
        let result = interruptible(&mut signals, work).await;
        // A lease that cannot be revoked expires soon.
        if is_locked && !matches!(result, Err(error::Error::AlreadyRunning)) {
            let _ = leases::revoke(&migration.target, control::LOCK).await;
        } else if self.cutover && result.is_err() {
            let _ = leases::revoke(&migration.target, control::REQUEST).await;
        }
        let revision = result?;
        let duration =
            if self.cutover { format!(" in {:.1} s", started.elapsed().as_secs_f64()) } else { String::new() };
        print_line(format_args!(
            "Cutover complete{duration}: keys, leases, users and roles match at revision {revision}. Point the clients \
             at the target"
        ))
    }

    /// Connects to both clusters, and checks that the target can follow the source.
    async fn prepare(&self, context: &Context) -> Result<(Migration, Option<Base>)> {
        let source = Cluster::connect("source", &self.source_context(context)).await?;
        // This also fails early if the user lacks the root role.
        let accounts = auth::Accounts::read(&source).await?;
        self.seed.run(&source, context).await?;
        let target = target::connect(context, self.seed.is_requested()).await?;
        let (target, base) = target::prepare(&source, accounts, target, context).await?;
        let migration = Migration::new(source, target, self.max_txn_ops as usize);
        if base.is_none() {
            target::check_origin(&migration).await?;
        }
        migration.leases.adopt().await?;
        Ok((migration, base))
    }

    /// The context for the source. The global keyspace, discovery, TLS and credential options apply only to the target.
    fn source_context(&self, context: &Context) -> Context {
        let options = GlobalOptions {
            endpoints: self.from.clone(),
            keyspace: None,
            user: self.from_user.clone(),
            password: self.from_password.clone(),
            cacert: self.from_cacert.clone(),
            cert: self.from_cert.clone(),
            key: self.from_key.clone(),
            discovery_srv: None,
            insecure_skip_tls_verify: false,
            insecure_transport: true,
            ..context.options.clone()
        };
        Context::new(options, context.has_explicit_timeout)
    }

    /// Returns the revision at which the cutover succeeded.
    async fn lock_and_follow(
        &self,
        migration: &Migration,
        auth: &AuthComparison,
        base: Option<Base>,
        is_locked: &mut bool,
    ) -> Result<i64> {
        let target = &migration.target;
        if self.cutover {
            match control::request_cutover(target).await? {
                Response::Done { has_unverified_passwords } => {
                    if has_unverified_passwords {
                        eprintln!(
                            "Warning: passwords that were set on the target could not be compared; the other \
                             `quorate migrate` names the users"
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
            if let Some(base) = base {
                migration.applied.set(1);
                base.write(migration).await?;
            } else {
                migration.applied.set(target.revision().await?);
            }
            print_line(format_args!("Following the source from revision {}", migration.applied.get()))?;
            tokio::select! {
                result = cutover::cut_over(migration, auth), if self.cutover => result,
                result = cutover::serve_requests(migration, auth), if !self.cutover => result,
                never = follow(migration, auth) => match never? {},
            }
        };
        tokio::select! {
            result = work => result.map(|()| migration.applied.get()),
            never = control::hold_lock(target) => match never? {},
        }
    }
}

/// Keeps the target up to date and verified until something fails.
async fn follow(migration: &Migration, auth: &AuthComparison) -> Result<Infallible> {
    tokio::select! {
        never = follow::replay(migration) => never,
        never = follow::mirror_leases_and_compactions(migration) => never,
        never = follow::report_lag(migration) => never,
        never = verify::verify(migration) => never,
        never = auth.report_changes() => never,
    }
}

async fn interruptible<T>(signals: &mut Signals, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        // Boxed, because the future is too large for the stack frame that every command shares.
        result = Box::pin(work) => result,
        () = signals.next() => {
            let message = "interrupted before the cutover; to resume, run the command again before a lease expires";
            Err(CliError::new(Exit::Interrupted, message).into())
        }
    }
}
