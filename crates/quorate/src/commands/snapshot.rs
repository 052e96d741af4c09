//! `snapshot save`, `status` and `restore`.
//!
//! `save` downloads from a member, unless it is given a data directory. The other two work offline and take etcdutl's
//! arguments.

use std::collections::BTreeSet;
use std::error::Error as _;
use std::ffi::OsString;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use futures::stream::LocalBoxStream;
use futures::{StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use quorate_backup::Upload;
use quorate_cli::context::Context;
use quorate_cli::error::{CliError, Exit, describe};
use quorate_cli::go_compat;
use quorate_cli::member_choice;
use quorate_cli::output::progress::{Progress, Unit};
use quorate_cli::output::{Reply, SnapshotStatus, print_line};
use quorate_cli::signals::Signals;
use quorate_client::{Client, Code};
use quorate_crypto::Keyring;
use quorate_os::files::{copy_owner, open_stream};
use quorate_proto::etcdserverpb::*;
use quorate_proto::quorate_v1::{MemberReportRequest, MemberReportResponse};
use quorate_proto::state::REPLACES_LOST_CLUSTER;
use quorate_server::offline::{self, RestorePurpose, RestoreRequest, Restored};

use super::revision_bump::BumpArgs;
use super::snapshot_encoding::Encoder;
use super::snapshot_offline::{self, DirectoryArgs};
use super::snapshot_scope::{check_restore, check_saved, is_keyspace_selected};
use super::snapshot_sync::SyncingWriter;
use super::snapshot_url::{LocalSnapshot, Storage, create_parents};
use crate::keys::KeyArgs;

/// How often a member that has sent nothing yet is asked whether it is still there.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// A complete snapshot is a whole number of sectors followed by a SHA-256 hash.
const SECTOR_BYTES: u64 = 512;
const HASH_BYTES: u64 = 32;

/// Subcommands of `snapshot`.
#[derive(Debug, Clone, Subcommand)]
pub enum SnapshotCommand {
    /// Save a snapshot of a member's database to a file
    #[command(
        override_usage = "quorate snapshot save [OPTIONS] <FILE>",
        after_help = "The snapshot is written to FILE.part and renamed when complete, so FILE is never \
                      partial. It holds one keyspace, so a cluster that has several needs --keyspace. A member that is \
                      encrypted needs a key for the file.\n\nExamples:\n  quorate \
                      --endpoints 10.0.0.1:2379 snapshot save backup.db\n  quorate --keyspace team-a snapshot save \
                      team-a.db --data-dir /var/lib/quorate"
    )]
    Save(SaveArgs),

    /// Verify a snapshot file and show a summary
    #[command(
        override_usage = "quorate snapshot status [OPTIONS] <FILE>",
        after_help = "Prints the hash, revision, live keys, total size and storage version.\n\nExample:\n  quorate \
                      snapshot status backup.db -w table"
    )]
    Status(SnapshotArgs),

    /// Restore a snapshot into a data directory for a member of a new cluster
    #[command(
        override_usage = "quorate snapshot restore [OPTIONS] <FILE>",
        after_help = "Restore the same file on every member of the new cluster, each with its own --name and \
                      --initial-advertise-peer-urls and the same --initial-cluster. Then start each member with those \
                      options. Never start a restored member in the old cluster.\n\nUnlike etcdutl, this bumps the \
                      revision unless --bump-revision=0. Clients that saw writes made after the snapshot then get a \
                      compaction error instead of silently missing new writes. A snapshot of a cluster that had named keyspaces \
                      does not hold them, and needs --keyspace default.\n\nExample:\n  quorate snapshot \
                      restore backup.db --name n1 --data-dir /var/lib/quorate --initial-cluster \
                      n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380 --initial-advertise-peer-urls \
                      http://10.0.0.1:2380"
    )]
    Restore(Box<RestoreArgs>),
}

/// A single file argument. The command checks the argument count itself, so that it can print etcd's error.
#[derive(Debug, Clone, Default, Args)]
pub struct FileArgs {
    /// Snapshot file, - for a pipe, or an s3://, gs://, az:// or file:// URL
    #[arg(value_name = "FILE")]
    path: Option<PathBuf>,

    #[arg(hide = true)]
    unexpected: Vec<String>,
}

impl FileArgs {
    pub(super) fn path(self, usage: &str) -> Result<PathBuf, CliError> {
        self.path.filter(|_| self.unexpected.is_empty()).ok_or_else(|| CliError::usage(usage))
    }
}

/// Arguments of `snapshot save`.
#[derive(Debug, Clone, Default, Args)]
pub struct SaveArgs {
    #[command(flatten)]
    file: FileArgs,

    /// Compress the file with zstd
    #[arg(long)]
    compress: bool,

    /// Save without a key although the member encrypts its data
    #[arg(long, conflicts_with = "data_dir")]
    allow_plaintext: bool,

    #[command(flatten)]
    directory: DirectoryArgs,

    #[command(flatten)]
    keys: KeyArgs,
}

/// Arguments of `snapshot status`.
#[derive(Debug, Clone, Default, Args)]
pub struct SnapshotArgs {
    #[command(flatten)]
    file: FileArgs,

    #[command(flatten)]
    keys: KeyArgs,
}

/// Arguments of `snapshot restore`.
#[derive(Debug, Clone, Default, Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    file: FileArgs,

    #[command(flatten)]
    options: RestoreOptions,
}

/// The member that a restore creates. With a key, its data directory is encrypted.
#[derive(Debug, Clone, Default, Args)]
pub struct RestoreOptions {
    /// Data directory to create; must be empty or absent [default: NAME.etcd]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<OsString>,

    /// Write-ahead log directory, if it is not under --data-dir; must be empty or absent
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<OsString>,

    /// Name of this member
    #[arg(long, default_value = "default", value_name = "NAME")]
    name: String,

    /// Comma-separated name=peer-url pairs for all members of the new cluster
    #[arg(long, default_value = "default=http://localhost:2380", value_name = "MEMBERS")]
    initial_cluster: String,

    /// Token that distinguishes this cluster from others with the same configuration
    #[arg(long, default_value = "etcd-cluster", value_name = "TEXT")]
    initial_cluster_token: String,

    /// Peer URLs of this member, as in --initial-cluster
    #[arg(long, default_value = "http://localhost:2380", value_name = "URLS")]
    initial_advertise_peer_urls: String,

    /// Storage engine of this member: redb or sled
    #[arg(long, default_value = "redb", value_name = "ENGINE")]
    storage_engine: String,

    /// What the new cluster is to the original [default: a replacement if it reuses a member's peer URL]
    #[arg(long = "as", value_name = "PURPOSE")]
    purpose: Option<Purpose>,

    #[command(flatten)]
    pub(super) content: ContentArgs,

    /// Ignored; accepted for etcdutl compatibility
    #[arg(long, value_name = "BYTES", hide = true)]
    initial_memory_map_size: Option<u64>,

    #[command(flatten)]
    pub(super) keys: KeyArgs,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Purpose {
    /// It takes the original's place, so that only one of the two may serve
    Replacement,
    /// It runs beside the original, as for a drill
    Copy,
}

/// How a restore checks a snapshot and continues its revisions.
#[derive(Debug, Clone, Default, Args)]
pub struct ContentArgs {
    /// Accept a file with a missing or wrong hash; block checksums are still verified
    #[arg(long)]
    pub(super) skip_hash_check: bool,

    #[command(flatten)]
    pub(super) bump: BumpArgs,
}

impl SnapshotCommand {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        match self {
            Self::Save(SaveArgs {
                file,
                compress,
                allow_plaintext,
                directory: DirectoryArgs { data_dir, wal_dir },
                keys,
            }) => {
                let path = file.path("snapshot save expects one argument")?;
                if let Storage::File(target) = Storage::parse(path.clone())? {
                    keys.check_not_replaced_by(&target)?;
                    keys.check_not_replaced_by(&target.with_added_extension("part"))?;
                }
                let keyring = keys.keyring()?;
                let encoder = Encoder::new(compress, keyring.as_ref())?;
                match data_dir {
                    Some(data_dir) => {
                        snapshot_offline::save(path, data_dir, wal_dir, keyring.as_ref(), encoder, context).await
                    }
                    None => save(path, encoder, allow_plaintext, context).await,
                }
            }
            Self::Status(SnapshotArgs { file, keys }) => {
                let file = file.path("snapshot status requires exactly one argument")?;
                status(&LocalSnapshot::open(file).await?, keys.keyring()?.as_ref(), context)
            }
            Self::Restore(args) => args.run(context).await,
        }
    }
}

async fn save(path: PathBuf, encoder: Encoder, allow_plaintext: bool, context: &Context) -> Result<(), CliError> {
    let storage = Storage::parse(path.clone())?;
    let endpoints = context.endpoints().await?;
    if endpoints.len() > 1 && context.has_listed_endpoints() {
        let message = "snapshot must be requested to one selected node, not multiple";
        return Err(CliError::new(Exit::Interrupted, message));
    }
    let failed = |error: quorate_client::Error| CliError::new(Exit::Interrupted, describe(&error));
    let mut client = context.client_for(&endpoints).await?;
    if endpoints.len() > 1 {
        client = member_choice::up_to_date(&client).await.map_err(failed)?;
    }
    let patient_client = context.long_running_client(&client).await.map_err(failed)?;
    let may_be_plaintext = allow_plaintext || matches!(encoder, Encoder::Encrypted(_));
    let needs_report = !may_be_plaintext || !is_keyspace_selected(context);
    let report = if needs_report { member_report(&client).await.map_err(failed)? } else { Default::default() };
    if report.is_encrypted && !may_be_plaintext {
        return Err(CliError::failed(
            "the member encrypts its data, and this snapshot would be plaintext. Nothing was saved; encrypt it with \
             --encryption-key-file or --encryption-key-command, or pass --allow-plaintext",
        ));
    }
    let version = write_snapshot(chunks(&patient_client, &client), &path, storage, encoder, context).await?;
    if let Some(version) = version.filter(|version| !version.is_empty()) {
        print_line(format_args!("Server version {version}"))?;
    }
    if report.has_named_keyspaces && !is_keyspace_selected(context) {
        check_saved(&named_keyspaces(&client).await, context)?;
    }
    Ok(())
}

/// etcd has no report, and neither encryption nor keyspaces.
async fn member_report(client: &Client) -> Result<MemberReportResponse, quorate_client::Error> {
    match client.diagnostics().member_report(MemberReportRequest::default()).await {
        Err(error) if error.code() == Some(Code::Unimplemented) => Ok(MemberReportResponse::default()),
        report => report,
    }
}

async fn named_keyspaces(client: &Client) -> Vec<String> {
    let Ok(keyspaces) = client.keyspace_list().await else { return vec!["all named keyspaces".into()] };
    keyspaces.iter().map(|keyspace| keyspace.name.clone()).filter(|name| name != "default").collect()
}

/// The pieces of a snapshot file, the last of which is its SHA-256.
pub(super) type Chunks<'a> = LocalBoxStream<'a, Result<SnapshotResponse, String>>;

/// A member may read its data for minutes before it responds, so `patient_client` has no useful timeout. `client` checks
/// meanwhile that the member is alive.
fn chunks<'a>(patient_client: &'a Client, client: &'a Client) -> Chunks<'a> {
    let open = async {
        let maintenance = patient_client.maintenance();
        let stream = tokio::select! {
            biased;
            stream = maintenance.snapshot(SnapshotRequest {}) => stream.map_err(|error| describe(&error))?,
            reason = until_hopeless(client) => return Err(reason),
        };
        Ok(stream.map_err(|status| match status.source() {
            Some(cause) => format!("the connection to the member was lost during the download: {}", root_cause(cause)),
            None => status.message().to_owned(),
        }))
    };
    open.try_flatten_stream().boxed_local()
}

/// Returns the reason once the member will send no snapshot until an operator acts.
async fn until_hopeless(client: &Client) -> String {
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        match client.maintenance().status(StatusRequest {}).await {
            Ok(status) => {
                if let Some(refusal) = status.errors.into_iter().find(|error| error.starts_with(REPLACES_LOST_CLUSTER))
                {
                    return refusal;
                }
            }
            Err(error) if matches!(error.code(), Some(Code::Unavailable | Code::DeadlineExceeded)) => {
                return format!("the member stopped responding before it sent the snapshot: {}", describe(&error));
            }
            // Any other error is a response.
            Err(_) => {}
        }
    }
}

fn root_cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> &'a dyn std::error::Error {
    error.source().map_or(error, root_cause)
}

/// Writes a snapshot to `storage`, which the user named as `path`, and reports that. Returns its storage version,
/// for the caller to print. With a stream there is neither, because the text could end up in the snapshot.
pub(super) async fn write_snapshot(
    chunks: Chunks<'_>,
    path: &Path,
    storage: Storage,
    encoder: Encoder,
    context: &Context,
) -> Result<Option<String>, CliError> {
    if let Storage::File(file) = &storage {
        let file = if file == Path::new("-") { Path::new("/dev/stdout") } else { file };
        let failed = |error| format!("could not write {} ({error})", path.display());
        // A write to a pipe can block, and has nothing to undo, so a signal just ends the process.
        if let Some(mut stream) = open_stream(file).map_err(|error| CliError::failed(failed(error)))? {
            let saving = download(chunks, encoder, async |bytes| stream.write_all(bytes).map_err(failed));
            let saved = tokio::time::timeout(context.long_timeout(), saving).await;
            let saved = saved.unwrap_or_else(|_| Err("context deadline exceeded".to_owned()));
            return saved.map(|_| None).map_err(|message| CliError::new(Exit::Interrupted, message));
        }
    }
    let limit = Limit { timeout: context.long_timeout(), signals: Signals::new()? };
    let saved = match storage {
        Storage::File(file) => match create_parents(path, &file) {
            Ok(()) => save_file(chunks, encoder, &file, limit).await,
            Err(message) => Err(message),
        },
        Storage::Object(location) => save_object(chunks, encoder, location.upload(), limit).await,
    };
    let version = saved.map_err(|message| CliError::new(Exit::Interrupted, message))?;
    print_line(format_args!("Snapshot saved at {}", path.display()))?;
    Ok(Some(version))
}

/// What ends a save early.
struct Limit {
    timeout: Duration,
    signals: Signals,
}

impl Limit {
    async fn run(mut self, save: impl Future<Output = Result<String, String>>) -> Result<String, String> {
        tokio::select! {
            saved = tokio::time::timeout(self.timeout, save) => {
                saved.unwrap_or_else(|_| Err("context deadline exceeded".to_owned()))
            }
            () = self.signals.next() => Err("interrupted".to_owned()),
        }
    }
}

async fn save_file(chunks: Chunks<'_>, encoder: Encoder, path: &Path, limit: Limit) -> Result<String, String> {
    let part = part_of(path);
    // Keep the file open, and therefore locked, until it is renamed.
    let file = open_part(&part)?;
    copy_owner(path, &file);
    let saved = limit.run(download_to_file(chunks, encoder, &file, &part)).await;
    // If removal fails, the next save overwrites the partial file.
    saved.and_then(|version| publish(&part, path).map(|()| version)).inspect_err(|_| drop(fs::remove_file(&part)))
}

async fn save_object(chunks: Chunks<'_>, encoder: Encoder, mut upload: Upload, limit: Limit) -> Result<String, String> {
    let save = async {
        let write = async |bytes: &[u8]| upload.write(bytes).await.map_err(|error| error.to_string());
        let version = download(chunks, encoder, write).await?;
        upload.finish().await.map_err(|error| error.to_string())?;
        Ok(version)
    };
    let saved = limit.run(save).await;
    upload.abort().await;
    saved
}

fn part_of(path: &Path) -> PathBuf {
    let mut part = path.as_os_str().to_owned();
    part.push(".part");
    part.into()
}

/// Streams the snapshot into `file` and syncs it. Returns the snapshot's storage version.
async fn download_to_file(chunks: Chunks<'_>, encoder: Encoder, file: &File, path: &Path) -> Result<String, String> {
    let failed = |error: std::io::Error| format!("could not write {} ({error})", path.display());
    let mut writer = SyncingWriter::new(file);
    let version = download(chunks, encoder, async |bytes| writer.write(bytes).map_err(failed)).await?;
    writer.finish().map_err(failed)?;
    Ok(version)
}

/// Passes the snapshot to `write` piece by piece. Returns its storage version.
async fn download(
    mut chunks: Chunks<'_>,
    mut encoder: Encoder,
    mut write: impl AsyncFnMut(&[u8]) -> Result<(), String>,
) -> Result<String, String> {
    let mut written = 0;
    let mut remaining = 0;
    let mut version = String::new();
    let progress = Progress::new("saving", Unit::Bytes);
    while let Some(chunk) = chunks.try_next().await? {
        write(&encoder.update(&chunk.blob)?).await?;
        written += chunk.blob.len() as u64;
        remaining = chunk.remaining_bytes;
        version = chunk.version;
        progress.update(written, written + remaining);
    }
    drop(progress);
    if remaining > 0 {
        return Err(format!("the snapshot is truncated: {remaining} bytes are missing"));
    }
    if written % SECTOR_BYTES != HASH_BYTES {
        return Err(format!("sha256 checksum not found [bytes: {written}]"));
    }
    write(&encoder.finish()?).await?;
    Ok(version)
}

/// Opens and locks the partial file. As in etcdctl its mode is 0600, because it holds all keys and password hashes. The
/// lock keeps two saves, such as a hung backup and the next one, from interleaving their writes.
fn open_part(path: &Path) -> Result<File, String> {
    let shown = path.display();
    let failed =
        |error: std::io::Error| format!("could not open {shown} (open {shown}: {})", go_compat::os_error(&error));
    let file = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(path).map_err(failed)?;
    // Other errors are ignored, because some file systems do not support locks.
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
        return Err(format!("could not open {shown}: another `snapshot save` is writing to it"));
    }
    // Another save may have renamed or removed the file since it was opened. Truncating would destroy its snapshot.
    if fs::metadata(path).map_err(failed)?.ino() != file.metadata().map_err(failed)?.ino() {
        return Err(format!("could not open {shown}: another `snapshot save` wrote to it"));
    }
    file.set_len(0).map_err(failed)?;
    Ok(file)
}

/// Renames the file and syncs its directory. As in etcdctl, an existing file is replaced.
fn publish(part: &Path, path: &Path) -> Result<(), String> {
    let parent = path.parent().filter(|parent| !parent.is_empty()).unwrap_or(Path::new("."));
    fs::rename(part, path)
        .and_then(|()| File::open(parent)?.sync_all())
        .map_err(|error| format!("could not rename {} to {} ({error})", part.display(), path.display()))
}

fn status(file: &LocalSnapshot, keyring: Option<&Keyring>, context: &Context) -> Result<(), CliError> {
    let progress = Progress::new("checking", Unit::Bytes);
    let status = offline::snapshot_status_with(&file.path, keyring, |done, total| progress.update(done, total));
    drop(progress);
    let status = status.map_err(|error| file.error(error))?;
    context.print(Reply::SnapshotStatus(&SnapshotStatus {
        hash: status.hash,
        revision: status.revision.get(),
        total_keys: status.total_keys,
        total_bytes: status.total_bytes,
        version: status.version,
    }))
}

impl RestoreArgs {
    async fn run(self, context: &Context) -> Result<(), CliError> {
        let Self { file, options } = self;
        let revision_bump = options.revision_bump()?;
        let flags = options.flags();
        let file = file.path("snapshot restore requires exactly one argument")?;
        let keyring = options.keys.keyring()?;
        let file = LocalSnapshot::open_complete(file).await?;
        check_restore(&offline::keyspaces_beside_file(&file.path, keyring.as_ref()), context)?;
        let snapshot = file.path.clone();
        let request = RestoreRequest { check_hash: !options.content.skip_hash_check, revision_bump, flags, snapshot };
        let mut signals = Signals::new()?;
        let progress = Progress::new("restoring", Unit::Bytes);
        let report = |done, total| progress.update(done, total);
        let restored = tokio::select! {
            restored = offline::restore_as(request, options.declared(), keyring.as_ref(), report) => {
                restored.map_err(|error| file.error(error))
            }
            // Dropping the future removes the partially restored directories.
            () = signals.next() => Err(CliError::new(Exit::Interrupted, "interrupted: nothing was restored")),
        };
        drop(progress);
        let (restored, purpose, data_dir) = restored?;
        print_restored(&restored, purpose, &data_dir, revision_bump)
    }
}

/// Prints the outcome of a restore.
pub(super) fn print_restored(
    restored: &Restored,
    purpose: RestorePurpose,
    data_dir: &Path,
    revision_bump: u64,
) -> Result<(), CliError> {
    print_line(format_args!(
        "Restored member {:x} of cluster {:x} in {}",
        restored.member_id.get(),
        restored.cluster_id.get(),
        data_dir.display()
    ))?;
    if revision_bump == offline::BUMP_AT_START {
        print_line(format_args!("Revision {}, until the first leader advances it", restored.revision))?;
    } else {
        print_line(format_args!("Revision {}, compacted {}", restored.revision, restored.compacted))?;
    }
    if revision_bump > 0 {
        quorate_cli::hints::note_revision_jump(
            (revision_bump != offline::BUMP_AT_START).then(|| restored.revision.get()),
        );
    }
    print_line(if purpose == RestorePurpose::Copy {
        "It is a copy, which runs independently of the original cluster"
    } else {
        "It replaces the original cluster, and may stop any member of that which still runs; for a drill, use --as copy"
    })?;
    if restored.alarms > 0 {
        print_line(format_args!(
            "The snapshot has {} alarm(s), and the new cluster keeps them: see `quorate alarm list`, `quorate alarm \
             disarm`",
            restored.alarms
        ))?;
    }
    Ok(())
}

impl RestoreOptions {
    /// The revision bump, on which all members of the new cluster agree.
    pub(super) fn revision_bump(&self) -> Result<u64, CliError> {
        let names = self.initial_cluster.split(',').filter_map(|member| Some(member.split_once('=')?.0.trim()));
        self.content.bump.bump(names.collect::<BTreeSet<_>>().len())
    }

    /// The purpose, if the operator has declared it.
    pub(super) fn declared(&self) -> Option<RestorePurpose> {
        self.purpose.map(|purpose| match purpose {
            Purpose::Replacement => RestorePurpose::Replacement,
            Purpose::Copy => RestorePurpose::Copy,
        })
    }

    /// The server flags that identify the new member.
    pub(super) fn flags(&self) -> Vec<OsString> {
        let flag = |name: &str, value: &std::ffi::OsStr| {
            let mut flag = OsString::from(format!("--{name}="));
            flag.push(value);
            flag
        };
        let texts = [
            ("name", &self.name),
            ("initial-cluster", &self.initial_cluster),
            ("initial-cluster-token", &self.initial_cluster_token),
            ("initial-advertise-peer-urls", &self.initial_advertise_peer_urls),
            ("storage-engine", &self.storage_engine),
        ];
        let texts = texts.into_iter().map(|(name, value)| flag(name, value.as_ref()));
        let dirs = [("data-dir", &self.data_dir), ("wal-dir", &self.wal_dir)];
        let dirs = dirs.into_iter().filter_map(|(name, value)| value.as_ref().map(|value| flag(name, value)));
        texts.chain(dirs).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_saves_to_one_file_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let part = part_of(&dir.path().join("backup.db"));
        let mut file = open_part(&part).unwrap();
        file.write_all(b"half").unwrap();
        assert!(open_part(&part).unwrap_err().contains("another `snapshot save`"));
        assert_eq!(fs::read(&part).unwrap(), b"half");
        drop(file);
        open_part(&part).unwrap();
        assert_eq!(fs::read(&part).unwrap(), b"");
    }
}
