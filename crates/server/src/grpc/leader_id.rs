//! Sets etcd 3.8's `leader_id` in the outermost header of the responses of etcd's services.

use quorate_node::LocalKeyspace;
use quorate_proto::{etcdserverpb as pb, v3electionpb, v3lockpb};

/// Returns `header` with the leader that this member knows now.
pub fn with_leader(header: pb::ResponseHeader, keyspace: &LocalKeyspace) -> pb::ResponseHeader {
    pb::ResponseHeader { leader_id: keyspace.leader().map_or(0, |leader| leader.get()), ..header }
}

/// The response of one of etcd's unary methods.
pub trait EtcdResponse {
    fn set_leader(&mut self, keyspace: &LocalKeyspace);
}

macro_rules! etcd_responses {
    ($($response:ty,)*) => {$(
        impl EtcdResponse for $response {
            fn set_leader(&mut self, keyspace: &LocalKeyspace) {
                self.header = self.header.map(|header| with_leader(header, keyspace));
            }
        }
    )*};
}

etcd_responses! {
    pb::AuthEnableResponse, pb::AuthDisableResponse, pb::AuthStatusResponse, pb::AuthenticateResponse,
    pb::AuthUserAddResponse, pb::AuthUserGetResponse, pb::AuthUserListResponse, pb::AuthUserDeleteResponse,
    pb::AuthUserChangePasswordResponse, pb::AuthUserGrantRoleResponse, pb::AuthUserRevokeRoleResponse,
    pb::AuthRoleAddResponse, pb::AuthRoleGetResponse, pb::AuthRoleListResponse, pb::AuthRoleDeleteResponse,
    pb::AuthRoleGrantPermissionResponse, pb::AuthRoleRevokePermissionResponse, pb::MemberAddResponse,
    pb::MemberRemoveResponse, pb::MemberUpdateResponse, pb::MemberListResponse, pb::MemberPromoteResponse,
    pb::RangeResponse, pb::PutResponse, pb::DeleteRangeResponse, pb::TxnResponse, pb::CompactionResponse,
    pb::LeaseGrantResponse, pb::LeaseRevokeResponse, pb::LeaseTimeToLiveResponse, pb::LeaseLeasesResponse,
    pb::AlarmResponse, pb::StatusResponse, pb::DefragmentResponse, pb::HashResponse, pb::HashKvResponse,
    pb::MoveLeaderResponse, pb::DowngradeResponse, v3lockpb::LockResponse, v3lockpb::UnlockResponse,
    v3electionpb::CampaignResponse, v3electionpb::ProclaimResponse, v3electionpb::LeaderResponse,
    v3electionpb::ResignResponse,
}
