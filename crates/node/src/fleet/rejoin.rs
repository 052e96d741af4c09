//! Tells whether a member that has just started has rejoined its keyspaces.
//!
//! A tool that restarts or replaces members goes on to the next once this one is ready. If that came earlier, it would
//! cost those keyspaces their quorum.

use super::local_catalog::LocalCatalog;
use super::replicas::Replicas;
use super::settings;
use crate::cluster::catalog::{Catalog, votes};
use crate::cluster::membership;
use crate::common::error::Error;
use crate::common::ids::ReplicaId;
use crate::common::keyspace_kind::DEFAULT_KEYSPACE;
use crate::common::settings::Settings;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::{KeyspaceRecord, Replica, ReplicaState};
use quorate_proto::quorum::Vote;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// One keyspace without a quorum must not keep the member from serving the others.
const RESTART_WAIT_MAX: Duration = Duration::from_secs(30);

/// Nor must a replacement that never happens, as for lack of space. This exceeds the default `--dead-member-timeout`.
const REPLACEMENT_WAIT_MAX: Duration = Duration::from_mins(30);

pub(crate) struct Rejoin {
    config: Arc<Settings>,
    catalog: Arc<LocalCatalog>,
    replicas: Arc<Replicas>,
    /// Whether this is the first start from the data directory.
    started_empty: bool,
    started: Instant,
    /// Whether the member has rejoined its keyspaces since then, or has stopped waiting for that.
    has_rejoined: AtomicBool,
}

impl Rejoin {
    pub(super) fn new(
        config: Arc<Settings>,
        catalog: Arc<LocalCatalog>,
        replicas: Arc<Replicas>,
        started_empty: bool,
    ) -> Self {
        Self { config, catalog, replicas, started_empty, started: Instant::now(), has_rejoined: AtomicBool::new(false) }
    }

    /// A keyspace that this member has not rejoined since it started. Once this returns `None`, it always does.
    pub fn rejoining_keyspace(&self) -> Option<String> {
        if self.has_rejoined.load(Ordering::Relaxed) {
            return None;
        }
        let catalog = self.catalog.current().ok()?;
        let keyspace = self.find_restarting(&catalog).or(self.find_incomplete(&catalog).ok()?);
        self.has_rejoined.fetch_or(keyspace.is_none(), Ordering::Relaxed);
        keyspace.map(str::to_owned)
    }

    /// A keyspace in which this member's voter does not serve yet.
    fn find_restarting<'a>(&self, catalog: &'a Catalog) -> Option<&'a str> {
        if self.started.elapsed() >= RESTART_WAIT_MAX {
            return None;
        }
        let failures = self.replicas.failures();
        let is_rejoining = |listed: &Replica| {
            let votes =
                listed.member_id == self.replicas.me() && !listed.is_joining && listed.state() != ReplicaState::Retired;
            let has_rejoined = || {
                self.replicas.get(ReplicaId::new(listed.id)).is_some_and(|it| it.can_serve() && it.group.has_leader())
            };
            votes && !failures.contains_key(&listed.id) && !has_rejoined()
        };
        let mut records = catalog.keyspaces().filter(|record| record.is_ready);
        records.find(|record| record.replicas.iter().any(is_rejoining)).map(|record| record.name.as_str())
    }

    /// A keyspace in which this member has yet to take the place of a lost one.
    fn find_incomplete<'a>(&self, catalog: &'a Catalog) -> Result<Option<&'a str>, Error> {
        let members = membership::members(self.replicas.cluster())?;
        // Until it has applied its own attributes, a new member's catalog is older than its admission.
        let Some(me) = members.iter().find(|member| member.id.get() == self.replicas.me() && !member.name.is_empty())
        else {
            return Ok(self.started_empty.then_some(DEFAULT_KEYSPACE));
        };
        let mut replicas = catalog.keyspaces().flat_map(|record| &record.replicas);
        let is_copying = replicas.any(|replica| replica.member_id == self.replicas.me() && replica.is_joining);
        // A replacement may have been restarted halfway.
        let is_new = self.started_empty || is_copying || members.iter().any(|old| old.id != me.id && me.replaces(old));
        let is_overdue = self.started.elapsed() >= REPLACEMENT_WAIT_MAX && !is_copying;
        // Without named keyspaces, a learner is not ready anyway.
        if !is_new || is_overdue || catalog.is_draining(self.replicas.me()) || catalog.keyspaces().len() == 0 {
            return Ok(None);
        }
        let wanted = self.config.options.autopilot.as_ref().map_or(0, |autopilot| autopilot.cluster_size);
        let voters = members.iter().filter(|member| !member.is_learner && self.reaches(member.id.get()) == Some(true));
        if membership::is_joint(self.replicas.cluster())? || (me.is_learner && voters.count() < wanted) {
            return Ok(Some(DEFAULT_KEYSPACE));
        }
        let mut records = catalog.keyspaces().filter(|record| record.is_ready);
        Ok(records.find(|record| self.is_awaited_by(record)).map(|record| record.name.as_str()))
    }

    fn is_awaited_by(&self, record: &KeyspaceRecord) -> bool {
        let zone = self.config.options.zone.as_deref().unwrap_or_default();
        let can_heal = votes(record, |replica| self.reaches(replica.member_id) != Some(false)).has_quorum();
        if !can_heal || !settings::allows_zone(record, zone) {
            return false;
        }
        let is_up = |replica: &Replica| self.reaches(replica.member_id) == Some(true);
        let votes = votes(record, is_up);
        let is_short = votes.count(Vote::Up) < settings::replicas_wanted(record);
        let is_voter = votes.members(Vote::Up).any(|member| *member == self.replicas.me());
        // A lost replica raises the quorum until it is removed, which happens once it has a successor.
        if is_short { !is_voter } else { votes.count(Vote::Down) > 0 }
    }

    /// `None` until this member has tried to connect.
    fn reaches(&self, member: u64) -> Option<bool> {
        if member == self.replicas.me() {
            Some(true)
        } else {
            self.replicas.cluster().peers().reaches(MemberId::new(member))
        }
    }
}
