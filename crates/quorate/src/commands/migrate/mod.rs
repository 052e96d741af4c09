//! `migrate`: seeds a Quorate cluster from a running etcd, follows it, and verifies the result at cutover.

mod seed;

use std::sync::Arc;

use self::seed::SeedOptions;
use clap::Args;
use quorate_admin::migrate::{Error, Migrator};
use quorate_cli::context::Context;
use quorate_cli::error::CliError;
use quorate_cli::options::GlobalOptions;
use quorate_cli::output::print_line;
use quorate_cli::output::progress::TerminalReporter;
use quorate_cli::signals::Signals;
use quorate_client::Client;
use tokio::time::Instant;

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

    /// Root of the default keyspace, if --keyspace must be restored from a snapshot [default: --user]
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    admin_user: Option<String>,

    /// Client certificate (PEM) for the same purpose [default: --cert]
    #[arg(long, value_name = "FILE", requires = "admin_key")]
    admin_cert: Option<String>,

    /// Private key (PEM) for --admin-cert
    #[arg(long, value_name = "FILE", requires = "admin_cert")]
    admin_key: Option<String>,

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
        // The futures are boxed, because they are too large for the stack frame that every command shares.
        let migrator = tokio::select! {
            result = Box::pin(self.prepare(context)) => result?,
            () = signals.next() => return Err(Error::Interrupted.into()),
        };
        let revision = Box::pin(migrator.run(signals.next())).await?;
        let duration =
            if self.cutover { format!(" in {:.1} s", started.elapsed().as_secs_f64()) } else { String::new() };
        print_line(format_args!(
            "Cutover complete{duration}: keys, leases, users and roles match at revision {revision}. Point the clients \
             at the target"
        ))
    }

    /// Connects to the source, and seeds the target's data directory if there is one.
    async fn prepare(&self, context: &Context) -> Result<Migrator, CliError> {
        let source = connect("source", &self.source_context(context)).await?;
        let endpoints = context.endpoints().await?;
        let mut migrator = Migrator::new(source, &endpoints, context.connect_options(&endpoints)?)
            .cutover(self.cutover)
            .max_txn_ops(self.max_txn_ops as usize)
            .target_wait((!self.seed.is_requested()).then_some(context.options.command_timeout))
            .reporter(Arc::new(TerminalReporter));
        if let Some(name) = context.named_keyspace() {
            let admin = self.admin_context(context).connect_options(&endpoints)?;
            let root = context.credentials()?.filter(|(user, _)| user == "root");
            migrator = migrator.keyspace(name, admin, root.map(|(_, password)| password));
        }
        self.seed.run(&migrator, context).await?;
        Ok(migrator)
    }

    /// The context for the default keyspace. A user would take precedence over the administrator's certificate.
    fn admin_context(&self, context: &Context) -> Context {
        if self.admin_user.is_none() && self.admin_cert.is_none() {
            return context.without_keyspace();
        }
        let options = GlobalOptions {
            keyspace: None,
            user: self.admin_user.clone(),
            password: None,
            cert: self.admin_cert.clone().or_else(|| context.options.cert.clone()),
            key: self.admin_key.clone().or_else(|| context.options.key.clone()),
            ..context.options.clone()
        };
        Context::new(options, context.has_explicit_timeout)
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
}

async fn connect(side: &'static str, context: &Context) -> Result<Client, CliError> {
    let endpoints = context.endpoints().await?;
    let client = Client::connect(&endpoints, context.connect_options(&endpoints)?).await;
    client.map_err(|source| Error::Request { side, source }.into())
}
