//! `member drain`: moves all named keyspaces off a member. The cluster does the work, and the command only follows it.

use std::time::{Duration, Instant};

use clap::Args;
use quorate_client::{Client, Error, MemberDrainResponse};
use serde_json::json;

use super::{IdArgs, resolve_id};
use crate::commands::browse::failure;
use crate::context::Context;
use crate::error::{CliError, describe};
use crate::output::print_line;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long problems may last without progress. Covers an election or the restart of a member.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// How many keyspaces a progress line names.
const NAMES_MAX: usize = 5;

/// Arguments of `member drain`.
#[derive(Debug, Clone, Args)]
pub struct DrainArgs {
    #[command(flatten)]
    member: IdArgs,

    /// Start the drain and exit
    #[arg(long)]
    no_wait: bool,

    /// Stop the drain, and let the member receive replicas again
    #[arg(long, conflicts_with = "no_wait")]
    cancel: bool,
}

impl DrainArgs {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let is_json = context.wants_json_or_simple()?;
        let context = context.without_keyspace();
        let id = resolve_id(self.member.id.as_deref(), &context).await?;
        let client = context.client().await?;
        if self.cancel {
            client.member_cancel_drain(id).await.map_err(failure)?;
            return match is_json {
                true => print_line(json!({ "id": format!("{id:x}"), "state": "canceled" })),
                false => print_line(format_args!("Member {id:x} can receive replicas again")),
            };
        }
        let mut drain = client.member_drain(id).await.map_err(failure)?;
        if !self.no_wait {
            drain = wait(&client, id, drain).await.map_err(|error| match error {
                DrainError::Stalled(problems) => CliError::failed(format!(
                    "member {id:x} cannot be drained: {problems}. The drain resumes once that is fixed; to stop it, \
                     run `quorate member drain {id:x} --cancel`"
                )),
                DrainError::Request(error @ Error::Unavailable { .. }) => CliError::failed(format!(
                    "{}. The drain continues; run the command again to follow it",
                    describe(&error)
                )),
                DrainError::Request(error) => error.into(),
            })?;
        }
        let MemberDrainResponse { keyspaces, problems, .. } = &drain;
        if is_json {
            let id = format!("{id:x}");
            let state = if keyspaces.is_empty() { "drained" } else { "draining" };
            return print_line(json!({ "id": id, "state": state, "keyspaces": keyspaces, "problems": problems }));
        }
        problems.iter().for_each(|problem| eprintln!("Warning: {problem}"));
        match keyspaces.is_empty() {
            true => print_line(format_args!("Member {id:x} is drained")),
            false => print_line(progress(id, keyspaces)),
        }
    }
}

/// Why a member did not become empty. The drain stays in effect.
#[derive(Debug, thiserror::Error)]
enum DrainError {
    /// Holds the problems that the cluster reports.
    #[error("{0}")]
    Stalled(String),
    #[error("{}", describe(.0))]
    Request(#[from] Error),
}

/// Polls until the member is empty, and reports progress on standard error.
async fn wait(client: &Client, id: u64, mut drain: MemberDrainResponse) -> Result<MemberDrainResponse, DrainError> {
    let mut stall = Stall::new(Instant::now());
    let mut reported = (Vec::new(), Vec::new());
    while !drain.keyspaces.is_empty() {
        if drain.keyspaces != reported.0 {
            eprintln!("{}", progress(id, &drain.keyspaces));
        }
        for problem in drain.problems.iter().filter(|problem| !reported.1.contains(*problem)) {
            eprintln!("Warning: {problem}");
        }
        if stall.observe(Instant::now(), drain.keyspaces.len(), drain.problems.len()) {
            return Err(DrainError::Stalled(drain.problems.join("; ")));
        }
        reported = (drain.keyspaces, drain.problems);
        tokio::time::sleep(POLL_INTERVAL).await;
        drain = client.with_timeout(STALL_TIMEOUT).member_drain(id).await?;
    }
    Ok(drain)
}

fn progress(id: u64, keyspaces: &[String]) -> String {
    format!("Draining member {id:x}: {}", summarize(keyspaces))
}

/// Counts the keyspaces that remain, and names the first few.
pub(super) fn summarize(keyspaces: &[String]) -> String {
    let names = keyspaces[..keyspaces.len().min(NAMES_MAX)].join(", ");
    let more = if keyspaces.len() > NAMES_MAX { ", ..." } else { "" };
    format!("{} left ({names}{more})", keyspaces.len())
}

/// Detects a drain in which problems persist and nothing moves. A large replica may take any time to copy.
pub(super) struct Stall {
    since: Instant,
    remaining: usize,
}

impl Stall {
    pub fn new(now: Instant) -> Self {
        Self { since: now, remaining: usize::MAX }
    }

    /// Returns whether the drain has stalled.
    pub fn observe(&mut self, now: Instant, remaining: usize, problems: usize) -> bool {
        if problems == 0 || remaining < self.remaining {
            self.since = now;
        }
        self.remaining = remaining;
        now - self.since >= STALL_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_stalls_only_while_it_has_problems_and_makes_no_progress() {
        let start = Instant::now();
        let mut stall = Stall::new(start);
        for (seconds, remaining, problems, expected) in
            [(0, 3, 0, false), (600, 3, 0, false), (629, 3, 1, false), (631, 2, 1, false), (661, 2, 1, true)]
        {
            assert_eq!(stall.observe(start + Duration::from_secs(seconds), remaining, problems), expected, "{seconds}");
        }
    }
}
