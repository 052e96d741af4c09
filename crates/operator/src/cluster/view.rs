//! The cluster's own account of its members and keyspaces.

use quorate_admin::restart::{Quorum, first_hazard, is_running};
use quorate_client::{Client, KeyspaceStatus, Member};

use crate::error::Error;

#[derive(Clone, Debug, Default)]
pub struct View {
    pub members: Vec<Member>,
    /// `default` first.
    pub keyspaces: Vec<KeyspaceStatus>,
}

impl View {
    /// Fails unless the default keyspace has a quorum.
    pub async fn read(client: &Client) -> Result<Self, Error> {
        Ok(Self { members: client.member_list().await?, keyspaces: client.keyspace_list().await? })
    }

    pub fn named_keyspaces(&self) -> &[KeyspaceStatus] {
        self.keyspaces.get(1..).unwrap_or_default()
    }

    pub fn leader(&self) -> Option<&str> {
        Some(&self.keyspaces.first()?.leader()?.member_name)
    }

    pub fn is_voter(&self, name: &str) -> bool {
        self.members.iter().any(|member| member.name == name && !member.is_learner)
    }

    /// Whether the member with this ID runs the default keyspace and keeps up with it.
    pub fn is_up(&self, id: u64) -> bool {
        let mut replicas = self.keyspaces.iter().take(1).flat_map(|default| &default.replicas);
        replicas.any(|replica| replica.member_id == id && is_running(replica) && !replica.is_stalled)
    }

    /// Whether the cluster has a member or a replica of that name.
    pub fn knows(&self, name: &str) -> bool {
        self.members.iter().any(|member| member.name == name) || self.keyspaces_on(name).next().is_some()
    }

    /// Why the member must not stop now. The rule is that of `quorate check restart`.
    pub fn restart_hazard(&self, name: &str) -> Option<String> {
        // Until then its data may be on a single member.
        if let Some(new) = self.keyspaces.iter().find(|it| it.is_being_set_up()) {
            let is_needed = new.replicas.iter().any(|replica| replica.member_name == name && is_running(replica));
            if is_needed {
                return Some(format!("keyspace {} is still {} on {name}", new.name, new.state));
            }
        }
        let quorums: Vec<_> = self.keyspaces.iter().map(|keyspace| Quorum::new(keyspace, &self.members)).collect();
        first_hazard(&quorums, &[name.to_owned()])
    }

    /// Why the member's volume must not be given up. Unlike a restart, that needs every keyspace to have a quorum
    /// without it, because only a quorum is sure to hold every acknowledged write.
    pub fn discard_hazard(&self, name: &str) -> Option<String> {
        let needs_it = |keyspace: &&KeyspaceStatus| {
            keyspace.is_unavailable() || !Quorum::new(keyspace, &self.members).can_lose_disk(name)
        };
        let needing = self.keyspaces_on(name).find(needs_it);
        let hazard = needing.map(|keyspace| format!("keyspace {} has no quorum without {name}", keyspace.name));
        hazard.or_else(|| self.restart_hazard(name))
    }

    fn keyspaces_on(&self, name: &str) -> impl Iterator<Item = &KeyspaceStatus> {
        self.keyspaces.iter().filter(move |it| it.replicas.iter().any(|replica| replica.member_name == name))
    }
}
