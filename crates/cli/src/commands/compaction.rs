//! `compaction`: discards the history before a revision or a time.

use clap::Args;
use quorate_proto::etcdserverpb::CompactionRequest;

use crate::context::Context;
use crate::error::CliError;
use crate::go_compat::parse_int;
use crate::moment::{Moment, past_time};
use crate::output::print_line;
use crate::output::progress::{Task, with_progress};
use crate::{past, time_input};

/// Arguments of `compaction`.
#[derive(Debug, Clone, Default, Args)]
pub struct CompactionArgs {
    /// Discard the history before this revision or time
    #[arg(value_name = "REVISION|TIME")]
    moment: Option<String>,

    /// Wait until the compacted data has been removed from storage
    #[arg(long)]
    physical: bool,
}

impl CompactionArgs {
    /// Compacts the history.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let text = self.moment.ok_or_else(|| CliError::usage("compaction command needs 1 argument"))?;
        let moment = match parse_int(&text, 10) {
            Ok(revision) => Moment::Revision(revision),
            Err(_) if time_input::resembles_time(&text) => Moment::Time(past_time(&text).map_err(CliError::failed)?),
            Err(error) => return Err(CliError::failed(error)),
        };
        let mut client = context.client().await?;
        let revision = match moment {
            Moment::Revision(revision) => revision,
            Moment::Time(time) => past::recorded_revision(&client, time).await?,
        };
        let request = CompactionRequest { revision, physical: self.physical };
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
