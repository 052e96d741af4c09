//! `member scale-down`: removes members one at a time until a given number remain.
//!
//! The whole plan is checked before the first removal, and the remaining members' quorum is checked again before each
//! one. An interrupted run is completed by running the command again.
//!
//! With named keyspaces, the command only chooses the members. The cluster drains and removes them, even if the command
//! is interrupted.

mod keyspaces;
mod plan;
mod survey;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::Args;
use quorate_client::{Client, Code, Error};
use quorate_endpoint::Backoff;

use crate::context::Context;
use crate::error::{CliError, describe};
use crate::output::print_line;
use plan::{Candidate, Plan, check_quorum, plan};
use survey::{Survey, survey};

/// How long one change is retried. Covers an election, and the 5 s for which etcd wants all peers connected.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// Arguments of `member scale-down`.
#[derive(Debug, Clone, Args)]
pub struct ScaleDownArgs {
    /// Number of members that remain, including learners
    #[arg(value_name = "SIZE")]
    size: usize,

    /// Comma-separated names of members that must remain
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    keep: Vec<String>,
}

impl ScaleDownArgs {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let keep: BTreeSet<String> = self.keep.into_iter().filter(|name| !name.is_empty()).collect();
        if self.size == 0 {
            return Err(CliError::usage("SIZE must be at least 1"));
        }
        if keep.len() > self.size {
            return Err(CliError::usage(
                plan::Rejection::TooManyKept { kept: keep.len(), size: self.size }.to_string(),
            ));
        }
        let is_json = context.wants_json_or_simple()?;
        let options = &context.options;
        let contact_timeout =
            if options.dial_timeout.is_zero() { options.command_timeout } else { options.dial_timeout };
        let client = context.client().await?;
        let before = survey(&client, contact_timeout, &BTreeSet::new()).await?;
        let retrying = client.with_timeout(REMOVAL_TIMEOUT);
        let keyspaces = match keyspaces::list(&retrying).await {
            // Only root can list them, or has anything to cancel.
            Err(_) if before.members.len() <= self.size => Vec::new(),
            keyspaces => keyspaces?,
        };
        let Plan { promotions, mut removals } = plan(&before.members, self.size, &keep, &keyspaces)
            .map_err(|rejection| CliError::failed(format!("{rejection}. No member was removed")))?;
        let planned: BTreeSet<u64> = removals.iter().map(|member| member.id).collect();
        // Endpoints that outlive the removals.
        let voters = remaining_voters(&before, &planned, &promotions);
        let urls: Vec<String> = voters.iter().filter_map(|id| before.urls.get(id).cloned()).collect();
        let client = if urls.is_empty() || removals.is_empty() {
            // Only --endpoints is reachable, so the member behind it must stay until the end.
            removals.sort_by_key(|member| member.id == before.served_by && member.is_healthy);
            client
        } else {
            context.client_for(&urls).await?
        };
        if !removals.is_empty() {
            warn_of_unknown_zones(&before);
        }
        let mut removed = Vec::new();
        let on_removed = |member: &Candidate| {
            removed.push(serde_json::json!({ "id": format!("{:x}", member.id), "name": member.name }));
            if is_json {
                Ok(())
            } else {
                print_line(format_args!("Member {:x} ({}) removed", member.id, member.name.escape_debug()))
            }
        };
        let remover = Remover { client, contact_timeout, planned };
        if keyspaces.is_empty() {
            remover.remove(&removals, on_removed).await?;
        } else {
            keyspaces::remove(&remover.client.with_timeout(REMOVAL_TIMEOUT), &removals, on_removed).await?;
        }
        if !urls.is_empty() && removals.iter().any(|member| member.is_leader) {
            remover.wait_for_leader().await.map_err(|error| {
                CliError::failed(format!("the members were removed, but there is no new leader: {error}"))
            })?;
        }
        let size = before.members.len() - removed.len();
        match (is_json, size) {
            (true, _) => print_line(serde_json::json!({ "removed": removed, "size": size })),
            (false, 1) => print_line("The cluster has 1 member"),
            (false, _) => print_line(format_args!("The cluster has {size} members")),
        }
    }
}

/// Those that are healthy.
fn remaining_voters(survey: &Survey, planned: &BTreeSet<u64>, promotions: &[u64]) -> BTreeSet<u64> {
    let voters = survey.members.iter().filter(|member| !member.is_learner || promotions.contains(&member.id));
    voters.filter(|member| member.is_healthy && !planned.contains(&member.id)).map(|member| member.id).collect()
}

fn warn_of_unknown_zones(survey: &Survey) {
    for member in survey.members.iter().filter(|member| member.is_healthy && !survey.urls.contains_key(&member.id)) {
        eprintln!("Warning: cannot reach the client URLs of member {:x}; its zone is ignored", member.id);
    }
}

struct Remover {
    client: Client,
    contact_timeout: Duration,
    /// All members that the plan removes.
    planned: BTreeSet<u64>,
}

enum AttemptError {
    Transient(String),
    Permanent(String),
}

impl From<Error> for AttemptError {
    fn from(error: Error) -> Self {
        match error.code() {
            Some(Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument) => {
                Self::Permanent(describe(&error))
            }
            _ => Self::Transient(describe(&error)),
        }
    }
}

/// Repeats `attempt` after transient errors, for up to [`REMOVAL_TIMEOUT`].
async fn retry<F: Future<Output = Result<(), AttemptError>>>(attempt: impl Fn() -> F) -> Result<(), String> {
    let deadline = Instant::now() + REMOVAL_TIMEOUT;
    let mut backoff = Backoff::REQUEST;
    loop {
        match attempt().await {
            Ok(()) => return Ok(()),
            Err(AttemptError::Transient(_)) if Instant::now() < deadline => backoff.wait().await,
            Err(AttemptError::Transient(reason) | AttemptError::Permanent(reason)) => return Err(reason),
        }
    }
}

impl Remover {
    async fn remove(
        &self,
        members: &[Candidate],
        mut on_removed: impl FnMut(&Candidate) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        for (count, member) in members.iter().enumerate() {
            // Retrying is safe, because ids are never reused.
            retry(|| self.attempt(member.id)).await.map_err(|reason| {
                let progress = format!("{count} of {} removals are complete", members.len());
                CliError::failed(format!(
                    "cannot remove member {:x}: {reason}. {progress}; run the command again",
                    member.id
                ))
            })?;
            on_removed(member)?;
        }
        Ok(())
    }

    /// etcd holds an election after its leader is removed. A linearizable read succeeds once that is over.
    async fn wait_for_leader(&self) -> Result<(), Error> {
        self.client.with_timeout(REMOVAL_TIMEOUT).get("health", None).await.map(drop)
    }

    async fn attempt(&self, id: u64) -> Result<(), AttemptError> {
        let mut members: Vec<Candidate> = survey(&self.client, self.contact_timeout, &self.planned).await?.members;
        // An earlier attempt whose response was lost, or autopilot, may have removed it.
        if members.iter().any(|member| member.id == id) {
            members.retain(|member| !self.planned.contains(&member.id));
            check_quorum(&members).map_err(|rejection| AttemptError::Transient(rejection.to_string()))?;
            // The call lasts for the member's --drain-delay.
            if let Err(error) = self.client.with_timeout(REMOVAL_TIMEOUT).member_remove(id).await {
                return Err(match AttemptError::from(error.clone()) {
                    AttemptError::Transient(_) => {
                        AttemptError::Transient(super::explain_removal_error(&self.client, id, &error).await)
                    }
                    permanent @ AttemptError::Permanent(_) => permanent,
                });
            }
        }
        Ok(())
    }
}
