//! Findings about named keyspaces. One dead member can affect hundreds, so there is one finding per state.

use std::collections::BTreeMap;

use quorate_proto::quorate_v1::{KeyspaceSettings, KeyspaceStatus};
use quorate_proto::settings::REPLICAS_DEFAULT;
use quorate_proto::state::KeyspaceState;

use super::evaluate::Evaluator;
use super::{Cause, Check, Liveness, Severity};

/// The most keyspaces that one finding names.
const NAMES_MAX: usize = 10;

const REMEDY: &str = "Run `quorate keyspace list` for all problems";
const OUTAGE_REMEDY: &str = "Run `quorate keyspace list` for all problems. If the members are up, this may be an \
                             election, so check again. Otherwise start them, or if they are lost for good, run \
                             `quorate recover`";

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
                self.add(severity, Cause::KeyspacesUnchecked, format!("keyspaces were not checked: {error}"), remedy);
                return;
            }
        };
        // The other checks cover the default keyspace, except for a stall that only its leader sees.
        let is_default_explained = self.has_problem(&[Check::Quorum, Check::Alarm, Check::Member]);
        let down = self.observation.members.iter().filter(|member| matches!(member.liveness, Liveness::Down(_)));
        let down: Vec<u64> = down.map(|member| member.id).collect();
        let is_explained = |keyspace: &KeyspaceStatus| {
            if !keyspace.split_brain.is_empty() {
                return true;
            }
            if keyspace.name == "default" {
                is_default_explained
            } else {
                has_only_alarms(keyspace) || lacks_only(keyspace, &down)
            }
        };
        for (state, severity, cause, remedy) in [
            (KeyspaceState::Unavailable, Severity::Critical, Cause::KeyspaceUnavailable, OUTAGE_REMEDY),
            (KeyspaceState::Degraded, Severity::Warning, Cause::KeyspaceDegraded, REMEDY),
        ] {
            let affected: Vec<_> = keyspaces.iter().filter(|it| it.state() == state && !is_explained(it)).collect();
            let Some(first) = affected.first() else { continue };
            let name = &first.name;
            let problems = first.problems.join(", ");
            let message = match affected.len() {
                1 => format!("keyspace {name} is {state}: {problems}"),
                count => format!("{count} keyspaces are {state}, such as {name}: {problems}"),
            };
            self.add(severity, cause, message, remedy).keyspaces = names_of(&affected);
        }
        self.keyspace_alarms(keyspaces);
        self.quotas(keyspaces);
        self.keyspace_limits(keyspaces);
        self.client_cas(keyspaces);
        self.replica_counts(keyspaces);
    }

    /// Only a note, because version 0.4.0 did not record whether an operator chose the number.
    fn replica_counts(&mut self, keyspaces: &[KeyspaceStatus]) {
        let usual = REPLICAS_DEFAULT.min(self.observation.members.len() as u32);
        let has_few =
            |settings: &KeyspaceSettings| (1..usual).contains(&settings.replicas()) && !settings.has_chosen_replicas();
        let named = keyspaces.iter().filter(|keyspace| keyspace.name != "default");
        let affected: Vec<_> = named.filter(|keyspace| keyspace.settings.as_ref().is_some_and(has_few)).collect();
        let remedy =
            "Run `quorate keyspace update NAME --replicas NUMBER`, with a higher number or to confirm this one";
        self.flag_keyspaces(
            Severity::Ok,
            Cause::FewReplicas,
            &affected,
            &format!("fewer than {usual} replicas"),
            remedy,
        );
    }

    /// These are notes, because a rolling upgrade waits for a healthy cluster, and must not stop at an earlier choice.
    pub(super) fn mixed_auth(&mut self) {
        let Ok(keyspaces) = &self.observation.keyspaces else { return };
        let Some(default) = keyspaces.iter().find(|keyspace| keyspace.name == "default") else { return };
        if default.is_locked() {
            let open: Vec<_> =
                keyspaces.iter().filter(|keyspace| keyspace.is_open() && !keyspace.is_declared_open()).collect();
            let problem = "authentication off, although the default keyspace has it on";
            let remedy = "Any client can read and write there. With `--keyspace NAME`, run `quorate user add root` and \
                          `quorate auth enable`, or allow it with `quorate keyspace update NAME --open`";
            self.flag_keyspaces(Severity::Ok, Cause::MixedAuth, &open, problem, remedy);
        } else if default.is_open() {
            let locked: Vec<_> = keyspaces.iter().filter(|keyspace| keyspace.is_locked()).collect();
            let problem = "authentication on, but the default keyspace does not";
            let remedy = "Any client can make itself the administrator of all keyspaces. Run `quorate auth enable`";
            self.flag_keyspaces(Severity::Ok, Cause::MixedAuth, &locked, problem, remedy);
        }
    }

    /// The members' own reports cover the default keyspace.
    fn quotas(&mut self, keyspaces: &[KeyspaceStatus]) {
        let levels = self.thresholds.disk_percent;
        let mut by_severity: BTreeMap<Severity, Vec<&KeyspaceStatus>> = BTreeMap::new();
        for keyspace in keyspaces.iter().filter(|it| it.name != "default") {
            let Some(permille) = keyspace.quota_permille else { continue };
            let severity = self.measure_quota(permille as f64 / 10.0);
            // An alarm has its own finding.
            if severity > Severity::Ok && keyspace.alarms.is_empty() {
                by_severity.entry(severity).or_default().push(keyspace);
            }
        }
        for (severity, affected) in by_severity {
            let limit = if severity == Severity::Critical { levels.critical } else { levels.warning };
            let remedy = "Run `quorate keyspace update NAME --quota SIZE`, or delete keys and run `quorate --keyspace \
                          NAME compaction REVISION`, which discards the history";
            self.flag_keyspaces(
                severity,
                Cause::QuotaFilling,
                &affected,
                &format!("used over {limit}% of the quota"),
                remedy,
            );
        }
    }

    fn client_cas(&mut self, keyspaces: &[KeyspaceStatus]) {
        let mut by_expiry: BTreeMap<_, Vec<&KeyspaceStatus>> = BTreeMap::new();
        for keyspace in keyspaces {
            let Some(not_after) = keyspace.client_ca_not_after else { continue };
            by_expiry.entry(self.expiry(not_after)).or_default().push(keyspace);
        }
        by_expiry.retain(|(severity, ..), _| *severity > Severity::Ok);
        for ((severity, cause, when), affected) in by_expiry {
            let remedy = "Renew it or leave it out, and run `quorate keyspace update NAME --client-ca-file FILE`";
            self.flag_keyspaces(severity, cause, &affected, &format!("a client CA that {when}"), remedy);
        }
    }

    /// Adds one finding which says that `keyspaces` have `problem`, unless there are none.
    pub(super) fn flag_keyspaces(
        &mut self,
        severity: Severity,
        cause: Cause,
        keyspaces: &[&KeyspaceStatus],
        problem: &str,
        remedy: &'static str,
    ) {
        if let Some(subject) = keyspaces_have(keyspaces) {
            self.add(severity, cause, format!("{subject} {problem}"), remedy).keyspaces = names_of(keyspaces);
        }
    }
}

/// The start of a sentence, such as "keyspaces a, b have". `None` if there are none.
pub(super) fn keyspaces_have(keyspaces: &[&KeyspaceStatus]) -> Option<String> {
    let names: Vec<_> = keyspaces.iter().take(NAMES_MAX).map(|it| it.name.as_str()).collect();
    let names = names.join(", ");
    Some(match keyspaces.len() {
        0 => return None,
        1 => format!("keyspace {names} has"),
        2..=NAMES_MAX => format!("keyspaces {names} have"),
        count => format!("keyspaces {names} and {} more have", count - NAMES_MAX),
    })
}

/// Leaves out the default keyspace.
pub(super) fn names_of(keyspaces: &[&KeyspaceStatus]) -> Vec<String> {
    keyspaces.iter().map(|keyspace| &keyspace.name).filter(|name| *name != "default").cloned().collect()
}

/// Whether it serves, and its only problems are its replicas on these members.
fn lacks_only(keyspace: &KeyspaceStatus, members: &[u64]) -> bool {
    let missing = keyspace.replicas.iter().filter(|replica| members.contains(&replica.member_id)).count();
    // A redacted status has one problem in place of all.
    let is_known = keyspace.state() == KeyspaceState::Degraded && !keyspace.is_redacted;
    is_known && missing > 0 && missing == keyspace.problems_besides_alarms().len()
}

fn has_only_alarms(keyspace: &KeyspaceStatus) -> bool {
    !keyspace.alarms.is_empty() && keyspace.problems_besides_alarms().is_empty()
}
