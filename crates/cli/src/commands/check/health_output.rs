//! The two output formats of `check health`.

use std::fmt::Display;

use quorate_client::health::{Assessment, Levels, Liveness, MemberObservation, Observation, Report, Thresholds};
use serde::Serialize;

/// A status line with performance data, then one line for each finding.
pub fn nagios(assessment: &Assessment, thresholds: &Thresholds) -> String {
    let Assessment { severity, summary, findings, .. } = assessment;
    let mut text = format!("QUORATE {severity} - {} | {}", escape(summary), performance_data(assessment, thresholds));
    for finding in findings {
        text += &format!("\n{}: {}. {}.", finding.severity, escape(&finding.headline()), finding.remedy);
    }
    text
}

/// The status line of a check that could not run.
pub fn nagios_unknown(reason: &str) -> String {
    format!("QUORATE UNKNOWN - {}", escape(reason))
}

/// Nagios reads `|` as the start of performance data and a line break as the end of the status line.
fn escape(text: &str) -> String {
    text.replace(|c: char| c == '|' || c.is_control() || c.is_whitespace() && c != ' ', "?")
}

/// Each item is `label=value[unit];warning;critical;min;max`. Labels never contain member names.
fn performance_data(assessment: &Assessment, thresholds: &Thresholds) -> String {
    fn pair<T: Display>(levels: Levels<T>) -> String {
        format!("{};{}", levels.warning, levels.critical)
    }
    let values = &assessment.measurements;
    let seconds = |duration: std::time::Duration| duration.as_micros() as f64 / 1e6;
    let in_seconds = |levels: Levels<_>| Levels::new(seconds(levels.warning), seconds(levels.critical));
    let fsync = in_seconds(thresholds.fsync);
    let backup_lag = in_seconds(thresholds.backup_lag);
    // In a Nagios range, `N:` alerts below N.
    let days = format!("{}:;{}:", thresholds.certificate_days.warning, thresholds.certificate_days.critical);
    let is_known = values.voters > 0;
    let items = [
        Some(format!("voters_up={};;;0", values.voters_up)),
        is_known.then(|| format!("voters={};;;0", values.voters)),
        is_known.then(|| format!("alarms={};;0;0", values.alarms)),
        values.lag_entries.map(|lag| format!("lag={lag};{};0", pair(thresholds.lag_entries))),
        values.disk_percent.map(|used| format!("disk={used}%;{};0;100", pair(thresholds.disk_percent))),
        values.quota_percent.map(|used| format!("quota={used}%;{};0;100", pair(thresholds.disk_percent))),
        values.fsync.map(|latency| format!("fsync={}s;{};0", seconds(latency), pair(fsync))),
        values.certificate_days.map(|left| format!("cert_days={left};{days}")),
        values.backup_lag.map(|lag| format!("backup_lag={}s;{};0", seconds(lag), pair(backup_lag))),
    ];
    items.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

#[derive(Default, Serialize)]
struct Document<'a> {
    status: String,
    summary: &'a str,
    findings: Vec<FindingEntry<'a>>,
    measurements: Option<MeasurementsEntry>,
    members: Vec<MemberEntry<'a>>,
}

#[derive(Serialize)]
struct FindingEntry<'a> {
    severity: String,
    check: String,
    cause: String,
    impact: &'a str,
    keyspaces: &'a [String],
    member: Option<&'a str>,
    message: &'a str,
    remedy: &'a str,
}

#[derive(Serialize)]
struct MeasurementsEntry {
    voters: usize,
    voters_up: usize,
    alarms: usize,
    lag_entries: Option<u64>,
    disk_percent: Option<f64>,
    quota_percent: Option<f64>,
    fsync_seconds: Option<f64>,
    cert_days: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    backup_lag_seconds: Option<f64>,
}

#[derive(Serialize)]
struct MemberEntry<'a> {
    /// In hexadecimal, because many JSON parsers round 64-bit numbers.
    id: String,
    name: &'a str,
    role: &'static str,
    state: &'static str,
    zone: Option<&'a str>,
}

/// One JSON object on one line.
pub fn json(assessment: &Assessment, observation: &Observation) -> String {
    encode(&document(assessment, observation))
}

/// The same object, for a command that adds to it.
pub fn json_value(assessment: &Assessment, observation: &Observation) -> serde_json::Value {
    serde_json::json!(document(assessment, observation))
}

fn document<'a>(assessment: &'a Assessment, observation: &'a Observation) -> Document<'a> {
    let values = &assessment.measurements;
    let findings = assessment.findings.iter().map(|finding| FindingEntry {
        severity: finding.severity.to_string(),
        check: finding.check.to_string(),
        cause: finding.cause.to_string(),
        impact: finding.impact,
        keyspaces: &finding.keyspaces,
        member: finding.member.as_deref(),
        message: &finding.message,
        remedy: finding.remedy,
    });
    Document {
        status: assessment.severity.to_string(),
        summary: &assessment.summary,
        findings: findings.collect(),
        measurements: Some(MeasurementsEntry {
            voters: values.voters,
            voters_up: values.voters_up,
            alarms: values.alarms,
            lag_entries: values.lag_entries,
            disk_percent: values.disk_percent,
            quota_percent: values.quota_percent,
            fsync_seconds: values.fsync.map(|latency| latency.as_secs_f64()),
            cert_days: values.certificate_days,
            backup_lag_seconds: values.backup_lag.map(|lag| lag.as_secs_f64()),
        }),
        members: observation.members.iter().map(member_entry).collect(),
    }
}

/// The same object for a check that could not run.
pub fn json_unknown(reason: &str) -> String {
    encode(&Document { status: "UNKNOWN".into(), summary: reason, ..Document::default() })
}

fn member_entry(member: &MemberObservation) -> MemberEntry<'_> {
    MemberEntry {
        id: format!("{:x}", member.id),
        name: &member.name,
        role: match (member.is_leader, member.is_learner) {
            (true, _) => "leader",
            (false, true) => "learner",
            (false, false) => "follower",
        },
        state: match member.liveness {
            Liveness::Up => "up",
            Liveness::Down(_) => "down",
            _ => "unknown",
        },
        zone: match &member.report {
            Report::Received(report) if !report.zone.is_empty() => Some(&report.zone),
            _ => None,
        },
    }
}

fn encode(document: &Document<'_>) -> String {
    serde_json::to_string(document).expect("structs of strings and numbers always serialize")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_client::health::evaluate;

    use super::*;

    #[test]
    fn a_member_name_cannot_add_lines_or_performance_data() {
        let mut member = MemberObservation::default();
        member.name = "a|x=1\r\nOK".into();
        member.liveness = Liveness::Down("b|\u{2028}".into());
        let mut observation = Observation::unavailable("");
        observation.quorum_error = None;
        observation.members = vec![member];
        let assessment = evaluate(&observation, &Thresholds::default());
        let text = nagios(&assessment, &Thresholds::default());
        assert!(text.starts_with("QUORATE WARNING - member a?x=1??OK is down: b??; its clients"), "{text}");
        assert_eq!((text.matches('|').count(), text.lines().count()), (1, 2), "{text}");
        let document: serde_json::Value = serde_json::from_str(&json(&assessment, &observation)).unwrap();
        assert_eq!(document["findings"][0]["member"], "a|x=1\r\nOK");
    }

    #[test]
    fn performance_data_has_units_and_thresholds() {
        let mut assessment = evaluate(&Observation::unavailable(""), &Thresholds::default());
        assert_eq!(performance_data(&assessment, &Thresholds::default()), "voters_up=0;;;0");
        let values = &mut assessment.measurements;
        values.voters = 3;
        values.voters_up = 2;
        values.lag_entries = Some(4);
        values.certificate_days = Some(-1);
        values.disk_percent = Some(12.5);
        values.quota_percent = Some(0.0);
        values.fsync = Some(Duration::from_micros(7));
        assert_eq!(
            performance_data(&assessment, &Thresholds::default()),
            "voters_up=2;;;0 voters=3;;;0 alarms=0;;0;0 lag=4;1000;10000;0 disk=12.5%;80;90;0;100 quota=0%;80;90;0;100 \
             fsync=0.000007s;0.5;1;0 cert_days=-1;30:;7:"
        );
    }
}
