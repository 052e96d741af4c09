//! `defrag`: releases unused disk space, on running members or in a data directory.

use std::path::PathBuf;

use clap::Args;
use quorate_cli::commands::endpoint::ScopeArgs;
use quorate_cli::context::Context;
use quorate_cli::error::{CliError, Exit, describe};
use quorate_cli::go_compat::human_bytes;
use quorate_cli::output::print_line;
use quorate_cli::output::progress::{Progress, Task, Unit, with_progress};
use quorate_proto::etcdserverpb::{DefragmentRequest, DefragmentResponse};
use quorate_server::offline::Defragmented;

use crate::keys::KeyArgs;

/// Arguments of `defrag`.
#[derive(Debug, Clone, Args)]
pub struct DefragArgs {
    #[command(flatten)]
    scope: ScopeArgs,

    /// Defragment a stopped member's data directory instead of running members
    #[arg(long, value_name = "DIR", conflicts_with = "cluster")]
    data_dir: Option<PathBuf>,

    #[command(flatten)]
    keys: KeyArgs,
}

impl DefragArgs {
    /// Whether the command works on a data directory.
    pub fn is_offline(&self) -> bool {
        self.data_dir.is_some()
    }

    /// Defragments the endpoints one at a time, or the data directory.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        if let Some(dir) = self.data_dir {
            let failed = |error: &dyn std::fmt::Display| {
                CliError::failed(format!("Failed to defragment etcd data[{}] ({error})", dir.display()))
            };
            let work = dir.clone();
            let keyring = self.keys.keyring()?;
            let done = tokio::task::spawn_blocking(move || {
                let progress = Progress::new("defragmenting", Unit::Bytes);
                quorate_server::offline::defragment_with(&work, keyring.as_ref(), &mut |done, total| {
                    progress.update(done, total)
                })
            });
            let Defragmented { bytes_before, bytes_after } =
                done.await.map_err(|error| failed(&error))?.map_err(|error| failed(&error))?;
            let after = human_bytes(bytes_after);
            let before = human_bytes(bytes_before);
            return print_line(format_args!(
                "Finished defragmenting etcd data[{}]: {after}, {before} before",
                dir.display()
            ));
        }
        let client = context.client().await?;
        let mut failed = false;
        for endpoint in self.scope.endpoints(context).await? {
            let pinned = client.at(&endpoint).map_err(CliError::usage)?;
            let what = format!("defragmenting {endpoint}");
            let outcome = match context.long_running_client(&pinned).await {
                Ok(member) => {
                    let maintenance = member.maintenance();
                    let work = maintenance.defragment(DefragmentRequest {});
                    with_progress(&what, &pinned, Task::Defragmentation, work).await
                }
                Err(error) => Err(error),
            };
            match outcome {
                Ok(DefragmentResponse { .. }) => {
                    print_line(format_args!("Finished defragmenting etcd member[{endpoint}]"))?
                }
                Err(error) => {
                    eprintln!("Failed to defragment etcd member[{endpoint}] ({})", describe(&error));
                    failed = true;
                }
            }
        }
        if failed { Err(CliError::silent(Exit::Error)) } else { Ok(()) }
    }
}
