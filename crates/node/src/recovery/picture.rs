//! [`Picture`]: the views of a cluster's members and of their relatives, sorted into keyspaces. Pure.

use crate::cluster::catalog::Catalog;
use crate::common::error::Error;
use crate::fleet::recovered::disqualification;
use crate::peer::error::ProtocolError;
use crate::raft::{RaftMember, members_of};
use crate::timeline::course::{Family, Seen, Usage};
use crate::timeline::history;
use crate::timeline::relation::{Relation, has_client_writes, is_empty, relation};
use bytes::Bytes;
use quorate_proto::fleet_v1::{
    Activity, KeyspaceRecord, MemberAddress, MemberReport, MemberView, ReplicaView, Standing,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A decoded [`MemberView`].
pub(super) struct View {
    /// With the URLs at which it answered.
    pub member: MemberAddress,
    /// False if it is only remembered.
    pub has_answered: bool,
    pub default: ReplicaView,
    /// That of `default`.
    pub standing: Standing,
    /// By the keyspace's name.
    pub named: BTreeMap<String, ReplicaView>,
    pub membership: Bytes,
    pub raft_members: Vec<RaftMember>,
    pub members: Vec<MemberAddress>,
    pub catalog: Catalog,
    pub report: Option<MemberReport>,
}

impl View {
    pub fn decode(view: MemberView, answered_at: Option<Vec<String>>) -> Result<Self, Error> {
        let default = view.default_replica.unwrap_or_default();
        let member = view.member.unwrap_or_default();
        Ok(Self {
            has_answered: answered_at.is_some(),
            member: MemberAddress { peer_urls: answered_at.unwrap_or(member.peer_urls), ..member },
            standing: default.standing.clone().ok_or(ProtocolError::NoStanding)?,
            default,
            named: view.named_replicas.into_iter().map(|replica| (replica.keyspace.clone(), replica)).collect(),
            raft_members: members_of(&view.membership)?,
            membership: view.membership,
            members: view.members,
            catalog: Catalog::from_rows(&view.catalog)?,
            report: view.report,
        })
    }

    /// What is worth remembering of a rival. The catalog can have secrets, so it stays out of a plaintext file.
    pub fn to_remembered(&self) -> MemberView {
        let yielded = |replica: &ReplicaView| ReplicaView { activity: Activity::Yielded.into(), ..replica.clone() };
        MemberView {
            member: Some(self.member.clone()),
            default_replica: Some(yielded(&self.default)),
            named_replicas: self.named.values().map(yielded).collect(),
            ..MemberView::default()
        }
    }

    /// The replicas that this member runs, including the default keyspace's.
    pub fn replicas(&self) -> impl Iterator<Item = &ReplicaView> {
        self.named.values().chain([&self.default])
    }

    /// Whether the default keyspace could continue from this member.
    pub fn is_intact(&self) -> bool {
        let mut reports = self.report.iter().flat_map(|report| &report.replicas);
        !is_empty(&self.standing) && reports.any(|report| report.id == self.default.id && report.failure.is_empty())
    }

    pub fn has_member(&self, id: u64) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    /// Whether `other` is a member of this one's cluster.
    pub fn includes(&self, other: &View) -> bool {
        self.standing.cluster_id == other.standing.cluster_id && self.has_member(other.member.id)
    }

    /// The ID of the default keyspace's latest fork.
    pub fn fork_id(&self) -> u64 {
        history::fork_id(history::of(&self.standing))
    }

    /// Whether any of this member's replicas reports a split brain.
    pub fn sees_split_brain(&self) -> bool {
        self.report.iter().flat_map(|report| &report.replicas).any(|report| !report.split_brain.is_empty())
    }

    /// Whether this member leads the default keyspace.
    pub fn leads(&self) -> bool {
        self.default.leader_id == self.member.id
    }

    /// Whether this member's catalog has recorded that its keyspace goes on without `replica`.
    pub fn has_given_up(&self, replica: &ReplicaView) -> bool {
        let record = self.catalog.get(replica.keyspace_id);
        self.catalog.has_released(replica.id)
            || record.is_some_and(|record| disqualification(record, replica.id, 0).is_some())
    }

    /// The keyspaces with a replica on this member that the catalog of `later` has never heard of.
    pub fn keyspaces_unknown_to<'a>(&'a self, later: &'a View) -> impl Iterator<Item = &'a Arc<KeyspaceRecord>> {
        self.catalog.keyspaces().filter(|record| {
            let is_here = record.replicas.iter().any(|replica| replica.member_id == self.member.id);
            is_here && record.is_ready && !later.catalog.has_allocated(record.id)
        })
    }

    /// Whether this member's cluster can list a keyspace of a lost catalog as it is.
    pub fn can_adopt(&self, record: &KeyspaceRecord) -> bool {
        let on_members = record.replicas.iter().filter(|replica| self.has_member(replica.member_id)).count();
        is_free_in(&self.catalog, record) && on_members > record.replicas.len() / 2
    }
}

/// Whether `catalog` uses neither the name nor any ID of `record`, and never will use the IDs.
pub(super) fn is_free_in(catalog: &Catalog, record: &KeyspaceRecord) -> bool {
    let mut ids = record.replicas.iter().map(|replica| replica.id).chain([record.id]);
    catalog.find(&record.name).is_none() && ids.all(|id| catalog.has_skipped(id))
}

pub(super) struct Picture {
    /// Starts with the view of the member that asked.
    pub views: Vec<View>,
}

/// The replicas of one keyspace.
pub(super) struct Kin<'a> {
    pub family: Family<'a>,
    /// For each replica of the family, its member and its own view.
    pub holders: Vec<(&'a View, &'a ReplicaView)>,
}

impl<'a> Kin<'a> {
    fn new(holders: impl Iterator<Item = (&'a View, &'a ReplicaView)>) -> Self {
        let seen = holders.filter_map(|(view, replica)| {
            let is_held = replica.is_held || !view.has_answered;
            Some((
                Seen { standing: replica.standing.as_ref()?, activity: replica.activity(), is_held },
                (view, replica),
            ))
        });
        let (seen, holders) = seen.unzip();
        Self { family: Family::new(seen), holders }
    }

    fn pairs(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        let count = self.holders.len();
        (0..count).flat_map(move |a| (0..count).map(move |b| (a, b)))
    }

    /// The members whose replica is a relative of the first, on another timeline.
    pub fn dissenters(&self) -> impl Iterator<Item = &'a View> {
        let differs = |other: &usize| !matches!(self.family.relation(0, *other), Relation::Same | Relation::Unrelated);
        (0..self.holders.len()).filter(differs).map(|other| self.holders[other].0)
    }
}

impl Picture {
    pub fn own(&self) -> &View {
        &self.views[0]
    }

    /// The replicas of the default keyspace, in the order of the views.
    ///
    /// A member that follows a timeline takes its catalog. So it is a rival if that would cost a named keyspace writes.
    pub fn default_kin(&self) -> Kin<'_> {
        let mut kin = Kin::new(self.views.iter().map(|view| (view, &view.default)));
        for (own, later) in kin.pairs() {
            let [view, successor] = [own, later].map(|position| &self.views[position]);
            if kin.family.relation(own, later) != Relation::Successor || !successor.has_answered {
                continue;
            }
            let would_lose_keyspace = view.keyspaces_unknown_to(successor).any(|record| !successor.can_adopt(record));
            let is_in_use =
                |replica: &&ReplicaView| replica.activity() == Activity::Writing && !view.has_given_up(replica);
            let would_stop_writes =
                view.named.values().filter(is_in_use).any(|replica| successor.has_given_up(replica));
            if would_lose_keyspace
                || would_stop_writes
                || is_abandoned(successor, view)
                || kin.family.side(later, own).any(|other| has_more_than(view, &self.views[other]))
            {
                kin.family.make_rivals(own, later);
            }
        }
        for (own, other) in kin.pairs() {
            if !matches!(kin.family.relation(own, other), Relation::Same | Relation::Unrelated) {
                let rivals: Vec<_> = kin.family.side(other, own).map(|rival| &self.views[rival]).collect();
                kin.family.add_tenant(own, other, busiest_tenant(&self.views[own], &rivals));
            }
        }
        kin
    }

    /// The replicas of a named keyspace that the member at position `from` knows, starting with its own if it has one.
    pub fn named_kin(&self, default: &Kin, from: usize, name: &str, id: u32) -> Kin<'_> {
        let own = &self.views[from];
        let positions = [from].into_iter().chain((0..self.views.len()).filter(|other| *other != from));
        let mut kin = Kin::new(positions.filter_map(|other| {
            let view = &self.views[other];
            let replica = view.named.get(name)?;
            // A restore gives the keyspaces new IDs.
            let is_restored = view.standing.cluster_id != own.standing.cluster_id;
            let is_relevant = match default.family.relation(from, other) {
                Relation::Unrelated => false,
                // It will learn from the catalog that it has to stop.
                Relation::Same | Relation::Superseded => !is_restored && !own.has_given_up(replica),
                Relation::Successor | Relation::Winner | Relation::Rival => true,
            };
            (is_relevant && (is_restored || replica.keyspace_id == id)).then_some((view, replica))
        }));
        for (a, b) in kin.pairs() {
            if kin.holders[a].0.standing.cluster_id != kin.holders[b].0.standing.cluster_id {
                kin.family.make_rivals(a, b);
            }
        }
        kin
    }
}

/// The usage of the busiest named keyspace that `own` does not share with the members of a rival side.
fn busiest_tenant(own: &View, rivals: &[&View]) -> Usage {
    let usage = |replica: &ReplicaView| {
        let standing = replica.standing.as_ref()?;
        let Some(theirs) = rivals.iter().find_map(|rival| rival.named.get(&replica.keyspace)?.standing.as_ref()) else {
            let goes_on_without = |rival: &&View| {
                rival.has_answered && (rival.catalog.get(replica.keyspace_id).is_none() || rival.has_given_up(replica))
            };
            return rivals.iter().any(goes_on_without).then(|| Usage::new(replica.activity(), true));
        };
        let is_shared = relation(standing, theirs) == Relation::Same;
        (!is_shared).then(|| Usage::new(replica.activity(), has_client_writes(standing, theirs)))
    };
    own.named.values().filter(|replica| !own.has_given_up(replica)).filter_map(usage).max().unwrap_or_default()
}

/// Whether `later` is a forced timeline that nobody has used, and that would expel `own` from a cluster that serves.
fn is_abandoned(later: &View, own: &View) -> bool {
    let is_unused =
        history::of(&later.standing).forks.last().is_some_and(|fork| fork.start_revision == later.standing.revision);
    let has_come_back = match later.default.activity() {
        Activity::Yielded => true,
        Activity::Waiting => own.default.activity() >= Activity::Serving,
        Activity::Serving | Activity::Writing => false,
    };
    is_unused && has_come_back && !later.has_member(own.member.id)
}

/// Whether a named keyspace on `own` has writes that its replica on `other` will never have.
fn has_more_than(own: &View, other: &View) -> bool {
    own.named.values().filter(|replica| !own.has_given_up(replica)).any(|replica| {
        let theirs = other.named.get(&replica.keyspace).filter(|theirs| theirs.keyspace_id == replica.keyspace_id);
        let standings = replica.standing.as_ref().zip(theirs.and_then(|theirs| theirs.standing.as_ref()));
        standings.is_some_and(|(own, theirs)| matches!(relation(own, theirs), Relation::Rival | Relation::Superseded))
    })
}
