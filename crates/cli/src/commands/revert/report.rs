//! Prints the preview and the outcome of a revert. Values may be secrets, so it shows them only on request, and in
//! the dry run of a revert from the backup, whose old values the history cannot show.

use std::io::{BufWriter, Write};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use quorate_admin::revert::{Action, Change, Counts, Outcome, Plan};
use serde_json::{Value, json};

use super::{RevertArgs, failure};
use crate::context::{Context, EndpointSource};
use crate::error::CliError;
use crate::output::{plain_or_quoted, print_line, printable, write_error};

/// How many keys of each action a preview lists, unless it is a dry run.
const LISTED_KEYS_MAX: u64 = 20;

pub fn keys(count: u64) -> String {
    if count == 1 { "1 key".into() } else { format!("{count} keys") }
}

/// The keyspace and its cluster, as the user knows them.
pub fn place(context: &Context) -> String {
    let cluster = match (&context.endpoint_source, &context.options.discovery_srv) {
        (EndpointSource::Context(name), _) => format!("context {name}"),
        (_, Some(domain)) if context.uses_discovery() => domain.clone(),
        (EndpointSource::Default | EndpointSource::Given, _) => context.options.endpoints.join(","),
    };
    printable(&format!("keyspace {} at {cluster}", context.named_keyspace().unwrap_or("default")))
}

/// Such as `2h 5m`.
fn age(time: SystemTime) -> String {
    let seconds = time.elapsed().unwrap_or_default().as_secs();
    let text = humantime::format_duration(Duration::from_secs(seconds)).to_string();
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}

pub struct Preview<'a> {
    pub context: &'a Context,
    pub args: &'a RevertArgs,
    pub plan: &'a Plan,
    pub is_atomic: bool,
}

impl Preview<'_> {
    pub fn print(&self, out: impl Write) -> Result<(), CliError> {
        let mut out = BufWriter::new(out);
        let mut line = |text: String| writeln!(out, "{text}").map_err(write_error);
        let plan = self.plan;
        let Counts { created, changed, deleted, lease_ended, leased, excluded, skipped, .. } = plan.counts;
        let listed_max = if self.args.dry_run { u64::MAX } else { LISTED_KEYS_MAX };
        line(format!("Cluster: {:x}, {}", plan.cluster_id, place(self.context)))?;
        line(match plan.time {
            Some(time) => format!("Back to: {}, {} ago", humantime::format_rfc3339_seconds(time), age(time)),
            None => "Back to: a time that the keyspace has no record of".into(),
        })?;
        let source = if plan.is_from_backup { "backup" } else { "history" };
        line(format!("From revision {} back to {}, read from the {source}:", plan.current_revision, plan.revision))?;
        for (action, verb, count) in [
            (Action::Create, "create", created),
            (Action::Change, "change", changed),
            (Action::Delete, "delete", deleted),
        ] {
            let listed = count.min(listed_max);
            let changes = plan.changes_with_values();
            let changes = changes.filter(|change| change.as_ref().map_or(true, |change| change.action == action));
            for change in changes.take(listed as usize) {
                line(format!("  {verb} {}", self.describe(&change.map_err(failure)?)))?;
            }
            if listed < count {
                line(format!("  ... and {} more to {verb}; --dry-run lists them all", count - listed))?;
            }
        }
        for (names, count, reason) in [
            (&plan.lease_ended, lease_ended, "whose lease has ended."),
            (
                &plan.leased,
                leased,
                "with a lease then or now, such as locks. To revert those too, add --include-leased.",
            ),
            (&Vec::new(), excluded, "because of --exclude."),
            (&Vec::new(), skipped, "of Events and of objects that controllers create again."),
            (&Vec::new(), plan.counts.withheld, "of objects that the warnings name."),
        ] {
            for key in names.iter().take(count.min(listed_max) as usize) {
                line(format!("  skip   {}", plain_or_quoted(key)))?;
            }
            if count > 0 {
                line(format!("Skipping {} {reason}", keys(count)))?;
            }
        }
        let totals = format!("{created} to create, {changed} to change, {deleted} to delete");
        line(match plan.transactions {
            0 => "Nothing to revert.".into(),
            1 if self.is_atomic => format!("{totals}, in one transaction."),
            1 => format!("{totals}."),
            many => format!(
                "{totals}, in {many} transactions.\nThis is not atomic: clients will see some keys reverted before others."
            ),
        })?;
        if self.args.dry_run {
            line("Dry run: nothing was changed.".into())?;
        }
        out.flush().map_err(write_error)
    }

    /// As `diff` does.
    fn describe(&self, change: &Change) -> String {
        let key = plain_or_quoted(&change.key);
        let shows_old_value = self.args.dry_run && self.plan.is_from_backup && self.args.kubernetes_namespace.is_none();
        if !(self.args.show_values || shows_old_value && change.value.is_some()) {
            return key;
        }
        let values: Vec<_> =
            change.current_value.iter().chain(&change.value).map(|value| plain_or_quoted(value)).collect();
        format!("{key} = {}", values.join(" -> "))
    }

    /// Streams the keys, of which there may be millions. `obstacle` is why the revert would fail.
    pub fn print_json(&self, obstacle: Option<String>) -> Result<(), CliError> {
        let mut out = BufWriter::new(std::io::stdout().lock());
        let mut summary = summary(self.plan, self.plan.counts, self.plan.transactions, self.args.dry_run);
        summary["obstacle"] = obstacle.into();
        write!(out, "{},\"changes\":[", summary.to_string().trim_end_matches('}')).map_err(write_error)?;
        for (position, change) in self.plan.changes_with_values().enumerate() {
            let change = change.map_err(failure)?;
            let mut item = json!({ "action": change.action, "key": BASE64_STANDARD.encode(change.key) });
            if self.args.show_values {
                item["value"] = change.value.map(|value| BASE64_STANDARD.encode(value)).into();
                item["current_value"] = change.current_value.map(|value| BASE64_STANDARD.encode(value)).into();
            }
            write!(out, "{}{item}", if position == 0 { "" } else { "," }).map_err(write_error)?;
        }
        writeln!(out, "]}}").and_then(|()| out.flush()).map_err(write_error)
    }
}

pub fn outcome(plan: &Plan, outcome: &Outcome) -> Result<(), CliError> {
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
    Ok(())
}

fn encoded(keys: &[Bytes]) -> Value {
    keys.iter().map(|key| BASE64_STANDARD.encode(key)).collect()
}

fn summary(plan: &Plan, counts: Counts, transactions: u64, is_dry_run: bool) -> Value {
    let mut summary = json!(counts);
    summary["to_revision"] = plan.revision.into();
    summary["to_time"] = plan.time.map(|time| humantime::format_rfc3339_seconds(time).to_string()).into();
    summary["cluster_id"] = format!("{:x}", plan.cluster_id).into();
    summary["from_backup"] = plan.is_from_backup.into();
    summary["transactions"] = transactions.into();
    summary["dry_run"] = is_dry_run.into();
    summary["lease_ended_keys"] = encoded(&plan.lease_ended);
    summary["leased_keys"] = encoded(&plan.leased);
    summary["warnings"] = json!(plan.warnings);
    summary
}

pub fn json_outcome(plan: &Plan, outcome: &Outcome, undo: Option<String>) -> Result<(), CliError> {
    let mut summary = summary(plan, outcome.counts, outcome.transactions, false);
    summary["left_alone_keys"] = encoded(&outcome.left_alone);
    summary["too_large_keys"] = encoded(&outcome.too_large);
    summary["undo_revision"] = outcome.undo_revision.into();
    summary["undo"] = undo.into();
    print_line(summary)
}
