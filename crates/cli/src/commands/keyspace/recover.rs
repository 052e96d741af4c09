//! `keyspace recover`: shows what a recovery may lose, and then has the cluster do it.

use std::time::Duration;

use clap::Args;
use quorate_client::Client;
use quorate_proto::quorate_v1::{KeyspaceRecoverRequest, KeyspaceRecoverResponse};
use serde_json::json;
use tokio::task::JoinSet;

use super::failure;
use super::output::{Output, to_json};
use crate::context::Context;
use crate::error::{CliError, describe};
use crate::input::require_confirmation;
use crate::output::{print_line, printable};

/// Covers the server's wait for the keyspace to serve.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(45);

/// The most requests in flight. Each makes the leader query every member.
const CONCURRENT_MAX: usize = 32;

/// Arguments of `keyspace recover`.
#[derive(Debug, Clone, Args)]
pub struct RecoverArgs {
    /// Name of the keyspace
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    name: Option<String>,

    /// Recover every keyspace that is unavailable
    #[arg(long)]
    all: bool,

    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,

    /// Only show what may be lost
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,

    /// Advance the revision by this amount, so that watchers resynchronize [default: 1000000000]
    #[arg(long, value_name = "AMOUNT")]
    bump_revision: Option<u64>,
}

/// A request that the cluster has accepted.
struct Recovery {
    request: KeyspaceRecoverRequest,
    response: KeyspaceRecoverResponse,
}

impl RecoverArgs {
    pub(super) async fn run(self, context: &Context, output: Output) -> Result<(), CliError> {
        let client = context.client().await?;
        // An endpoint that is cut off from the default keyspace's leader accepts no login.
        let observer = context.for_outages().client().await?;
        let names = keyspaces_to_recover(&observer, self.name.as_deref()).await?;
        let client = client.with_timeout(RECOVERY_TIMEOUT);
        let mut failures = Vec::new();
        let mut recoveries = send(&client, names.into_iter().map(|name| self.preview(name)), &mut failures).await;
        // Standard output has only the result.
        recoveries.iter().for_each(|recovery| eprintln!("{}", recovery.plan()));
        if !self.dry_run && !recoveries.is_empty() {
            if !self.yes {
                require_confirmation("This cannot be undone", self.name.as_deref().unwrap_or("all"), "recover")?;
            }
            recoveries = send(&client, recoveries.into_iter().map(Recovery::confirmed), &mut failures).await;
        }
        for keyspace in recoveries.iter().filter_map(|recovery| recovery.response.keyspace.as_ref()) {
            if keyspace.is_unavailable() {
                let name = &keyspace.name;
                let problems = keyspace.problems.join("; ");
                failures.push(format!("keyspace {name} does not serve yet, and its recovery continues: {problems}"));
            } else if output != Output::Json {
                print_line(format_args!(
                    "Keyspace {} recovered at revision {} (keys: {})",
                    keyspace.name, keyspace.revision, keyspace.keys
                ))?;
            }
        }
        if output == Output::Json {
            print_line(json!({ "recoveries": recoveries.iter().map(Recovery::to_json).collect::<Vec<_>>() }))?;
        } else if recoveries.is_empty() && failures.is_empty() {
            print_line("No keyspace is unavailable")?;
        }
        if failures.is_empty() { Ok(()) } else { Err(CliError::failed(failures.join("\n"))) }
    }

    fn preview(&self, name: String) -> KeyspaceRecoverRequest {
        let mut request = KeyspaceRecoverRequest::default();
        request.name = name;
        request.dry_run = true;
        request.revision_bump = self.bump_revision;
        request
    }
}

/// The keyspace `name`, or else all that are unavailable. Fails if the default keyspace is unavailable, because every
/// recovery would then time out.
async fn keyspaces_to_recover(client: &Client, name: Option<&str>) -> Result<Vec<String>, CliError> {
    let mut keyspaces = client.compare_keyspaces().await.map_err(failure)?;
    // The member that decides may not reach the leader that another endpoint has seen.
    if let Some(name) = name.filter(|name| *name != "default")
        && keyspaces.iter().any(|keyspace| keyspace.name == name && keyspace.leader().is_some())
    {
        return Err(CliError::failed(format!("keyspace {name:?} has a quorum, and needs no recovery")));
    }
    keyspaces.retain(|keyspace| keyspace.is_unavailable());
    if keyspaces.iter().any(|keyspace| keyspace.name == "default") {
        return Err(CliError::failed("the default keyspace has no quorum; start its voters, or run `quorate recover`"));
    }
    Ok(match name {
        Some(name) => vec![name.to_owned()],
        None => keyspaces.into_iter().map(|keyspace| keyspace.name).collect(),
    })
}

/// Returns the requests that succeeded, ordered by name. One keyspace's failure does not stop the others.
async fn send(
    client: &Client,
    requests: impl IntoIterator<Item = KeyspaceRecoverRequest>,
    failures: &mut Vec<String>,
) -> Vec<Recovery> {
    let mut recoveries = Vec::new();
    for batch in requests.into_iter().collect::<Vec<_>>().chunks(CONCURRENT_MAX) {
        let calls = batch.iter().cloned().map(|request| {
            let fleet = client.fleet();
            async move { (fleet.keyspace_recover(request.clone()).await, request) }
        });
        for (outcome, request) in calls.collect::<JoinSet<_>>().join_all().await {
            match outcome {
                Ok(response) => recoveries.push(Recovery { request, response }),
                Err(error) => {
                    failures.push(format!("cannot recover keyspace {}: {}", printable(&request.name), describe(&error)))
                }
            }
        }
    }
    recoveries.sort_by(|a, b| a.request.name.cmp(&b.request.name));
    recoveries
}

impl Recovery {
    fn survivor(&self) -> &str {
        self.response.survivor.as_ref().map_or("", |survivor| &survivor.member_name)
    }

    fn plan(&self) -> String {
        let heading =
            format!("Keyspace {} keeps the data of its replica on {}", self.request.name, printable(self.survivor()));
        let warnings = self.response.warnings.iter().map(|warning| format!("\n  Warning: {}", printable(warning)));
        std::iter::once(heading).chain(warnings).collect()
    }

    /// The request that does what this dry run has shown.
    fn confirmed(self) -> KeyspaceRecoverRequest {
        let mut request = self.request;
        request.dry_run = false;
        request.survivor_member_id = self.response.survivor.map_or(0, |survivor| survivor.member_id);
        request
    }

    fn to_json(&self) -> serde_json::Value {
        json!({
            "name": self.request.name,
            "survivor": self.survivor(),
            "discarded": self.response.discarded.iter().map(|replica| &replica.member_name).collect::<Vec<_>>(),
            "warnings": self.response.warnings,
            "keyspace": self.response.keyspace.as_ref().map(to_json),
        })
    }
}
