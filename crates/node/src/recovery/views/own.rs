//! [`OwnView`]: what this member says about itself, and what it remembers of its rivals.

use super::member_addresses;
use super::rivals_file::RivalsFile;
use crate::common::error::Error;
use crate::common::ids::ReplicaId;
use crate::common::settings::Settings;
use crate::env::blocking;
use crate::fleet::replicas::Replicas;
use crate::fleet::survey::ReplicaReporter;
use crate::recovery::picture::{Picture, View};
use crate::replica::Replica;
use crate::timeline::history::{self, fork_id};
use crate::timeline::relation::{Relation, relation};
use parking_lot::Mutex;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::{Activity, MemberAddress, MemberView, ReplicaView, Row};
use std::sync::Arc;
use tokio::time::Instant;

/// A survivor counts as serving for this many election timeouts, in which it elects itself.
const CHOSEN_ELECTIONS: u32 = 10;

pub(in crate::recovery) struct OwnView {
    config: Arc<Settings>,
    replicas: Arc<Replicas>,
    reporter: Arc<ReplicaReporter>,
    rivals: Arc<RivalsFile>,
    /// When an operator made this member the survivor.
    chosen_at: Mutex<Option<Instant>>,
}

impl OwnView {
    pub fn new(
        config: Arc<Settings>,
        replicas: Arc<Replicas>,
        reporter: Arc<ReplicaReporter>,
        rivals: Arc<RivalsFile>,
    ) -> Self {
        Self { config, replicas, reporter, rivals, chosen_at: Mutex::default() }
    }

    /// Notes that an operator has just made this member the survivor.
    pub fn mark_chosen(&self) {
        *self.chosen_at.lock() = Some(Instant::now());
    }

    pub fn view(&self, is_detailed: bool) -> Result<MemberView, Error> {
        let default = &self.replicas.default;
        let peer_urls = self.config.initial_advertise_peer_urls.clone();
        let mut view = MemberView {
            member: Some(MemberAddress {
                id: default.group.state.member.get(),
                name: self.config.name.clone(),
                peer_urls,
            }),
            default_replica: Some(self.replica_view(default, is_detailed)?),
            ..MemberView::default()
        };
        if is_detailed {
            // One unreadable replica must not hide the others.
            let named =
                || self.replicas.named().iter().filter_map(|replica| self.replica_view(replica, true).ok()).collect();
            view.named_replicas = blocking(named);
            let store = &default.group.state.store;
            view.catalog = store.catalog().iter().map(|(id, value)| Row { id: *id, value: value.clone() }).collect();
            view.membership = store.membership();
            view.members = member_addresses(&default.group)?;
            view.report = Some(self.reporter.report(None)?);
        }
        Ok(view)
    }

    fn replica_view(&self, replica: &Replica, is_detailed: bool) -> Result<ReplicaView, Error> {
        let group = &replica.group;
        let lineage = &group.raft.lineage;
        let standing = if is_detailed { lineage.stored().standing() } else { lineage.stored().brief_standing() };
        let standing = standing.map_err(Error::fatal)?;
        let leader = group.role().leader.filter(|leader| leader.get() != 0 && group.has_leader());
        let grace = self.config.election_timeout * CHOSEN_ELECTIONS;
        let is_chosen =
            replica.kind().represents_member() && self.chosen_at.lock().is_some_and(|at| at.elapsed() < grace);
        let activity = if leader.is_some() && lineage.has_acknowledged_write() {
            Activity::Writing
        } else if leader.is_some() || is_chosen {
            Activity::Serving
        } else {
            Activity::Waiting
        };
        Ok(ReplicaView {
            id: replica.id,
            keyspace_id: group.state.keyspace_id.get(),
            keyspace: replica.keyspace.clone(),
            activity: self.rivals.activity(replica.id, fork_id(history::of(&standing))).unwrap_or(activity).into(),
            standing: Some(standing),
            is_held: lineage.is_held(),
            keys: if is_detailed { group.state.store.metrics().keys } else { 0 },
            leader_id: leader.map_or(0, MemberId::get),
            compacted: group.state.store.compacted().get(),
        })
    }

    /// Puts this member's view before `others`, and adds the rivals that it remembers and that did not answer.
    pub fn picture(&self, others: Vec<View>, is_detailed: bool) -> Result<Picture, Error> {
        let mut views =
            vec![View::decode(self.view(is_detailed)?, Some(self.config.initial_advertise_peer_urls.clone()))?];
        views.extend(others);
        let rivals = self.rivals.get();
        let current = views[0].fork_id();
        let has_moved_on = rivals
            .held
            .iter()
            .any(|held| ReplicaId::new(held.id).kind().represents_member() && held.fork_id != current);
        for remembered in rivals.members.iter().filter(|_| !has_moved_on) {
            let remembered = View::decode(remembered.clone(), None)?;
            let shares_url =
                |view: &View| view.member.peer_urls.iter().any(|url| remembered.member.peer_urls.contains(url));
            // Another database at its address says nothing about the rival's data.
            let mut relatives =
                views[1..].iter().filter(|view| relation(&views[0].standing, &view.standing) != Relation::Unrelated);
            if !relatives.any(|view| view.member.id == remembered.member.id || shares_url(view)) {
                views.push(remembered);
            }
        }
        Ok(Picture { views })
    }
}
