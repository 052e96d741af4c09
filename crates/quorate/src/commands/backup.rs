//! `backup list`, `verify`, `restore` and `retire`. They work on the archive alone and contact no member.

use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::DecimalBytes;
use quorate_backup::{Archive, BackupUrl, KeyspaceBackup, KeyspaceOutcome, Plan, Point, Target, Timeline, Window};
use quorate_cli::context::Context;
use quorate_cli::error::{CliError, Exit};
use quorate_cli::output::progress::{Progress, Unit};
use quorate_cli::output::{Format, print_line, printable, table, write};
use quorate_cli::signals::Signals;
use quorate_cli::time_input;
use quorate_server::offline;
use serde_json::json;

use super::snapshot::{RestoreOptions, print_restored};
use crate::keys::KeyArgs;

/// How often a command starts again because retention has deleted an object that it had listed.
const RESTARTS_MAX: usize = 3;

/// Subcommands of `backup`.
#[derive(Debug, Clone, Subcommand)]
pub enum BackupCommand {
    /// Show the times and revisions that can be restored, for each keyspace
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
        after_help = "Needs as much space in TMPDIR as the largest keyspace takes.\n\nExample:\n  quorate backup \
                      verify s3://backups/prod"
    )]
    Verify {
        #[command(flatten)]
        archive: ArchiveArgs,

        #[command(flatten)]
        keys: KeyArgs,
    },

    /// Restore a point in time into a data directory for a member of a new cluster
    #[command(
        after_help = "Restores every keyspace, to its latest write unless a time or revision is given. A revision \
                            is the default keyspace's, and the others return to the same moment. Restore the same \
                            point on every member, as with `quorate snapshot restore`.\n\nExample:\n  quorate backup \
                            restore s3://backups/prod --to-time 2026-03-01T14:29:59Z --data-dir /var/lib/quorate"
    )]
    Restore(Box<RestoreArgs>),

    /// Set a timeline aside, so that restores and health checks ignore it
    #[command(after_help = "Deletes nothing: --timeline still restores it. Stop the cluster that writes it first, \
                            because its next upload ends the effect.\n\nExample:\n  quorate backup retire \
                            s3://backups/prod --timeline 5efbdc27da28f443-1a2b6f554bf5573d")]
    #[command(mut_arg("timeline", |arg| arg.required(true).help("The timeline's id, or a unique start of it")))]
    Retire {
        #[command(flatten)]
        archive: ArchiveArgs,

        /// Accepted so that all `backup` commands take the same options. No key is needed.
        #[command(flatten)]
        keys: KeyArgs,
    },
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

    /// Leave out this named keyspace, or with '*' all that the archive lacks; repeat it on every member
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    skip_keyspace: Vec<String>,

    #[command(flatten)]
    options: RestoreOptions,
}

/// The point to restore.
#[derive(Debug, Clone, Args)]
pub struct PointArgs {
    /// Restore the state at this time, such as 2026-03-01T14:29:59Z, "2026-03-01 15:29 +0100" or "5m ago"
    #[arg(long, value_name = "TIME", value_parser = |text: &str| time_input::point(text).map(Target::Time))]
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
                Self::Retire { archive, keys: _ } => {
                    let timeline = archive.open().await?.retire().await.map_err(CliError::failed)?;
                    print_line(format_args!("Retired timeline {timeline}; --timeline still restores it"))
                }
            }
        };
        tokio::select! {
            outcome = command => outcome,
            // Dropping the future removes the directories that it created.
            () = signals.next() => Err(CliError::new(Exit::Interrupted, "interrupted: nothing was changed")),
        }
    }
}

impl ArchiveArgs {
    async fn open(&self) -> Result<Archive, CliError> {
        // Not parsed by clap, whose errors would repeat a URL that holds credentials.
        let url: BackupUrl = self.url.parse().map_err(CliError::usage)?;
        Archive::open(&url, self.timeline.as_deref()).await.map_err(CliError::failed)
    }
}

/// Runs `command`, and again with a new listing if it fails because an object has been deleted meanwhile.
pub(super) async fn despite_retention<T>(
    mut archive: Archive,
    timeline: Option<&str>,
    mut command: impl AsyncFnMut(&Archive) -> Result<T, CliError>,
) -> Result<T, CliError> {
    for _ in 0..RESTARTS_MAX {
        match command(&archive).await {
            Err(_) if archive.is_outdated() => {
                warn("an object was deleted meanwhile, as by retention; starting again")?
            }
            outcome => return outcome,
        }
        archive = Archive::open(archive.url(), timeline).await.map_err(CliError::failed)?;
    }
    command(&archive).await
}

async fn verify(archive: ArchiveArgs, keys: &KeyArgs, context: &Context) -> Result<(), CliError> {
    let keyring = keys.keyring()?;
    let verify = async |archive: &Archive| {
        let progress = Progress::new("verifying", Unit::Bytes);
        let outcome = archive.verify(keyring.as_ref(), |done, total| progress.update(done, total)).await;
        let timelines = archive.timelines();
        match (outcome, timelines.iter().skip(1).next_back()) {
            (Err(error), Some(newest)) if !error.to_string().contains(&newest.id) => Err(CliError::failed(format!(
                "{error}; to verify only the newest timeline, add --timeline {}",
                newest.id
            ))),
            (Err(error), _) => Err(CliError::failed(error)),
            (Ok(()), _) => Ok(timelines),
        }
    };
    print(&despite_retention(archive.open().await?, archive.timeline.as_deref(), verify).await?, context)?;
    if context.options.write_out == Format::Json {
        Ok(())
    } else {
        print_line("Verified: every window can be restored")
    }
}

impl RestoreArgs {
    async fn run(self) -> Result<(), CliError> {
        let Self { archive, point, skip_keyspace, options } = self;
        let revision_bump = options.revision_bump()?;
        let keyring = options.keys.keyring()?;
        let restore = async |archive: &Archive| {
            let mut plan = archive.plan(point.target().unwrap_or(Target::Latest)).map_err(CliError::failed)?;
            for name in &skip_keyspace {
                plan.skip_keyspace(name).map_err(CliError::failed)?;
            }
            if let Some(purpose) = options.declared() {
                plan.declare(purpose);
            }
            note_origin(archive, &plan)?;
            let progress = Progress::new("restoring", Unit::Bytes);
            let report = |done, total| progress.update(done, total);
            let restored =
                offline::restore_cluster_backup(&plan, options.flags(), keyring.as_ref(), revision_bump, report).await;
            Ok((plan, restored.map_err(CliError::failed)?))
        };
        let (plan, (restored, data_dir)) =
            despite_retention(archive.open().await?, archive.timeline.as_deref(), restore).await?;
        warn_damaged_bases(&restored.damaged_bases)?;
        let reached = restored.replayed_revision;
        print_line(format_args!("Replayed timeline {} to revision {reached}", plan.timeline()))?;
        note_previous_timeline(&plan)?;
        plan.ends_early().iter().try_for_each(|end| warn_ends_early("default", end))?;
        restored.keyspaces.iter().try_for_each(|(name, outcome)| print_outcome(name, outcome))?;
        restored
            .problems
            .iter()
            .try_for_each(|it| warn(format_args!("a keyspace or its last writes may be missing: {it}")))?;
        print_restored(&restored.member, restored.purpose, &data_dir, revision_bump)
    }
}

fn print_outcome(name: &str, outcome: &KeyspaceOutcome) -> Result<(), CliError> {
    match outcome {
        KeyspaceOutcome::Restored { revision, ends_early, replicas_missing, .. } => {
            print_line(format_args!("Replayed keyspace {name} to revision {revision}"))?;
            ends_early.iter().try_for_each(|end| warn_ends_early(name, end))?;
            if *replicas_missing > 0 {
                warn(format_args!(
                    "keyspace {name} serves, but is degraded until the cluster has {replicas_missing} more member(s); \
                     add them, or lower its --replicas with `quorate keyspace update`"
                ))?;
            }
            Ok(())
        }
        KeyspaceOutcome::Absent(reason) => print_line(format_args!("Keyspace {name} is not restored: {reason}")),
        KeyspaceOutcome::LeftOut(reason) => warn(format_args!("keyspace {name} is NOT restored: {reason}")),
        other => warn(format_args!("keyspace {name}: {other:?}")),
    }
}

/// Says whose data is restored if there was a choice.
pub(super) fn note_origin(archive: &Archive, plan: &Plan) -> Result<(), CliError> {
    let timelines = archive.timelines();
    let id = plan.timeline();
    let chosen = timelines.iter().find(|timeline| timeline.id == id).filter(|_| timelines.len() > 1);
    let Some(origin) = chosen.and_then(|timeline| timeline.origin.as_ref()) else { return Ok(()) };
    let note = format!("note: timeline {id} {origin}; `quorate backup list` shows the others\n");
    write(note.as_bytes(), std::io::stderr())
}

/// A recovery may have left the default keyspace with fewer keys, or with none.
pub(super) fn note_previous_timeline(plan: &Plan) -> Result<(), CliError> {
    let Some(previous) = plan.previous_timeline() else { return Ok(()) };
    let note = format!(
        "note: timeline {} began with a recovery or a gap; for the default keyspace as it was before, use --timeline \
         {previous}\n",
        plan.timeline()
    );
    write(note.as_bytes(), std::io::stderr())
}

pub(super) fn warn_ends_early(keyspace: &str, end: &Point) -> Result<(), CliError> {
    warn(format_args!("the backup of keyspace {keyspace} ends at {}; any write after that is missing", end.rfc3339()))
}

pub(super) fn warn_damaged_bases(damage: &[String]) -> Result<(), CliError> {
    damage.iter().try_for_each(|damage| warn(format_args!("{damage}; an older base and the log were used instead")))
}

fn warn(message: impl std::fmt::Display) -> Result<(), CliError> {
    write(format!("warning: {}\n", printable(&message.to_string())).as_bytes(), std::io::stderr())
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
    let window = |window: &Window| {
        json!({
            "start": point(&window.start),
            "end": point(&window.end),
            "bases": window.bases,
            "restore_seconds": seconds(window.restore_time),
        })
    };
    let windows = |windows: &[Window]| windows.iter().map(window).collect::<Vec<_>>();
    let keyspace = |keyspace: &KeyspaceBackup| {
        json!({
            "name": keyspace.name,
            "covered": keyspace.is_covered,
            "deleted": keyspace.deleted_rfc3339(),
            "bytes": keyspace.bytes,
            "windows": windows(&keyspace.windows),
            "problems": keyspace.problems,
        })
    };
    let origin = timeline.origin.as_ref();
    let origin =
        origin.map(|origin| json!({ "cause": origin.cause(), "time": origin.rfc3339(), "members": origin.members }));
    json!({
        "id": timeline.id,
        "origin": origin,
        "retired": timeline.is_retired,
        "restore_seconds": total_restore_time(timeline).map(seconds),
        "bytes": timeline.bytes,
        "windows": windows(&timeline.windows),
        "problems": timeline.problems,
        "keyspaces": timeline.keyspaces.iter().map(keyspace).collect::<Vec<_>>(),
    })
}

const NOT_COVERED: &str = "limited to some zones, so this archive does not cover it";

fn print_simple(timeline: &Timeline) -> Result<(), CliError> {
    print_line(format_args!("Timeline {}, {}", timeline.id, DecimalBytes(timeline.bytes)))?;
    timeline.remarks().iter().try_for_each(|remark| print_line(format_args!("  {}", printable(remark))))?;
    if let Some(time) = total_restore_time(timeline) {
        print_line(format_args!("  estimated time to restore the latest point: {}", rough_time(time)))?;
    }
    if timeline.keyspaces.is_empty() {
        return print_windows("  ", &timeline.windows, &timeline.problems);
    }
    print_line("  Keyspace default")?;
    print_windows("    ", &timeline.windows, &timeline.problems)?;
    for keyspace in &timeline.keyspaces {
        let deleted = keyspace.deleted_rfc3339().map(|time| format!(", deleted at {time}")).unwrap_or_default();
        print_line(format_args!("  Keyspace {}, {}{deleted}", keyspace.name, DecimalBytes(keyspace.bytes)))?;
        print_windows("    ", &keyspace.windows, &keyspace.problems)?;
        if !keyspace.is_covered {
            print_line(format_args!("    {NOT_COVERED}"))?;
        }
    }
    Ok(())
}

/// The estimate for the latest point, with all keyspaces that still exist.
fn total_restore_time(timeline: &Timeline) -> Option<Duration> {
    let existing = timeline.keyspaces.iter().filter(|keyspace| keyspace.deleted.is_none());
    let named: Duration = existing.filter_map(|keyspace| Some(keyspace.windows.last()?.restore_time)).sum();
    Some(timeline.windows.last()?.restore_time + named)
}

fn seconds(time: Duration) -> f64 {
    time.as_millis() as f64 / 1000.0
}

fn rough_time(time: Duration) -> String {
    match time.as_secs() {
        0 => "under 1 s".to_owned(),
        seconds @ ..120 => format!("about {seconds} s"),
        seconds => format!("about {} min", seconds.div_ceil(60)),
    }
}

fn print_windows(indent: &str, windows: &[Window], problems: &[String]) -> Result<(), CliError> {
    for (index, window) in windows.iter().enumerate() {
        if index > 0 {
            print_line(format_args!("{indent}gap"))?;
        }
        print_line(format_args!("{indent}restorable from {window}"))?;
    }
    problems.iter().try_for_each(|problem| print_line(format_args!("{indent}warning: {}", printable(problem))))
}

fn print_table(timelines: &[Timeline]) -> Result<(), CliError> {
    let mut rows = Vec::new();
    for timeline in timelines {
        let mut add = |keyspace: &str, windows: &[Window]| {
            rows.extend(windows.iter().map(|window @ Window { start, end, .. }| {
                let id = timeline.id.clone();
                [
                    id,
                    start.rfc3339(),
                    end.rfc3339(),
                    start.revision.to_string(),
                    end.revision.to_string(),
                    keyspace.into(),
                    rough_time(window.restore_time),
                ]
            }));
        };
        add("default", &timeline.windows);
        timeline.problems.iter().try_for_each(warn)?;
        for KeyspaceBackup { name, is_covered, windows, problems, .. } in &timeline.keyspaces {
            add(name, windows);
            let mut problems = problems.iter().map(String::as_str).chain((!is_covered).then_some(NOT_COVERED));
            problems.try_for_each(|problem| warn(format_args!("keyspace {name}: {problem}")))?;
        }
    }
    let mut out = Vec::new();
    table::draw(
        &["timeline", "from", "to", "first revision", "last revision", "keyspace", "restore time"],
        &rows,
        &mut out,
    );
    write(&out, std::io::stdout().lock())
}
