//! Describes this member to others, and asks them to describe themselves. Neither needs a quorum.
//!
//! Only what a member says when it is dialled at a recorded address counts. A copy of a machine that runs elsewhere can
//! call its peers, but is never asked.

pub(crate) mod ask;
pub(super) mod own;
pub(super) mod rivals_file;
pub(super) mod scout;

use crate::cluster::membership;
use crate::common::error::Error;
use crate::keyspace::Group;
use quorate_proto::fleet_v1::MemberAddress;

/// The cluster's members, including this one, each with the URLs at which it may be.
pub(super) fn member_addresses(cluster: &Group) -> Result<Vec<MemberAddress>, Error> {
    let members = membership::members(cluster)?.into_iter().map(|member| {
        let peer_urls = Some(cluster.peers().urls(member.id)).filter(|urls| !urls.is_empty());
        let name = if member.name.is_empty() { format!("{:x}", member.id) } else { member.name };
        MemberAddress { id: member.id.get(), name, peer_urls: peer_urls.unwrap_or(member.peer_urls) }
    });
    Ok(members.collect())
}
