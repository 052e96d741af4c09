//! `endpoint health`, `status` and `hashkv`, which query each endpoint separately.

use std::time::Instant;

use clap::{Args, Subcommand};
use quorate_client::{Client, ConnectOptions, Error};
use quorate_proto::etcdserverpb::*;
use quorate_proto::quorate_v1::ClusterHealthRequest;
use tokio::task::JoinSet;
use tonic::Code;

use super::member::list_members;
use crate::context::Context;
use crate::error::{CliError, Exit, describe};
use crate::hints;
use crate::output::{EndpointHealth, Format, Reply, alarm_name};

/// Arguments of `endpoint`.
#[derive(Debug, Clone, Args)]
pub struct EndpointArgs {
    #[command(flatten)]
    scope: ScopeArgs,

    #[command(subcommand)]
    command: EndpointCommand,
}

/// Selects the endpoints that a command applies to.
#[derive(Debug, Clone, Args)]
pub struct ScopeArgs {
    /// Use all members of the cluster instead of --endpoints
    #[arg(long, global = true)]
    cluster: bool,
}

/// Subcommands of `endpoint`.
#[derive(Debug, Clone, Subcommand)]
pub enum EndpointCommand {
    /// Check each endpoint with a linearizable read; exits with 1 if any is unhealthy
    #[command(after_help = "Example:\n  quorate endpoint health --cluster -w table")]
    Health,
    /// Show the version, database size, leader and Raft index of each endpoint
    #[command(after_help = "Columns of the simple format: endpoint, ID, version, storage version, db size, in use, \
                      percentage not in use, quota, is leader, is learner, raft term, raft index, raft applied index, \
                      errors, downgrade target version, downgrade enabled.\n\nExample:\n  quorate endpoint status \
                      --cluster -w table")]
    Status,
    /// Show the hash of each endpoint's key-value history
    #[command(after_help = "Example:\n  quorate endpoint hashkv --cluster --rev 100")]
    Hashkv(HashArgs),
}

/// Arguments of `endpoint hashkv`.
#[derive(Debug, Clone, Args)]
pub struct HashArgs {
    /// Last revision to hash; 0 for the latest
    #[arg(long, default_value_t = 0, value_name = "REVISION")]
    rev: i64,
}

impl ScopeArgs {
    /// The selected endpoints, in the form in which they are printed.
    pub async fn endpoints(&self, context: &Context) -> Result<Vec<String>, CliError> {
        if !self.cluster {
            return context.endpoints().await;
        }
        let response = list_members(&context.client().await?).await.map_err(|error| {
            let reason = describe(&error);
            CliError::failed(format!("failed to fetch endpoints from etcd cluster member list: {reason}"))
        })?;
        // A member without a name has not started. As in etcdctl, it is skipped silently.
        for member in response.members.iter().filter(|member| !member.name.is_empty() && member.client_urls.is_empty())
        {
            eprintln!("Skipping member {}, which advertises no URL of its own for this keyspace", member.name);
        }
        Ok(response.members.into_iter().flat_map(|member| member.client_urls).collect())
    }
}

impl EndpointArgs {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let context = if matches!(self.command, EndpointCommand::Status) { &context.for_outages() } else { context };
        let endpoints = self.scope.endpoints(context).await?;
        match self.command {
            EndpointCommand::Health => health(endpoints, context).await,
            EndpointCommand::Status => {
                let call = async |client: Client| client.maintenance().status(StatusRequest {}).await;
                let (responses, error) = query_each(endpoints, context, "status", call).await?;
                context.print(Reply::EndpointStatus(&responses))?;
                error.map_or(Ok(()), |_| Err(CliError::silent(Exit::Error)))
            }
            EndpointCommand::Hashkv(HashArgs { rev }) => {
                let call = async |client: Client| client.maintenance().hash_kv(HashKvRequest { revision: rev }).await;
                let (responses, error) = query_each(endpoints, context, "hash", call).await?;
                context.print(Reply::EndpointHashKv(&responses))?;
                error.map_or(Ok(()), |error| Err(error.into()))
            }
        }
    }
}

/// Queries the endpoints in order and prints errors as they occur. Returns the responses and the last error.
async fn query_each<T>(
    endpoints: Vec<String>,
    context: &Context,
    what: &str,
    call: impl AsyncFn(Client) -> Result<T, Error>,
) -> Result<(Vec<(String, T)>, Option<Error>), CliError> {
    let client = context.client().await?;
    let mut responses = Vec::new();
    let mut last_error = None;
    for endpoint in endpoints {
        let pinned = client.at(&endpoint).map_err(CliError::usage)?;
        match call(pinned).await {
            Ok(response) => responses.push((endpoint, response)),
            Err(error) => {
                eprintln!("Failed to get the {what} of endpoint {endpoint} ({})", describe(&error));
                hints::print(&describe(&error), context);
                last_error = Some(error);
            }
        }
    }
    Ok((responses, last_error))
}

async fn health(endpoints: Vec<String>, context: &Context) -> Result<(), CliError> {
    let mut checks = JoinSet::new();
    for endpoint in endpoints {
        let options = context.connect_options(std::slice::from_ref(&endpoint))?;
        checks.spawn(check_health(endpoint, options));
    }
    let mut checked = Vec::new();
    while let Some(check) = checks.join_next().await {
        let (health, warnings) = check.map_err(CliError::failed)??;
        warnings.iter().for_each(|warning| eprintln!("Warning: {}: {warning}", health.endpoint));
        checked.push(health);
    }
    context.print(Reply::EndpointHealth(&checked))?;
    if let Some(error) = checked.iter().find_map(|health| health.error.as_ref())
        && context.options.write_out == Format::Simple
    {
        hints::print(error, context);
    }
    match checked.iter().all(|health| health.error.is_none()) {
        true => Ok(()),
        false => Err(CliError::failed("unhealthy cluster")),
    }
}

/// Performs a linearizable read, which needs a leader and a quorum. Then checks for alarms, because a cluster that
/// rejects writes is unhealthy. Also returns the server's warnings about unsafe conditions.
async fn check_health(endpoint: String, options: ConnectOptions) -> Result<(EndpointHealth, Vec<String>), CliError> {
    let start = Instant::now();
    let connected = Client::connect([&endpoint], options).await;
    let client = match connected {
        Ok(client) => client,
        Err(error @ Error::InvalidArgument(_)) => return Err(CliError::connection(&error)),
        // Authentication fails if the endpoint is down, which makes it unhealthy.
        Err(error) => {
            let health = EndpointHealth { endpoint, took: start.elapsed(), error: Some(describe(&error)) };
            return Ok((health, Vec::new()));
        }
    };
    let request = RangeRequest { key: "health".into(), ..Default::default() };
    let start = Instant::now();
    let mut outcome = client.kv().range(request).await.map(drop);
    if matches!(outcome, Err(Error::Rejected { code: Code::ResourceExhausted, .. })) {
        // This call needs a quorum too, and a rate limit spares it.
        outcome = client.cluster().member_list(MemberListRequest { linearizable: true }).await.map(drop);
    }
    if matches!(&outcome, Err(Error::Rejected { message, .. }) if message == "etcdserver: user name is empty") {
        // A container's health check has no credentials. This page needs none, and checks the quorum and the alarms.
        let error = client.page("/health").await.err().map(|error| {
            format!("etcdserver: user name is empty, and the check without a user failed: {}", describe(&error))
        });
        return Ok((EndpointHealth { endpoint, took: start.elapsed(), error }, Vec::new()));
    }
    let took = start.elapsed();
    let error = match outcome {
        Ok(()) => active_alarms(&client).await,
        // The request still went through consensus.
        Err(error) if error.is_permission_denied() => active_alarms(&client).await,
        Err(error) => Some(describe(&error)),
    };
    let warnings = match error {
        None => client.quorate().cluster_health(ClusterHealthRequest {}).await.map_or_else(
            // etcd does not implement this RPC.
            |_| Vec::new(),
            |response| response.warnings,
        ),
        Some(_) => Vec::new(),
    };
    Ok((EndpointHealth { endpoint, took, error }, warnings))
}

/// Describes the active alarms in etcdctl's format. `None` if there are none or the user may not list them.
async fn active_alarms(client: &Client) -> Option<String> {
    match client.alarm_list().await {
        Ok(alarms) if alarms.is_empty() => None,
        Ok(alarms) => {
            let names: String = alarms.iter().map(|alarm| format!("{} ", alarm_name(alarm.alarm))).collect();
            Some(format!("Active Alarm(s): {names}"))
        }
        Err(error) if error.is_permission_denied() => None,
        Err(_) => Some("Unable to fetch the alarm list".to_owned()),
    }
}
