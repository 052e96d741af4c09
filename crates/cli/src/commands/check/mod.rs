//! `check health`, `check perf` and `check datascale`.

mod health;
mod health_output;
mod load;

use clap::Subcommand;
use futures::future::LocalBoxFuture;
use health::HealthArgs;
pub use health::{cannot_run as health_cannot_run, usage_error as health_usage_error};
pub(crate) use health_output::json_value as health_document;
use load::{DatascaleArgs, PerfArgs};

use crate::context::Context;
use crate::error::CliError;

/// Subcommands of `check`.
#[derive(Debug, Clone, Subcommand)]
pub enum ClientCheckCommand {
    /// Check quorum, lag, alarms, disks, fsync latency and certificates, as a Nagios plugin
    #[command(
        after_help = "Exit codes: 0 OK, 1 WARNING, 2 CRITICAL, 3 UNKNOWN (the check could not run).\n\nExamples:\n  \
                      quorate check health --cluster\n  quorate check health --warning-disk 70 --warning-fsync 50ms \
                      -w json"
    )]
    Health(HealthArgs),
    /// Run a one-minute write load test at a fixed rate
    #[command(
        after_help = "Workloads:\n  s   150 writes/s from 50 clients\n  m   1,000 writes/s from 200 clients\n  l   \
                      8,000 writes/s from 500 clients\n  xl  15,000 writes/s from 1,000 clients\n\nFails if \
                      throughput is below 90% of the target, a write takes more than 0.5 s, or the standard deviation \
                      of latency is above 0.1 s.\n\nExample:\n  quorate check perf --load m"
    )]
    Perf(PerfArgs),
    /// Write many keys and report how much memory the first endpoint uses for them
    #[command(
        after_help = "Workloads, with 1 KiB values:\n  s   10,000 keys from 50 clients\n  m   100,000 keys from 200 \
                      clients\n  l   1,000,000 keys from 500 clients\n  xl  3,000,000 keys from 1,000 \
                      clients\n\nMemory usage is read from the endpoint's /metrics.\n\nExample:\n  quorate check \
                      datascale --load s --auto-compact"
    )]
    Datascale(DatascaleArgs),
}

impl ClientCheckCommand {
    /// Runs the command.
    pub fn run(self, context: &Context) -> LocalBoxFuture<'_, Result<(), CliError>> {
        // Unboxed, every subcommand would be compiled in the binary, which awaits it.
        Box::pin(self.dispatch(context))
    }

    async fn dispatch(self, context: &Context) -> Result<(), CliError> {
        match self {
            Self::Health(args) => args.run(context).await,
            Self::Perf(args) => load::perf(args, context).await,
            Self::Datascale(args) => load::datascale(args, context).await,
        }
    }
}
