//! `hashkv`: hashes the key-value history in a snapshot file, as etcdutl does.

use clap::Args;
use quorate_cli::context::Context;
use quorate_cli::error::{CliError, Exit};
use quorate_cli::output::progress::{Progress, Unit};
use quorate_cli::output::{FileHash, Reply};
use quorate_cli::signals::Signals;
use quorate_server::offline;

use super::snapshot::FileArgs;
use super::snapshot_url::LocalSnapshot;
use crate::keys::KeyArgs;

/// Arguments of `hashkv`.
#[derive(Debug, Clone, Default, Args)]
pub struct HashKvArgs {
    #[command(flatten)]
    file: FileArgs,

    /// Last revision to hash [default: the latest]
    #[arg(long, default_value = "0", hide_default_value = true, value_name = "REVISION")]
    rev: i64,

    #[command(flatten)]
    keys: KeyArgs,
}

impl HashKvArgs {
    /// Hashes the history in a snapshot file.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let file = LocalSnapshot::open(self.file.path("hashkv requires exactly one argument")?).await?;
        let keyring = self.keys.keyring()?;
        let mut signals = Signals::new()?;
        let progress = Progress::new("hashing", Unit::Bytes);
        let report = |done, total| progress.update(done, total);
        let hash = tokio::select! {
            hash = offline::snapshot_hash_with(&file.path, keyring.as_ref(), self.rev, report) => {
                hash.map_err(|error| file.error(error))
            }
            // Dropping the future removes its temporary files.
            () = signals.next() => Err(CliError::new(Exit::Interrupted, "interrupted")),
        };
        drop(progress);
        let hash = hash?;
        let compacted = hash.compact_revision.get();
        context.print(Reply::FileHash(&FileHash {
            hash: hash.hash,
            hash_revision: hash.hash_revision.get(),
            compact_revision: if compacted == 0 { -1 } else { compacted },
        }))
    }
}
