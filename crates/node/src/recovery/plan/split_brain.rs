//! Applies `--keep`. No side of a split brain is given up unless the operator has chosen another.

use super::Plan;
use crate::fleet::KeyspaceError;
use crate::recovery::picture::{Kin, Picture};
use crate::recovery::sides::{Side, was_kept};
use quorate_proto::quorate_v1::{KeyspaceRecovery, TimelineSide};

/// The obstacle of a keyspace for which no side was chosen.
pub(super) const CHOOSE_A_SIDE: &str = "it has a split brain; choose the side to keep with --keep MEMBER";

/// The obstacle of a keyspace for which `--keep-history` could make a client see a revision twice.
pub(super) const CANNOT_KEEP_HISTORY: &str = "only a side that serves, and of which a majority responds, can keep its history; run the command without --keep-history";

/// The timelines that the operator has named.
#[derive(Clone, Copy)]
pub(super) struct Keep<'a> {
    pub timelines: &'a [String],
    /// Whether the operator has said that no client of the other sides will connect to these.
    pub keeps_history: bool,
    /// For the ages in the sides' descriptions.
    pub now_ms: u64,
}

impl Keep<'_> {
    /// Describes the sides in `entry`. Returns the one that the operator named, or else the one at position `implied`.
    pub fn choose_side<'s>(
        self,
        kin: &Kin,
        sides: &'s [Side],
        implied: Option<usize>,
        entry: &mut KeyspaceRecovery,
    ) -> Result<Option<&'s Side>, KeyspaceError> {
        entry.sides = kin.describe(sides, self.now_ms);
        let is_named = |side: &usize| self.timelines.iter().any(|name| is_name_of(name, &entry.sides[*side]));
        let named: Vec<usize> = (0..sides.len()).filter(is_named).collect();
        if named.len() > 1 {
            let keyspace = &entry.name;
            return Err(KeyspaceError::Invalid(format!("keyspace {keyspace:?} can keep only one of its sides")));
        }
        let Some(kept) = named.first().copied().or(implied) else { return Ok(None) };
        entry.sides[kept].is_kept = true;
        for loser in entry.sides.iter().filter(|side| !side.is_kept) {
            let members = loser.members.join(", ");
            entry.warnings.push(format!("what only the side on {members} has goes to the trash"));
        }
        Ok(Some(&sides[kept]))
    }

    /// Fails unless each timeline is a side in `plan`, or was kept before: a command may be repeated after it succeeds.
    pub fn check_all_known(self, picture: &Picture, plan: &Plan) -> Result<(), KeyspaceError> {
        let sides: Vec<_> = plan.response.keyspaces.iter().flat_map(|entry| &entry.sides).collect();
        let is_a_side = |name: &str| sides.iter().any(|side| is_name_of(name, side));
        let Some(unknown) = self.timelines.iter().find(|name| !is_a_side(name) && !was_kept_before(picture, name))
        else {
            return Ok(());
        };
        let advice = if sides.is_empty() {
            "there is no split brain now. If another command has ended it, `quorate trash list` shows what that gave up"
        } else {
            "`quorate recover --dry-run` lists them"
        };
        Err(KeyspaceError::Invalid(format!("no side of a split brain has the member or ID {unknown:?}; {advice}")))
    }
}

fn is_name_of(name: &str, side: &TimelineSide) -> bool {
    name.trim().eq_ignore_ascii_case(&side.timeline)
}

fn was_kept_before(picture: &Picture, name: &str) -> bool {
    let answered = picture.views.iter().filter(|view| view.has_answered);
    answered.flat_map(|view| view.replicas()).any(|replica| was_kept(name, replica))
}
