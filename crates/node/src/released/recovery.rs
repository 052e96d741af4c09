//! Describes a member from before timelines to a recovery.

use crate::raft;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::{ClusterState, MemberAddress, MemberView, ReplicaView, Standing};

/// The view of the member at `urls`, whose version reports only the default keyspace's `state`. `None` if its membership
/// cannot be decoded.
pub(crate) fn member_view(cluster_id: u64, urls: &[String], state: ClusterState) -> Option<MemberView> {
    let is_catalog_only = raft::is_catalog_only(&state.membership, MemberId::new(state.member_id)).ok()? != Some(false);
    let standing = Standing {
        cluster_id,
        applied: state.applied,
        last_log: state.applied,
        is_catalog_only,
        ..Standing::default()
    };
    let leader_id = if state.leads { state.member_id } else { 0 };
    Some(MemberView {
        member: Some(MemberAddress { id: state.member_id, name: urls.join(","), peer_urls: Vec::new() }),
        default_replica: Some(ReplicaView { standing: Some(standing), leader_id, ..ReplicaView::default() }),
        members: raft::addresses_of(&state.membership).ok()?,
        membership: state.membership,
        catalog: state.catalog,
        ..MemberView::default()
    })
}
