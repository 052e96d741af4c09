//! `elect`: campaigns in a leader election, or observes one.

use std::ffi::OsString;

use clap::Args;
use quorate_client::{Client, Leadership};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};

use crate::context::Context;
use crate::error::CliError;
use crate::options::bytes;
use crate::output::Reply;
use crate::signals::{Signals, release};

/// Seconds until a leader whose process or connection has died loses leadership. Matches etcd's session default.
const SESSION_TTL: i64 = 60;

/// Arguments of `elect`.
#[derive(Debug, Clone, Default, Args)]
pub struct ElectArgs {
    /// Name of the election
    #[arg(value_name = "NAME")]
    name: Option<OsString>,

    /// Value to publish while this process is the leader
    #[arg(value_name = "PROPOSAL")]
    proposal: Option<OsString>,

    #[arg(hide = true)]
    more: Vec<OsString>,

    /// Observe the election instead of campaigning
    #[arg(short, long)]
    listen: bool,
}

impl ElectArgs {
    /// Campaigns or observes until interrupted.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let Some(name) = self.name.as_ref().filter(|_| self.more.is_empty()) else {
            return Err(CliError::usage("elect takes one election name argument and an optional proposal argument"));
        };
        match (&self.proposal, self.listen) {
            (None, false) => Err(CliError::usage("no proposal argument but -l not set")),
            (Some(_), true) => Err(CliError::usage("proposal given but -l is set")),
            (None, true) => observe(name, context).await,
            (Some(proposal), false) => campaign(name, proposal, context).await,
        }
    }
}

async fn observe(name: &OsString, context: &Context) -> Result<(), CliError> {
    let mut observer = context.client().await?.observe(bytes(name));
    let mut signals = Signals::new()?;
    loop {
        let leader = tokio::select! {
            leader = observer.next() => leader?,
            () = signals.next() => return Ok(()),
        };
        let response =
            RangeResponse { header: leader.header, kvs: leader.kv.into_iter().collect(), ..RangeResponse::default() };
        context.print(Reply::Get(&response))?;
    }
}

async fn campaign(name: &OsString, proposal: &OsString, context: &Context) -> Result<(), CliError> {
    let client = context.client().await?;
    let session = client.session(SESSION_TTL).await?;
    let mut signals = Signals::new()?;
    let outcome = tokio::select! {
        leadership = session.campaign(bytes(name), bytes(proposal)) => match leadership {
            Ok(leadership) => lead(leadership, &client, context, &mut signals).await,
            Err(error) => Err(error.into()),
        },
        () = signals.next() => Err(CliError::failed("context canceled")),
    };
    // If this fails, the lease expires on its own.
    let _ = session.close().await;
    outcome
}

/// Holds leadership until a signal arrives. The caller must close the session even on error, or other candidates stay
/// blocked.
async fn lead(
    leadership: Leadership,
    client: &Client,
    context: &Context,
    signals: &mut Signals,
) -> Result<(), CliError> {
    let request = RangeRequest { key: leadership.key().to_vec().into(), ..RangeRequest::default() };
    let response = client.kv().range(request).await?;
    context.print(Reply::Get(&response))?;
    tokio::select! {
        () = signals.next() => release(context, leadership.resign()).await,
        cause = leadership.lost() => Err(CliError::failed(format!("the leadership is lost ({cause})"))),
    }
}
