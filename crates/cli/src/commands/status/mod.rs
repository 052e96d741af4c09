//! `quorate status`: the members, keyspaces, backup and problems of a cluster on one page.
//!
//! The facts and the findings are those of `check health --cluster`. Unlike that command, this one lists the default
//! keyspace even if it is the only one, and then also reports its problems.

mod json;
mod text;
mod versions;

pub(crate) use text::age;

use std::time::Duration;

use clap::Args;
use quorate_client::health::{Assessment, Liveness, Observation, Report, Scope, Severity, Thresholds, evaluate};
use quorate_client::{Client, Error, KeyspaceStatus};
use quorate_endpoint::Backoff;
use quorate_proto::etcdserverpb::AuthStatusRequest;
use quorate_proto::quorate_v1::BackupReport;
use tokio::time::Instant;

use crate::commands::events::since::Since;
use crate::context::{Context, EndpointSource};
use crate::error::{CliError, Exit};
use crate::output::print_line;
use crate::{go_compat, hints};

/// Arguments of `status`.
#[derive(Debug, Clone, Args)]
pub struct StatusArgs {
    /// First wait up to this long until every keyspace has a quorum, every member responds and autopilot has
    /// promoted its voters, and fail otherwise
    #[arg(long, value_name = "DURATION", value_parser = go_compat::parse_duration)]
    wait: Option<Duration>,
}

/// Everything that the command prints.
struct Status {
    /// The saved context in use.
    context: Option<String>,
    /// The selected keyspace, which the members' roles and the findings then refer to.
    keyspace: Option<String>,
    observation: Observation,
    assessment: Assessment,
    /// Empty if they cannot be listed.
    keyspaces: Vec<KeyspaceStatus>,
    /// `None` without a quorum, and with etcd 3.4.
    is_auth_enabled: Option<bool>,
    since: Since,
}

/// What is known about the continuous backup.
enum Backup<'a> {
    /// No member reported on it, as with etcd.
    Unknown,
    Off,
    /// It is configured, but no member that responded is uploading.
    NoUploader,
    Active(&'a BackupReport),
}

impl StatusArgs {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let is_json = context.wants_json()?;
        let context = &context.for_outages();
        let started = Instant::now();
        let mut backoff = Backoff::REQUEST;
        let status = loop {
            let status = Status::gather(context).await?;
            if status.is_complete() || self.wait.is_none_or(|wait| started.elapsed() >= wait) {
                break status;
            }
            backoff.wait().await;
        };
        print_line(if is_json { json::render(&status).to_string() } else { text::render(&status) })?;
        if let Some(error) = &status.observation.quorum_error
            && status.observation.members.is_empty()
        {
            hints::print_in_status(error, context);
        }
        if let Some(wait) = self.wait.filter(|_| !status.is_complete()) {
            return Err(CliError::failed(format!("the cluster was not complete within {}", go_compat::duration(wait))));
        }
        if status.assessment.severity == Severity::Critical { Err(CliError::silent(Exit::Error)) } else { Ok(()) }
    }
}

impl Status {
    /// Fails only if the options or the credentials are rejected. An outage is a status.
    async fn gather(context: &Context) -> Result<Self, CliError> {
        let endpoints = context.endpoints().await?;
        let mut status = match Client::connect(&endpoints, context.connect_options(&endpoints)?).await {
            Ok(client) => Self::observe(&client).await?.with_since(&client).await,
            Err(error @ (Error::InvalidArgument(_) | Error::Rejected { .. })) => {
                return Err(CliError::connection(&error));
            }
            // A login to a named keyspace needs its quorum.
            Err(error) => Self::new(Observation::unavailable(format!("cannot log in: {error}"))),
        };
        status.keyspace = context.named_keyspace().map(str::to_owned);
        if let EndpointSource::Context(name) = &context.endpoint_source {
            status.context = Some(name.clone());
        }
        Ok(status)
    }

    fn new(observation: Observation) -> Self {
        Self {
            context: None,
            keyspace: None,
            assessment: evaluate(&observation, &Thresholds::default()),
            keyspaces: observation.keyspaces.iter().flatten().filter(|it| !it.is_redacted).cloned().collect(),
            is_auth_enabled: None,
            since: Since::default(),
            observation,
        }
    }

    async fn observe(client: &Client) -> Result<Self, Error> {
        let observation = client.observe_health(Scope::Cluster).await?;
        if observation.quorum_error.is_some() {
            return Ok(Self::new(observation));
        }
        // This is a detail, so a user or a server that cannot provide it still gets the rest.
        let is_auth_enabled = client.auth().auth_status(AuthStatusRequest {}).await.ok().map(|reply| reply.enabled);
        Ok(Self { is_auth_enabled, ..Self::new(observation) })
    }

    async fn with_since(self, client: &Client) -> Self {
        if self.observation.members.is_empty() {
            return self;
        }
        Self { since: Since::fetch(client, self.assessment.severity == Severity::Ok).await, ..self }
    }

    /// Whether every keyspace has a quorum, every member responds, and no promotion is pending.
    fn is_complete(&self) -> bool {
        let Observation { quorum_error, members, failed_endpoints, foreign_endpoints, .. } = &self.observation;
        // A member that has just joined publishes its client URLs a moment later.
        let have_joined = self.keyspace.is_some() || members.iter().all(|member| !member.client_urls.is_empty());
        let are_up = members.iter().all(|member| member.liveness == Liveness::Up && !member.is_cut_off);
        // After a restart, named keyspaces elect their leaders later than the default one.
        let have_leaders = self.observation.keyspaces.iter().flatten().all(|keyspace| !keyspace.is_unavailable());
        let have_votes = self.observation.keyspaces.iter().flatten().all(|keyspace| keyspace.pending_promotions == 0);
        let endpoints_work = failed_endpoints.is_empty() && foreign_endpoints.is_empty();
        // Only then is it known whether this cluster has started empty in place of an earlier one.
        let awaits_archive = self.keyspace.is_none()
            && members.iter().any(|member| {
                let Report::Received(report) = &member.report else { return false };
                member.is_leader
                    && report.backup.as_ref().is_some_and(|backup| backup.last_success == 0 && backup.error.is_empty())
            });
        quorum_error.is_none()
            && !awaits_archive
            && have_leaders
            && have_votes
            && endpoints_work
            && have_joined
            && are_up
    }

    fn backup(&self) -> Backup<'_> {
        let reports = self.observation.members.iter().filter_map(|member| match &member.report {
            Report::Received(report) => Some(report.backup.as_ref()),
            _ => None,
        });
        let reports: Vec<Option<&BackupReport>> = reports.collect();
        match reports.iter().flatten().max_by_key(|report| report.is_active) {
            Some(report) if report.is_active => Backup::Active(report),
            Some(_) => Backup::NoUploader,
            None if reports.is_empty() => Backup::Unknown,
            None => Backup::Off,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_continues_while_autopilot_promotes_learners() {
        let mut keyspace = KeyspaceStatus::default();
        keyspace.pending_promotions = 2;
        let mut observation = Observation::unavailable("");
        observation.quorum_error = None;
        observation.keyspaces = Ok(vec![keyspace]);
        assert!(!Status::new(observation).is_complete());
    }

    #[test]
    fn waiting_continues_while_a_keyspace_has_no_leader() {
        for (state, is_complete) in [("healthy", true), ("degraded", true), ("unavailable", false)] {
            let mut keyspace = KeyspaceStatus::default();
            keyspace.state = state.into();
            let mut observation = Observation::unavailable("");
            observation.quorum_error = None;
            observation.keyspaces = Ok(vec![keyspace]);
            assert_eq!(Status::new(observation).is_complete(), is_complete, "{state}");
        }
    }
}
