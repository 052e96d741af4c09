//! `snapshot save --data-dir`: saves a replica from the files of a stopped member.

use std::path::PathBuf;

use clap::Args;
use futures::StreamExt as _;
use quorate_cli::context::Context;
use quorate_cli::error::CliError;
use quorate_cli::output::print_line;
use quorate_crypto::Keyring;
use quorate_proto::etcdserverpb::SnapshotResponse;
use quorate_server::offline::{self, ReplicaSnapshot};

use super::snapshot::{Chunks, write_snapshot};
use super::snapshot_encoding::Encoder;
use super::snapshot_scope::check_saved;
use super::snapshot_url::Storage;

/// The options of `snapshot save` that select files instead of a running member.
#[derive(Debug, Clone, Default, Args)]
pub struct DirectoryArgs {
    /// Read the keyspace from a stopped member's data directory, or from its removed/, without changing it
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,

    /// Write-ahead log directory, if it is not under --data-dir
    #[arg(long, value_name = "DIR", requires = "data_dir")]
    pub(super) wal_dir: Option<PathBuf>,
}

/// Saves the selected keyspace to `path`. An encrypted directory opens only with a keyring, which also encrypts the
/// file, so its data is never written as plaintext.
pub(super) async fn save(
    path: PathBuf,
    data_dir: PathBuf,
    wal_dir: Option<PathBuf>,
    keyring: Option<&Keyring>,
    encoder: Encoder,
    context: &Context,
) -> Result<(), CliError> {
    let storage = Storage::parse(path.clone())?;
    let keyspace = context.named_keyspace().unwrap_or("default");
    let snapshot = offline::snapshot_replica(&data_dir, wal_dir, keyspace, keyring).map_err(CliError::failed)?;
    let summary = format!(
        "Keyspace {keyspace} at revision {}, Raft term {}, index {}",
        snapshot.revision(),
        snapshot.last_term(),
        snapshot.last_index()
    );
    let left_out = offline::keyspaces_beside_replica(&snapshot).map_err(CliError::failed)?;
    if write_snapshot(chunks(snapshot), &path, storage, encoder, context).await?.is_some() {
        print_line(summary)?;
    }
    check_saved(&left_out, context)
}

fn chunks(snapshot: ReplicaSnapshot) -> Chunks<'static> {
    let next = async |mut snapshot: ReplicaSnapshot| {
        let Some(blob) = snapshot.next().await.map_err(|error| error.to_string())? else { return Ok(None) };
        let remaining_bytes = snapshot.remaining_bytes();
        Ok(Some((SnapshotResponse { blob, remaining_bytes, ..SnapshotResponse::default() }, snapshot)))
    };
    futures::stream::try_unfold(snapshot, next).boxed_local()
}
