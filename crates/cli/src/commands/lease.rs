//! `lease grant`, `revoke`, `timetolive`, `list` and `keep-alive`.

use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_client::{Client, Code, Error};
use quorate_endpoint::Backoff;
use quorate_proto::etcdserverpb::*;
use tokio::time::{Instant, sleep, timeout};

use crate::context::Context;
use crate::error::{CliError, Exit, describe};
use crate::go_compat::parse_int;
use crate::output::{Format, Reply, print_line};
use crate::time_input;

/// Minimum timeout of one renewal attempt before another member is tried.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(300);

/// Subcommands of `lease`.
#[derive(Debug, Clone, Subcommand)]
pub enum LeaseCommand {
    /// Create a lease
    #[command(after_help = "Example:\n  quorate lease grant 60")]
    Grant(GrantArgs),
    /// Revoke a lease and delete its keys
    #[command(after_help = "Example:\n  quorate lease revoke 32695410dcc0ca06")]
    Revoke(IdArgs),
    /// Show the remaining time to live of a lease
    #[command(after_help = "Example:\n  quorate lease timetolive 32695410dcc0ca06 --keys")]
    Timetolive(TimeToLiveArgs),
    /// List the leases
    #[command(after_help = "Example:\n  quorate lease list")]
    List,
    /// Keep renewing a lease until it is revoked or the command is interrupted
    #[command(after_help = "Example:\n  quorate lease keep-alive 32695410dcc0ca06 --once")]
    KeepAlive(KeepAliveArgs),
}

/// Arguments of `lease grant`.
#[derive(Debug, Clone, Default, Args)]
pub struct GrantArgs {
    /// Time to live: seconds, or a duration such as 5m
    #[arg(value_name = "TTL")]
    ttl: Option<String>,
}

/// Arguments of `lease revoke`.
#[derive(Debug, Clone, Default, Args)]
pub struct IdArgs {
    /// Lease ID, in hexadecimal
    #[arg(value_name = "LEASE_ID")]
    id: Option<String>,
}

/// Arguments of `lease timetolive`.
#[derive(Debug, Clone, Default, Args)]
pub struct TimeToLiveArgs {
    #[command(flatten)]
    lease: IdArgs,

    /// Also print the keys attached to the lease
    #[arg(long)]
    keys: bool,
}

/// Arguments of `lease keep-alive`.
#[derive(Debug, Clone, Default, Args)]
pub struct KeepAliveArgs {
    #[command(flatten)]
    lease: IdArgs,

    /// Renew once and exit
    #[arg(long)]
    once: bool,
}

impl IdArgs {
    fn parse(&self, usage: &str) -> Result<i64, CliError> {
        let id = self.id.as_deref().ok_or_else(|| CliError::usage(usage))?;
        parse_int(id, 16).map_err(|error| CliError::usage(format!("bad lease ID arg ({error}), expecting ID in Hex")))
    }
}

impl LeaseCommand {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        match self {
            LeaseCommand::Grant(args) => grant(args, context).await,
            LeaseCommand::Revoke(args) => revoke(args, context).await,
            LeaseCommand::Timetolive(args) => time_to_live(args, context).await,
            LeaseCommand::List => {
                let response = context.client().await?.lease().lease_leases(LeaseLeasesRequest {}).await;
                context.print(Reply::LeaseList(&response.map_err(query_failed)?))
            }
            LeaseCommand::KeepAlive(args) => keep_alive(args, context).await,
        }
    }
}

/// etcdctl reports a failed lease query as a connection error.
fn query_failed(error: Error) -> CliError {
    CliError::new(Exit::BadConnection, describe(&error))
}

async fn grant(args: GrantArgs, context: &Context) -> Result<(), CliError> {
    let ttl = args.ttl.ok_or_else(|| CliError::usage("lease grant command needs TTL argument"))?;
    let ttl = time_input::seconds(&ttl)
        .or_else(|_| parse_int(&ttl, 10))
        .map_err(|error| CliError::usage(format!("bad TTL ({error})")))?;
    let response = context.client().await?.lease().lease_grant(LeaseGrantRequest { ttl, id: 0 }).await;
    let response = response.map_err(|error| failed("grant", &error))?;
    context.print(Reply::LeaseGrant(&response))
}

async fn revoke(args: IdArgs, context: &Context) -> Result<(), CliError> {
    let id = args.parse("lease revoke command needs 1 argument")?;
    let response = context.client().await?.lease().lease_revoke(LeaseRevokeRequest { id }).await;
    let response = response.map_err(|error| failed("revoke", &error))?;
    context.print(Reply::LeaseRevoke { id, response: &response })
}

fn failed(what: &str, error: &Error) -> CliError {
    CliError::failed(format!("failed to {what} lease ({})", describe(error)))
}

async fn time_to_live(args: TimeToLiveArgs, context: &Context) -> Result<(), CliError> {
    let id = args.lease.parse("lease timetolive command needs lease ID as argument")?;
    let request = LeaseTimeToLiveRequest { id, keys: args.keys };
    let response = context.client().await?.lease().lease_time_to_live(request).await;
    context.print(Reply::LeaseTimeToLive { response: &response.map_err(query_failed)?, keys: args.keys })
}

async fn keep_alive(args: KeepAliveArgs, context: &Context) -> Result<(), CliError> {
    let id = args.lease.parse("lease keep-alive command needs lease ID as argument")?;
    let client = context.client().await?;
    let until = Instant::now() + context.options.command_timeout;
    let (mut response, mut expires) = renew(&client, id, until).await.map_err(query_failed)?;
    if args.once {
        return match response.ttl > 0 {
            true => context.print(Reply::LeaseKeepAlive(&response)),
            false => Err(CliError::new(Exit::BadConnection, "etcdserver: requested lease not found")),
        };
    }
    while response.ttl > 0 {
        context.print(Reply::LeaseKeepAlive(&response))?;
        sleep(Duration::from_secs(response.ttl.unsigned_abs()) / 3).await;
        match renew(&client, id, expires).await {
            Ok(renewed) => (response, expires) = renewed,
            Err(error) => {
                let message = format!("lease {id:016x} not renewed in time ({})", describe(&error));
                return Err(CliError::new(Exit::BadConnection, message));
            }
        }
    }
    match context.options.write_out {
        Format::Simple => print_line(format_args!("lease {id:016x} expired or revoked.")),
        Format::Json | Format::Fields | Format::Table | Format::Protobuf => Ok(()),
    }
}

/// Renews a lease, retrying on any member until `until`; renewals are idempotent. Returns the response and the new
/// expiry time. A TTL of 0 in the response means that the lease does not exist.
async fn renew(client: &Client, id: i64, until: Instant) -> Result<(LeaseKeepAliveResponse, Instant), Error> {
    let mut backoff = Backoff::URGENT;
    loop {
        // Count the TTL from before the request is sent, so that this estimate is never later than the server's.
        let sent = Instant::now();
        let left = until.saturating_duration_since(sent);
        // Leave time to try another member if this one hangs.
        match renew_once(client, id, left.min(ATTEMPT_TIMEOUT_MIN.max(left / 2))).await {
            Ok(response) => {
                let ttl = Duration::from_secs(u64::try_from(response.ttl).unwrap_or_default());
                return Ok((response, sent + ttl));
            }
            Err(Error::Unavailable { .. }) if Instant::now() + backoff.delay() < until => backoff.wait().await,
            Err(error) => return Err(error),
        }
    }
}

/// Sends one keep-alive request.
async fn renew_once(client: &Client, id: i64, attempt_timeout: Duration) -> Result<LeaseKeepAliveResponse, Error> {
    let requests = tokio_stream::once(LeaseKeepAliveRequest { id });
    let mut stream = client.with_timeout(attempt_timeout).lease().lease_keep_alive(requests).await?;
    let unavailable = |code, message: &str| Error::Unavailable { code, message: message.to_owned() };
    match timeout(attempt_timeout, stream.message()).await {
        Ok(Ok(Some(response))) => Ok(response),
        Ok(Ok(None)) => Err(unavailable(Code::Unavailable, "the stream ended without a response")),
        Ok(Err(status)) if status.code() == Code::PermissionDenied => {
            Err(Error::Rejected { code: status.code(), message: status.message().to_owned() })
        }
        Ok(Err(status)) => Err(unavailable(status.code(), status.message())),
        Err(_) => Err(unavailable(Code::DeadlineExceeded, "request timed out")),
    }
}
