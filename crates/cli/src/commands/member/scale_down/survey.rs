//! Finds the members of a cluster, and the health, role and zone of each. Works with etcd too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_client::{Client, Error, Member};
use quorate_proto::etcdserverpb::{MemberListRequest, StatusRequest};
use quorate_proto::quorate_v1::ClusterHealthRequest;
use quorate_proto::state::without_alarms;
use tokio::task::JoinSet;

use super::plan::Candidate;

/// The cluster at one moment.
pub struct Survey {
    pub members: Vec<Candidate>,
    /// For each member that this client can reach, the advertised URL that works.
    pub urls: BTreeMap<u64, String>,
    /// The member that returned the list.
    pub served_by: u64,
}

/// What a member returned when it was contacted directly.
struct Contact {
    url: String,
    zone: Option<String>,
    is_leader: bool,
    is_healthy: bool,
}

/// Fails without a quorum. `contact_timeout` limits the wait for each advertised URL; members in `skip` are not
/// contacted.
pub async fn survey(client: &Client, contact_timeout: Duration, skip: &BTreeSet<u64>) -> Result<Survey, Error> {
    let list = client.cluster().member_list(MemberListRequest { linearizable: true }).await?;
    let mut tasks = JoinSet::new();
    for member in list.members.iter().filter(|member| !skip.contains(&member.id)) {
        let client = client.with_timeout(contact_timeout);
        let member = member.clone();
        tasks.spawn(async move { Some((member.id, contact(&client, &member).await?)) });
    }
    // Members see each other even where this client cannot reach their advertised URLs.
    let peers = match client.quorate().cluster_health(ClusterHealthRequest {}).await {
        Ok(response) => response.members,
        Err(error) if error.is_unimplemented() => Vec::new(),
        Err(error) => return Err(error),
    };
    let contacts: BTreeMap<u64, Contact> = tasks.join_all().await.into_iter().flatten().collect();
    let members = list.members.into_iter().map(|member| {
        let peer = peers.iter().find(|peer| peer.id == member.id);
        let contact = contacts.get(&member.id);
        Candidate {
            id: member.id,
            name: member.name,
            zone: contact.and_then(|contact| contact.zone.clone()),
            is_learner: member.is_learner,
            is_leader: peer.is_some_and(|peer| peer.is_leader) || contact.is_some_and(|contact| contact.is_leader),
            is_healthy: match peer {
                // Only a peer that responded has an engine.
                Some(peer) if !peer.engine.is_empty() => without_alarms(&peer.errors).is_empty(),
                Some(_) | None => contact.is_some_and(|contact| contact.is_healthy),
            },
        }
    });
    Ok(Survey {
        members: members.collect(),
        urls: contacts.into_iter().map(|(id, contact)| (id, contact.url)).collect(),
        served_by: list.header.map_or(0, |header| header.member_id),
    })
}

async fn contact(client: &Client, member: &Member) -> Option<Contact> {
    for url in &member.client_urls {
        let Ok(pinned) = client.at(url) else { continue };
        let Ok(status) = pinned.maintenance().status(StatusRequest {}).await else { continue };
        // An advertised `localhost` may lead to another member.
        if status.header.is_some_and(|header| header.member_id == member.id) {
            return Some(Contact {
                url: url.clone(),
                zone: client.member_zone(url).await.ok().flatten(),
                is_leader: status.leader == member.id,
                is_healthy: status.leader != 0 && without_alarms(&status.errors).is_empty(),
            });
        }
    }
    None
}
