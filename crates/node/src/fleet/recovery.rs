//! Rebuilds a keyspace that has lost its quorum from its most advanced surviving replica.
//!
//! The leader of the default keyspace chooses the survivor and records that in the catalog. The survivor's member then
//! restarts it as the only voter of a [new group](NewGroup), and the other members stop their replicas. Those are
//! deleted only once the new group has confirmed its membership, and the reconciler adds new ones as usual.

use super::admin::named;
use super::settings::{DEFAULT_KEYSPACE, invalid};
use super::status::describe_replica;
use super::survey::{Condition, Survey};
use super::{Fleet, KeyspaceError};
use crate::Error;
use crate::integrity::new_group::NewGroup;
use crate::raft::{self, LogId, MemberNode};
use quorate_core::{MemberId, Term};
use quorate_proto::fleet_v1::{KeyspaceRecord, LogPosition, Recovery, Replica, ReplicaState};
use quorate_proto::quorate_v1::{KeyspaceRecoverRequest, KeyspaceRecoverResponse};
use quorate_storage::Store;
use quorate_wal::GroupLog;
use std::sync::Arc;

/// As for a restore. It covers a week at 1,500 writes a second.
const REVISION_BUMP: u64 = 1_000_000_000;

/// Leaves room for thousands of recoveries, and for the writes between them.
const REVISION_BUMP_MAX: u64 = 1_000_000_000_000_000;

impl Fleet {
    /// Returns the log index of the change and its description. Leader of the default keyspace only.
    pub(super) async fn recover(
        &self,
        request: KeyspaceRecoverRequest,
    ) -> Result<(u64, KeyspaceRecoverResponse), KeyspaceError> {
        if request.name == DEFAULT_KEYSPACE {
            return invalid("the default keyspace is recovered with `quorate server --force-new-cluster`");
        }
        let revision_bump = request.revision_bump.unwrap_or(REVISION_BUMP);
        if revision_bump > REVISION_BUMP_MAX {
            return invalid(format!("the revision bump must be at most {REVISION_BUMP_MAX}"));
        }
        let surveyed = named(&*self.catalog()?, &request.name)?.clone();
        let survey = self.survey(Some(surveyed.id)).await?;
        let (survivor, last_log) = choose_survivor(&surveyed, &survey)?;
        if ![0, survivor.member_id].contains(&request.survivor_member_id) {
            let name = survey.name(survivor.member_id);
            return invalid(format!("the most advanced survivor is now on member {name}; review the recovery again"));
        }
        let mut description = describe(&surveyed, survivor, &survey);
        let has_own_backup = surveyed.settings.as_ref().is_some_and(|settings| settings.backup_url.is_some());
        if has_own_backup || self.config.options.archive_log_bytes > 0 && super::is_in_cluster_backup(&surveyed) {
            let warning = "the continuous backup may have later writes; compare the revision in `quorate backup list`";
            description.warnings.push(warning.into());
        }
        if request.dry_run {
            return Ok((0, description));
        }
        let edited = self.edit(|edit| {
            if *named(edit.base, &request.name)? != surveyed {
                return invalid(format!("keyspace {:?} has just changed; check its status", request.name));
            }
            tracing::warn!(keyspace = request.name, from = survey.name(survivor.member_id), "recovering a keyspace");
            let id = edit.allocate()?;
            edit.put(&recovered(&surveyed, id, survivor.id, last_log, revision_bump));
            Ok(())
        });
        Ok((edited.await?, description))
    }
}

/// The replica with the most recent log, as in an election, and the end of that log.
fn choose_survivor<'a>(
    record: &'a KeyspaceRecord,
    survey: &Survey,
) -> Result<(&'a Replica, LogPosition), KeyspaceError> {
    let name = &record.name;
    if !record.is_ready {
        return invalid(format!("keyspace {name:?} has never served a request; delete it and start again"));
    }
    if survey.leader(record).is_some() {
        return invalid(format!("keyspace {name:?} has a quorum, and needs no recovery"));
    }
    let voters = || record.replicas.iter().filter(|it| !it.is_joining && it.state() != ReplicaState::Retired);
    let may_elect = |replica: &&Replica| match survey.condition(replica) {
        Condition::Starting => true,
        Condition::Running => survey.report(replica).is_some_and(|report| report.stall.is_empty()),
        Condition::Unreachable | Condition::Lost => false,
    };
    if voters().filter(may_elect).count() > voters().count() / 2 {
        return invalid(format!("a majority of the replicas of keyspace {name:?} is up, and is electing a leader"));
    }
    let survivors = record.replicas.iter().filter_map(|replica| Some((replica, survey.report(replica)?.last_log?)));
    // Index 0 holds only the first membership.
    let survivors = survivors.filter(|(_, last)| last.index > 0);
    survivors.max_by_key(|(_, last)| (last.term, last.index)).map_or_else(
        || {
            invalid(format!(
                "no intact replica of keyspace {name:?} responds; start one of its members, or delete the keyspace and \
                 use `quorate keyspace restore`"
            ))
        },
        Ok,
    )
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
            response.warnings.push(format!("{other} may have such writes, and deletes its replica if it returns"));
        }
    }
    response
}

/// The record after a recovery with this `id`.
fn recovered(record: &KeyspaceRecord, id: u32, survivor: u32, last_log: LogPosition, bump: u64) -> KeyspaceRecord {
    // A survivor from before the previous recovery must skip that group's log and revisions too.
    let missed = record.recovery.filter(|previous| last_log.index < previous.start.unwrap_or_default().index);
    let last = missed.and_then(|previous| previous.start).unwrap_or(last_log);
    let start = raft::new_group_start(log_id(last), 0);
    let mut record = record.clone();
    record.recovery = Some(Recovery {
        id,
        replica_id: survivor,
        start: Some(LogPosition { term: start.term.get(), index: start.index }),
        revision_bump: bump + missed.map_or(0, |previous| previous.revision_bump),
    });
    for replica in &mut record.replicas {
        replica.is_joining = false;
        replica.set_state(if replica.id == survivor { ReplicaState::Staying } else { ReplicaState::Retired });
    }
    record
}

fn log_id(position: LogPosition) -> LogId {
    LogId { term: Term::new(position.term), index: position.index }
}

/// Why a listed replica must not run, although its files may be intact. A recovery can still choose it.
pub(super) fn disqualification(record: &KeyspaceRecord, id: u32, first_trusted_id: u32) -> Option<&'static str> {
    let trusted_since = match record.recovery {
        Some(recovery) if recovery.replica_id == id => recovery.id,
        Some(recovery) if id < recovery.id => return Some("the keyspace was recovered from another replica"),
        Some(_) | None => id,
    };
    (trusted_since < first_trusted_id).then_some("its member's disk was restored from an old copy")
}

/// The recovery for which replica `id` has been chosen, if it has not started the new group yet.
pub(super) fn due_recovery(record: &KeyspaceRecord, id: u32, store: &Store) -> Option<Recovery> {
    let applied = raft::last_of(store.applied()).unwrap_or_default();
    record
        .recovery
        .filter(|recovery| recovery.replica_id == id && applied.index < recovery.start.unwrap_or_default().index)
}

/// Makes the survivor, which is not running, the only voter.
pub(super) async fn start_new_group(
    recovery: Recovery,
    me: u64,
    log: &GroupLog,
    store: &Arc<Store>,
) -> Result<(), Error> {
    let group = NewGroup {
        start: log_id(recovery.start.unwrap_or_default()),
        me: MemberId::new(me),
        nodes: [(MemberId::new(me), MemberNode { replica: recovery.replica_id, ..MemberNode::default() })].into(),
        catalog_rows: Vec::new(),
        revision_bump: recovery.revision_bump,
    };
    group.start(log, store).await
}

#[cfg(test)]
mod tests {
    use super::*;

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
