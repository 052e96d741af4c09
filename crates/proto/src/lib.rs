//! Protobuf messages and gRPC services, generated from `proto/` by `tests/it/generated.rs`.
//!
//! The etcd messages use etcd's field numbers, names and paths (see `tests/it/etcd_contract.txt`). Every `bytes` field is
//! a [`bytes::Bytes`], so keys and values are shared instead of copied. Validation, defaults and limits are left to the
//! crates that use these types.
//!
//! Each service has a client module and a server module, both generic over the transport.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

#[doc(hidden)]
pub mod limit;
#[doc(hidden)]
pub mod migration;
mod nested;
#[doc(hidden)]
pub mod quorum;
#[doc(hidden)]
pub mod settings;
mod span;
#[doc(hidden)]
pub mod state;
#[doc(hidden)]
pub mod unix_time;

pub use nested::decode;
pub use span::Span;

macro_rules! generated {
    ($(#[$doc:meta])* $module:ident) => {
        $(#[$doc])*
        #[allow(missing_docs, clippy::all, unused_qualifications)]
        pub mod $module {
            include!(concat!("../generated/", stringify!($module), ".rs"));
        }
    };
}

generated!(
    /// etcd's services, requests and responses.
    etcdserverpb
);
generated!(
    /// Keys, values and events.
    mvccpb
);
generated!(
    /// Users, roles and permissions.
    authpb
);
generated!(
    /// The lock service of etcd.
    v3lockpb
);
generated!(
    /// The election service of etcd.
    v3electionpb
);
generated!(
    /// The standard gRPC health service.
    health
);
generated!(
    /// Quorate's extensions to the etcd API.
    quorate_v1
);
generated!(
    /// The peer protocol between members. Internal: these types may gain fields in any release.
    #[doc(hidden)]
    peer
);
generated!(
    /// The protocol between members that run autopilot. Internal: these types may gain fields in any release.
    #[doc(hidden)]
    autopilot_v1
);
generated!(
    /// The catalog of keyspaces and the protocol that places them. Internal: these types may change in any release.
    #[doc(hidden)]
    fleet_v1
);

/// Encoded `google.protobuf.FileDescriptorSet` of everything in this crate, imports included and comments left out.
///
/// It uses the field names from the `.proto` files (`peerURLs`), even where the Rust name differs (`peer_urls`).
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("../generated/descriptors.bin");
