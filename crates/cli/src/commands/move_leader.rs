//! `move-leader`: transfers leadership to another member.

use clap::Args;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use quorate_client::Client;
use quorate_proto::etcdserverpb::{MoveLeaderRequest, StatusRequest};

use super::member::find_member;
use crate::context::Context;
use crate::error::CliError;
use crate::go_compat::parse_uint;
use crate::output::Reply;

/// Arguments of `move-leader`.
#[derive(Debug, Clone, Default, Args)]
pub struct MoveLeaderArgs {
    /// The new leader: its name or hexadecimal ID
    #[arg(value_name = "MEMBER_ID")]
    target: Option<String>,
}

impl MoveLeaderArgs {
    /// Finds the leader among the endpoints and requests a leadership transfer.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let target = self.target.ok_or_else(|| CliError::usage("move-leader command needs 1 argument"))?;
        let target = match find_member(&target, context).await? {
            Some(id) => id,
            None => parse_uint(&target, 16)?,
        };
        let (leader, from) = find_leader(context).await?;
        let response = leader.maintenance().move_leader(MoveLeaderRequest { target_id: target }).await?;
        context.print(Reply::MoveLeader { from, to: target, response: &response })
    }
}

/// Returns a client for the leader, and its ID. An endpoint that is down matters only if no other is the leader.
async fn find_leader(context: &Context) -> Result<(Client, u64), CliError> {
    let endpoints = context.endpoints().await?;
    let client = context.client().await?;
    let mut probes = FuturesUnordered::new();
    for endpoint in &endpoints {
        let member = client.at(endpoint).map_err(CliError::usage)?;
        probes.push(async move {
            let status = member.maintenance().status(StatusRequest {}).await;
            (member, status)
        });
    }
    let mut failure = CliError::usage(format!("no leader endpoint given at [{}]", endpoints.join(" ")));
    while let Some((member, status)) = probes.next().await {
        match status {
            Ok(status) if status.header.is_some_and(|header| header.member_id == status.leader) => {
                return Ok((member, status.leader));
            }
            Ok(_) => {}
            Err(error) => failure = error.into(),
        }
    }
    Err(failure)
}
