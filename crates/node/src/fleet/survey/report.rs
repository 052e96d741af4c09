//! Describes this member's replicas to the member that surveys the cluster.

use crate::cluster::catalog::Catalog;
use crate::cluster::catch_up;
use crate::common::config::Config;
use crate::common::error::Error;
use crate::common::ids::KeyspaceId;
use crate::fleet::alarms;
use crate::fleet::recovered::disqualification;
use crate::fleet::replicas::Replicas;
use crate::fleet::storage::ReplicaStorage;
use crate::keyspace::{Group, Stall};
use crate::peer::Peers;
use crate::raft;
use crate::replica::Replica;
use parking_lot::Mutex;
use quorate_proto::fleet_v1::{
    AuthSwitch, GroupMember, Leadership, LogPosition, MemberReport, ReplicaReport, ReplicaState,
};
use quorate_proto::quorate_v1::LimitUsage;
use quorate_wal::GroupLog;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub(crate) struct ReplicaReporter {
    pub(in crate::fleet) replicas: Arc<Replicas>,
    pub(in crate::fleet) storage: Arc<ReplicaStorage>,
    /// Set by the server.
    pub has_client_cert_auth: AtomicBool,
    pub strangers: Arc<Mutex<Vec<String>>>,
}

impl ReplicaReporter {
    /// Reports on the keyspace with this ID, or on all. Does not block on the disk.
    pub(crate) fn report(&self, keyspace: Option<u32>) -> Result<MemberReport, Error> {
        let catalog = self.storage.catalog.current()?;
        let running = match keyspace {
            Some(id) => self.replicas.of_keyspace(KeyspaceId::new(id)).into_iter().collect(),
            None => self.replicas.all(),
        };
        let running = running.iter().map(|replica| {
            let is_compared = keyspace.is_some() && replica.kind().is_in_catalog();
            let standing = is_compared.then(|| replica.group.raft.lineage.stored().brief_standing());
            let standing = standing.transpose().map_err(Error::fatal)?;
            Ok(ReplicaReport { standing, ..report(replica, &catalog, &self.storage.config)? })
        });
        let mut replicas = running.collect::<Result<Vec<_>, Error>>()?;
        let start_errors = self.replicas.start_errors.lock().clone();
        replicas.extend(start_errors.into_iter().map(|(id, failure)| ReplicaReport {
            id,
            failure,
            last_log: self.shelved_log_end(&catalog, id),
            ..ReplicaReport::default()
        }));
        let cluster = self.replicas.cluster();
        let Peers { stop_notice, conditions, .. } = &**cluster.peers();
        let is_demoted = conditions.verdict().is_some() || conditions.is_demoted();
        Ok(MemberReport {
            zone: self.storage.config.options.zone.clone().unwrap_or_default(),
            replicas,
            has_slow_disk: is_demoted || cluster.is_disk_full(),
            has_client_cert_auth: self.has_client_cert_auth.load(Ordering::Relaxed),
            spare_disk_bytes: self.spare_disk_bytes().map(|bytes| bytes + self.storage.trash.deleted_bytes(&catalog)),
            trash_entries: self.storage.trash.count_recovered(&catalog) as u32,
            is_stopping: stop_notice.is_stopping(),
            needs_drain_delay: stop_notice.needs_drain_delay(),
            strangers: self.strangers.lock().clone(),
            is_newer_than_0_4: true,
            // Without these, version 0.4.0 rejects the settings that they stand for.
            knows_weight_and_leader_zone: true,
            knows_client_ca: true,
            knows_undelete: true,
        })
    }

    /// How much a new replica could store before it would raise NOSPACE, as maintenance last measured it.
    fn spare_disk_bytes(&self) -> Option<u64> {
        if self.replicas.cluster().log.is_short_of_space() {
            return Some(0);
        }
        Some(self.replicas.cluster().state.store.last_engine_disk()?.spare_bytes())
    }

    /// The end of the log of a replica that is intact, but [may not run](disqualification) or has lost what it
    /// fetched from the backup.
    fn shelved_log_end(&self, catalog: &Catalog, id: u32) -> Option<LogPosition> {
        let record = catalog.keyspaces().find(|record| record.replicas.iter().any(|replica| replica.id == id))?;
        let awaits_backup = record.recovery.is_some_and(|recovery| {
            let has_begun = || {
                log_end(&self.storage.wal.group(id)).unwrap_or_default().index
                    >= recovery.start.unwrap_or_default().index
            };
            recovery.replica_id == id && recovery.fetch_id != 0 && !has_begun()
        });
        if !awaits_backup {
            disqualification(record, id, self.storage.first_trusted_id)?;
        }
        self.storage.wal.groups().contains(&id).then(|| log_end(&self.storage.wal.group(id)))?
    }
}

fn log_end(log: &GroupLog) -> Option<LogPosition> {
    log.state().last.map(|(term, index)| LogPosition { term, index })
}

/// Prefers the cause to the symptom, because health shows the fault of only the default keyspace's replica.
fn describe_stall(group: &Group) -> Option<String> {
    Some(match (group.stall()?, group.condition().fault) {
        (Stall::NotApplying, Some(fault)) => fault.to_string(),
        (stall, _) => stall.to_string(),
    })
}

fn report(replica: &Replica, catalog: &Catalog, config: &Config) -> Result<ReplicaReport, Error> {
    let group = &replica.group;
    let role = replica.group.role();
    let store = &group.state.store;
    let listed =
        catalog.get(group.state.keyspace_id.get()).and_then(|it| it.replicas.iter().find(|it| it.id == replica.id));
    let is_retired = listed.is_some_and(|listed| listed.state() == ReplicaState::Retired);
    let metrics = store.metrics();
    let failure = replica.failure();
    Ok(ReplicaReport {
        id: replica.id,
        last_log: log_end(&group.log).filter(|_| failure.is_none()),
        failure: failure.unwrap_or_default(),
        stall: describe_stall(group).unwrap_or_default(),
        is_receiving_snapshot: group.is_receiving_snapshot(),
        has_leader: group.has_leader(),
        split_brain: group.raft.lineage.split_brain().unwrap_or_default(),
        standing: None,
        has_backlog: group.has_backlog(),
        is_voter: !role.is_learner,
        // A retired replica still finishes the writes that it has accepted.
        is_serving: replica.can_serve() && (!is_retired || group.pending() > 0),
        term: role.term.get(),
        revision: metrics.revision.get(),
        keys: metrics.keys,
        size_bytes: group.space.engine_bytes() + metrics.tail_bytes,
        quota_bytes: group.space.quota_bytes().unwrap_or(0),
        disk_bytes: store.last_engine_usage().file_bytes,
        load: group.state.share.load(),
        auth: Some(AuthSwitch { applied_index: group.state.applied().index, is_enabled: store.auth().enabled() }),
        limits: replica.limits(config).into_iter().filter(LimitUsage::needs_attention).collect(),
        alarms: alarms::own(group),
        alarms_of_others: if role.is_leader { alarms::of_others(group) } else { Vec::new() },
        backups: if role.is_leader { group.archive_hold.reports() } else { Vec::new() },
        leadership: (role.is_leader && group.has_leader()).then(|| leadership(group, config)).transpose()?,
    })
}

fn leadership(group: &Group, config: &Config) -> Result<Leadership, Error> {
    let stored = group.state.store.membership();
    let has_log = catch_up::has_log(group, config);
    let membership_index = raft::membership_index(&stored)?;
    let members = raft::members_of(&stored)?.into_iter().map(|member| {
        let is_stalled = group.is_follower_stalled(member.id);
        GroupMember {
            replica_id: member.node.replica,
            member_id: member.id.get(),
            is_voter: member.voter,
            is_caught_up: has_log(member.id),
            is_stalled,
        }
    });
    Ok(Leadership {
        membership_index,
        is_joint: raft::is_joint(&stored)?,
        members: members.collect(),
        history_id: group.history_id(),
    })
}
