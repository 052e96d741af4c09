//! Chooses the survivor of a named keyspace, and records it in the catalog.
//!
//! Its member then [restarts it](crate::fleet::recovered) as the only voter of a new timeline, and the other members
//! stop their replicas. Those are [retired](crate::fleet::retire) once the new group has confirmed its membership, and
//! the reconciler adds new ones as usual.

use super::Recovery;
use crate::cluster::catalog::CatalogEdit;
use crate::cluster::membership;
use crate::common::error::Error;
use crate::fleet::settings::{DEFAULT_KEYSPACE, invalid};
use crate::fleet::survey::{Condition, Survey};
use crate::fleet::{KeyspaceError, describe_replica, named};
use crate::released;
use quorate_core::{MemberId, Revision};
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::fleet_v1::{self as pb, KeyspaceRecord, LogPosition, Replica, ReplicaState, SurvivorChoice};
use quorate_proto::quorate_v1::{KeyspaceRecoverRequest, KeyspaceRecoverResponse};
use quorate_storage::{REVISION_BUMP, bump_amount};
use std::sync::Arc;

/// Leaves room for thousands of recoveries, and for the writes between them.
const REVISION_BUMP_MAX: u64 = 1_000_000_000_000_000;

impl Recovery {
    /// Has the leader of the default keyspace run `quorate keyspace recover`.
    pub async fn recover_keyspace(
        &self,
        request: &KeyspaceRecoverRequest,
    ) -> Result<KeyspaceRecoverResponse, KeyspaceError> {
        let send = |leader| async move {
            if leader == self.fleet.me() {
                self.serve_keyspace_recovery(request.clone()).await
            } else {
                self.fleet.call(leader, Kind::Recover(request.clone())).await
            }
        };
        Ok(self.fleet.submit_with(send).await?.recovery.unwrap_or_default())
    }

    /// Released versions send this request in the fleet's protocol.
    pub async fn serve_keyspace_recovery(&self, request: KeyspaceRecoverRequest) -> Result<pb::Response, Error> {
        Ok(match self.choose_and_record(request).await {
            Ok((index, description)) => pb::Response { index, recovery: Some(description), ..Default::default() },
            Err(error) => pb::Response { rejection: Some(error.into_rejection()?), ..Default::default() },
        })
    }

    /// Returns the log index of the change and its description. Leader of the default keyspace only.
    async fn choose_and_record(
        &self,
        request: KeyspaceRecoverRequest,
    ) -> Result<(u64, KeyspaceRecoverResponse), KeyspaceError> {
        if request.name == DEFAULT_KEYSPACE {
            return invalid("the default keyspace is recovered with `quorate recover`");
        }
        let revision_bump = request.revision_bump.unwrap_or(REVISION_BUMP);
        if revision_bump > REVISION_BUMP_MAX {
            return invalid(format!("the revision bump must be at most {REVISION_BUMP_MAX}"));
        }
        let surveyed = named(&*self.fleet.catalog()?, &request.name)?.clone();
        let survey = self.fleet.survey(Some(surveyed.id)).await?;
        let (survivor, last_log) = choose_survivor(&surveyed, &survey)
            .map_err(|obstacle| KeyspaceError::Invalid(obstacle.describe(&request.name)))?;
        let mut reports = surveyed.replicas.iter().filter_map(|replica| survey.report(replica));
        if let Some(report) = reports.find(|report| !report.split_brain.is_empty()) {
            return invalid(report.split_brain.clone());
        }
        if ![0, survivor.member_id].contains(&request.survivor_member_id) {
            let name = survey.name(survivor.member_id);
            return invalid(format!("the most advanced survivor is now on member {name}; review the recovery again"));
        }
        let mut description = describe(&surveyed, survivor, &survey);
        if self.fleet.has_backup(&surveyed) {
            let warning = "the continuous backup may have later writes; compare the revision in `quorate backup list`";
            description.warnings.push(warning.into());
        }
        if request.dry_run {
            return Ok((0, description));
        }
        let choice = survivor_choice(&surveyed, survivor.id, last_log, revision_bump);
        Ok((self.record_survivors(&[choice]).await?, description))
    }

    /// Returns the log index of the change. Leader of the default keyspace only.
    pub(super) async fn record_survivors(&self, choices: &[SurvivorChoice]) -> Result<u64, KeyspaceError> {
        let edited = self.fleet.edit(|edit| {
            for choice in choices {
                let (record, survivor) = with_survivor(edit, choice)?;
                let holder = record.replicas.iter().find(|replica| replica.id == survivor);
                let names = membership::published_attributes(&self.fleet.cluster().state.store);
                let from = holder.and_then(|holder| Some(names.get(&MemberId::new(holder.member_id))?.name.clone()));
                tracing::warn!(keyspace = record.name, from, "recovering a keyspace");
                let id = edit.allocate()?;
                let last_log = choice.last_log.unwrap_or_default();
                let mut record = recovered(&record, id, survivor, last_log, choice.revision_bump);
                if let Some(recovery) = &mut record.recovery {
                    recovery.fetch_id = choice.fetch_id;
                    recovery.is_restore = choice.is_restore;
                }
                edit.put(&record);
            }
            Ok(())
        });
        edited.await.inspect(|_| self.fleet.edited.notify_one())
    }
}

/// The keyspace's record and the ID of its survivor. Adds either if it is to come from the archive.
fn with_survivor(edit: &mut CatalogEdit, choice: &SurvivorChoice) -> Result<(KeyspaceRecord, u32), KeyspaceError> {
    let needs_replica = choice.member_id != 0;
    let is_unchanged = |record: &&Arc<KeyspaceRecord>| {
        record.recovery.map_or(0, |recovery| recovery.id) == choice.previous_recovery_id
            && (needs_replica || record.replicas.iter().any(|replica| replica.id == choice.replica_id))
    };
    let base = edit.base;
    let mut record = match (&choice.new_keyspace, base.get(choice.keyspace_id).filter(is_unchanged)) {
        (None, Some(record)) => KeyspaceRecord::clone(record),
        (Some(new), _) if base.find(&new.name).is_none() => {
            KeyspaceRecord { id: edit.allocate()?, is_ready: true, ..new.clone() }
        }
        _ => return invalid("a keyspace has just changed; check its status, and review the recovery again"),
    };
    if !needs_replica {
        return Ok((record, choice.replica_id));
    }
    let id = edit.allocate()?;
    // A member has at most one listed replica. It retires its failed one as it does any other that is released.
    record.replicas.retain(|replica| replica.member_id != choice.member_id);
    record.replicas.push(Replica { id, member_id: choice.member_id, ..Replica::default() });
    Ok((record, id))
}

pub(super) fn survivor_choice(
    record: &KeyspaceRecord,
    replica_id: u32,
    last_log: LogPosition,
    revision_bump: u64,
) -> SurvivorChoice {
    let previous_recovery_id = record.recovery.map_or(0, |recovery| recovery.id);
    SurvivorChoice {
        keyspace_id: record.id,
        previous_recovery_id,
        replica_id,
        last_log: Some(last_log),
        revision_bump,
        ..SurvivorChoice::default()
    }
}

/// Why a keyspace is not recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    NeverServed,
    HasQuorum,
    FollowsLeader,
    Electing,
    NoSurvivor,
}

impl Obstacle {
    pub fn describe(self, name: &str) -> String {
        match self {
            Self::NeverServed => format!("keyspace {name:?} has never served a request; delete it and start again"),
            Self::HasQuorum => format!("keyspace {name:?} has a quorum, and needs no recovery"),
            Self::FollowsLeader => format!(
                "a replica of keyspace {name:?} follows a leader that this member cannot reach, so the keyspace has a \
                 quorum; repair the network"
            ),
            Self::Electing => {
                format!("a majority of the replicas of keyspace {name:?} is up, and is electing a leader")
            }
            Self::NoSurvivor => format!(
                "no intact replica of keyspace {name:?} responds; start one of its members. If they are lost for \
                 good, delete the keyspace, and use `quorate keyspace restore` if you have a backup of it"
            ),
        }
    }
}

/// The replica with the most recent log, as in an election, and the end of that log.
pub(super) fn choose_survivor<'a>(
    record: &'a KeyspaceRecord,
    survey: &Survey,
) -> Result<(&'a Replica, LogPosition), Obstacle> {
    if !record.is_ready {
        return Err(Obstacle::NeverServed);
    }
    if survey.leader(record).is_some() {
        return Err(Obstacle::HasQuorum);
    }
    if record.replicas.iter().filter_map(|replica| survey.report(replica)).any(|report| report.has_leader) {
        return Err(Obstacle::FollowsLeader);
    }
    let voters = || record.replicas.iter().filter(|it| !it.is_joining && it.state() != ReplicaState::Retired);
    let may_elect = |replica: &&Replica| match survey.condition(replica) {
        Condition::Starting => true,
        Condition::Running => survey.report(replica).is_some_and(|report| report.stall.is_empty()),
        Condition::Unreachable | Condition::Lost => false,
    };
    if voters().filter(may_elect).count() > voters().count() / 2 {
        return Err(Obstacle::Electing);
    }
    let survivors = record.replicas.iter().filter_map(|replica| Some((replica, survey.report(replica)?.last_log?)));
    // Index 0 holds only the first membership.
    let survivors = survivors.filter(|(_, last)| last.index > 0);
    survivors.max_by_key(|(_, last)| (last.term, last.index)).ok_or(Obstacle::NoSurvivor)
}

fn describe(record: &KeyspaceRecord, survivor: &Replica, survey: &Survey) -> KeyspaceRecoverResponse {
    let mut response = KeyspaceRecoverResponse::default();
    response.survivor = Some(describe_replica(survivor, false, survey));
    let name = survey.name(survivor.member_id);
    let report = survey.report(survivor).cloned().unwrap_or_default();
    response.warnings.push(match report.failure.as_str() {
        "" => format!("acknowledged writes after revision {} are lost unless they reached {name}", report.revision),
        failure => format!("the replica on {name} may lack any number of acknowledged writes: {failure}"),
    });
    for replica in record.replicas.iter().filter(|replica| replica.id != survivor.id) {
        response.discarded.push(describe_replica(replica, false, survey));
        if survey.condition(replica) == Condition::Unreachable {
            let other = survey.name(replica.member_id);
            response.warnings.push(format!("{other} may have such writes, which go to the trash if it returns"));
        }
    }
    response
}

/// The record after a recovery with this `id`.
fn recovered(record: &KeyspaceRecord, id: u32, survivor: u32, last_log: LogPosition, bump: u64) -> KeyspaceRecord {
    // A survivor from before the previous recovery must skip that group's log and revisions too.
    let missed = record.recovery.filter(|previous| last_log.index < previous.start.unwrap_or_default().index);
    let last = missed.and_then(|previous| previous.start).unwrap_or(last_log);
    let start = released::timeline::fork_start(last, 0);
    // A bump to a revision, unlike one by an amount, already allows for earlier recoveries.
    let missed = missed.filter(|_| bump_amount(Revision::ZERO, bump) == bump);
    let mut record = record.clone();
    record.recovery = Some(pb::Recovery {
        id,
        replica_id: survivor,
        start: Some(start),
        revision_bump: bump + missed.map_or(0, |previous| previous.revision_bump),
        ..pb::Recovery::default()
    });
    for replica in &mut record.replicas {
        replica.is_joining = false;
        replica.set_state(if replica.id == survivor { ReplicaState::Staying } else { ReplicaState::Retired });
    }
    record
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fleet::recovered::disqualification;

    fn record() -> KeyspaceRecord {
        let replicas = [2, 3, 4].map(|id| Replica { id, ..Replica::default() }).into();
        KeyspaceRecord { id: 1, replicas, ..KeyspaceRecord::default() }
    }

    #[test]
    fn only_a_recovery_after_a_rollback_lets_an_old_replica_run() {
        let runs = |record: &KeyspaceRecord, first_trusted_id| {
            [2, 3, 9].map(|id| disqualification(record, id, first_trusted_id).is_none())
        };
        assert_eq!(runs(&record(), 0), [true, true, true]);
        assert_eq!(runs(&record(), 5), [false, false, true]);
        let recovered = recovered(&record(), 5, 2, LogPosition { term: 1, index: 7 }, 0);
        assert_eq!(runs(&recovered, 5), [true, false, true]);
        assert_eq!(runs(&recovered, 6), [false, false, true]);
    }

    #[test]
    fn a_second_recovery_from_an_old_replica_skips_past_the_first() {
        let old_log = LogPosition { term: 1, index: 7 };
        let once = recovered(&record(), 5, 2, old_log, 100);
        let [first, second] = [&once, &recovered(&once, 6, 3, old_log, 100)].map(|it| it.recovery.unwrap());
        assert!(second.start.unwrap().index > first.start.unwrap().index);
        assert_eq!(second.revision_bump, 200);
    }
}
