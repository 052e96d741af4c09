//! `compaction`: discards the history before a revision.

use clap::Args;
use quorate_proto::etcdserverpb::CompactionRequest;

use crate::context::Context;
use crate::error::CliError;
use crate::go_compat::parse_int;
use crate::output::print_line;
use crate::output::progress::{Task, with_progress};

/// Arguments of `compaction`.
#[derive(Debug, Clone, Default, Args)]
pub struct CompactionArgs {
    /// Discard the history before this revision
    #[arg(value_name = "REVISION")]
    revision: Option<String>,

    /// Wait until the compacted data has been removed from storage
    #[arg(long)]
    physical: bool,
}

impl CompactionArgs {
    /// Compacts the history.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let revision = self.revision.ok_or_else(|| CliError::usage("compaction command needs 1 argument"))?;
        let revision = parse_int(&revision, 10).map_err(CliError::failed)?;
        let request = CompactionRequest { revision, physical: self.physical };
        let mut client = context.client().await?;
        if self.physical {
            client = context.long_running_client(&client).await?;
        }
        let kv = client.kv();
        let what = format!("compacting at revision {revision}");
        // Without --physical this normally finishes before any progress is drawn.
        let work = kv.compact(request);
        with_progress(&what, &client, Task::Compaction, work).await?;
        print_line(format_args!("compacted revision {revision}"))
    }
}
