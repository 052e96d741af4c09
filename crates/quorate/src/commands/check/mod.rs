//! Adds `restart`, which loads encryption keys as the server does, to the `check` subcommands of `quorate-cli`.

mod restart;

use clap::Subcommand;
use quorate_cli::commands::check::ClientCheckCommand;
use quorate_cli::context::Context;
use quorate_cli::error::CliError;

use restart::RestartArgs;

/// The subcommands in the order of the help.
pub const ORDER: &str = "health restart perf datascale";

/// Subcommands of `check`.
#[derive(Debug, Clone, Subcommand)]
pub enum CheckCommand {
    #[command(flatten)]
    Client(ClientCheckCommand),

    /// Check that members can be restarted one at a time without costing any keyspace its quorum
    #[command(after_help = "A keyspace with one or two replicas gets only a warning, because waiting cannot \
                      help.\n\nExamples:\n  quorate check restart n3 n2 n1\n  quorate check restart --wait 10m")]
    Restart(RestartArgs),
}

impl CheckCommand {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        match self {
            Self::Client(command) => command.run(context).await,
            Self::Restart(args) => args.run(context).await,
        }
    }
}
