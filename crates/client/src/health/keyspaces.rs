//! Findings about named keyspaces. One dead member can affect hundreds, so there is one finding per state.

use super::evaluate::Evaluator;
use super::{Check, Severity};

const REMEDY: &str = "Run `quorate keyspace list` for all problems";
const OUTAGE_REMEDY: &str = "Run `quorate keyspace list` for all problems. Start the stopped members, or if they are \
                             lost for good, run `quorate keyspace recover`";

impl Evaluator<'_> {
    pub(super) fn keyspaces(&mut self) {
        let keyspaces = match &self.observation.keyspaces {
            Ok(keyspaces) => keyspaces,
            Err(error) => {
                let (severity, remedy) = if error.is_permission_denied() {
                    (Severity::Ok, "Use a user with the root role, or check each with --keyspace")
                } else {
                    (Severity::Warning, REMEDY)
                };
                return self.add(severity, Check::Keyspace, format!("keyspaces were not checked: {error}"), remedy);
            }
        };
        // The other checks cover the default keyspace, except for a stall that only its leader sees.
        let is_default_explained = self.has_problem(&[Check::Quorum, Check::Alarm, Check::Member]);
        for (state, severity, remedy) in
            [("unavailable", Severity::Critical, OUTAGE_REMEDY), ("degraded", Severity::Warning, REMEDY)]
        {
            let affected =
                keyspaces.iter().filter(|it| it.state == state && (it.name != "default" || !is_default_explained));
            let affected: Vec<_> = affected.collect();
            let Some(first) = affected.first() else { continue };
            let (name, problems) = (&first.name, first.problems.join(", "));
            let message = match affected.len() {
                1 => format!("keyspace {name} is {state}: {problems}"),
                count => format!("{count} keyspaces are {state}, such as {name}: {problems}"),
            };
            self.add(severity, Check::Keyspace, message, remedy);
        }
    }
}
