//! `revert`: previews the writes that take keys back to an earlier point, asks, and makes them.

mod command_line;
mod report;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;
use std::time::SystemTime;

use clap::{ArgGroup, Args};
use quorate_admin::revert::{Error, Outcome, Plan, Point, Revert};

use crate::context::Context;
use crate::error::CliError;
use crate::input::require_confirmation;
use crate::output::progress::TerminalReporter;
use crate::output::{plain_or_quoted, printable};
use crate::signals::Signals;
use command_line::CommandLine;

/// Arguments of `revert`.
#[derive(Debug, Clone, Args)]
#[command(
    group = ArgGroup::new("point").required(true),
    after_help = "Reads the history, or the continuous backup once that is compacted. A key that changes after the \
                  preview is left alone.\n\nExamples:\n  quorate revert config/ --to-time '10m ago'\n  quorate revert \
                  users/ orders/ --to-revision 1000 --only-missing\n  quorate revert --kubernetes-namespace shop \
                  --to-time 2026-03-01T14:30:00Z"
)]
pub struct RevertArgs {
    /// Prefixes of the keys to revert; '' for all keys. For a namespace, kube-apiserver's --etcd-prefix if not /registry
    #[arg(value_name = "PREFIX", required_unless_present = "kubernetes_namespace")]
    prefixes: Vec<OsString>,

    /// Undo the writes since this time, such as 2026-03-01T14:30:00Z or '10m ago'
    #[arg(long, group = "point", value_name = "TIME", value_parser = crate::moment::past_time)]
    to_time: Option<SystemTime>,

    /// Undo the writes after this revision
    #[arg(long, group = "point", value_name = "REVISION", alias = "to-rev")]
    to_revision: Option<i64>,

    /// Only bring back deleted keys; leave changed and new ones as they are
    #[arg(long)]
    only_missing: bool,

    /// Bring back the missing objects of this Kubernetes namespace
    #[arg(long, value_name = "NAME")]
    kubernetes_namespace: Option<String>,

    /// List every key that would be written, and change nothing
    #[arg(long)]
    dry_run: bool,

    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

impl RevertArgs {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let is_json = context.wants_json()?;
        let revert = self.revert()?.reporter(Arc::new(TerminalReporter));
        let plan = revert.preview(&context.client().await?).await.map_err(failure)?;
        let will_write = !self.dry_run && plan.transactions > 0;
        let will_ask = will_write && !self.yes;
        if !is_json {
            report::preview(&plan, self.dry_run, std::io::stdout().lock())?;
        } else if will_ask {
            report::preview(&plan, false, std::io::stderr().lock())?;
        }
        plan.warnings.iter().for_each(|warning| eprintln!("Warning: {}", printable(warning)));
        if !will_write {
            return if is_json { report::json_preview(&plan, self.dry_run) } else { Ok(()) };
        }
        if will_ask {
            let keyspace = context.named_keyspace().map(|name| format!(" in keyspace {name}")).unwrap_or_default();
            let warning = format!("This writes {}{keyspace}", report::keys(plan.counts.written()));
            // The connections must keep answering pings while the user thinks.
            let answer = tokio::task::spawn_blocking(move || require_confirmation(&warning, "yes", "revert"));
            answer.await.map_err(CliError::failed)??;
        }
        let command = CommandLine { context, args: &self, plan: &plan };
        let outcome = apply(&plan, &command).await?;
        let undo = outcome.undo_revision.map(|revision| command.undo(revision));
        if is_json {
            report::json_outcome(&plan, &outcome, undo)?;
        } else {
            report::outcome(&plan, &outcome, undo)?;
        }
        let Some(key) = outcome.too_large.first() else { return Ok(()) };
        Err(CliError::failed(format!(
            "{} could not be written within the members' --max-request-bytes, such as {}; raise it and revert again",
            report::keys(outcome.counts.too_large),
            plain_or_quoted(key)
        )))
    }

    fn revert(&self) -> Result<Revert, CliError> {
        let point = self.to_time.map_or(Point::Revision(self.to_revision.unwrap_or(0)), Point::Time);
        let revert = match (&self.kubernetes_namespace, &self.prefixes[..]) {
            (None, prefixes) => Revert::prefixes(prefixes.iter().map(|prefix| prefix.as_bytes()), point),
            (Some(name), []) => Revert::kubernetes_namespace("/registry", name, point),
            (Some(name), [prefix]) => Revert::kubernetes_namespace(prefix.as_bytes(), name, point),
            (Some(_), _) => {
                return Err(CliError::usage(
                    "--kubernetes-namespace takes at most one prefix: kube-apiserver's --etcd-prefix",
                ));
            }
        };
        Ok(if self.only_missing { revert.only_missing() } else { revert })
    }
}

/// A revert that stops halfway names the revision to continue with, because "10m ago" will then be another one.
async fn apply(plan: &Plan, command: &CommandLine<'_>) -> Result<Outcome, CliError> {
    let mut signals = Signals::new()?;
    let (cause, undo_revision) = tokio::select! {
        result = plan.apply() => match result {
            Err(Error::Incomplete { outcome, source }) => (source.to_string(), outcome.undo_revision),
            Err(Error::Client(error)) if error.is_permission_denied() => {
                let needs = "a revert must be allowed to write its keys, and all other keys of their leases";
                return Err(CliError::failed(format!("{error}; {needs}")));
            }
            result => return result.map_err(failure),
        },
        () = signals.next() => ("interrupted".to_owned(), None),
    };
    eprintln!("To finish the revert: {}", command.repeat());
    eprintln!("To undo it: {}", command.undo(undo_revision.unwrap_or(plan.current_revision)));
    Err(CliError::failed(format!("{cause}; only some of the keys may have been reverted")))
}

fn failure(error: Error) -> CliError {
    match error {
        Error::Client(error) => super::browse::failure(error),
        other => CliError::failed(other),
    }
}
