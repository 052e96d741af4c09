//! `quorate recover`: shows the plan, asks, and has the cluster carry out exactly that plan.

mod text;

use clap::Args;
use quorate_client::{Error, KeyspaceRecovery, RecoverRequest, RecoverResponse, TimelineSide};
use serde_json::{Value, json};

use self::text::{describe_failures, describe_plan, describe_result};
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

    /// End a split brain by keeping the side that this member is on, or the side with this ID
    #[arg(long, value_name = "SIDE", value_delimiter = ',')]
    keep: Vec<String>,

    /// Do not compact the kept side; only if no client of the other side will connect to it
    #[arg(long, requires = "keep", conflicts_with = "from")]
    keep_history: bool,

    /// Restore a lost cluster from the members' --backup-url; --keep then takes a timeline of that backup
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
        let mut request = RecoverRequest::default();
        request.keep = self.keep;
        request.keep_history = self.keep_history;
        request.from_url = self.from.clone().unwrap_or_default();
        let plan = client.plan_recovery_with(request).await.map_err(failure)?;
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
        let jumped = result.keyspaces.iter().filter(|keyspace| !keyspace.keeps_history);
        if let Some(revision) = jumped.map(|keyspace| keyspace.new_revision).max() {
            crate::hints::note_revision_jump(Some(revision));
        }
        let failures = describe_failures(&result, executes);
        if failures.is_empty() { Ok(()) } else { Err(CliError::failed(failures.join("\n"))) }
    }
}

fn execution_failure(error: Error) -> CliError {
    if error.is_unknown_outcome() {
        return CliError::failed(format!("{}. Run `quorate recover` again to finish", describe(&error)));
    }
    failure(error)
}

fn to_json(response: &RecoverResponse, dry_run: bool) -> Value {
    let side = |side: &TimelineSide| {
        json!({
            "name": side.name,
            "timeline": side.timeline,
            "members": side.members,
            "description": side.description,
            "revision": side.revision,
            "keys": side.keys,
            "disk_bytes": side.disk_bytes,
            "is_serving": side.is_serving,
            "is_kept": side.is_kept,
        })
    };
    let keyspace = |keyspace: &KeyspaceRecovery| {
        json!({
            "name": keyspace.name,
            "obstacle": Some(&keyspace.obstacle).filter(|obstacle| !obstacle.is_empty()),
            "source": keyspace.source,
            "keeps_history": keyspace.keeps_history,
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
