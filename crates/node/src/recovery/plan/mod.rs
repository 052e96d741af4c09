//! Decides what `quorate recover` does to each keyspace. Pure.
//!
//! A keyspace is recovered only if it has no [`quorum`], or if an operator ends its [`split_brain`]. The [`cluster`]'s
//! plan begins with the [`default`] keyspace, because the side that stays there has the catalog for the [`named`] ones.
//! Operators know the sides by their [`names`]. The tables in `tests/` show the decision in each situation.
//!
//! The [`archive`] then amends the plan where it has later writes. A [`restore`] has a plan of its own.

pub(super) mod archive;
pub(super) mod cluster;
mod default;
mod named;
mod names;
pub(super) mod quorum;
pub(super) mod restore;
mod split_brain;

use crate::cluster::catalog::Catalog;
use crate::common::revision_clock::revision_at;
use quorate_proto::fleet_v1::{KeyspaceRecord, LogPosition, SurvivorChoice};
use quorate_proto::quorate_v1::{KeyspaceRecovery, RecoverResponse};
use quorate_storage::REVISION_BUMP;
use sha2::{Digest, Sha256};
use std::time::Duration;

#[derive(Default)]
pub(super) struct Plan {
    pub response: RecoverResponse,
    /// The position of the view whose member begins the default keyspace's new timeline, if that needs one.
    pub survivor: Option<usize>,
    /// The position of the view with the catalog that the cluster continues with.
    pub newest: usize,
    pub choices: Vec<SurvivorChoice>,
    /// The listed replicas that named keyspaces replace without a recovery.
    pub dismissed_replica_ids: Vec<u32>,
    /// Whether an operator has chosen between timelines.
    pub ends_split_brain: bool,
    /// Whether a keyspace may be about to lose or to elect its leader, so that a later picture would differ.
    pub is_unsettled: bool,
    /// The named keyspaces that only lack a survivor.
    pub without_survivor: Vec<u32>,
    /// The keyspaces that the caller has seen serving on other members.
    pub serving_elsewhere: Vec<String>,
    pub archive: ArchivePlan,
}

/// The archive's part in a recovery.
#[derive(Default)]
pub(super) struct ArchivePlan {
    pub timeline: String,
    pub takes: Vec<Take>,
    /// The default keyspace's highest revision there.
    pub default_revision: i64,
    /// Set once the default keyspace's survivor has fetched it.
    pub default_fetch_id: u64,
}

/// A keyspace that gets its data from the archive.
pub(super) struct Take {
    pub archived_id: u32,
    /// Positions in the response's keyspaces, in the views, and for a named keyspace in the plan's choices.
    pub entry: usize,
    pub view: usize,
    pub choice: Option<usize>,
    /// What becomes of it if the fetch fails. `None` if no survivor has its data.
    pub fallback: Option<KeyspaceRecovery>,
}

impl Plan {
    /// Lists a keyspace that needs a recovery and cannot have one.
    fn block(&mut self, mut entry: KeyspaceRecovery, obstacle: impl Into<String>) {
        entry.obstacle = obstacle.into();
        entry.warnings.clear();
        self.response.keyspaces.push(entry);
    }

    /// Whether the default keyspace's new timeline continues at the next revision.
    pub fn default_keeps_history(&self) -> bool {
        self.survivor.is_some() && self.response.keyspaces.first().is_some_and(|default| default.keeps_history)
    }

    /// Leaves out the keyspaces that were deleted or created between the `planned` catalog and the `recovered` one, and
    /// returns the names of the created ones. A survivor applies the end of its log only when it is recovered.
    pub fn follow_catalog(&mut self, planned: &Catalog, recovered: &Catalog) -> Vec<String> {
        let was_ready = |id| planned.get(id).is_some_and(|record| record.is_ready);
        let created = recovered.keyspaces().filter(|record| record.is_ready && !was_ready(record.id));
        let created: Vec<String> = created.map(|record| record.name.clone()).collect();
        self.response.keyspaces.retain(|entry| !created.contains(&entry.name));
        for deleted in planned.keyspaces().filter(|record| recovered.get(record.id).is_none()) {
            self.leave_out(deleted);
        }
        created
    }

    /// Forgets what was planned for a named keyspace.
    fn leave_out(&mut self, record: &KeyspaceRecord) {
        self.choices.retain(|choice| choice.keyspace_id != record.id);
        self.without_survivor.retain(|id| *id != record.id);
        self.response.keyspaces.retain(|entry| entry.name != record.name);
    }

    /// Adds what depends on the final choice of sources.
    pub fn seal(&mut self) {
        let response = &mut self.response;
        let silent = &response.unreachable_members;
        if !silent.is_empty() && response.keyspaces.iter().any(|entry| entry.obstacle.is_empty()) {
            response.warnings.push(format!(
                "a member that is only cut off looks the same as one that is lost. If clients can still reach {}, this \
                 causes a split brain",
                silent.join(", ")
            ));
        }
        let mut digest = Sha256::new();
        for entry in response.keyspaces.iter().filter(|entry| entry.obstacle.is_empty()) {
            // A side that serves may change its leader, and with that the source.
            let mut sides: Vec<_> = entry.sides.iter().map(|side| (&side.timeline, side.is_kept)).collect();
            sides.sort();
            digest.update(format!("{} {sides:?} {}\n", entry.name, if sides.is_empty() { &entry.source } else { "" }));
        }
        response.plan_id = data_encoding::HEXLOWER.encode(&digest.finalize()[..8]);
    }
}

/// The revision at which a keyspace continues, if the highest that is known of it is `known`.
///
/// The bump covers what the lost replicas wrote. The clock covers restores and recoveries that no member here knows.
pub(super) fn first_revision(known: i64, now_ms: u64) -> u64 {
    (known.unsigned_abs() + REVISION_BUMP).max(revision_at(Duration::from_millis(now_ms)))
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

pub(super) fn blocked(name: &str, obstacle: String) -> KeyspaceRecovery {
    let mut entry = new_entry(name);
    entry.obstacle = obstacle;
    entry
}

fn new_entry(keyspace: &str) -> KeyspaceRecovery {
    let mut entry = KeyspaceRecovery::default();
    entry.name = keyspace.into();
    entry
}

#[cfg(test)]
mod tests;
