//! `revert`: previews the writes that take keys back to an earlier point, asks, and makes them.

mod command_line;
mod report;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;
use std::time::SystemTime;

use clap::{ArgGroup, Args};
use quorate_admin::revert::{Counts, Error, Outcome, Point, Revert};

use crate::context::Context;
use crate::error::{CliError, describe};
use crate::input::require_confirmation;
use crate::output::progress::TerminalReporter;
use crate::output::{plain_or_quoted, print_line, printable};
use crate::signals::Signals;
use command_line::CommandLine;
use report::Preview;

/// Arguments of `revert`.
#[derive(Debug, Clone, Args)]
#[command(
    group = ArgGroup::new("point"),
    after_help = "Reads the history, or the continuous backup once that is compacted. Keys with a lease are skipped. If a \
                  key changes after the preview, a revert in one transaction writes nothing; a larger one, or one with \
                  --yes, skips that key. After skipping a key that --exclude does not name, it exits with \
                  1.\n\nExamples:\n  quorate revert config/ --to-time '10m ago'\n  quorate revert \
                  --exact config/mode --to-revision 1000\n  quorate revert users/ orders/ --to-revision 1000 \
                  --only-missing\n  quorate revert --kubernetes-namespace shop"
)]
pub struct RevertArgs {
    /// Prefixes of the keys to revert; '' for all keys. For a namespace, kube-apiserver's --etcd-prefix if not /registry
    #[arg(value_name = "PREFIX", required_unless_present = "kubernetes_namespace")]
    prefixes: Vec<OsString>,

    /// Undo the writes since this time, such as 2026-03-01T14:30:00Z or '10m ago'
    #[arg(long, group = "point", value_name = "TIME", value_parser = crate::moment::past_time)]
    #[arg(required_unless_present_any = ["to_revision", "kubernetes_namespace"])]
    to_time: Option<SystemTime>,

    /// Undo the writes after this revision
    #[arg(long, group = "point", value_name = "REVISION")]
    to_revision: Option<i64>,

    /// Only bring back deleted keys; leave changed and new ones as they are
    #[arg(long)]
    only_missing: bool,

    /// Take each PREFIX as one whole key
    #[arg(long, conflicts_with = "kubernetes_namespace")]
    exact: bool,

    /// Leave out the keys with this prefix; can be repeated
    #[arg(long, value_name = "PREFIX")]
    exclude: Vec<OsString>,

    /// Also revert keys that had or have a lease, which can break locks and elections
    #[arg(long)]
    include_leased: bool,

    /// Bring back the missing objects of this Kubernetes namespace, by default as they were before its latest deletion
    #[arg(long, value_name = "NAME")]
    kubernetes_namespace: Option<String>,

    /// Write all keys in one transaction or none, even with --yes
    #[arg(long)]
    atomic: bool,

    /// Fail unless the keyspace has this cluster ID, in hexadecimal as the preview prints it
    #[arg(long, value_name = "ID", value_parser = |text: &str| u64::from_str_radix(text, 16).map(ClusterId))]
    cluster_id: Option<ClusterId>,

    /// Show the current and the old values, which may be secrets
    #[arg(long)]
    show_values: bool,

    /// List every key that would be written, change nothing, and exit as the revert would
    #[arg(long)]
    dry_run: bool,

    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

/// A plain `u64` option would take Go's integer syntax instead of hexadecimal.
#[derive(Debug, Clone, Copy)]
struct ClusterId(u64);

impl RevertArgs {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let is_json = context.wants_json()?;
        let revert = self.revert()?.reporter(Arc::new(TerminalReporter));
        let plan = revert.preview(&context.client().await?).await.map_err(failure)?;
        let will_write = !self.dry_run && plan.transactions > 0;
        let will_ask = will_write && !self.yes;
        let is_atomic = plan.transactions == 1 && (self.atomic || !self.yes);
        let preview = Preview { context, args: &self, plan: &plan, is_atomic };
        if !is_json {
            preview.print(std::io::stdout().lock())?;
        } else if will_ask {
            preview.print(std::io::stderr().lock())?;
        }
        plan.warnings.iter().for_each(|warning| eprintln!("Warning: {}", printable(warning)));
        let check = if self.atomic && plan.transactions > 1 { Err(Error::NotAtomic) } else { plan.check().await };
        if !will_write {
            let obstacle = check.err().map(|error| explain(&error));
            if is_json {
                preview.print_json(obstacle.clone())?;
            }
            return match obstacle {
                Some(obstacle) => Err(CliError::failed(format!("this revert would fail: {obstacle}"))),
                None => check_complete(plan.counts, self.dry_run),
            };
        }
        check.map_err(unwritten)?;
        if will_ask {
            let warning = format!("This writes {} in {}", report::keys(plan.counts.written()), report::place(context));
            // The connections must keep answering pings while the user thinks.
            let answer = tokio::task::spawn_blocking(move || require_confirmation(&warning, "yes", "revert"));
            answer.await.map_err(CliError::failed)??;
        }
        let command = CommandLine { context, args: &self, plan: &plan };
        // Before the writes, so that it is there even if this process is killed.
        let undo = format!("To undo: {}", command.undo(plan.undo_revision().await.map_err(unwritten)?));
        if is_json {
            eprintln!("{undo}");
        } else {
            print_line(undo)?;
        }
        let outcome = apply(&command, is_atomic).await?;
        if is_json {
            report::json_outcome(&plan, &outcome, outcome.undo_revision.map(|revision| command.undo(revision)))?;
        } else {
            report::outcome(&plan, &outcome)?;
        }
        let Some(key) = outcome.too_large.first() else { return check_complete(outcome.counts, false) };
        Err(CliError::failed(format!(
            "{} could not be written within the members' --max-request-bytes, such as {}; raise it and revert again",
            report::keys(outcome.counts.too_large),
            plain_or_quoted(key)
        )))
    }

    fn revert(&self) -> Result<Revert, CliError> {
        let point = self.to_time.map(Point::Time).or(self.to_revision.map(Point::Revision));
        let point = point.unwrap_or(Point::BeforeDeletion);
        let mut revert = match (&self.kubernetes_namespace, &self.prefixes[..]) {
            (None, keys) if self.exact => Revert::keys(keys.iter().map(|key| key.as_bytes()), point),
            (None, prefixes) => Revert::prefixes(prefixes.iter().map(|prefix| prefix.as_bytes()), point),
            (Some(name), []) => Revert::kubernetes_namespace("/registry", name, point),
            (Some(name), [prefix]) => Revert::kubernetes_namespace(prefix.as_bytes(), name, point),
            (Some(_), _) => {
                return Err(CliError::usage(
                    "--kubernetes-namespace takes at most one prefix: kube-apiserver's --etcd-prefix",
                ));
            }
        };
        revert = self.exclude.iter().fold(revert, |revert, prefix| revert.exclude(prefix.as_bytes()));
        if self.only_missing {
            revert = revert.only_missing();
        }
        if self.include_leased {
            revert = revert.include_leased();
        }
        if self.show_values {
            revert = revert.keep_current_values();
        }
        if let Some(ClusterId(id)) = self.cluster_id {
            revert = revert.cluster_id(id);
        }
        Ok(revert)
    }
}

/// Fails if keys still differ from the point, apart from the excluded ones and those that Kubernetes creates again.
fn check_complete(counts: Counts, is_dry_run: bool) -> Result<(), CliError> {
    let reasons = [
        (counts.leased, "with a lease"),
        (counts.lease_ended, "whose lease has ended"),
        (counts.left_alone, "that changed after the preview"),
        (counts.withheld, "that would do harm"),
    ];
    let left_out = reasons.iter().filter(|(count, _)| *count > 0);
    let left_out: Vec<_> = left_out.map(|(count, reason)| format!("{} {reason}", report::keys(*count))).collect();
    if left_out.is_empty() {
        return Ok(());
    }
    let verdict = if is_dry_run { "would be incomplete: it would leave" } else { "is incomplete: it left" };
    Err(CliError::failed(format!(
        "the revert {verdict} out {}. If that is intended, name such keys with --exclude",
        left_out.join(", and ")
    )))
}

/// A revert that stops halfway names the revision to continue with, because "10m ago" will then be another one.
async fn apply(command: &CommandLine<'_>, is_atomic: bool) -> Result<Outcome, CliError> {
    let mut signals = Signals::new()?;
    let write = async { if is_atomic { command.plan.apply_atomically().await } else { command.plan.apply().await } };
    let cause = tokio::select! {
        result = write => match result {
            Err(Error::Incomplete { source, .. }) => explain(&source),
            result => return result.map_err(unwritten),
        },
        () = signals.next() => "interrupted".to_owned(),
    };
    eprintln!("To finish the revert: {}", command.repeat());
    let extent = if is_atomic { "either all keys or none were" } else { "only some of the keys may have been" };
    Err(CliError::failed(format!("{cause}; {extent} reverted")))
}

fn explain(error: &Error) -> String {
    match error {
        Error::NotAtomic => format!("{error}; with --yes and without --atomic, it takes several"),
        Error::Client(client) if client.is_no_space() => {
            format!("{error}; raise the quota or enlarge the disk, and do not compact, which discards the old values")
        }
        Error::Client(client) => describe(client),
        _ => error.to_string(),
    }
}

fn unwritten(error: Error) -> CliError {
    CliError::failed(format!("{}; nothing was changed", explain(&error)))
}

fn failure(error: Error) -> CliError {
    match error {
        Error::Client(error) => super::browse::failure(error),
        other => CliError::failed(other),
    }
}
