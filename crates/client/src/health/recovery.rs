//! Findings about split brains and the trash.

use quorate_proto::state::MemberError;

use super::evaluate::Evaluator;
use super::keyspaces::{keyspaces_have, names_of};
use super::{Cause, Check, Severity};

const REMEDY: &str = "`quorate recover --dry-run` compares the sides. The one that you do not keep goes to the trash";
const SYMPTOM_REMEDY: &str = "End the split brain first. Until then, keep every member and its data directory";

/// Whether this error of a member describes a split brain.
fn is_split_brain(error: &str) -> bool {
    MemberError::parse(error) == MemberError::SplitBrain
}

impl Evaluator<'_> {
    pub(super) fn trash(&mut self) {
        let entries = self.observation.keyspaces.iter().flatten().map(|keyspace| keyspace.trash_entries).max();
        let entries = match entries {
            None | Some(0) => return,
            Some(1) => "1 entry".to_owned(),
            Some(count) => format!("{count} entries"),
        };
        let message = format!("the trash has {entries}, which may hold the only copy of acknowledged writes");
        let remedy = "Run `quorate trash list`, `quorate trash restore` to read an entry, and `quorate trash purge` \
                      once it is not needed";
        self.add(Severity::Warning, Cause::Trash, message, remedy);
    }

    /// Must run last, because it corrects the other findings.
    pub(super) fn split_brains(&mut self) {
        let keyspaces = self.observation.keyspaces.iter().flatten();
        let split: Vec<_> = keyspaces.filter(|keyspace| !keyspace.split_brain.is_empty()).collect();
        // A tenant sees only what the members report.
        let mut errors = self.observation.members.iter().flat_map(|member| &member.errors);
        let reported = errors.find(|error| is_split_brain(error)).filter(|_| split.is_empty());
        if split.is_empty() && reported.is_none() {
            return;
        }
        // Log indexes of different timelines cannot be compared, and a side that has stopped serves no data.
        self.findings.retain(|finding| finding.check != Check::Lag && finding.cause != Cause::UnreadyEndpoint);
        self.measurements.lag_entries = None;
        // The usual remedies would replace or wipe a member that may have the only copy of one side.
        for finding in &mut self.findings {
            if matches!(finding.check, Check::Quorum | Check::Alarm | Check::Member | Check::Endpoint | Check::Keyspace)
            {
                finding.remedy = SYMPTOM_REMEDY;
            }
        }
        if let Some(description) = reported {
            self.add(Severity::Critical, Cause::SplitBrain, format!("the keyspace has a {description}"), REMEDY);
        }
        // One event usually splits all keyspaces alike, so only the first is described.
        let Some((first, others)) = split.split_first() else { return };
        let mut message = format!("keyspace {} has a {}", first.name, first.split_brain.trim_end_matches('.'));
        if let Some(subject) = keyspaces_have(others) {
            message += &format!(". The {subject} a split brain too");
        }
        self.add(Severity::Critical, Cause::SplitBrain, message, REMEDY).keyspaces = names_of(&split);
    }
}
