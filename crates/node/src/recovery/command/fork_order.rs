//! Decides where the default keyspace forks, once its members have paused. Pure.

use crate::recovery::picture::View;
use crate::recovery::plan::{ArchivePlan, first_revision};
use crate::recovery::steps::survivor::highest;
use crate::timeline::history::recency;
use crate::timeline::relation::{Relation, discard_of, relation};
use quorate_proto::fleet_v1::{ClusterState, ForkOrder, Row};
use quorate_storage::bump_to;
use std::collections::BTreeMap;

/// Chooses the survivor again on the `planned` one's timeline, now that no log grows, and says what it has to do.
pub(super) fn fork_order<'a>(
    views: &[&'a View],
    planned: &View,
    ends_split_brain: bool,
    archive: &ArchivePlan,
    now_ms: u64,
) -> Option<(&'a View, ForkOrder)> {
    let kept = || {
        views
            .iter()
            .copied()
            .filter(|view| view.has_answered && relation(&planned.standing, &view.standing) == Relation::Same)
    };
    let merit = |view: &&View| {
        (!view.standing.is_catalog_only, recency(view.standing.last_log), view.member.id == planned.member.id)
    };
    let has_source = |view: &View| archive.default_fetch_id == 0 || view.member.id == planned.member.id;
    let survivor = kept().filter(|view| view.is_intact() && has_source(view)).max_by_key(merit)?;
    let newest = kept().max_by_key(|view| recency(view.standing.applied))?;
    let mut discards = BTreeMap::new();
    for view in views.iter().filter(|_| ends_split_brain) {
        let seen = discard_of(&view.standing);
        let known = discards.entry((seen.cluster_id, seen.fork_id)).or_insert(seen);
        known.writes = known.writes.max(seen.writes);
        known.last_log = std::cmp::max_by_key(known.last_log, seen.last_log, |position| recency(*position));
    }
    let votes =
        |view: &&&View| view.raft_members.iter().any(|member| member.voter && member.id.get() == view.member.id);
    let same_cluster = views.iter().filter(|view| view.standing.cluster_id == survivor.standing.cluster_id);
    let order = ForkOrder {
        parent: survivor.fork_id(),
        highest: Some(highest(views.iter().map(|view| &view.standing))),
        revision_bump: bump_to(first_revision(
            views.iter().map(|view| view.standing.revision).fold(archive.default_revision, i64::max),
            now_ms,
        )),
        fetch_id: archive.default_fetch_id,
        discards: discards.into_values().collect(),
        next_id: views.iter().map(|view| view.catalog.next_id()).max()?,
        newest: Some(ClusterState {
            applied: newest.standing.applied,
            membership: newest.membership.clone(),
            catalog: newest.catalog.rows().iter().map(|(id, value)| Row { id: *id, value: value.clone() }).collect(),
            ..ClusterState::default()
        }),
        voter_ids: same_cluster.filter(votes).map(|view| view.member.id).collect(),
    };
    Some((survivor, order))
}
