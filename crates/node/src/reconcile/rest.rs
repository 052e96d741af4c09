//! Spaces the rounds while there is nothing to do, because a survey costs time for every replica in the cluster.
//!
//! A change to the catalog or the membership, an alarm in the default keyspace, or a member that stops responding ends
//! the rest at once. Anything else, such as one failed replica, is acted on later. Health checks make their own survey.

use crate::cluster::catalog::Catalog;
use crate::cluster::membership;
use crate::common::error::Error;
use crate::common::settings::Settings;
use crate::keyspace::Group;
use bytes::Bytes;
use quorate_sabotage::rarely;
use std::sync::Arc;

/// One round is skipped for this many keyspaces, up to [`ROUNDS_MAX`].
const KEYSPACES_PER_ROUND: usize = 10;
const ROUNDS_MAX: usize = 9;

/// The state in which a round found nothing to do.
pub(super) struct Rest {
    catalog: Arc<Catalog>,
    membership: Bytes,
    rounds_left: usize,
}

impl Rest {
    /// Call it before the survey, so that a change during the round is noticed too.
    pub fn new(cluster: &Group, catalog: &Arc<Catalog>) -> Self {
        let rounds = catalog.keyspaces().len() / KEYSPACES_PER_ROUND + usize::from(rarely!(LongerRest));
        let membership = cluster.state.store.membership();
        Self { catalog: catalog.clone(), membership, rounds_left: rounds.min(ROUNDS_MAX) }
    }

    /// Counts a round. Returns `None` if that one must run.
    pub fn skip_round(self, cluster: &Group, config: &Settings, catalog: &Arc<Catalog>) -> Result<Option<Self>, Error> {
        let Some(rounds_left) = self.rounds_left.checked_sub(1) else { return Ok(None) };
        let is_active = membership::active(cluster, config);
        let is_unchanged = Arc::ptr_eq(&self.catalog, catalog)
            && self.membership == cluster.state.store.membership()
            && cluster.state.store.alarms().is_empty()
            && membership::raft_members(cluster)?.iter().all(|member| is_active(member.id));
        Ok(is_unchanged.then_some(Self { rounds_left, ..self }))
    }
}
