//! Records the survivors of named keyspaces in the catalog.
//!
//! A survivor's member then [restarts it](crate::fleet::recovered) as the only voter of a new timeline, and the other
//! members stop their replicas. Those are [retired](crate::fleet::retire) once the new group has confirmed its
//! membership, and the reconciler adds new ones as usual.

use crate::cluster::catalog::CatalogEdit;
use crate::cluster::membership;
use crate::common::revision_clock::first_term;
use crate::fleet::KeyspaceError;
use crate::fleet::local_catalog::LocalCatalog;
use crate::fleet::settings::invalid;
use crate::keyspace::Group;
use crate::timeline::jump;
use quorate_core::{MemberId, Revision};
use quorate_proto::fleet_v1::{
    self as pb, KeyspaceRecord, LogPosition, Replica, ReplicaState, SurvivorChoice, SurvivorChoices,
};
use quorate_storage::{REVISION_BUMP, bump_amount};
use std::sync::Arc;
use tokio::sync::Notify;

/// Returns the log index of the change. Leader of the default keyspace only.
pub(in crate::recovery) async fn record_survivors(
    cluster: &Group,
    catalog: &LocalCatalog,
    reconciler: &Notify,
    survivors: &SurvivorChoices,
) -> Result<u64, KeyspaceError> {
    let edited = catalog.edit(|edit| {
        dismiss(edit, &survivors.dismissed_replica_ids);
        for choice in &survivors.choices {
            let (record, survivor) = with_survivor(edit, choice)?;
            let holder = record.replicas.iter().find(|replica| replica.id == survivor);
            let names = membership::published_attributes(&cluster.state.store);
            let from = holder.and_then(|holder| Some(names.get(&MemberId::new(holder.member_id))?.name.clone()));
            tracing::warn!(keyspace = record.name, from, "recovering a keyspace");
            let id = edit.allocate()?;
            let last_log = choice.last_log.unwrap_or_default();
            let mut record = recovered(&record, id, survivor, last_log, choice.revision_bump);
            if let Some(recovery) = &mut record.recovery {
                recovery.fetch_id = choice.fetch_id;
                recovery.is_restore = choice.is_restore;
                let start = recovery.start.get_or_insert_default();
                start.term = start.term.max(first_term(choice.revision_bump, cluster.state.env.wall_clock_ms()));
            }
            edit.put(&record);
        }
        Ok(())
    });
    edited.await.inspect(|_| reconciler.notify_one())
}

/// Has the reconciler take these replicas out of their groups. No other replica contains them, so they go to the trash.
fn dismiss(edit: &mut CatalogEdit, replica_ids: &[u32]) {
    let is_dismissed = |replica: &Replica| replica_ids.contains(&replica.id);
    let base = edit.base;
    for record in base.keyspaces().filter(|record| record.replicas.iter().any(is_dismissed)) {
        tracing::warn!(keyspace = record.name, "replacing the replicas that lost a split brain");
        let mut record = KeyspaceRecord::clone(record);
        for replica in record.replicas.iter_mut().filter(|replica| is_dismissed(replica)) {
            replica.set_state(ReplicaState::Retired);
        }
        edit.put(&record);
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

fn is_amount(bump: u64) -> bool {
    bump_amount(Revision::ZERO, bump) == bump
}

/// How far a survivor has to advance, whatever its revision.
fn least_advance(bump: u64) -> u64 {
    if is_amount(bump) { bump } else { REVISION_BUMP }
}

/// Released versions record no `least_bump`.
fn least_bump_of(recovery: pb::Recovery) -> u64 {
    recovery.least_bump.max(least_advance(recovery.revision_bump))
}

/// The record after a recovery with this `id`.
fn recovered(record: &KeyspaceRecord, id: u32, survivor: u32, last_log: LogPosition, bump: u64) -> KeyspaceRecord {
    // A survivor from before the previous recovery must skip that group's log and revisions too.
    let missed = record.recovery.filter(|previous| last_log.index < previous.start.unwrap_or_default().index);
    let last = missed.and_then(|previous| previous.start).unwrap_or(last_log);
    let start = jump::fork_start(last, 0);
    // A stopped survivor cannot report its revision, so the caller's bump to a revision may be too small.
    let least_bump = least_advance(bump) + missed.map_or(0, least_bump_of);
    // A bump to a revision, unlike one by an amount, already allows for the revision that an earlier recovery chose.
    let missed = missed.filter(|_| is_amount(bump));
    let mut record = record.clone();
    record.recovery = Some(pb::Recovery {
        id,
        replica_id: survivor,
        start: Some(start),
        revision_bump: bump + missed.map_or(0, |previous| previous.revision_bump),
        least_bump,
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
    use crate::fleet::recovered::{bump_for, disqualification};
    use quorate_storage::bump_to;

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

    #[test]
    fn a_stopped_survivor_whose_revision_is_unknown_skips_past_every_recovery_that_it_missed() {
        // It is close to the clock's, as after a recent restore.
        const REVISION: u64 = 6_000_000_000_000;
        let old_log = LogPosition { term: 1, index: 7 };
        let first_revision = |record: &KeyspaceRecord| {
            let revision = Revision::new(REVISION as i64);
            REVISION + bump_amount(revision, bump_for(record.recovery.unwrap(), revision))
        };
        for planned in [2 * REVISION_BUMP, REVISION + 1000] {
            let mut record = recovered(&record(), 5, 2, old_log, REVISION_BUMP);
            // As a released version records it.
            record.recovery.as_mut().unwrap().least_bump = 0;
            for id in [6, 7] {
                let previous = first_revision(&record);
                record = recovered(&record, id, 3, old_log, bump_to(planned));
                assert_eq!(first_revision(&record), previous + REVISION_BUMP, "{planned}, recovery {id}");
            }
        }
        let later = REVISION + 9 * REVISION_BUMP;
        assert_eq!(first_revision(&recovered(&record(), 5, 2, old_log, bump_to(later))), later);
    }
}
