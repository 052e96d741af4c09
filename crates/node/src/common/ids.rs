//! The IDs of keyspaces and of their replicas. The catalog draws both from one sequence, so they never collide.
//!
//! The public API has one type for both, [`GroupId`].

use super::keyspace_kind::KeyspaceKind;
use quorate_core::GroupId;
use std::fmt;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) struct $name(u32);

        impl $name {
            /// That of the default keyspace, on every member.
            pub const DEFAULT: Self = Self(0);

            pub const fn new(id: u32) -> Self {
                Self(id)
            }

            pub const fn get(self) -> u32 {
                self.0
            }

            pub fn kind(self) -> KeyspaceKind {
                KeyspaceKind::of_id(self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl From<$name> for GroupId {
            fn from(id: $name) -> Self {
                Self::new(id.0)
            }
        }
    };
}

id!(
    /// A keyspace. One that is created again under the same name has another ID.
    KeyspaceId
);
id!(
    /// One member's copy of a keyspace, with its own log and votes. A replacement has another ID.
    ReplicaId
);
id!(
    /// Who a peer message is for. Raft's messages name a replica. Others name a keyspace, and reach whichever replica of
    /// it the member has.
    Recipient
);

impl KeyspaceId {
    /// The value of the log key `keyspace_id`.
    pub fn in_logs(self) -> Option<u32> {
        (!self.kind().represents_member()).then_some(self.0)
    }
}

impl From<KeyspaceId> for Recipient {
    fn from(id: KeyspaceId) -> Self {
        Self(id.0)
    }
}

impl From<ReplicaId> for Recipient {
    fn from(id: ReplicaId) -> Self {
        Self(id.0)
    }
}
