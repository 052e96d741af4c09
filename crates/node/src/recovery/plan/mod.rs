//! Decides what `quorate recover` does to each keyspace. Pure.
//!
//! A keyspace is recovered only if it has no [`quorum`], or if an operator ends its [`split_brain`]. The [`cluster`]'s
//! plan begins with the [`default`] keyspace, because the side that stays there has the catalog for the [`named`] ones.
//! The tables in `tests/` show the decision in each situation.

pub(super) mod cluster;
mod default;
mod named;
mod quorum;
mod split_brain;

use super::archive_plan::ArchivePlan;
use crate::common::revision_clock::revision_at;
use quorate_proto::fleet_v1::SurvivorChoice;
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
    /// Whether an operator has chosen between timelines.
    pub ends_split_brain: bool,
    /// Whether a keyspace may be about to lose or to elect its leader, so that a later picture would differ.
    pub is_unsettled: bool,
    /// The named keyspaces that only lack a survivor.
    pub without_survivor: Vec<u32>,
    pub archive: ArchivePlan,
}

impl Plan {
    /// Lists a keyspace that needs a recovery and cannot have one.
    fn block(&mut self, mut entry: KeyspaceRecovery, obstacle: impl Into<String>) {
        entry.obstacle = obstacle.into();
        entry.warnings.clear();
        self.response.keyspaces.push(entry);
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
        response.plan_id = format!("{:.16x}", digest.finalize());
    }
}

/// The revision at which a keyspace continues, if the highest that is known of it is `known`.
///
/// The bump covers what the lost replicas wrote. The clock covers restores and recoveries that no member here knows.
pub(super) fn first_revision(known: i64, now_ms: u64) -> u64 {
    (known.unsigned_abs() + REVISION_BUMP).max(revision_at(Duration::from_millis(now_ms)))
}

fn new_entry(keyspace: &str) -> KeyspaceRecovery {
    let mut entry = KeyspaceRecovery::default();
    entry.name = keyspace.into();
    entry
}

#[cfg(test)]
mod tests;
