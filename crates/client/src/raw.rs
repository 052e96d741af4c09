//! Every RPC of the API, with its protobuf request and response types.
//!
//! These calls have the same load balancing, timeouts, retries and [errors](Error) as the methods of [`Client`]. Use
//! them for tools that pass requests through, or for RPCs that have no higher-level method.
//!
//! ```no_run
//! # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
//! use quorate_proto::etcdserverpb::AuthUserListRequest;
//!
//! let users = client.auth().user_list(AuthUserListRequest {}).await?.users;
//! # Ok(())
//! # }
//! ```

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::etcdserverpb::*;
use quorate_proto::{quorate_v1 as qpb, v3electionpb as epb, v3lockpb as lpb};
use tonic::Streaming;
use tonic::codegen::tokio_stream::Stream;

use crate::transport::{Effect, Method, Transport};
use crate::{Client, Error};

/// The timeout for opening a stream whose first response may take arbitrarily long.
const FOREVER: Duration = Duration::from_secs(365 * 24 * 3600);

/// Declares the raw client for a service.
///
/// `read` calls are safe to retry and `write` calls are not. The `_anywhere` suffix marks calls that a member serves
/// without a leader, as it does a `range` read that is serializable. `by[f]` derives both properties from the request.
macro_rules! service {
    (
        $(#[$service_doc:meta])*
        $service:ident at $package:literal {
            $(
                $(#[$doc:meta])*
                $name:ident = $method:literal $kind:ident $([$decide:ident])? ($request:ty) -> $response:ty;
            )*
        }
    ) => {
        $(#[$service_doc])*
        #[derive(Debug, Clone)]
        pub struct $service {
            transport: Arc<Transport>,
            timeout: Duration,
        }

        impl $service {
            $(
                $(#[$doc])*
                ///
                #[doc = concat!("gRPC path `/", $package, "/", $method, "`.")]
                pub async fn $name(&self, request: $request) -> Result<$response, Error> {
                    let method = service!(@method $kind $([$decide])? concat!("/", $package, "/", $method), request);
                    self.transport.unary(method, request, self.timeout).await
                }
            )*
        }
    };
    (@method read $path:expr, $request:ident) => {
        Method { path: $path, effect: Effect::Read, needs_leader: true }
    };
    (@method write $path:expr, $request:ident) => {
        Method { path: $path, effect: Effect::Write, needs_leader: true }
    };
    (@method read_anywhere $path:expr, $request:ident) => {
        Method { path: $path, effect: Effect::Read, needs_leader: false }
    };
    (@method write_anywhere $path:expr, $request:ident) => {
        Method { path: $path, effect: Effect::Write, needs_leader: false }
    };
    (@method range $path:expr, $request:ident) => {
        Method { path: $path, effect: Effect::Read, needs_leader: !$request.serializable }
    };
    (@method by[$decide:ident] $path:expr, $request:ident) => {{
        let (effect, needs_leader) = $decide(&$request);
        Method { path: $path, effect, needs_leader }
    }};
}

service! {
    /// The key-value store.
    Kv at "etcdserverpb.KV" {
        /// Reads one key or a range of keys.
        range = "Range" range (RangeRequest) -> RangeResponse;
        /// Writes one key.
        put = "Put" write (PutRequest) -> PutResponse;
        /// Deletes a key or a range.
        delete_range = "DeleteRange" write (DeleteRangeRequest) -> DeleteRangeResponse;
        /// Executes a transaction. A read-only transaction is retried like a read.
        txn = "Txn" by[txn_effect] (TxnRequest) -> TxnResponse;
        /// Discards the history before a revision.
        compact = "Compact" write (CompactionRequest) -> CompactionResponse;
    }
}

impl Kv {
    /// Reads a range as a stream of chunks. Older servers return an error for which
    /// [`is_unimplemented`](Error::is_unimplemented) is true.
    ///
    /// gRPC path `/etcdserverpb.KV/RangeStream`.
    pub async fn range_stream(&self, request: RangeRequest) -> Result<Streaming<RangeStreamResponse>, Error> {
        let method = service!(@method range "/etcdserverpb.KV/RangeStream", request);
        self.transport.server_streaming(method, request, self.timeout).await
    }
}

service! {
    /// Leases.
    Lease at "etcdserverpb.Lease" {
        /// Grants a lease.
        lease_grant = "LeaseGrant" write (LeaseGrantRequest) -> LeaseGrantResponse;
        /// Revokes a lease and deletes its keys.
        lease_revoke = "LeaseRevoke" write (LeaseRevokeRequest) -> LeaseRevokeResponse;
        /// Returns a lease's remaining TTL.
        lease_time_to_live = "LeaseTimeToLive" read (LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse;
        /// Lists the leases.
        lease_leases = "LeaseLeases" read (LeaseLeasesRequest) -> LeaseLeasesResponse;
    }
}

impl Lease {
    pub(crate) const KEEP_ALIVE: Method =
        Method { path: "/etcdserverpb.Lease/LeaseKeepAlive", effect: Effect::Read, needs_leader: true };

    /// Opens a keep-alive stream to one endpoint, without retries. `requests` should already hold the first request,
    /// because the server may not respond until it receives one.
    ///
    /// gRPC path `/etcdserverpb.Lease/LeaseKeepAlive`.
    pub async fn lease_keep_alive(
        &self,
        requests: impl Stream<Item = LeaseKeepAliveRequest> + Send + 'static,
    ) -> Result<Streaming<LeaseKeepAliveResponse>, Error> {
        open(&self.transport, Self::KEEP_ALIVE, requests, self.timeout).await
    }
}

/// Watches.
#[derive(Debug, Clone)]
pub struct Watches {
    transport: Arc<Transport>,
    timeout: Duration,
}

impl Watches {
    pub(crate) const WATCH: Method =
        Method { path: "/etcdserverpb.Watch/Watch", effect: Effect::Read, needs_leader: true };

    /// Opens a watch stream to one endpoint, without retries or resumption. `requests` should already hold the first
    /// request, because the server may not respond until it receives one.
    ///
    /// gRPC path `/etcdserverpb.Watch/Watch`.
    pub async fn watch(
        &self,
        requests: impl Stream<Item = WatchRequest> + Send + 'static,
    ) -> Result<Streaming<WatchResponse>, Error> {
        open(&self.transport, Self::WATCH, requests, self.timeout).await
    }
}

service! {
    /// Membership.
    Cluster at "etcdserverpb.Cluster" {
        /// Adds a member.
        member_add = "MemberAdd" write (MemberAddRequest) -> MemberAddResponse;
        /// Removes a member.
        member_remove = "MemberRemove" write (MemberRemoveRequest) -> MemberRemoveResponse;
        /// Changes a member's peer URLs.
        member_update = "MemberUpdate" write (MemberUpdateRequest) -> MemberUpdateResponse;
        /// Lists the members.
        member_list = "MemberList" by[member_list_effect] (MemberListRequest) -> MemberListResponse;
        /// Promotes a learner to a voter.
        member_promote = "MemberPromote" write (MemberPromoteRequest) -> MemberPromoteResponse;
    }
}

service! {
    /// Maintenance. Most calls apply to the member that receives them, so select one with [`Client::at`].
    Maintenance at "etcdserverpb.Maintenance" {
        /// Lists, raises or clears alarms.
        alarm = "Alarm" by[alarm_effect] (AlarmRequest) -> AlarmResponse;
        /// Returns the member's status.
        status = "Status" read_anywhere (StatusRequest) -> StatusResponse;
        /// Returns unused disk space to the operating system. This can be slow; see [`Client::with_timeout`].
        defragment = "Defragment" write_anywhere (DefragmentRequest) -> DefragmentResponse;
        /// Hashes the member's entire database.
        hash = "Hash" read_anywhere (HashRequest) -> HashResponse;
        /// Hashes the history up to a revision.
        hash_kv = "HashKV" read_anywhere (HashKvRequest) -> HashKvResponse;
        /// Transfers leadership to another member. Only the leader accepts this call.
        move_leader = "MoveLeader" write (MoveLeaderRequest) -> MoveLeaderResponse;
        /// Validates, enables or cancels a cluster downgrade.
        downgrade = "Downgrade" write (DowngradeRequest) -> DowngradeResponse;
    }
}

impl Maintenance {
    /// Streams a snapshot of the member's database. A failed stream cannot be resumed.
    ///
    /// gRPC path `/etcdserverpb.Maintenance/Snapshot`.
    pub async fn snapshot(&self, request: SnapshotRequest) -> Result<Streaming<SnapshotResponse>, Error> {
        let method = Method { path: "/etcdserverpb.Maintenance/Snapshot", effect: Effect::Read, needs_leader: false };
        self.transport.server_streaming(method, request, self.timeout).await
    }
}

service! {
    /// Authentication, users and roles.
    Auth at "etcdserverpb.Auth" {
        /// Enables authentication.
        auth_enable = "AuthEnable" write (AuthEnableRequest) -> AuthEnableResponse;
        /// Disables authentication.
        auth_disable = "AuthDisable" write (AuthDisableRequest) -> AuthDisableResponse;
        /// Returns whether authentication is enabled.
        auth_status = "AuthStatus" read (AuthStatusRequest) -> AuthStatusResponse;
        /// Exchanges a password for a token. The client does this automatically for its configured user.
        authenticate = "Authenticate" read (AuthenticateRequest) -> AuthenticateResponse;
        /// Adds a user.
        user_add = "UserAdd" write (AuthUserAddRequest) -> AuthUserAddResponse;
        /// Lists the roles of a user.
        user_get = "UserGet" read (AuthUserGetRequest) -> AuthUserGetResponse;
        /// Lists the users.
        user_list = "UserList" read (AuthUserListRequest) -> AuthUserListResponse;
        /// Deletes a user.
        user_delete = "UserDelete" write (AuthUserDeleteRequest) -> AuthUserDeleteResponse;
        /// Sets the password of a user.
        user_change_password = "UserChangePassword" write (AuthUserChangePasswordRequest)
            -> AuthUserChangePasswordResponse;
        /// Grants a role to a user.
        user_grant_role = "UserGrantRole" write (AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
        /// Revokes a role from a user.
        user_revoke_role = "UserRevokeRole" write (AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
        /// Adds a role.
        role_add = "RoleAdd" write (AuthRoleAddRequest) -> AuthRoleAddResponse;
        /// Lists the permissions of a role.
        role_get = "RoleGet" read (AuthRoleGetRequest) -> AuthRoleGetResponse;
        /// Lists the roles.
        role_list = "RoleList" read (AuthRoleListRequest) -> AuthRoleListResponse;
        /// Deletes a role.
        role_delete = "RoleDelete" write (AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
        /// Grants a permission to a role.
        role_grant_permission = "RoleGrantPermission" write (AuthRoleGrantPermissionRequest)
            -> AuthRoleGrantPermissionResponse;
        /// Revokes a permission from a role.
        role_revoke_permission = "RoleRevokePermission" write (AuthRoleRevokePermissionRequest)
            -> AuthRoleRevokePermissionResponse;
    }
}

service! {
    /// Server-side locks. The client's timeout limits the wait; see [`Client::with_timeout`].
    Lock at "v3lockpb.Lock" {
        /// Waits until the caller owns the lock.
        lock = "Lock" write (lpb::LockRequest) -> lpb::LockResponse;
        /// Releases the lock.
        unlock = "Unlock" write (lpb::UnlockRequest) -> lpb::UnlockResponse;
    }
}

service! {
    /// Server-side elections. The client's timeout limits the wait; see [`Client::with_timeout`].
    Election at "v3electionpb.Election" {
        /// Waits until the caller is elected.
        campaign = "Campaign" write (epb::CampaignRequest) -> epb::CampaignResponse;
        /// Replaces the leader's value.
        proclaim = "Proclaim" write (epb::ProclaimRequest) -> epb::ProclaimResponse;
        /// Returns the current leader.
        leader = "Leader" read (epb::LeaderRequest) -> epb::LeaderResponse;
        /// Gives up leadership.
        resign = "Resign" write (epb::ResignRequest) -> epb::ResignResponse;
    }
}

impl Election {
    /// Streams leader changes, starting with the current leader. Waits for the first one without a timeout.
    ///
    /// gRPC path `/v3electionpb.Election/Observe`.
    pub async fn observe(&self, request: epb::LeaderRequest) -> Result<Streaming<epb::LeaderResponse>, Error> {
        let method = Method { path: "/v3electionpb.Election/Observe", effect: Effect::Read, needs_leader: true };
        self.transport.server_streaming(method, request, FOREVER).await
    }
}

service! {
    /// Quorate's extensions to the etcd API.
    Quorate at "quorate.v1.Quorate" {
        /// Returns the health of every member.
        cluster_health = "ClusterHealth" read_anywhere (qpb::ClusterHealthRequest) -> qpb::ClusterHealthResponse;
        /// Returns the progress of long-running storage maintenance on the member that receives the call.
        maintenance_progress = "MaintenanceProgress" read_anywhere (qpb::MaintenanceProgressRequest)
            -> qpb::MaintenanceProgressResponse;
    }
}

service! {
    /// Diagnostics of one member, selected with [`Client::at`]. etcd and older members reject these calls with an error
    /// for which [`is_unimplemented`](Error::is_unimplemented) is true.
    Diagnostics at "quorate.v1.Diagnostics" {
        /// Returns the member's zone.
        member_zone = "MemberZone" read_anywhere (qpb::MemberZoneRequest) -> qpb::MemberZoneResponse;
        /// Returns the member's disk usage, fsync latency and certificate expiry.
        member_report = "MemberReport" read_anywhere (qpb::MemberReportRequest) -> qpb::MemberReportResponse;
    }
}

service! {
    /// Quorate's additions to the key operations. The four reads return one page each.
    Browse at "quorate.v1.Browse" {
        /// Lists one level of the key hierarchy.
        list = "List" range (qpb::ListRequest) -> qpb::ListResponse;
        /// Returns the versions of a key.
        history = "History" range (qpb::HistoryRequest) -> qpb::HistoryResponse;
        /// Compares the keys under a prefix at two revisions.
        diff = "Diff" range (qpb::DiffRequest) -> qpb::DiffResponse;
        /// Counts the keys and bytes under each prefix of one level.
        usage = "Usage" range (qpb::UsageRequest) -> qpb::UsageResponse;
        /// Writes a key with a new lease of its own.
        put_with_ttl = "PutWithTtl" write (qpb::PutWithTtlRequest) -> qpb::PutWithTtlResponse;
    }
}

service! {
    /// The earlier states of a keyspace.
    Past at "quorate.v1.Past" {
        /// Returns the revision that the keyspace had at a time.
        revision_at = "RevisionAt" read (qpb::RevisionAtRequest) -> qpb::RevisionAtResponse;
        /// Compares the keys under a prefix with a point in the continuous backup.
        archive_diff = "ArchiveDiff" range (qpb::DiffRequest) -> qpb::DiffResponse;
    }
}

service! {
    /// What happened to the keys, also before the last compaction.
    ChangeLog at "quorate.v1.ChangeLog" {
        /// Returns a page of the revisions that changed a key or a prefix.
        changes = "Changes" range (qpb::ChangesRequest) -> qpb::ChangesResponse;
        /// Executes a read at a point in the continuous backup. Repeat the call while the response has `replay`.
        archive_read = "ArchiveRead" read (qpb::ArchiveReadRequest) -> qpb::ArchiveReadResponse;
    }
}

service! {
    /// The state of the whole cluster, from any one member.
    Overview at "quorate.v1.Overview" {
        /// Returns every member's state and report, and the findings of a health check.
        cluster_overview = "ClusterOverview" read_anywhere (qpb::ClusterOverviewRequest)
            -> qpb::ClusterOverviewResponse;
    }
}

service! {
    /// The sources of the load on the whole cluster, from any one member.
    Activity at "quorate.v1.Activity" {
        /// Returns the busiest keyspaces, users, clients and key prefixes of the last seconds.
        top = "Top" read_anywhere (qpb::TopRequest) -> qpb::TopResponse;
    }
}

service! {
    /// The recent past of the whole cluster, from any one member.
    Recent at "quorate.v1.Recent" {
        /// Returns the members' events, merged into one story.
        events = "Events" read_anywhere (qpb::EventsRequest) -> qpb::EventsResponse;
        /// Returns the rates, latencies and errors of the last hour.
        traffic = "Traffic" read_anywhere (qpb::TrafficRequest) -> qpb::TrafficResponse;
    }
}

service! {
    /// Keyspace management, for clients of the default keyspace.
    Keyspaces at "quorate.v1.Keyspaces" {
        /// Creates a keyspace. This can take 20 s; see [`Client::with_timeout`].
        keyspace_create = "KeyspaceCreate" write (qpb::KeyspaceCreateRequest) -> qpb::KeyspaceCreateResponse;
        /// Changes a keyspace's settings.
        keyspace_update = "KeyspaceUpdate" write (qpb::KeyspaceUpdateRequest) -> qpb::KeyspaceUpdateResponse;
        /// Deletes a keyspace and its data.
        keyspace_delete = "KeyspaceDelete" write (qpb::KeyspaceDeleteRequest) -> qpb::KeyspaceDeleteResponse;
        /// Returns the state of one keyspace or of all.
        keyspace_list = "KeyspaceList" read_anywhere (qpb::KeyspaceListRequest) -> qpb::KeyspaceListResponse;
        /// Starts or cancels moving all named keyspaces off a member. Idempotent.
        member_drain = "MemberDrain" read (qpb::MemberDrainRequest) -> qpb::MemberDrainResponse;
    }
}

service! {
    /// Operations on the fleet as a whole, for clients of the default keyspace.
    Fleet at "quorate.v1.Fleet" {
        /// Rebuilds a keyspace that has lost its quorum. This can take 30 s; see [`Client::with_timeout`].
        keyspace_recover = "KeyspaceRecover" write (qpb::KeyspaceRecoverRequest) -> qpb::KeyspaceRecoverResponse;
        /// Sets the members that the cluster drains and removes, and returns the progress within 3 s. Idempotent.
        scale_down = "ScaleDown" read (qpb::ScaleDownRequest) -> qpb::ScaleDownResponse;
    }
}

service! {
    /// Disaster recovery and the trash, for clients of the default keyspace.
    Recovery at "quorate.v1.Recovery" {
        /// Plans or runs a recovery, which can take long. See also [`Client::plan_recovery`].
        recover = "Recover" by[recover_effect] (qpb::RecoverRequest) -> qpb::RecoverResponse;
        /// Lists the trash of all members.
        trash_list = "TrashList" read_anywhere (qpb::TrashListRequest) -> qpb::TrashListResponse;
        /// Creates a keyspace from an entry of the trash.
        trash_restore = "TrashRestore" write (qpb::TrashRestoreRequest) -> qpb::TrashRestoreResponse;
        /// Deletes entries of the trash for good.
        trash_purge = "TrashPurge" write_anywhere (qpb::TrashPurgeRequest) -> qpb::TrashPurgeResponse;
        /// Brings a deleted keyspace back from the trash.
        keyspace_undelete = "KeyspaceUndelete" write (qpb::KeyspaceUndeleteRequest) -> qpb::KeyspaceUndeleteResponse;
    }
}

macro_rules! accessors {
    ($($(#[$doc:meta])* $name:ident -> $service:ident;)*) => {
        /// Access to the [raw](crate::raw) RPCs, with the same load balancing, retries and timeout as the other
        /// methods.
        impl Client {
            $(
                $(#[$doc])*
                pub fn $name(&self) -> $service {
                    $service { transport: self.transport.clone(), timeout: self.timeout }
                }
            )*

            /// Returns the raw Watch service.
            pub fn watches(&self) -> Watches {
                Watches { transport: self.transport.clone(), timeout: self.timeout }
            }
        }
    };
}

accessors! {
    /// Returns the raw KV service.
    kv -> Kv;
    /// Returns the raw Lease service.
    lease -> Lease;
    /// Returns the raw Cluster service.
    cluster -> Cluster;
    /// Returns the raw Maintenance service.
    maintenance -> Maintenance;
    /// Returns the raw Auth service.
    auth -> Auth;
    /// Returns the raw Lock service.
    lock_service -> Lock;
    /// Returns the raw Election service.
    election_service -> Election;
    /// Returns the raw Quorate service.
    quorate -> Quorate;
    /// Returns the raw Diagnostics service.
    diagnostics -> Diagnostics;
    /// Returns the raw Browse service.
    browse -> Browse;
    /// Returns the raw Past service.
    past -> Past;
    /// Returns the raw ChangeLog service.
    change_log -> ChangeLog;
    /// Returns the raw Overview service.
    overview -> Overview;
    /// Returns the raw Activity service.
    activity -> Activity;
    /// Returns the raw Recent service.
    recent -> Recent;
    /// Returns the raw Keyspaces service.
    keyspaces -> Keyspaces;
    /// Returns the raw Fleet service.
    fleet -> Fleet;
    /// Returns the raw Recovery service.
    recovery -> Recovery;
}

async fn open<Req, Resp>(
    transport: &Transport,
    method: Method,
    requests: impl Stream<Item = Req> + Send + 'static,
    timeout: Duration,
) -> Result<Streaming<Resp>, Error>
where
    Req: prost::Message + 'static,
    Resp: prost::Message + Default + 'static,
{
    let opened = transport.bidirectional(method, requests, timeout).await;
    opened.map(|(_, stream)| stream).map_err(|status| Error::unavailable(&status))
}

fn txn_effect(request: &TxnRequest) -> (Effect, bool) {
    use request_op::Request;
    let mut effect = (Effect::Read, false);
    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(Request::RequestRange(range)) => effect.1 |= !range.serializable,
            Some(Request::RequestPut(_) | Request::RequestDeleteRange(_) | Request::RequestTxn(_)) | None => {
                return (Effect::Write, true);
            }
        }
    }
    effect
}

fn recover_effect(request: &qpb::RecoverRequest) -> (Effect, bool) {
    (if request.dry_run { Effect::Read } else { Effect::Write }, false)
}

fn member_list_effect(request: &MemberListRequest) -> (Effect, bool) {
    (Effect::Read, request.linearizable)
}

fn alarm_effect(request: &AlarmRequest) -> (Effect, bool) {
    use alarm_request::AlarmAction;
    match request.action() {
        AlarmAction::Get => (Effect::Read, false),
        AlarmAction::Activate | AlarmAction::Deactivate => (Effect::Write, true),
    }
}
