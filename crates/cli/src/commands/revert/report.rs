//! Prints the preview and the outcome of a revert. Values are never shown, because they may be secrets.

use std::io::{BufWriter, Write};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use quorate_admin::revert::{Action, Counts, Outcome, Plan};
use serde_json::{Value, json};

use super::failure;
use crate::error::CliError;
use crate::output::{plain_or_quoted, print_line, write_error};

/// How many keys of each action a preview lists, unless it is a dry run.
const LISTED_KEYS_MAX: u64 = 20;

pub fn keys(count: u64) -> String {
    if count == 1 { "1 key".into() } else { format!("{count} keys") }
}

pub fn preview(plan: &Plan, is_dry_run: bool, out: impl Write) -> Result<(), CliError> {
    let mut out = BufWriter::new(out);
    let mut line = |text: String| writeln!(out, "{text}").map_err(write_error);
    let Counts { created, changed, deleted, lease_ended, skipped, .. } = plan.counts;
    let source = if plan.is_from_backup { "backup" } else { "history" };
    line(format!("From revision {} back to {}, read from the {source}:", plan.current_revision, plan.revision))?;
    for (action, verb, count) in
        [(Action::Create, "create", created), (Action::Change, "change", changed), (Action::Delete, "delete", deleted)]
    {
        let listed = if is_dry_run { count } else { count.min(LISTED_KEYS_MAX) };
        let changes = plan.changes().filter(|change| change.as_ref().map_or(true, |(found, _)| *found == action));
        for change in changes.take(listed as usize) {
            line(format!("  {verb} {}", plain_or_quoted(&change.map_err(failure)?.1)))?;
        }
        if listed < count {
            line(format!("  ... and {} more to {verb}; --dry-run lists them all", count - listed))?;
        }
    }
    for key in plan.lease_ended.iter().take(if is_dry_run { usize::MAX } else { LISTED_KEYS_MAX as usize }) {
        line(format!("  skip   {}", plain_or_quoted(key)))?;
    }
    if lease_ended > 0 {
        line(format!("Skipping {} whose lease has ended.", keys(lease_ended)))?;
    }
    if skipped > 0 {
        line(format!("Skipping {} of Events and of objects that controllers create again.", keys(skipped)))?;
    }
    let totals = format!("{created} to create, {changed} to change, {deleted} to delete");
    line(match plan.transactions {
        0 => "Nothing to revert.".into(),
        1 => format!("{totals}, in one transaction."),
        many => format!(
            "{totals}, in {many} transactions.\nThis is not atomic: clients will see some keys reverted before others."
        ),
    })?;
    if is_dry_run {
        line("Dry run: nothing was changed.".into())?;
    }
    out.flush().map_err(write_error)
}

pub fn outcome(plan: &Plan, outcome: &Outcome, undo: Option<String>) -> Result<(), CliError> {
    let Counts { created, changed, deleted, lease_ended, already_reverted, left_alone, .. } = outcome.counts;
    print_line(format!("Reverted: {created} created, {changed} changed, {deleted} deleted."))?;
    if plan.transactions == 1 && outcome.transactions > 1 {
        print_line(format!("This was not atomic: the members' limits needed {} transactions.", outcome.transactions))?;
    }
    if lease_ended > plan.counts.lease_ended {
        print_line(format!(
            "Skipped {} whose lease ended after the preview.",
            keys(lease_ended - plan.counts.lease_ended)
        ))?;
    }
    if already_reverted > 0 {
        print_line(format!("Another client had already reverted {}.", keys(already_reverted)))?;
    }
    if left_alone > 0 {
        let including = if left_alone > outcome.left_alone.len() as u64 { ", including" } else { "" };
        print_line(format!("Left alone {} that changed after the preview{including}:", keys(left_alone)))?;
        outcome.left_alone.iter().try_for_each(|key| print_line(format!("  {}", plain_or_quoted(key))))?;
    }
    undo.map_or(Ok(()), |command| print_line(format!("To undo: {command}")))
}

fn encoded(keys: &[Bytes]) -> Value {
    keys.iter().map(|key| BASE64_STANDARD.encode(key)).collect()
}

fn summary(plan: &Plan, counts: Counts, transactions: u64, is_dry_run: bool) -> Value {
    let mut summary = json!(counts);
    summary["to_revision"] = plan.revision.into();
    summary["from_backup"] = plan.is_from_backup.into();
    summary["transactions"] = transactions.into();
    summary["dry_run"] = is_dry_run.into();
    summary["lease_ended_keys"] = encoded(&plan.lease_ended);
    summary["warnings"] = json!(plan.warnings);
    summary
}

/// Streams the keys, of which there may be millions.
pub fn json_preview(plan: &Plan, is_dry_run: bool) -> Result<(), CliError> {
    let mut out = BufWriter::new(std::io::stdout().lock());
    let summary = summary(plan, plan.counts, plan.transactions, is_dry_run).to_string();
    write!(out, "{},\"changes\":[", summary.trim_end_matches('}')).map_err(write_error)?;
    for (position, change) in plan.changes().enumerate() {
        let (action, key) = change.map_err(failure)?;
        let separator = if position == 0 { "" } else { "," };
        let change = json!({ "action": action, "key": BASE64_STANDARD.encode(key) });
        write!(out, "{separator}{change}").map_err(write_error)?;
    }
    writeln!(out, "]}}").and_then(|()| out.flush()).map_err(write_error)
}

pub fn json_outcome(plan: &Plan, outcome: &Outcome, undo: Option<String>) -> Result<(), CliError> {
    let mut summary = summary(plan, outcome.counts, outcome.transactions, false);
    summary["left_alone_keys"] = encoded(&outcome.left_alone);
    summary["too_large_keys"] = encoded(&outcome.too_large);
    summary["undo_revision"] = outcome.undo_revision.into();
    summary["undo"] = undo.into();
    print_line(summary)
}
