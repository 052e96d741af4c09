//! Checks that the archive still holds what was uploaded, and that only this cluster writes to it.
//!
//! Any damage has one repair: the leader starts a new timeline, in which every keyspace gets a new base. The audit
//! reads only listings and heads, so its requests do not grow with the number of keyspaces.

mod finding;
mod follower;
mod keyspaces;
mod own;
mod rivals;

pub(super) use follower::watch_leader;

use super::bases::check_interval;
use super::context::Context;
use super::expected::{Expected, Verdict};
use super::status::Task;
use crate::catalog::timelines;
use crate::error::{BackupError, Result};
use crate::format::{Cause, TimelineId};
use finding::{Finding, INTERVAL};
use keyspaces::KeyspaceAudit;
use own::OwnAudit;
use rivals::{Rival, Rivals};
use std::time::Duration;
use tokio::time::timeout;

/// The time between audits after an error, so that the status recovers soon after the store does.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// What the earlier audits of one timeline have seen.
#[derive(Default)]
struct Audit {
    timeline: Option<TimelineId>,
    own: OwnAudit,
    keyspaces: KeyspaceAudit,
    rivals: Rivals,
}

/// Runs on the leader.
pub(super) async fn run(context: &Context) -> ! {
    let interval = INTERVAL.min(check_interval(context));
    let mut audit = Audit::default();
    let mut delay = interval;
    loop {
        let _ = timeout(delay, context.suspicion.notified()).await;
        let expected = context.expected.lock().clone();
        let Some(expected) = expected.filter(|expected| expected.verdict.is_none()) else { continue };
        if audit.timeline != Some(expected.timeline) {
            audit = Audit { timeline: Some(expected.timeline), ..Audit::default() };
        }
        let outcome = audit.judge(context, &expected).await;
        delay = if outcome.is_ok() { interval } else { interval.min(RETRY_INTERVAL) };
        let outcome = outcome.map(|verdict| context.expect(expected.timeline, |expected| expected.verdict = verdict));
        context.status.report(Task::Audit, outcome);
    }
}

impl Audit {
    async fn judge(&mut self, context: &Context, expected: &Expected) -> Result<Option<Verdict>> {
        context.location.check_mounted().await?;
        let mut all = timelines(&context.location).await?;
        all.retain(|other| other.cluster == expected.timeline.cluster);
        let finding = self.inspect(context, expected).await?;
        // A listing is not atomic, so an upload or retention can look like damage once.
        if finding.is_some() && self.inspect(context, expected).await? == finding {
            return Ok(finding.map(|finding| match finding {
                Finding::Encrypted => Verdict::Encrypted,
                Finding::Damage(reason) => Verdict::Replace { cause: Cause::Repaired, reason },
                Finding::Diverged(reason) => Verdict::Replace { cause: Cause::Diverged, reason },
            }));
        }
        match self.rivals.find(context, expected, &all).await? {
            None => Ok(None),
            Some(Rival::Active(other)) => Err(BackupError::Config(format!(
                "a copy of this cluster's data directory is writing timeline {other} in {}; stop the copy, and run \
                 `quorate backup retire` on its timeline",
                context.options.url
            ))),
            Some(Rival::Newer(other)) => {
                let reason = format!("the newest timeline is {other}, which this cluster does not write");
                Ok(Some(Verdict::Replace { cause: Cause::Repaired, reason }))
            }
        }
    }

    async fn inspect(&mut self, context: &Context, expected: &Expected) -> Result<Option<Finding>> {
        match self.own.inspect(context, expected).await? {
            None if context.is_cluster() => self.keyspaces.inspect(context, expected.timeline).await,
            finding => Ok(finding),
        }
    }
}
