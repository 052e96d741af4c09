//! The gRPC methods that the server implements, with their paths and metric labels.

/// The streaming type of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// One request and one response.
    Unary,
    /// One request and a stream of responses.
    ServerStream,
    /// Streams in both directions.
    Bidi,
}

impl Kind {
    /// The value of the `grpc_type` label.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Unary => "unary",
            Self::ServerStream => "server_stream",
            Self::Bidi => "bidi_stream",
        }
    }
}

macro_rules! methods {
    ($($name:ident $kind:ident $path:literal;)*) => {
        /// A gRPC method. The discriminant indexes the metrics tables.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        #[allow(missing_docs)]
        pub enum Method {
            $($name,)*
        }

        impl Method {
            /// All methods, in discriminant order.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Looks up a method by its request path.
            pub fn from_path(path: &str) -> Option<Self> {
                match path {
                    $($path => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// The path: `/package.Service/Method`.
            pub const fn path(self) -> &'static str {
                match self {
                    $(Self::$name => $path,)*
                }
            }

            /// The method's streaming type.
            pub const fn kind(self) -> Kind {
                match self {
                    $(Self::$name => Kind::$kind,)*
                }
            }
        }
    };
}

// The most frequent methods come first, because paths are matched in order.
methods! {
    Range Unary "/etcdserverpb.KV/Range";
    Put Unary "/etcdserverpb.KV/Put";
    Txn Unary "/etcdserverpb.KV/Txn";
    DeleteRange Unary "/etcdserverpb.KV/DeleteRange";
    LeaseKeepAlive Bidi "/etcdserverpb.Lease/LeaseKeepAlive";
    LeaseGrant Unary "/etcdserverpb.Lease/LeaseGrant";
    LeaseRevoke Unary "/etcdserverpb.Lease/LeaseRevoke";
    Watch Bidi "/etcdserverpb.Watch/Watch";
    RangeStream ServerStream "/etcdserverpb.KV/RangeStream";
    Compact Unary "/etcdserverpb.KV/Compact";
    LeaseTimeToLive Unary "/etcdserverpb.Lease/LeaseTimeToLive";
    LeaseLeases Unary "/etcdserverpb.Lease/LeaseLeases";
    MemberList Unary "/etcdserverpb.Cluster/MemberList";
    MemberAdd Unary "/etcdserverpb.Cluster/MemberAdd";
    MemberRemove Unary "/etcdserverpb.Cluster/MemberRemove";
    MemberUpdate Unary "/etcdserverpb.Cluster/MemberUpdate";
    MemberPromote Unary "/etcdserverpb.Cluster/MemberPromote";
    Status Unary "/etcdserverpb.Maintenance/Status";
    Alarm Unary "/etcdserverpb.Maintenance/Alarm";
    Defragment Unary "/etcdserverpb.Maintenance/Defragment";
    Hash Unary "/etcdserverpb.Maintenance/Hash";
    HashKv Unary "/etcdserverpb.Maintenance/HashKV";
    Snapshot ServerStream "/etcdserverpb.Maintenance/Snapshot";
    MoveLeader Unary "/etcdserverpb.Maintenance/MoveLeader";
    Downgrade Unary "/etcdserverpb.Maintenance/Downgrade";
    AuthStatus Unary "/etcdserverpb.Auth/AuthStatus";
    Authenticate Unary "/etcdserverpb.Auth/Authenticate";
    AuthEnable Unary "/etcdserverpb.Auth/AuthEnable";
    AuthDisable Unary "/etcdserverpb.Auth/AuthDisable";
    UserAdd Unary "/etcdserverpb.Auth/UserAdd";
    UserGet Unary "/etcdserverpb.Auth/UserGet";
    UserList Unary "/etcdserverpb.Auth/UserList";
    UserDelete Unary "/etcdserverpb.Auth/UserDelete";
    UserChangePassword Unary "/etcdserverpb.Auth/UserChangePassword";
    UserGrantRole Unary "/etcdserverpb.Auth/UserGrantRole";
    UserRevokeRole Unary "/etcdserverpb.Auth/UserRevokeRole";
    RoleAdd Unary "/etcdserverpb.Auth/RoleAdd";
    RoleGet Unary "/etcdserverpb.Auth/RoleGet";
    RoleList Unary "/etcdserverpb.Auth/RoleList";
    RoleDelete Unary "/etcdserverpb.Auth/RoleDelete";
    RoleGrantPermission Unary "/etcdserverpb.Auth/RoleGrantPermission";
    RoleRevokePermission Unary "/etcdserverpb.Auth/RoleRevokePermission";
    Lock Unary "/v3lockpb.Lock/Lock";
    Unlock Unary "/v3lockpb.Lock/Unlock";
    Campaign Unary "/v3electionpb.Election/Campaign";
    Proclaim Unary "/v3electionpb.Election/Proclaim";
    Leader Unary "/v3electionpb.Election/Leader";
    Observe ServerStream "/v3electionpb.Election/Observe";
    Resign Unary "/v3electionpb.Election/Resign";
    HealthCheck Unary "/grpc.health.v1.Health/Check";
    HealthWatch ServerStream "/grpc.health.v1.Health/Watch";
    ClusterHealth Unary "/quorate.v1.Quorate/ClusterHealth";
    MaintenanceProgress Unary "/quorate.v1.Quorate/MaintenanceProgress";
    MemberZone Unary "/quorate.v1.Diagnostics/MemberZone";
    MemberReport Unary "/quorate.v1.Diagnostics/MemberReport";
    ClusterOverview Unary "/quorate.v1.Overview/ClusterOverview";
    Top Unary "/quorate.v1.Activity/Top";
    Events Unary "/quorate.v1.Recent/Events";
    Traffic Unary "/quorate.v1.Recent/Traffic";
    SignOut Unary "/quorate.v1.Session/SignOut";
    List Unary "/quorate.v1.Browse/List";
    History Unary "/quorate.v1.Browse/History";
    Diff Unary "/quorate.v1.Browse/Diff";
    Usage Unary "/quorate.v1.Browse/Usage";
    PutWithTtl Unary "/quorate.v1.Browse/PutWithTtl";
    RevisionAt Unary "/quorate.v1.Past/RevisionAt";
    ArchiveDiff Unary "/quorate.v1.Past/ArchiveDiff";
    Changes Unary "/quorate.v1.ChangeLog/Changes";
    ArchiveRead Unary "/quorate.v1.ChangeLog/ArchiveRead";
    KeyspaceCreate Unary "/quorate.v1.Keyspaces/KeyspaceCreate";
    KeyspaceRestore Bidi "/quorate.v1.Keyspaces/KeyspaceRestore";
    KeyspaceUpdate Unary "/quorate.v1.Keyspaces/KeyspaceUpdate";
    KeyspaceDelete Unary "/quorate.v1.Keyspaces/KeyspaceDelete";
    KeyspaceList Unary "/quorate.v1.Keyspaces/KeyspaceList";
    MemberDrain Unary "/quorate.v1.Keyspaces/MemberDrain";
    KeyspaceRecover Unary "/quorate.v1.Fleet/KeyspaceRecover";
    ScaleDown Unary "/quorate.v1.Fleet/ScaleDown";
    Recover Unary "/quorate.v1.Recovery/Recover";
    TrashList Unary "/quorate.v1.Recovery/TrashList";
    TrashRestore Unary "/quorate.v1.Recovery/TrashRestore";
    TrashPurge Unary "/quorate.v1.Recovery/TrashPurge";
    KeyspaceUndelete Unary "/quorate.v1.Recovery/KeyspaceUndelete";
    Reflection Bidi "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
    ReflectionAlpha Bidi "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo";
}

impl Method {
    /// Service and method, as in the labels `grpc_service` and `grpc_method`.
    pub fn names(self) -> (&'static str, &'static str) {
        self.path()[1..].split_once('/').unwrap_or_default()
    }

    /// The request's label in `etcd_server_request_duration_seconds`, or `None` if that metric does not cover it.
    pub fn request_type(self) -> Option<String> {
        match self.names() {
            ("etcdserverpb.KV", "Compact") => Some("Compaction".into()),
            ("etcdserverpb.KV", name @ ("Range" | "Put" | "DeleteRange" | "Txn"))
            | ("etcdserverpb.Lease", name @ ("LeaseGrant" | "LeaseRevoke"))
            | ("etcdserverpb.Maintenance", name @ "Alarm")
            | ("etcdserverpb.Auth", name @ ("Authenticate" | "AuthEnable" | "AuthDisable" | "AuthStatus")) => {
                Some(name.into())
            }
            ("etcdserverpb.Auth", name) => Some(format!("Auth{name}")),
            _ => None,
        }
    }

    /// Whether the request becomes a log entry, and so is subject to `max-request-bytes`.
    pub const fn is_proposed(self) -> bool {
        matches!(
            self,
            Self::Put
                | Self::PutWithTtl
                | Self::Txn
                | Self::DeleteRange
                | Self::Compact
                | Self::LeaseGrant
                | Self::LeaseRevoke
                | Self::MemberAdd
                | Self::MemberUpdate
                | Self::UserAdd
                | Self::UserDelete
                | Self::UserChangePassword
                | Self::UserGrantRole
                | Self::UserRevokeRole
                | Self::RoleAdd
                | Self::RoleDelete
                | Self::RoleGrantPermission
                | Self::RoleRevokePermission
                | Self::Authenticate
                | Self::SignOut
                | Self::Lock
                | Self::Campaign
                | Self::Proclaim
        )
    }

    /// Whether a retry could have additional effects. Lock and election requests are safe to retry, because they detect
    /// the steps that were already done.
    pub const fn is_unsafe_to_repeat(self) -> bool {
        let is_write = self.is_proposed() && !self.is_concurrency_api();
        is_write
            || matches!(
                self,
                Self::MemberRemove
                    | Self::MemberPromote
                    | Self::Alarm
                    | Self::Defragment
                    | Self::MoveLeader
                    | Self::Downgrade
                    | Self::AuthEnable
                    | Self::AuthDisable
                    | Self::KeyspaceCreate
                    | Self::KeyspaceRestore
                    | Self::KeyspaceUpdate
                    | Self::KeyspaceDelete
                    | Self::KeyspaceRecover
                    | Self::Recover
                    | Self::TrashRestore
                    | Self::KeyspaceUndelete
                    | Self::TrashPurge
            )
    }

    /// Whether a call can change anything. Such a call must not be sent to a second member while the first may still
    /// execute it. That includes those that are safe to repeat: if a frozen member executes an `Unlock` late, it
    /// releases the lock that the client has acquired since.
    pub const fn can_write(self) -> bool {
        self.is_unsafe_to_repeat()
            || matches!(self, Self::Lock | Self::Unlock | Self::Campaign | Self::Proclaim | Self::Resign)
            || matches!(self, Self::MemberDrain)
    }

    /// Whether the method helps to diagnose or end an outage. It then takes a password in place of a token, and a
    /// member serves it before it is ready. It must not reveal keys or values.
    pub const fn is_for_outages(self) -> bool {
        matches!(
            self,
            Self::Status
                | Self::MemberList
                | Self::ClusterHealth
                | Self::MemberReport
                | Self::ClusterOverview
                | Self::Events
                | Self::Traffic
                | Self::KeyspaceList
                | Self::Recover
                | Self::TrashList
                | Self::TrashPurge
        )
    }

    /// Whether the method can change an existing keyspace as a whole, or what the trash has of it.
    pub const fn manages_keyspaces(self) -> bool {
        matches!(
            self,
            Self::KeyspaceUpdate
                | Self::KeyspaceDelete
                | Self::KeyspaceRestore
                | Self::KeyspaceRecover
                | Self::KeyspaceUndelete
                | Self::TrashRestore
                | Self::TrashPurge
        )
    }

    /// Whether the method needs the keyspace's keys or leases.
    pub fn needs_data(self) -> bool {
        matches!(self.names().0, "etcdserverpb.KV" | "etcdserverpb.Watch" | "etcdserverpb.Lease" | "quorate.v1.Browse")
            || matches!(self.names().0, "quorate.v1.Past" | "quorate.v1.ChangeLog")
            || matches!(self, Self::Hash | Self::HashKv | Self::Snapshot)
            || self.is_concurrency_api()
    }

    /// Whether every replica gives the same response, so that one with a faulty disk can forward the call.
    pub fn suits_any_replica(self) -> bool {
        let is_replicated =
            self.needs_data() || self.names().0 == "etcdserverpb.Auth" || matches!(self, Self::Alarm | Self::SignOut);
        is_replicated && !matches!(self, Self::Hash | Self::HashKv)
    }

    /// Whether this is a lock or election method, which the server executes on the client's behalf.
    pub const fn is_concurrency_api(self) -> bool {
        matches!(
            self,
            Self::Lock | Self::Unlock | Self::Campaign | Self::Proclaim | Self::Leader | Self::Observe | Self::Resign
        )
    }

    /// Whether the response waits for other clients or a replay, so that high latency does not indicate a slow server.
    pub const fn is_expected_to_wait(self) -> bool {
        matches!(self, Self::Lock | Self::Campaign | Self::ArchiveDiff | Self::ArchiveRead)
    }
}

/// grpc-go's error message for an unknown path.
pub fn unknown_method(path: &str) -> String {
    match path.strip_prefix('/').and_then(|path| path.rsplit_once('/')) {
        Some((service, method)) if Method::ALL.iter().any(|known| known.names().0 == service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
        None => format!("malformed method name: {path:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_round_trip() {
        for (index, method) in Method::ALL.iter().enumerate() {
            assert_eq!(*method as usize, index);
            assert_eq!(Method::from_path(method.path()), Some(*method));
            let (service, name) = method.names();
            assert_eq!(format!("/{service}/{name}"), method.path());
        }
    }

    #[test]
    fn lock_and_election_calls_write_unless_they_only_observe() {
        for method in Method::ALL.iter().filter(|method| method.is_concurrency_api()) {
            assert_eq!(method.can_write(), !matches!(method, Method::Leader | Method::Observe), "{method:?}");
        }
    }

    #[test]
    fn unknown_path_errors_match_grpc_go() {
        assert_eq!(unknown_method("/etcdserverpb.KV/Nope"), "unknown method Nope for service etcdserverpb.KV");
        assert_eq!(unknown_method("/a.B/C"), "unknown service a.B");
        assert_eq!(unknown_method("nonsense"), "malformed method name: \"nonsense\"");
    }
}
