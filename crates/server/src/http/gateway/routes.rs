//! Maps etcd's HTTP paths, as listed in the contract's `fields.txt`, to gRPC methods. Message types come from the
//! descriptors.

use prost_reflect::{DescriptorPool, MethodDescriptor};
use std::sync::LazyLock;

/// The descriptors are compiled in, and a test checks that they decode.
static DESCRIPTORS: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(quorate_proto::FILE_DESCRIPTOR_SET).unwrap_or_default());

/// The gRPC method behind an HTTP path.
pub struct Route {
    /// The gRPC path.
    pub path: &'static str,
    pub method: MethodDescriptor,
}

/// Pairs of an HTTP path under `/v3` and its gRPC path.
const ROUTES: &[(&str, &str)] = &[
    ("/kv/range", "/etcdserverpb.KV/Range"),
    // An extension: etcd has no HTTP path for this method.
    ("/kv/rangestream", "/etcdserverpb.KV/RangeStream"),
    ("/kv/put", "/etcdserverpb.KV/Put"),
    ("/kv/deleterange", "/etcdserverpb.KV/DeleteRange"),
    ("/kv/txn", "/etcdserverpb.KV/Txn"),
    ("/kv/compaction", "/etcdserverpb.KV/Compact"),
    ("/watch", "/etcdserverpb.Watch/Watch"),
    ("/lease/grant", "/etcdserverpb.Lease/LeaseGrant"),
    ("/lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("/kv/lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("/lease/keepalive", "/etcdserverpb.Lease/LeaseKeepAlive"),
    ("/lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("/kv/lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("/lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("/kv/lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("/cluster/member/add", "/etcdserverpb.Cluster/MemberAdd"),
    ("/cluster/member/remove", "/etcdserverpb.Cluster/MemberRemove"),
    ("/cluster/member/update", "/etcdserverpb.Cluster/MemberUpdate"),
    ("/cluster/member/list", "/etcdserverpb.Cluster/MemberList"),
    ("/cluster/member/promote", "/etcdserverpb.Cluster/MemberPromote"),
    ("/maintenance/alarm", "/etcdserverpb.Maintenance/Alarm"),
    ("/maintenance/status", "/etcdserverpb.Maintenance/Status"),
    ("/maintenance/defragment", "/etcdserverpb.Maintenance/Defragment"),
    ("/maintenance/hash", "/etcdserverpb.Maintenance/Hash"),
    ("/maintenance/hashkv", "/etcdserverpb.Maintenance/HashKV"),
    ("/maintenance/snapshot", "/etcdserverpb.Maintenance/Snapshot"),
    ("/maintenance/transfer-leadership", "/etcdserverpb.Maintenance/MoveLeader"),
    ("/maintenance/downgrade", "/etcdserverpb.Maintenance/Downgrade"),
    ("/auth/enable", "/etcdserverpb.Auth/AuthEnable"),
    ("/auth/disable", "/etcdserverpb.Auth/AuthDisable"),
    ("/auth/status", "/etcdserverpb.Auth/AuthStatus"),
    ("/auth/authenticate", "/etcdserverpb.Auth/Authenticate"),
    ("/auth/user/add", "/etcdserverpb.Auth/UserAdd"),
    ("/auth/user/get", "/etcdserverpb.Auth/UserGet"),
    ("/auth/user/list", "/etcdserverpb.Auth/UserList"),
    ("/auth/user/delete", "/etcdserverpb.Auth/UserDelete"),
    ("/auth/user/changepw", "/etcdserverpb.Auth/UserChangePassword"),
    ("/auth/user/grant", "/etcdserverpb.Auth/UserGrantRole"),
    ("/auth/user/revoke", "/etcdserverpb.Auth/UserRevokeRole"),
    ("/auth/role/add", "/etcdserverpb.Auth/RoleAdd"),
    ("/auth/role/get", "/etcdserverpb.Auth/RoleGet"),
    ("/auth/role/list", "/etcdserverpb.Auth/RoleList"),
    ("/auth/role/delete", "/etcdserverpb.Auth/RoleDelete"),
    ("/auth/role/grant", "/etcdserverpb.Auth/RoleGrantPermission"),
    ("/auth/role/revoke", "/etcdserverpb.Auth/RoleRevokePermission"),
    ("/lock/lock", "/v3lockpb.Lock/Lock"),
    ("/lock/unlock", "/v3lockpb.Lock/Unlock"),
    ("/election/campaign", "/v3electionpb.Election/Campaign"),
    ("/election/proclaim", "/v3electionpb.Election/Proclaim"),
    ("/election/leader", "/v3electionpb.Election/Leader"),
    ("/election/observe", "/v3electionpb.Election/Observe"),
    ("/election/resign", "/v3electionpb.Election/Resign"),
    // Quorate's own methods.
    ("/quorate/list", "/quorate.v1.Browse/List"),
    ("/quorate/history", "/quorate.v1.Browse/History"),
    ("/quorate/diff", "/quorate.v1.Browse/Diff"),
    ("/quorate/usage", "/quorate.v1.Browse/Usage"),
    ("/quorate/put-with-ttl", "/quorate.v1.Browse/PutWithTtl"),
    ("/quorate/revision-at", "/quorate.v1.Past/RevisionAt"),
    ("/quorate/archive-diff", "/quorate.v1.Past/ArchiveDiff"),
    ("/quorate/changes", "/quorate.v1.ChangeLog/Changes"),
    ("/quorate/archive-read", "/quorate.v1.ChangeLog/ArchiveRead"),
    ("/quorate/top", "/quorate.v1.Activity/Top"),
    ("/quorate/events", "/quorate.v1.Recent/Events"),
    ("/quorate/traffic", "/quorate.v1.Recent/Traffic"),
    ("/quorate/sign-out", "/quorate.v1.Session/SignOut"),
    ("/quorate/overview", "/quorate.v1.Overview/ClusterOverview"),
    ("/quorate/keyspace/create", "/quorate.v1.Keyspaces/KeyspaceCreate"),
    ("/quorate/keyspace/update", "/quorate.v1.Keyspaces/KeyspaceUpdate"),
    ("/quorate/keyspace/delete", "/quorate.v1.Keyspaces/KeyspaceDelete"),
    ("/quorate/keyspace/undelete", "/quorate.v1.Recovery/KeyspaceUndelete"),
    ("/quorate/keyspace/list", "/quorate.v1.Keyspaces/KeyspaceList"),
    ("/quorate/keyspace/recover", "/quorate.v1.Fleet/KeyspaceRecover"),
    ("/quorate/member/drain", "/quorate.v1.Keyspaces/MemberDrain"),
    ("/quorate/member/scaledown", "/quorate.v1.Fleet/ScaleDown"),
    ("/quorate/recover", "/quorate.v1.Recovery/Recover"),
    ("/quorate/trash/list", "/quorate.v1.Recovery/TrashList"),
    ("/quorate/trash/restore", "/quorate.v1.Recovery/TrashRestore"),
    ("/quorate/trash/purge", "/quorate.v1.Recovery/TrashPurge"),
];

/// The gateway's path prefixes. Clients written for etcd 3.3 and 3.4 may still use the older ones.
const PREFIXES: &[&str] = &["/v3", "/v3beta", "/v3alpha"];

/// Removes the gateway prefix. Returns `None` if `path` does not belong to the gateway.
pub fn strip_prefix(path: &str) -> Option<&str> {
    PREFIXES.iter().filter_map(|prefix| path.strip_prefix(prefix)).find(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns the route for an HTTP path whose prefix has been removed.
pub fn find(suffix: &str) -> Option<Route> {
    let (_, path) = ROUTES.iter().find(|(known, _)| *known == suffix)?;
    let (service, name) = path.strip_prefix('/')?.split_once('/')?;
    let method = DESCRIPTORS.get_service_by_name(service)?.methods().find(|method| method.name() == name)?;
    Some(Route { path, method })
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost_reflect::Kind;

    #[test]
    fn routes_and_etcd_methods_match() {
        for (path, method) in ROUTES {
            assert!(find(path).is_some(), "{path} {method}");
            assert_eq!(ROUTES.iter().filter(|(other, _)| other == path).count(), 1, "{path} must be listed once");
        }
        let mut unrouted = Vec::new();
        for service in DESCRIPTORS.services() {
            unrouted.extend(service.methods().map(|method| format!("/{}/{}", service.full_name(), method.name())));
        }
        unrouted.retain(|method| ROUTES.iter().all(|(_, known)| known != method));
        unrouted.retain(|method| !method.starts_with("/quorate."));
        unrouted.sort_unstable();
        assert_eq!(unrouted, ["/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"]);
    }

    #[test]
    fn the_api_uses_only_supported_field_types() {
        use Kind::{Bool, Bytes, Enum, Int32, Int64, Message, String, Uint32, Uint64};
        // What members say to each other is not served by the gateway and uses other field types.
        let is_internal = |name: &str| name.starts_with("quorate.peer.") || name.starts_with("quorate.fleet.");
        for message in DESCRIPTORS.all_messages().filter(|message| !is_internal(message.full_name())) {
            for field in message.fields() {
                let kind = field.kind();
                let is_supported =
                    matches!(kind, Bool | Int32 | Int64 | Uint32 | Uint64 | String | Bytes | Enum(_) | Message(_));
                assert!(is_supported && !field.is_map(), "{}", field.full_name());
            }
        }
    }

    #[test]
    fn older_prefixes_are_accepted() {
        for (path, expected) in [
            ("/v3/kv/put", Some("/kv/put")),
            ("/v3beta/kv/put", Some("/kv/put")),
            ("/v3alpha/kv/put", Some("/kv/put")),
            ("/v3", Some("")),
            ("/v3/", Some("/")),
            ("/v33/kv/put", None),
            ("/v2/keys", None),
            ("/", None),
        ] {
            assert_eq!(strip_prefix(path), expected, "{path}");
        }
    }
}
