//! `quorate recover`: shows the plan, asks, and has the cluster carry out exactly that plan.

use clap::Args;
use quorate_client::{Error, KeyspaceRecovery, RecoverResponse, TimelineSide};
use serde_json::{Value, json};

use super::browse::failure;
use crate::context::Context;
use crate::error::{CliError, describe};
use crate::input::require_confirmation;
use crate::output::{print_line, printable};

/// Arguments of `recover`.
#[derive(Debug, Clone, Args)]
pub struct RecoverArgs {
    /// Only show the plan
    #[arg(long)]
    dry_run: bool,

    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,

    /// End a split brain by keeping this side; repeat for each keyspace
    #[arg(long, value_name = "TIMELINE", value_delimiter = ',')]
    keep: Vec<String>,

    /// Restore a lost cluster from the members' --backup-url; --keep chooses its timeline
    #[arg(long, value_name = "URL", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    from: Option<String>,
}

impl RecoverArgs {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let is_json = context.wants_json()?;
        if context.named_keyspace().is_some() && context.has_flag("keyspace") {
            return Err(CliError::usage("this command recovers all keyspaces; omit --keyspace"));
        }
        let client = context.without_keyspace().for_outages().client().await?;
        let plan =
            client.plan_recovery_from(self.from.as_deref().unwrap_or_default(), &self.keep).await.map_err(failure)?;
        let executes = !self.dry_run && plan.has_work();
        let planned = plan.details().clone();
        let description = describe_plan(&planned, self.from.is_some());
        if !is_json {
            print_line(description)?;
        } else if executes {
            // Standard output has only the result.
            eprintln!("{description}");
        }
        if executes && !self.yes {
            require_confirmation("Writes that the kept data lacks will no longer be served", "recover", "recover")?;
        }
        let result = if executes {
            eprintln!("Recovering, and waiting until the keyspaces serve. If you interrupt this, run it again.");
            plan.execute(context.long_timeout()).await.map_err(execution_failure)?
        } else {
            planned.clone()
        };
        if is_json {
            print_line(to_json(&result, self.dry_run))?;
        } else {
            describe_result(&planned, &result).iter().try_for_each(|line| print_line(printable(line)))?;
        }
        let failures: Vec<_> = result.keyspaces.iter().filter_map(|keyspace| problem(keyspace, executes)).collect();
        if failures.is_empty() { Ok(()) } else { Err(CliError::failed(failures.join("\n"))) }
    }
}

fn execution_failure(error: Error) -> CliError {
    if error.is_unknown_outcome() {
        return CliError::failed(format!("{}. Run `quorate recover` again to finish", describe(&error)));
    }
    failure(error)
}

fn problem(keyspace: &KeyspaceRecovery, was_executed: bool) -> Option<String> {
    let name = &keyspace.name;
    if !keyspace.obstacle.is_empty() {
        return Some(printable(&format!("cannot recover keyspace {name}: {}", keyspace.obstacle)));
    }
    (was_executed && keyspace.new_revision == 0)
        .then(|| format!("keyspace {name} does not serve yet; run `quorate status`, then `quorate recover` again"))
}

fn describe_plan(plan: &RecoverResponse, is_restore: bool) -> String {
    let mut lines = Vec::new();
    if !plan.unreachable_members.is_empty() {
        lines.push(format!("Members that do not respond: {}", plan.unreachable_members.join(", ")));
    }
    if plan.keyspaces.is_empty() && is_restore {
        lines.push("There is nothing to recover: every keyspace of that backup is already restored".to_owned());
    } else if plan.keyspaces.is_empty() {
        lines.push(
            "There is nothing to recover: every keyspace has a quorum. If all volumes were lost, use --from".to_owned(),
        );
    }
    for KeyspaceRecovery { name, obstacle, source, revision, keys, warnings, sides, is_from_backup, .. } in
        &plan.keyspaces
    {
        lines.push(if *is_from_backup {
            format!("Keyspace {name} gets the data of {source}, at revision {revision}")
        } else if obstacle.is_empty() {
            format!("Keyspace {name} keeps the data of {source}, at revision {revision} (keys: {keys})")
        } else if sides.is_empty() {
            format!("Keyspace {name} cannot be recovered: {obstacle}")
        } else {
            format!("Keyspace {name} has a split brain")
        });
        let is_decided = sides.iter().any(|side| side.is_kept);
        lines.extend(sides.iter().flat_map(|side| describe_side(side, is_decided)));
        lines.extend(warnings.iter().map(|warning| format!("  Warning: {warning}")));
    }
    lines.extend(plan.warnings.iter().map(|warning| format!("Warning: {warning}")));
    lines.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n")
}

fn describe_side(side: &TimelineSide, is_decided: bool) -> [String; 2] {
    let TimelineSide { timeline, revision, keys, description, .. } = side;
    let members = side.members.join(", ");
    let state = if side.is_serving { "serving" } else { "not serving" };
    let fate = match (is_decided, side.is_kept) {
        (false, _) => "",
        (true, true) => "; it is kept",
        (true, false) => "; it goes to the trash",
    };
    [
        format!("  Timeline {timeline} on {members}: revision {revision} (keys: {keys}), {state}{fate}"),
        format!("    {description}"),
    ]
}

/// The keyspaces that serve again, and the warnings that the plan did not have.
fn describe_result(plan: &RecoverResponse, result: &RecoverResponse) -> Vec<String> {
    let recovered = result.keyspaces.iter().filter(|keyspace| keyspace.new_revision > 0);
    let recovered =
        recovered.map(|keyspace| format!("Keyspace {} recovered at revision {}", keyspace.name, keyspace.new_revision));
    let shown: Vec<_> = warnings(plan).collect();
    recovered.chain(warnings(result).filter(|warning| !shown.contains(warning))).collect()
}

fn warnings(response: &RecoverResponse) -> impl Iterator<Item = String> {
    let of_keyspaces = response
        .keyspaces
        .iter()
        .flat_map(|keyspace| keyspace.warnings.iter().map(|warning| format!("Warning: {}: {warning}", keyspace.name)));
    of_keyspaces.chain(response.warnings.iter().map(|warning| format!("Warning: {warning}")))
}

fn to_json(response: &RecoverResponse, dry_run: bool) -> Value {
    let side = |side: &TimelineSide| {
        json!({
            "timeline": side.timeline,
            "members": side.members,
            "description": side.description,
            "revision": side.revision,
            "keys": side.keys,
            "is_serving": side.is_serving,
            "is_kept": side.is_kept,
        })
    };
    let keyspace = |keyspace: &KeyspaceRecovery| {
        json!({
            "name": keyspace.name,
            "obstacle": Some(&keyspace.obstacle).filter(|obstacle| !obstacle.is_empty()),
            "source": keyspace.source,
            "is_from_backup": keyspace.is_from_backup,
            "revision": keyspace.revision,
            "keys": keyspace.keys,
            "warnings": keyspace.warnings,
            "sides": keyspace.sides.iter().map(side).collect::<Value>(),
            "new_revision": Some(keyspace.new_revision).filter(|revision| *revision > 0),
        })
    };
    json!({
        "dry_run": dry_run,
        "keyspaces": response.keyspaces.iter().map(keyspace).collect::<Value>(),
        "unreachable_members": response.unreachable_members,
        "warnings": response.warnings,
    })
}
