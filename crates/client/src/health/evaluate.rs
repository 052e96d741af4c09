//! Turns an [`Observation`] into findings. Does no I/O and reads no clock.

use super::{Assessment, Check, Finding, Liveness, Measurements, Observation, Severity, Thresholds};

/// Compares an observation with thresholds.
pub fn evaluate(observation: &Observation, thresholds: &Thresholds) -> Assessment {
    let mut evaluator =
        Evaluator { observation, thresholds, findings: Vec::new(), measurements: Measurements::default() };
    evaluator.run_checks();
    let Evaluator { mut findings, measurements, .. } = evaluator;
    findings.sort_by_key(|finding| {
        (std::cmp::Reverse(finding.severity), finding.check != Check::SplitBrain, finding.check)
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
        1 => findings[0].message.clone(),
        problems => format!("{} (and {} more)", findings[0].message, problems - 1),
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
    pub(super) fn add(&mut self, severity: Severity, check: Check, message: String, remedy: &'static str) {
        self.findings.push(Finding { severity, check, member: None, message, remedy });
    }

    /// Whether one of these checks has found a problem so far.
    pub(super) fn has_problem(&self, checks: &[Check]) -> bool {
        self.findings.iter().any(|finding| finding.severity > Severity::Ok && checks.contains(&finding.check))
    }

    /// Adds a finding whose message is `member NAME` followed by `problem`, unless `severity` is OK.
    pub(super) fn flag(
        &mut self,
        severity: Severity,
        check: Check,
        member: String,
        problem: String,
        remedy: &'static str,
    ) {
        if severity > Severity::Ok {
            let message = format!("member {member} {problem}");
            self.findings.push(Finding { severity, check, member: Some(member), message, remedy });
        }
    }
}
