//! Asks the members that are still up what they know, before `--force-new-cluster` replaces their default keyspace.
//!
//! The member that is forced may have been down for a while. If the others went back to its catalog, they would lose
//! track of the keyspaces that were created or moved since.

use crate::Error;
use crate::cluster::catalog::Catalog;
use crate::data_dir::identity::DataIdentity;
use crate::env::Env;
use crate::lifecycle::error::StartError;
use crate::peer::{Identity, Peers, fleet_call};
use crate::raft::{self, LogId, RaftMember};
use futures::future::join_all;
use quorate_core::{GroupId, MemberId, Term};
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::fleet_v1::{ClusterState, Empty};
use quorate_storage::Store;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long a member may take to accept the connection, and then to respond. Some are expected to be lost.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The members that responded and know of a named keyspace.
pub(super) struct Survivors(Vec<Known>);

/// What one member has applied.
pub(super) struct Known {
    member: MemberId,
    leads: bool,
    pub applied: LogId,
    pub members: Vec<RaftMember>,
    pub catalog: Catalog,
}

impl Known {
    fn decode(state: ClusterState) -> Result<Self, Error> {
        let applied = state.applied.unwrap_or_default();
        Ok(Self {
            member: MemberId::new(state.member_id),
            leads: state.leads,
            applied: LogId { term: Term::new(applied.term), index: applied.index },
            members: raft::members_of(&state.membership)?,
            catalog: Catalog::decode(Arc::new(state.catalog.into_iter().map(|row| (row.id, row.value)).collect()))?,
        })
    }

    fn has_keys(&self) -> bool {
        self.members.iter().any(|it| it.id == self.member && !it.node.catalog_only)
    }
}

impl Survivors {
    /// Asks `members`, and then the members that those know.
    pub async fn ask(env: &dyn Env, identity: &DataIdentity, members: &[RaftMember]) -> Result<Self, Error> {
        let me = Identity::from(identity);
        let mut asked = BTreeSet::new();
        let mut survivors: Vec<Known> = Vec::new();
        loop {
            let named = members.iter().chain(survivors.iter().flat_map(|known| &known.members));
            let urls = named.filter(|member| member.id != me.member_id).map(|member| member.node.peer_urls.clone());
            let pending: Vec<_> = urls.filter(|urls| asked.insert(urls.clone())).collect();
            if pending.is_empty() {
                survivors.retain(|known| known.catalog.keyspaces().len() > 0);
                return Ok(Self(survivors));
            }
            for state in join_all(pending.iter().map(|urls| query(env, &me, urls))).await.into_iter().flatten() {
                survivors.push(Known::decode(state)?);
            }
        }
    }

    /// Fails if forcing this member, whose log ends at `last`, would destroy committed writes that are not lost.
    pub fn check_may_force(&self, last: LogId) -> Result<(), Error> {
        if let Some(leader) = self.0.iter().find(|known| known.leads) {
            return Err(StartError::ForcedDespiteQuorum { leader: leader.member }.into());
        }
        let with_keys = self.0.iter().filter(|known| known.has_keys() && known.applied.index > last.index);
        match with_keys.max_by_key(|known| known.applied.index) {
            Some(ahead) => Err(StartError::ForcedBehindSurvivor { survivor: ahead.member }.into()),
            None => Ok(()),
        }
    }

    /// The most recent of the survivors' states and this member's own.
    pub fn newest_state(self, own: &Store) -> Result<Known, Error> {
        let own = Known {
            member: MemberId::new(0),
            leads: false,
            applied: raft::last_of(own.applied()).unwrap_or_default(),
            members: raft::members_of(&own.membership())?,
            catalog: Catalog::decode(own.catalog())?,
        };
        let position = |known: &Known| (known.applied.term, known.applied.index);
        Ok(self.0.into_iter().fold(own, |newest, other| std::cmp::max_by_key(other, newest, position)))
    }
}

/// `None` if the member is down, rejects this one, or runs an older version.
async fn query(env: &dyn Env, me: &Identity, urls: &[String]) -> Option<ClusterState> {
    let connection = Peers::connect_once(env, me, urls, TIMEOUT, TIMEOUT).await.ok()?;
    let request = fleet_call::encode(Kind::ClusterState(Empty {}));
    fleet_call::decode(connection.call(GroupId::DEFAULT, request, TIMEOUT).await).ok()?.cluster_state
}
