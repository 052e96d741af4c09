//! Describes this member's replicas to the member that surveys the cluster.

use super::Fleet;
use super::replica::Replica;
use crate::Error;
use crate::cluster::catalog::Catalog;
use crate::cluster::membership;
use crate::keyspace::Group;
use crate::{Config, raft};
use quorate_core::{AlarmKind, GroupId};
use quorate_proto::fleet_v1::{GroupMember, Leadership, MemberReport, ReplicaReport, ReplicaState};

/// A follower is caught up if it lacks at most this many entries. Promoting it delays commits until it has them.
const LAG_ENTRIES_MAX: u64 = 256;

impl Fleet {
    /// Reports on the keyspace with this ID, or on all. Does not block on the disk.
    pub(super) fn report(&self, keyspace: Option<u32>) -> Result<MemberReport, Error> {
        let catalog = self.catalog()?;
        let running = match keyspace {
            Some(id) => self.replica(GroupId::new(id)).into_iter().collect(),
            None => [vec![self.default.clone()], self.named_replicas()].concat(),
        };
        let running = running.iter().map(|replica| report(replica, &catalog, &self.config));
        let mut replicas = running.collect::<Result<Vec<_>, _>>()?;
        let failed =
            |(id, error): (&u32, &String)| ReplicaReport { id: *id, failure: error.clone(), ..Default::default() };
        replicas.extend(self.start_errors.lock().iter().map(failed));
        Ok(MemberReport { zone: self.options.zone.clone().unwrap_or_default(), replicas })
    }
}

fn report(replica: &Replica, catalog: &Catalog, config: &Config) -> Result<ReplicaReport, Error> {
    let (group, role) = (&replica.group, replica.group.role());
    let store = &group.state.store;
    let listed = catalog.get(group.state.group.get()).and_then(|it| it.replicas.iter().find(|it| it.id == replica.id));
    let is_retired = listed.is_some_and(|listed| listed.state() == ReplicaState::Retired);
    let metrics = store.metrics();
    let alarms = store.alarms().into_iter().filter(|alarm| alarm.member == group.state.member);
    let alarms = alarms.map(|alarm| match alarm.kind {
        AlarmKind::NoSpace => "NOSPACE".to_owned(),
        AlarmKind::Corrupt => "CORRUPT".to_owned(),
    });
    Ok(ReplicaReport {
        id: replica.id,
        failure: replica.failure().unwrap_or_default(),
        is_voter: !role.is_learner,
        // A retired replica still finishes the writes that it has accepted.
        is_serving: replica.can_serve() && (!is_retired || group.pending() > 0),
        term: role.term.get(),
        revision: metrics.revision.get(),
        keys: metrics.keys,
        size_bytes: group.space.engine_bytes() + metrics.tail_bytes,
        alarms: alarms.collect(),
        leadership: (role.is_leader && group.has_leader()).then(|| leadership(group, config)).transpose()?,
    })
}

fn leadership(group: &Group, config: &Config) -> Result<Leadership, Error> {
    let stored = group.state.store.membership();
    let (is_active, matching) = (membership::active(group, config), group.raft.matching());
    let membership_index = raft::membership_index(&stored)?;
    let needed = group.raft.last_index().saturating_sub(LAG_ENTRIES_MAX).max(membership_index);
    let members = raft::members_of(&stored)?.into_iter().map(|member| GroupMember {
        replica_id: member.node.replica,
        member_id: member.id,
        is_voter: member.voter,
        is_caught_up: is_active(member.id) && matching.get(&member.id).is_some_and(|index| *index >= needed),
    });
    Ok(Leadership { membership_index, is_joint: raft::is_joint(&stored)?, members: members.collect() })
}
