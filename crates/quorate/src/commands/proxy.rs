//! `gateway start` and `grpc-proxy start`. The global options configure connections to the members; the proxies are
//! implemented in `quorate-server`.

use clap::{Args, Subcommand};
use quorate_cli::context::Context;
use quorate_cli::error::CliError;
use quorate_cli::signals::Signals;
use quorate_server::proxy::{Gateway, GrpcProxy};

/// Subcommands of `gateway`.
#[derive(Debug, Subcommand)]
pub enum GatewayCommand {
    /// Start forwarding TCP connections to the members
    #[command(after_help = "Example:\n  quorate gateway start --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379")]
    Start(StartArgs<Gateway>),
}

/// Subcommands of `grpc-proxy`.
#[derive(Debug, Subcommand)]
pub enum GrpcProxyCommand {
    /// Start forwarding gRPC requests to the members
    #[command(
        after_help = "--cacert, --cert and --key apply to connections to the members. --user, or the common name in \
                      --cert, applies only to the proxy's own requests: clients authenticate \
                      themselves.\n\nExample:\n  quorate grpc-proxy start --endpoints 10.0.0.1:2379,10.0.0.2:2379 \
                      --namespace team-a/"
    )]
    Start(Box<StartArgs<GrpcProxy>>),
}

/// Arguments of either `start` command.
#[derive(Debug, Args)]
pub struct StartArgs<P: Args> {
    #[command(flatten)]
    proxy: P,

    /// Accept discovered members that lack TLS or a certificate for the discovery domain
    // Shadows the global option: as in etcd, it defaults to false for proxies.
    #[arg(long)]
    insecure_discovery: bool,
}

impl GatewayCommand {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let Self::Start(StartArgs { proxy, insecure_discovery }) = self;
        let is_discovered = context.uses_discovery();
        let endpoints = context.endpoints().await?;
        let mut signals = Signals::new()?;
        proxy
            .with_server_name(context.options.discovery_srv.clone())
            .run(&endpoints, is_discovered && !insecure_discovery, context.options.debug, signals.next())
            .await
            .map_err(CliError::failed)
    }
}

impl GrpcProxyCommand {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let Self::Start(args) = self;
        let endpoints = context.endpoints().await?;
        let connect = context.connect_options(&endpoints)?;
        let mut signals = Signals::new()?;
        args.proxy.run(&endpoints, connect, context.options.debug, signals.next()).await.map_err(CliError::failed)
    }
}
