//! Turns an [`Observation`] into findings. Does no I/O and reads no clock.

use super::{Assessment, Cause, Check, Finding, Liveness, Measurements, Observation, Severity, Thresholds};

/// Compares an observation with thresholds.
pub fn evaluate(observation: &Observation, thresholds: &Thresholds) -> Assessment {
    let mut evaluator =
        Evaluator { observation, thresholds, findings: Vec::new(), measurements: Measurements::default() };
    evaluator.run_checks();
    let Evaluator { mut findings, measurements, .. } = evaluator;
    findings.sort_by_key(|finding| {
        (
            std::cmp::Reverse(finding.severity),
            finding.check != Check::SplitBrain,
            finding.impact.is_empty(),
            finding.check,
        )
    });
    let severity = findings.first().map_or(Severity::Ok, |finding| finding.severity);
    let summary = match findings.iter().filter(|finding| finding.severity > Severity::Ok).count() {
        0 => {
            let leader = observation.members.iter().find(|member| member.is_leader);
            let leader = leader.map(|leader| format!(", leader {}", leader.label())).unwrap_or_default();
            let unchecked = observation.members.iter().filter(|member| member.liveness == Liveness::Unknown).count();
            let unchecked = if unchecked > 0 { format!(", {unchecked} not checked") } else { String::new() };
            format!("{} of {} voters up{unchecked}{leader}", measurements.voters_up, measurements.voters)
        }
        1 => findings[0].headline(),
        problems => format!("{} (and {} more)", findings[0].headline(), problems - 1),
    };
    Assessment { severity, summary, findings, measurements }
}

pub(super) struct Evaluator<'a> {
    pub observation: &'a Observation,
    pub thresholds: &'a Thresholds,
    pub findings: Vec<Finding>,
    pub measurements: Measurements,
}

impl Evaluator<'_> {
    /// Adds a finding, and returns it for further details.
    pub(super) fn add(
        &mut self,
        severity: Severity,
        cause: Cause,
        message: String,
        remedy: &'static str,
    ) -> &mut Finding {
        let index = self.findings.len();
        self.findings.push(Finding {
            severity,
            check: cause.check(),
            cause,
            impact: cause.impact(),
            keyspaces: Vec::new(),
            member: None,
            message,
            remedy,
        });
        &mut self.findings[index]
    }

    /// Whether a finding with this cause is about the selected keyspace or the cluster.
    pub(super) fn has_found(&self, cause: Cause) -> bool {
        self.findings.iter().any(|finding| finding.cause == cause && finding.keyspaces.is_empty())
    }

    /// Whether one of these checks has found a problem so far.
    pub(super) fn has_problem(&self, checks: &[Check]) -> bool {
        self.findings.iter().any(|finding| finding.severity > Severity::Ok && checks.contains(&finding.check))
    }

    /// Adds a finding whose message is `member NAME` followed by `problem`, unless `severity` is OK.
    pub(super) fn flag(
        &mut self,
        severity: Severity,
        cause: Cause,
        member: String,
        problem: String,
        remedy: &'static str,
    ) {
        if severity > Severity::Ok {
            let message = format!("member {member} {problem}");
            self.add(severity, cause, message, remedy).member = Some(member);
        }
    }
}
