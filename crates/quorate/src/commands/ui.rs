//! `ui`: the web console on a loopback port. The proxy is implemented in `quorate-server`.

use clap::Args;
use quorate_cli::commands::browse::failure;
use quorate_cli::context::Context;
use quorate_cli::error::CliError;
use quorate_cli::output::print_line;
use quorate_cli::signals::Signals;
use quorate_client::{Code, Error};
use quorate_proto::quorate_v1::ClusterOverviewRequest;
use quorate_server::proxy::ConsoleProxy;

/// Arguments of `ui`.
#[derive(Debug, Args)]
pub struct UiArgs {
    /// Port to listen on at 127.0.0.1 [default: a free one]
    #[arg(long, default_value_t = 0, hide_default_value = true, value_name = "NUMBER")]
    port: u16,
}

impl UiArgs {
    /// Serves the console until interrupted.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let endpoints = context.endpoints().await?;
        check_cluster(context, &endpoints).await?;
        let mut anonymous = context.clone();
        anonymous.options.user = None;
        let connect = anonymous.connect_options(&endpoints)?;
        let keyspace = context.named_keyspace().unwrap_or_default().to_owned();
        let proxy = ConsoleProxy::bind(self.port, endpoints, connect, keyspace, context.credentials()?).await;
        let proxy = proxy.map_err(CliError::failed)?;
        let mut signals = Signals::new()?;
        tokio::select! {
            () = signals.next() => Ok(()),
            never = proxy.serve() => match never {},
            failed = print_links(&proxy) => failed.map(|never| match never {}),
        }
    }
}

/// Reports wrong endpoints, certificates and passwords in the terminal, where they can be corrected. One member
/// is enough, even without a quorum.
async fn check_cluster(context: &Context, endpoints: &[String]) -> Result<(), CliError> {
    let client = context.for_outages().client_for(endpoints).await?;
    let is_anonymous = context.credentials()?.is_none();
    match client.overview().cluster_overview(ClusterOverviewRequest::default()).await {
        Ok(_) => Ok(()),
        Err(error) if error.is_unimplemented() => Err(failure(error)),
        // Without credentials, the page asks for them.
        Err(Error::Rejected { code, .. }) if is_anonymous && code != Code::NotFound => Ok(()),
        Err(error) => Err(error.into()),
    }
}

async fn print_links(proxy: &ConsoleProxy) -> Result<!, CliError> {
    print_line(format_args!("Open the console: {}", proxy.link()))?;
    print_line("The link works once and carries your permissions. Press Ctrl-C to stop.")?;
    loop {
        proxy.link_used().await;
        print_line(format_args!("A browser has signed in. For another one: {}", proxy.link()))?;
    }
}
