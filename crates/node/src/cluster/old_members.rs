//! Finds members that run a release older than 0.4.0, beside which this one must not run.
//!
//! The handshake carries no release number, so each member gets a request that 0.4.0 introduced. Only its explicit
//! rejection of that request counts. A member that is down, starting or failing is therefore never taken for old.

use crate::cluster::membership;
use crate::common::config::Config;
use crate::common::error::Error;
use crate::common::ids::{KeyspaceId, Recipient};
use crate::env::Env;
use crate::keyspace::Group;
use crate::peer::{Identity, PeerError, Peers, UNKNOWN_REQUEST, fleet_call};
use crate::raft::{self, Stored};
use futures::future::join_all;
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::RelayReport;
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::peer as pb;
use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;

#[derive(Debug, thiserror::Error)]
#[error(
    "member {id:x} at {} runs a release older than 0.4.0, and the upgrade goes through 0.4.0; upgrade every member to \
     0.4.0 first, or stop all members and upgrade them together",
    peer_urls.join(",")
)]
pub(crate) struct OldMember {
    id: MemberId,
    peer_urls: Vec<String>,
}

/// Asks a member to relay its own report.
fn probe(member: MemberId) -> PeerRequest {
    let keyspace_id = Some(KeyspaceId::DEFAULT.get());
    fleet_call::encode(Kind::RelayReport(RelayReport { member_id: member.get(), keyspace_id }))
}

/// Whether the member does not know this request of `fleet.proto`, or none at all. Other failures have the same code.
fn is_old(response: &Result<PeerResponse, PeerError>) -> bool {
    let Err(PeerError::Failed(failure)) = response else { return false };
    failure.text == Error::NotCapable.to_string() || failure.text == UNKNOWN_REQUEST
}

/// Asks as a guest, so it works before this member has joined or runs Raft. Takes at most an election timeout.
async fn find(
    config: &Config,
    env: &dyn Env,
    cluster_id: u64,
    members: Vec<(MemberId, Vec<String>)>,
) -> Option<OldMember> {
    let timeout = config.election_timeout;
    let guest = &Identity { cluster_id, ..Identity::default() };
    let mut queries = Vec::new();
    for (id, peer_urls) in members {
        queries.push(tokio::time::timeout(timeout, async move {
            let connection = Peers::connect_once(env, guest, &peer_urls, timeout, timeout).await.ok()?;
            let response = connection.call(Recipient::DEFAULT, probe(id), timeout).await;
            is_old(&response).then_some(OldMember { id, peer_urls })
        }));
    }
    join_all(queries).await.into_iter().flatten().flatten().next()
}

/// Asks the other members that a replica of the default keyspace knows.
pub(crate) async fn find_stored(
    config: &Config,
    env: &dyn Env,
    replica: Stored<'_>,
) -> Result<Option<OldMember>, Error> {
    let members = raft::addresses_of(&replica.store.membership())?;
    let others = members.into_iter().filter(|member| member.id != replica.member.get());
    let others = others.map(|member| (MemberId::new(member.id), member.peer_urls)).collect();
    Ok(find(config, env, replica.cluster_id, others).await)
}

/// For a start with data, before Raft runs.
pub(crate) async fn check_stored(config: &Config, env: &dyn Env, replica: Stored<'_>) -> Result<(), Error> {
    refuse(find_stored(config, env, replica).await?)
}

/// For a member that is about to join the cluster which `info` describes.
pub(crate) async fn check_listed(config: &Config, env: &dyn Env, info: &pb::ClusterInfoReply) -> Result<(), Error> {
    let started = info.members.iter().filter(|member| member.started);
    let members = started.map(|member| (MemberId::new(member.id), member.peer_urls.clone())).collect();
    refuse(find(config, env, info.cluster_id, members).await)
}

/// For a member that is about to join the cluster of the member at `urls`.
pub(crate) async fn check_at(config: &Config, env: &dyn Env, urls: &[String]) -> Result<(), Error> {
    match Peers::cluster_info(env, urls, false, config.election_timeout).await {
        Ok(info) => check_listed(config, env, &info).await,
        // The attempt to join reports that.
        Err(_) => Ok(()),
    }
}

fn refuse(old: Option<OldMember>) -> Result<(), Error> {
    old.map_or(Ok(()), |old| Err(Error::fatal(old)))
}

/// Logs an old member that was down when this one started, or has joined since. Stopping would cost the cluster its
/// upgraded members. Asks each member until it has answered once, and runs until the group is dropped.
pub(crate) async fn report(group: Weak<Group>, interval: Duration) {
    let mut answered = BTreeSet::new();
    loop {
        tokio::time::sleep(interval).await;
        let Some(group) = group.upgrade() else { return };
        let Ok(members) = membership::members(&group) else { continue };
        let me = group.state.member;
        let peers = group.peers().clone();
        // A member that hangs must not keep the data open.
        drop(group);
        for member in members {
            let id = member.id;
            if id == me || answered.contains(&id) {
                continue;
            }
            let response = peers.call(id, Recipient::DEFAULT, probe(id), interval).await;
            if is_old(&response) {
                tracing::error!("{}", OldMember { id, peer_urls: member.peer_urls });
            } else if response.is_err() {
                continue;
            }
            answered.insert(id);
        }
    }
}
