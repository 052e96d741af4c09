//! `backup list`, `verify` and `restore`. They work on the archive alone and contact no member.

use clap::{Args, Subcommand};
use quorate_backup::{Archive, BackupError, BackupUrl, Point, Target, Timeline};
use quorate_server::offline;
use serde_json::json;

use super::snapshot::{RestoreOptions, print_restored};
use crate::context::Context;
use crate::error::{CliError, Exit};
use crate::keys::KeyArgs;
use crate::output::progress::{Progress, Unit};
use crate::output::{Format, print_line, table, write};
use crate::signals::Signals;

/// Subcommands of `backup`.
#[derive(Debug, Clone, Subcommand)]
pub enum BackupCommand {
    /// Show the times and revisions that can be restored
    #[command(after_help = "Example:\n  quorate backup list s3://backups/prod")]
    List {
        #[command(flatten)]
        archive: ArchiveArgs,

        /// Accepted so that all `backup` commands take the same options. A listing needs no key.
        #[command(flatten)]
        keys: KeyArgs,
    },

    /// Replay the archive and check its hashes
    #[command(
        after_help = "Needs as much space in TMPDIR as the database takes.\n\nExample:\n  quorate backup verify \
                            s3://backups/prod"
    )]
    Verify {
        #[command(flatten)]
        archive: ArchiveArgs,

        #[command(flatten)]
        keys: KeyArgs,
    },

    /// Restore a point in time into a data directory for a member of a new cluster
    #[command(after_help = "Restores the latest write unless a time or revision is given. Restore the same point on \
                            every member, as with `quorate snapshot restore`.\n\nExample:\n  quorate backup restore \
                            s3://backups/prod --to-time 2026-03-01T14:29:59Z --data-dir /var/lib/quorate")]
    Restore(Box<RestoreArgs>),
}

/// The archive to read.
#[derive(Debug, Clone, Args)]
pub struct ArchiveArgs {
    /// The server's --backup-url: s3://, gs://, az:// or file://
    #[arg(value_name = "URL")]
    url: String,

    /// Use only this timeline, or those whose id starts with this text
    #[arg(long, value_name = "ID")]
    timeline: Option<String>,
}

/// Arguments of `backup restore`.
#[derive(Debug, Clone, Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    archive: ArchiveArgs,

    #[command(flatten)]
    point: PointArgs,

    #[command(flatten)]
    options: RestoreOptions,
}

/// The point to restore.
#[derive(Debug, Clone, Args)]
pub struct PointArgs {
    /// Restore the state at this time, such as 2026-03-01T14:29:59Z
    #[arg(long, value_name = "RFC3339", value_parser = Target::parse_time)]
    to_time: Option<Target>,

    /// Restore the state at the end of this revision
    #[arg(long, value_name = "REVISION", conflicts_with = "to_time", value_parser = clap::value_parser!(i64).range(1..))]
    to_revision: Option<i64>,
}

impl PointArgs {
    /// `None` if no point is given.
    pub(super) fn target(&self) -> Option<Target> {
        self.to_time.or(self.to_revision.map(|revision| Target::Revision(offline::Revision::new(revision))))
    }
}

impl BackupCommand {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let mut signals = Signals::new()?;
        let command = async {
            match self {
                Self::List { archive, keys: _ } => print(&archive.open().await?.timelines(), context),
                Self::Verify { archive, keys } => verify(archive, &keys, context).await,
                Self::Restore(args) => args.run().await,
            }
        };
        tokio::select! {
            outcome = command => outcome,
            // Dropping the future removes the directories that it created.
            () = signals.next() => Err(CliError::new(Exit::Interrupted, "interrupted: nothing was changed")),
        }
    }
}

impl From<BackupError> for CliError {
    fn from(error: BackupError) -> Self {
        Self::failed(error)
    }
}

impl ArchiveArgs {
    async fn open(self) -> Result<Archive, CliError> {
        // Not parsed by clap, whose errors would repeat a URL that holds credentials.
        let url: BackupUrl = self.url.parse().map_err(CliError::usage)?;
        Ok(Archive::open(&url, self.timeline.as_deref()).await?)
    }
}

async fn verify(archive: ArchiveArgs, keys: &KeyArgs, context: &Context) -> Result<(), CliError> {
    let (keyring, archive) = (keys.keyring()?, archive.open().await?);
    let progress = Progress::new("verifying", Unit::Bytes);
    archive.verify(keyring.as_ref(), |done, total| progress.update(done, total)).await?;
    drop(progress);
    print(&archive.timelines(), context)?;
    if context.options.write_out == Format::Json {
        Ok(())
    } else {
        print_line("Verified: every window can be restored")
    }
}

impl RestoreArgs {
    async fn run(self) -> Result<(), CliError> {
        let Self { archive, point, options } = self;
        let (revision_bump, keyring) = (options.content.revision_bump()?, options.keys.keyring()?);
        let plan = archive.open().await?.plan(point.target().unwrap_or(Target::Latest))?;
        let progress = Progress::new("restoring", Unit::Bytes);
        let report = |done, total| progress.update(done, total);
        let restored = offline::restore_backup(&plan, options.flags(), keyring.as_ref(), revision_bump, report).await;
        drop(progress);
        let (restored, data_dir) = restored.map_err(CliError::failed)?;
        let reached = restored.revision.get().saturating_sub_unsigned(revision_bump);
        print_line(format_args!("Replayed timeline {} to revision {reached}", plan.timeline()))?;
        print_restored(&restored, &data_dir)
    }
}

fn print(timelines: &[Timeline], context: &Context) -> Result<(), CliError> {
    match context.options.write_out {
        Format::Json => print_line(json!({ "timelines": timelines.iter().map(to_json).collect::<Vec<_>>() })),
        Format::Table => print_table(timelines),
        Format::Simple => timelines.iter().try_for_each(print_simple),
        Format::Fields | Format::Protobuf => Err(CliError::usage("--write-out must be simple, json or table")),
    }
}

fn to_json(timeline: &Timeline) -> serde_json::Value {
    let point = |point: &Point| json!({ "time": point.rfc3339(), "revision": point.revision.get() });
    let windows = timeline.windows.iter();
    let windows: Vec<_> =
        windows.map(|w| json!({ "start": point(&w.start), "end": point(&w.end), "bases": w.bases })).collect();
    json!({ "id": timeline.id, "bytes": timeline.bytes, "windows": windows, "problems": timeline.problems })
}

fn print_simple(timeline: &Timeline) -> Result<(), CliError> {
    print_line(format_args!("Timeline {}, {}", timeline.id, indicatif::DecimalBytes(timeline.bytes)))?;
    for (index, window) in timeline.windows.iter().enumerate() {
        if index > 0 {
            print_line("  gap")?;
        }
        print_line(format_args!("  restorable from {window}"))?;
    }
    timeline.problems.iter().try_for_each(|problem| print_line(format_args!("  warning: {problem}")))
}

fn print_table(timelines: &[Timeline]) -> Result<(), CliError> {
    let (mut rows, mut out) = (Vec::new(), Vec::new());
    for Timeline { id, windows, problems, .. } in timelines {
        rows.extend(windows.iter().map(|window| {
            let (start, end) = (window.start, window.end);
            [id.clone(), start.rfc3339(), end.rfc3339(), start.revision.to_string(), end.revision.to_string()]
        }));
        problems.iter().try_for_each(|problem| write(format!("warning: {problem}\n").as_bytes(), std::io::stderr()))?;
    }
    table::draw(&["timeline", "from", "to", "first revision", "last revision"], &rows, &mut out);
    write(&out, std::io::stdout().lock())
}
