//! Adds `restore`, which reads snapshots and backups, to the `keyspace` subcommands of `quorate-cli`.

mod restore;
mod source;

use clap::Subcommand;
use quorate_cli::commands::keyspace::ClientKeyspaceCommand;
use quorate_cli::context::Context;
use quorate_cli::error::CliError;

use restore::RestoreArgs;

/// The subcommands in the order of the help.
pub const ORDER: &str = "create restore recover list status update delete undelete";

/// Subcommands of `keyspace`.
#[derive(Debug, Clone, Subcommand)]
pub enum KeyspaceCommand {
    #[command(flatten)]
    Client(Box<ClientKeyspaceCommand>),

    /// Create a keyspace from a snapshot or a continuous backup
    #[command(after_help = "Waits until a quorum of the replicas holds the data. The revision is bumped unless \
                      --bump-revision=0, as by `quorate snapshot restore`. A backup with authentication enabled keeps \
                      its users; otherwise root is set up as by `quorate keyspace create`. A continuous backup is \
                      replayed in TMPDIR first.\n\nExamples:\n  quorate keyspace restore team-a team-a.db --quota \
                      2GiB\n  quorate keyspace restore team-a-old s3://backups/prod --from-keyspace team-a \
                      --to-time 2026-03-01T14:29:59Z")]
    Restore(Box<RestoreArgs>),
}

impl KeyspaceCommand {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        match self {
            Self::Client(command) => command.run(context).await,
            Self::Restore(args) => args.run(context).await,
        }
    }
}
