//! Judges one member's plan by what all endpoints have reported. Pure.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorate_proto::quorate_v1::{KeyspaceRecovery, KeyspaceStatus, RecoverRequest, RecoverResponse};

use crate::comparison::{group, has_leader, live_split_brain};
use crate::{Code, Error};

/// What one endpoint has said. Empty if it is the only one.
#[derive(Debug, Clone, Default)]
pub(super) struct Report {
    pub cluster_id: u64,
    pub member: String,
    pub keyspaces: Vec<KeyspaceStatus>,
    /// Why it has not listed the keyspaces.
    pub error: Option<String>,
}

/// The reports of one cluster, from the point of view of the member that plans.
pub(super) struct Comparison<'a> {
    own: &'a Report,
    others: Vec<&'a Report>,
    /// The keyspaces whose leader only the others reach.
    beyond_reach: BTreeSet<&'a str>,
}

impl<'a> Comparison<'a> {
    pub fn new(reports: &'a [Report], own: usize) -> Self {
        let mut others: Vec<&Report> = reports.iter().collect();
        let own = others.remove(own);
        others.retain(|other| other.cluster_id == own.cluster_id);
        let serving = |report: &'a Report| {
            report.keyspaces.iter().filter(|keyspace| has_leader(keyspace)).map(|keyspace| keyspace.name.as_str())
        };
        let mut beyond_reach: BTreeSet<&str> = others.iter().copied().flat_map(serving).collect();
        for name in serving(own) {
            beyond_reach.remove(name);
        }
        Self { own, others, beyond_reach }
    }

    /// The keyspaces that `plan` takes for lost although they serve.
    fn mistaken<'p>(&self, plan: &'p RecoverResponse) -> Vec<&'p KeyspaceRecovery> {
        let is_mistaken =
            |entry: &&KeyspaceRecovery| entry.sides.is_empty() && self.beyond_reach.contains(entry.name.as_str());
        plan.keyspaces.iter().filter(is_mistaken).collect()
    }

    /// The best plan has the lowest rank: it reaches the default keyspace's leader, the most members and the latest data.
    pub fn rank(&self, plan: &RecoverResponse) -> (bool, usize, Reverse<i64>) {
        let is_cut_off = self.mistaken(plan).iter().any(|entry| entry.name == "default");
        let default = plan.keyspaces.iter().find(|entry| entry.name == "default");
        (is_cut_off, plan.unreachable_members.len(), Reverse(default.map_or(0, |entry| entry.revision)))
    }

    pub fn serving_elsewhere(&self, plan: &RecoverResponse) -> Vec<String> {
        self.mistaken(plan).into_iter().map(|entry| entry.name.clone()).collect()
    }

    /// Fails if `plan` would fork a keyspace that serves, unless the operator has chosen the data to continue from.
    pub fn check_forks(&self, request: &RecoverRequest, plan: &RecoverResponse) -> Result<(), Error> {
        let is_chosen = !request.keep.is_empty() || !request.from_url.is_empty();
        let forked = self.mistaken(plan).into_iter().find(|entry| entry.obstacle.is_empty() && !is_chosen);
        let Some(KeyspaceRecovery { name, .. }) = forked else { return Ok(()) };
        let message = format!(
            "keyspace {name:?} serves on members that {} cannot reach, so a recovery would cause a split brain; repair \
             the network",
            self.own.member
        );
        Err(Error::Rejected { code: Code::FailedPrecondition, message })
    }

    /// Adds the split brains that no member can see, and corrects what `plan` says about the members.
    pub fn amend(&self, plan: &mut RecoverResponse) {
        for statuses in group(&self.own.keyspaces, self.others.iter().flat_map(|other| &other.keyspaces)) {
            let name = &statuses[0].name;
            if let Some(description) = live_split_brain(&statuses)
                && plan.keyspaces.iter().all(|entry| entry.name != *name)
            {
                let mut entry = KeyspaceRecovery::default();
                entry.name.clone_from(name);
                entry.obstacle = format!("it has a {description}");
                plan.keyspaces.push(entry);
            }
        }
        plan.keyspaces.sort_by_key(|entry| entry.name != "default");
        self.amend_members(plan);
    }

    pub fn amend_members(&self, plan: &mut RecoverResponse) {
        let has_responded = |name: &mut String| self.others.iter().any(|other| other.member == *name);
        let cut_off: Vec<String> = plan.unreachable_members.extract_if(.., has_responded).collect();
        if !cut_off.is_empty() {
            let own = &self.own.member;
            let cut_off = cut_off.join(", ");
            plan.warnings.push(format!("{own} cannot reach {cut_off}, although this command can; repair the network"));
        }
        for Report { member, error, .. } in self.others.iter().filter(|_| !plan.keyspaces.is_empty()) {
            let describe = |error| format!("{member} has not said which keyspaces it serves: {error}");
            plan.warnings.extend(error.iter().map(describe));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::comparison::tests::status;

    fn report(member: &str, keyspaces: Vec<KeyspaceStatus>) -> Report {
        Report { cluster_id: 1, member: member.into(), keyspaces, error: None }
    }

    fn plan(forked: &[&str], unreachable: &[&str]) -> RecoverResponse {
        let entry = |name: &&str| {
            let mut entry = KeyspaceRecovery::default();
            entry.name = (*name).into();
            entry
        };
        let mut plan = RecoverResponse::default();
        plan.keyspaces = forked.iter().map(entry).collect();
        plan.unreachable_members = unreachable.iter().map(ToString::to_string).collect();
        plan
    }

    #[test]
    fn the_majority_plans_even_if_it_reaches_fewer_members() {
        let reports = [report("a", vec![status("default", 0, "ade")]), report("b", vec![status("default", 1, "Bc")])];
        let [minority, majority] = [0, 1].map(|own| Comparison::new(&reports, own));
        let mut idle = plan(&[], &["a", "d", "e"]);
        assert!(majority.rank(&idle) < minority.rank(&plan(&["default"], &["b", "c"])));
        majority.amend(&mut idle);
        assert_eq!(idle.unreachable_members, ["d", "e"]);
        assert_eq!(idle.warnings, ["b cannot reach a, although this command can; repair the network"]);
    }

    #[test]
    fn only_a_keyspace_that_serves_in_the_same_cluster_is_spared() {
        let own = report("a", vec![status("lost", 0, "a"), status("team", 0, "a")]);
        let mut reports = [own, report("b", vec![status("lost", 0, "b"), status("team", 1, "Bc")])];
        let mut request = RecoverRequest::default();
        let both = plan(&["lost", "team"], &[]);
        let comparison = Comparison::new(&reports, 0);
        assert_eq!(comparison.serving_elsewhere(&both), ["team"]);
        assert!(comparison.check_forks(&request, &both).unwrap_err().to_string().contains("\"team\" serves"));
        assert_eq!(comparison.check_forks(&request, &plan(&["lost"], &[])), Ok(()));
        request.keep.push("a".into());
        assert_eq!(comparison.check_forks(&request, &both), Ok(()));
        reports[1].cluster_id = 2;
        assert_eq!(Comparison::new(&reports, 0).serving_elsewhere(&both), [""; 0]);
    }
}
