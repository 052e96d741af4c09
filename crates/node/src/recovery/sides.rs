//! Groups a keyspace's replicas into the sides of a split brain, and describes those to operators. Pure.

use super::picture::{Kin, View};
use crate::common::keyspace_kind::KeyspaceKind;
use crate::timeline::history::{self, CHANGES_MAX, fork_id, recency, timeline_id, unshared_forks};
use crate::timeline::relation::{Relation, changes_of_its_own, is_empty, terms};
use quorate_proto::fleet_v1::{Fork, ForkCause, ReplicaView, Standing};
use quorate_proto::quorate_v1::TimelineSide;
use quorate_proto::state::SPLIT_BRAIN;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The positions of one timeline's replicas in their [`Kin`], starting with the best one to continue from.
pub(super) type Side = Vec<usize>;

impl Kin<'_> {
    fn standing(&self, replica: usize) -> &Standing {
        self.family.replicas[replica].standing
    }

    pub fn is_serving(&self, side: &Side) -> bool {
        side.iter()
            .map(|replica| self.holders[*replica])
            .any(|(view, replica)| view.has_answered && replica.leader_id != 0)
    }

    /// The replicas on other timelines than that of `side`.
    pub fn rivals_of(&self, side: &Side) -> impl Iterator<Item = usize> {
        let differs =
            |other: &usize| !matches!(self.family.relation(side[0], *other), Relation::Same | Relation::Unrelated);
        (0..self.holders.len()).filter(differs)
    }

    /// Whether `side` already answers every watcher of its rivals with a compaction, as it does after a recovery.
    pub fn has_compacted_past_rivals(&self, side: &Side) -> bool {
        let compacted = self.holders[side[0]].1.compacted;
        // A watcher resumes at the revision after its last, and a rival with a leader may have gone on.
        self.rivals_of(side)
            .all(|rival| self.standing(rival).revision + 1 < compacted && self.holders[rival].1.leader_id == 0)
    }

    /// The timelines among which an operator would have to choose. One that is about to follow another is left out.
    pub fn sides(&self) -> Vec<Side> {
        let mut replicas: Vec<usize> = (0..self.holders.len()).collect();
        replicas.retain(|other| self.family.relation(0, *other) != Relation::Unrelated);
        replicas.sort_by_key(|position| {
            let (view, replica) = self.holders[*position];
            let standing = self.standing(*position);
            let leads = replica.leader_id == view.member.id;
            let has_data = (!is_empty(standing), view.has_answered, !standing.is_catalog_only);
            (Reverse((has_data, leads, recency(standing.last_log))), &view.member.name)
        });
        let mut sides: Vec<Side> = Vec::new();
        for replica in replicas {
            let fits =
                |side: &&mut Side| side.iter().all(|other| self.family.relation(replica, *other) == Relation::Same);
            match sides.iter_mut().find(fits) {
                Some(side) => side.push(replica),
                None => sides.push(vec![replica]),
            }
        }
        sides.iter().filter(|side| !sides.iter().any(|later| self.is_superseded(side, later))).cloned().collect()
    }

    fn is_superseded(&self, side: &Side, later: &Side) -> bool {
        let (view, replica) = self.holders[later[0]];
        let is_abandoned = !view.has_answered || (replica.is_held && self.is_serving(side));
        matches!(self.family.relation(side[0], later[0]), Relation::Successor | Relation::Winner)
            && !self.family.are_sides_rivals(side[0], later[0])
            && !is_abandoned
    }

    pub fn describe(&self, sides: &[Side], now_ms: u64) -> Vec<TimelineSide> {
        sides.iter().map(|side| self.describe_side(side, sides, now_ms)).collect()
    }

    fn describe_side(&self, side: &Side, sides: &[Side], now_ms: u64) -> TimelineSide {
        let (view, replica) = self.holders[side[0]];
        let own = self.standing(side[0]);
        let rivals = || sides.iter().filter(|other| *other != side).map(|other| other[0]);
        let has_same_forks = |other: &&Standing| fork_id(history::of(other)) == fork_id(history::of(own));
        let twins: Vec<_> = rivals().map(|other| self.standing(other)).filter(has_same_forks).collect();
        let has_diverged = twins.iter().any(|twin| twin.cluster_id == own.cluster_id);
        let id = first_term_of_its_own(own, &twins).filter(|_| has_diverged).unwrap_or(timeline_id(history::of(own)));

        let has_unapplied_writes = own.unapplied_write.is_some() && !self.is_serving(side);
        let mut described = TimelineSide::default();
        let mut facts = Vec::new();
        if has_diverged {
            described.has_uncounted_writes = true;
            facts.push("parted from the other when a member's disk was restored from an old copy".to_owned());
        } else {
            // A restore records its fork in the default keyspace.
            let is_restored = rivals().any(|other| self.standing(other).cluster_id != own.cluster_id);
            let restore = history::of(&view.standing).forks.last().filter(|fork| fork.cause() == ForkCause::Restored);
            let origin = if is_restored && restore.is_some() { &view.standing } else { own };
            facts.push(describe_origin(origin, now_ms));
            let count = rivals().filter_map(|other| revisions_of_its_own(own, self.standing(other))).min();
            let count = count.filter(|count| *count > 0 || !has_unapplied_writes);
            let count = count.filter(|_| !is_restored || replica.keyspace_id == 0);
            described.own_revisions = count.unwrap_or(0);
            described.has_uncounted_writes = count.is_none() || has_unapplied_writes;
            facts.extend(count.map(|count| format!("revisions that only it has: {count}")));
        }
        let changes = rivals().map(|other| (changes_of_its_own(own, self.standing(other)), self.standing(other)));
        if let Some((count @ 1.., rival)) = changes.min_by_key(|(count, _)| *count) {
            described.own_changes = count as u32;
            facts.push(describe_changes(count, own, rival));
        }
        if has_unapplied_writes {
            let entries = own.last_log.unwrap_or_default().index.saturating_sub(own.applied.unwrap_or_default().index);
            facts.push(format!("later entries in its log, with writes that may have been acknowledged: {entries}"));
        }
        if KeyspaceKind::of_id(replica.keyspace_id).holds_catalog() {
            let others: Vec<_> = rivals().map(|other| self.holders[other].0).collect();
            facts.extend(keyspaces_of_its_own(view, &others));
        }
        if !view.has_answered {
            facts.push("it does not respond, and may have changed since".into());
        }
        described.timeline = name_of(id, own, replica);
        let names: BTreeSet<_> = side.iter().map(|replica| self.holders[*replica].0.member.name.clone()).collect();
        described.members = names.into_iter().collect();
        described.description = facts.join("; ");
        described.revision = own.revision;
        described.keys = replica.keys;
        described.is_serving = self.is_serving(side);
        described
    }

    /// `None` unless an operator has to choose between timelines.
    pub fn split_brain(&self, now_ms: u64) -> Option<String> {
        let sides = Some(self.sides()).filter(|sides| sides.len() > 1)?;
        let sides = self.describe(&sides, now_ms).into_iter().map(|side| {
            let TimelineSide { members, description, revision, keys, is_serving, .. } = side;
            let state = if is_serving { "serves" } else { "is out of service" };
            format!("the side on {} {state} at revision {revision} (keys: {keys}; {description})", members.join(", "))
        });
        Some(format!(
            "{SPLIT_BRAIN} {}. All of them keep their data; choose one with `quorate recover --keep MEMBER`",
            sides.collect::<Vec<_>>().join(", and ")
        ))
    }
}

/// A timeline whose ID is not known is named after its keyspace.
fn name_of(id: u64, standing: &Standing, replica: &ReplicaView) -> String {
    format!("{:x}", if id == 0 { standing.cluster_id ^ u64::from(replica.keyspace_id) } else { id })
}

/// Whether `name` is the side from which the replica's timeline began, as after a `--keep` of that name. A named keyspace
/// that has kept its history is still on that side.
pub(super) fn was_kept(name: &str, replica: &ReplicaView) -> bool {
    let Some(standing) = &replica.standing else { return false };
    let history = history::of(standing);
    let mut kept = match history.forks.last() {
        Some(fork) if fork.parent == 0 => vec![history.root, 0],
        Some(fork) => vec![fork.parent],
        None => Vec::new(),
    };
    if KeyspaceKind::of_id(replica.keyspace_id).is_in_catalog() {
        kept.push(timeline_id(history));
    }
    if kept.is_empty() {
        return false;
    }
    let nonces = history.terms.iter().map(|mark| mark.nonce).filter(|nonce| *nonce != history.root);
    nonces.chain(kept).any(|id| name.trim().eq_ignore_ascii_case(&name_of(id, standing, replica)))
}

/// Sides that diverged without a fork are named after the nonce of the first leader that only they had.
fn first_term_of_its_own(own: &Standing, twins: &[&Standing]) -> Option<u64> {
    let is_shared = |nonce: &u64| twins.iter().any(|twin| terms(twin).any(|mark| mark.nonce == *nonce));
    let nonces: Vec<u64> = terms(own).map(|mark| mark.nonce).collect();
    nonces.get(nonces.iter().rposition(is_shared).map_or(0, |shared| shared + 1)).copied()
}

fn describe_origin(standing: &Standing, now_ms: u64) -> String {
    let Some(fork) = history::of(standing).forks.last() else { return "the original".into() };
    if history::is_forking(standing) {
        return "begun by a recovery that was interrupted".into();
    }
    let age = match now_ms.saturating_sub(fork.time_millis) / 1000 {
        seconds @ ..120 => format!("{seconds} seconds"),
        seconds @ 120..7200 => format!("{} minutes", seconds / 60),
        seconds => format!("{} hours", seconds / 3600),
    };
    match fork.cause() {
        ForkCause::Recovered => format!("recovered from revision {}, {age} ago", fork.parent_revision),
        ForkCause::Forced => format!("begun by --force-new-cluster from revision {}, {age} ago", fork.parent_revision),
        ForkCause::Restored | ForkCause::Copied => "restored from a backup".into(),
    }
}

/// The revisions since the two parted, without those that a bump skipped.
fn revisions_of_its_own(own: &Standing, other: &Standing) -> Option<i64> {
    let own_forks = unshared_forks(history::of(own), history::of(other));
    let other_forks = unshared_forks(history::of(other), history::of(own));
    let parted_at = own_forks.first().into_iter().chain(other_forks.first()).map(|fork| fork.parent_revision).min()?;
    let skipped = |fork: &Fork| (fork.start_revision - fork.parent_revision).max(0);
    Some((own.revision - parted_at - own_forks.iter().map(skipped).sum::<i64>()).max(0))
}

fn describe_changes(count: usize, own: &Standing, rival: &Standing) -> String {
    // A restore records only the changes of its base, and not those that it has replayed on top.
    let is_rival_restored = unshared_forks(history::of(rival), history::of(own)).iter().any(history::is_restore);
    let verb = if is_rival_restored { "may have" } else { "has" };
    let more = if count == CHANGES_MAX { " or more" } else { "" };
    format!("changes to keyspaces, users or settings that only it {verb}: {count}{more}")
}

fn keyspaces_of_its_own(own: &View, others: &[&View]) -> Option<String> {
    const NAMES_MAX: usize = 10;
    let is_own = |name: &&str| others.iter().all(|other| other.has_answered && other.catalog.find(name).is_none());
    let names: Vec<&str> = own.catalog.keyspaces().map(|record| record.name.as_str()).filter(is_own).collect();
    let (shown, rest) = names.split_at(names.len().min(NAMES_MAX));
    let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
    (!names.is_empty()).then(|| format!("keyspaces that only it has: {}{more}", shown.join(", ")))
}
