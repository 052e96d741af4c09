//! [`KeyspaceKind`]: how the default keyspace differs from a named one.
//!
//! Their replicas run the same code. Where that has to differ, it asks one of the questions here, and does not test for
//! the default keyspace itself.

/// The name of the keyspace that every cluster has, and that serves requests which select no other.
pub const DEFAULT_KEYSPACE: &str = "default";

/// The default keyspace differs in two ways: it holds the catalog, and the ID of its replica is the member's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyspaceKind {
    Default,
    Named,
}

impl KeyspaceKind {
    pub fn of_name(name: &str) -> Self {
        if name == DEFAULT_KEYSPACE { Self::Default } else { Self::Named }
    }

    /// `id` is that of the keyspace, or of one of its replicas.
    pub fn of_id(id: u32) -> Self {
        if id == 0 { Self::Default } else { Self::Named }
    }
}

/// What follows from holding the catalog.
impl KeyspaceKind {
    pub fn holds_catalog(self) -> bool {
        self == Self::Default
    }

    /// Whether the catalog creates, sets up, configures and deletes the keyspace, and lists its replicas. The keyspace
    /// that holds the catalog always exists, follows the members' flags, and has the replicas of its Raft membership.
    pub fn is_in_catalog(self) -> bool {
        !self.holds_catalog()
    }

    /// Whether the member cannot work without its replica. The member's start then waits for the replica's checks, and
    /// the replica's failure stops the member. Any other replica must not hold up its neighbours, and fails alone.
    pub fn is_essential(self) -> bool {
        self.holds_catalog()
    }

    /// Whether the replica shares its heartbeats and its turns to campaign with the member's others, and may quiesce.
    /// The catalog's leader needs heartbeats of its own to tell which members are up.
    pub fn uses_pulses(self) -> bool {
        !self.holds_catalog()
    }

    /// Whether the keyspace's root may manage the members and the other keyspaces.
    pub fn manages_cluster(self) -> bool {
        self.holds_catalog()
    }

    /// Whether a replica may store only the catalog, without the keyspace's keys.
    pub fn may_be_catalog_only(self) -> bool {
        self.holds_catalog()
    }
}

/// What follows from having the member's ID.
impl KeyspaceKind {
    fn has_member_id(self) -> bool {
        self == Self::Default
    }

    /// Whether the reconciler replaces a replica that is corrupt or lacks space with another, under a new ID. One that
    /// has the member's ID is rebuilt in place, or waits for an operator.
    pub fn is_replaceable(self) -> bool {
        !self.has_member_id()
    }

    /// Whether the replica stands for its member. The group then stores the members' URLs and the IDs of their data
    /// directories, its timeline is the member's, and logs and metrics describe it without naming the keyspace.
    pub fn represents_member(self) -> bool {
        self.has_member_id()
    }

    /// Whether the replica has a directory and markers under `keyspaces/`. The member's is the data directory itself.
    pub fn has_own_directory(self) -> bool {
        !self.has_member_id()
    }
}
