//! The default output of `status`. No line is wider than [`REPORT_WIDTH`].

use std::time::UNIX_EPOCH;

use quorate_client::KeyspaceStatus;
use quorate_client::health::{Assessment, Check, Liveness, MemberObservation, Report, Severity};
use quorate_proto::state::{KeyspaceState, MemberError};

use super::{Backup, Status};
use crate::commands::keyspace::if_reported;
use crate::go_compat::human_bytes;
use crate::output::columns::{REPORT_WIDTH, paragraph, table};

/// A cluster may have hundreds of keyspaces.
const KEYSPACES_MAX: usize = 20;

const UNKNOWN: &str = "-";

pub(super) fn render(status: &Status) -> String {
    let sections = [summary(status), members(status), keyspaces(status), problems(status)];
    sections.iter().filter(|lines| !lines.is_empty()).map(|lines| lines.join("\n")).collect::<Vec<_>>().join("\n\n")
}

fn field(label: &str, text: &str) -> Vec<String> {
    paragraph(&format!("{label:<10}"), text, REPORT_WIDTH)
}

fn summary(status: &Status) -> Vec<String> {
    let Status { assessment, observation, .. } = status;
    let mut lines = Vec::new();
    for (label, name) in [("Context:", &status.context), ("Keyspace:", &status.keyspace)] {
        lines.extend(name.iter().flat_map(|name| field(label, name)));
    }
    if observation.members.is_empty() {
        lines.extend(field("Status:", &format!("{}, no member responds", assessment.severity)));
        return lines;
    }
    let values = &assessment.measurements;
    let quorum = if observation.quorum_error.is_some() { ", no quorum" } else { "" };
    let unchecked = observation.members.iter().filter(|member| member.liveness == Liveness::Unknown).count();
    let unchecked = if unchecked > 0 { format!(", {unchecked} not checked") } else { String::new() };
    let voters = format!("{} of {} voters up", values.voters_up, values.voters);
    let severity = assessment.severity;
    let impact = impact(assessment);
    lines.extend(field("Status:", &format!("{severity}, {voters}{quorum}{unchecked}{impact}")));
    for (index, sentence) in status.since.sentences().iter().enumerate() {
        lines.extend(field(if index == 0 { "Since:" } else { "" }, sentence));
    }
    lines.extend(super::versions::if_mixed(&observation.members).iter().flat_map(|text| field("Versions:", text)));
    lines.extend(field("Security:", &security(status)));
    lines.extend(field("Backup:", &backup(status)));
    lines
}

/// What applications suffer, for the first line.
fn impact(assessment: &Assessment) -> String {
    let mut problems = assessment.findings.iter().filter(|finding| finding.severity > Severity::Ok);
    let Some(finding) = problems.find(|finding| !finding.impact.is_empty()) else {
        return if assessment.severity == Severity::Ok {
            String::new()
        } else {
            "; applications are served".to_owned()
        };
    };
    match (finding.keyspaces.as_slice(), &finding.member) {
        ([], Some(member)) if finding.check != Check::Alarm => format!("; member {member}: {}", finding.impact),
        ([], _) => format!("; {}", finding.impact),
        ([keyspace], _) => format!("; keyspace {keyspace}: {}", finding.impact),
        (keyspaces, _) => format!("; {} keyspaces: {}", keyspaces.len(), finding.impact),
    }
}

fn security(status: &Status) -> String {
    let urls = status.observation.members.iter().flat_map(|member| &member.client_urls);
    let (secure, plain): (Vec<_>, Vec<_>) =
        urls.partition(|url| url.starts_with("https:") || url.starts_with("unixs:"));
    let tls = match (secure.is_empty(), plain.is_empty()) {
        (true, true) => "unknown",
        (true, false) => "off",
        (false, true) => "on",
        (false, false) => "on some URLs",
    };
    let auth = status.is_auth_enabled.map_or("unknown", |is_enabled| if is_enabled { "on" } else { "off" });
    let open = status.observation.keyspaces.iter().flatten().filter(|keyspace| keyspace.is_open()).count();
    let exceptions = match open {
        _ if status.is_auth_enabled != Some(true) => String::new(),
        0 => String::new(),
        1 => " except in 1 keyspace".to_owned(),
        _ => format!(" except in {open} keyspaces"),
    };
    let expiry = match status.assessment.measurements.certificate_days {
        None => String::new(),
        Some(..0) => ", a certificate has expired".to_owned(),
        Some(days) => format!(", certificates valid for {days}d"),
    };
    format!("TLS {tls}, authentication {auth}{exceptions}{expiry}")
}

fn backup(status: &Status) -> String {
    let report = match status.backup() {
        Backup::Unknown => return "not reported".to_owned(),
        Backup::Off => return "off".to_owned(),
        Backup::NoUploader => {
            return "configured, but no member that responds is uploading the default keyspace".to_owned();
        }
        Backup::Active(report) => report,
    };
    let state = if report.error.is_empty() { progress(report.lag_millis) } else { "failing".to_owned() };
    if report.last_base == 0 {
        return if report.error.is_empty() { "starting".to_owned() } else { state };
    }
    let now = status.observation.time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    format!("{state}, last base snapshot {} ago", age(now.saturating_sub(report.last_base.unsigned_abs())))
}

fn progress(lag_millis: u64) -> String {
    if lag_millis == 0 { "up to date".to_owned() } else { format!("{} behind", age(lag_millis.div_ceil(1000))) }
}

pub(crate) fn age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7200 => format!("{}m", seconds / 60),
        7200..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

fn members(status: &Status) -> Vec<String> {
    let members = &status.observation.members;
    let Some(committed) = members.iter().map(|member| member.committed_index).max() else { return Vec::new() };
    // Log indexes of different timelines cannot be compared, and the assessment leaves such differences out.
    let is_measured = |lag: &u64| status.assessment.measurements.lag_entries.is_some_and(|largest| *lag <= largest);
    let rows = members
        .iter()
        .map(|member| member_row(member, Some(committed.saturating_sub(member.applied_index)).filter(is_measured)));
    table(["MEMBER", "STATE", "ROLE", "ZONE", "LAG", "DISK", "CLIENT URL"], rows, REPORT_WIDTH)
}

fn member_row(member: &MemberObservation, lag: Option<u64>) -> [String; 7] {
    let state = match &member.liveness {
        Liveness::Up if member.is_cut_off => "cut off",
        Liveness::Up => "up",
        Liveness::Down(reason) if MemberError::parse(reason) == MemberError::Starting => "starting",
        Liveness::Down(_) => "down",
        _ => "unknown",
    };
    let is_up = member.liveness == Liveness::Up;
    let role = match (member.is_leader && is_up, member.is_learner) {
        (true, _) => "leader",
        (false, true) => "learner",
        (false, false) => "voter",
    };
    let report = if let Report::Received(report) = &member.report { Some(report) } else { None };
    let zone = report.map(|report| report.zone.clone()).filter(|zone| !zone.is_empty());
    let lag = lag.filter(|_| is_up).map(|lag| lag.to_string());
    let disks = report.into_iter().flat_map(|report| &report.disks);
    let used = disks.filter_map(|disk| {
        let total = disk.used_bytes.saturating_add(disk.free_bytes);
        disk.used_bytes.saturating_mul(100).saturating_add(total / 2).checked_div(total)
    });
    let disk = used.max().map(|percent| format!("{percent}%"));
    let url = member.client_urls.first().cloned();
    [Some(member.label()), Some(state.to_owned()), Some(role.to_owned()), zone, lag, disk, url]
        .map(|cell| cell.unwrap_or_else(|| UNKNOWN.to_owned()))
}

fn keyspaces(status: &Status) -> Vec<String> {
    if status.keyspaces.is_empty() {
        return Vec::new();
    }
    let mut keyspaces: Vec<&KeyspaceStatus> = status.keyspaces.iter().collect();
    // Those with problems come first, so that the limit does not hide them.
    keyspaces.sort_by_key(|keyspace| (!keyspace.is_unavailable(), keyspace.state() == KeyspaceState::Healthy));
    let rows = keyspaces.iter().copied().take(KEYSPACES_MAX).map(keyspace_row);
    let mut lines =
        table(["KEYSPACE", "STATE", "REPLICAS", "KEYS", "SIZE", "ON DISK", "QUOTA", "BACKUP"], rows, REPORT_WIDTH);
    if keyspaces.len() > KEYSPACES_MAX {
        lines.push(format!("and {} more; see `quorate keyspace list`", keyspaces.len() - KEYSPACES_MAX));
    }
    lines
}

fn keyspace_row(keyspace: &KeyspaceStatus) -> [String; 8] {
    let running = keyspace.replicas.iter().filter(|replica| replica.is_running()).count();
    let quota = keyspace.settings.as_ref().map(|settings| settings.quota_bytes()).filter(|bytes| *bytes > 0);
    let backup = match keyspace.backups.iter().map(|report| report.lag_millis).max() {
        Some(_) if keyspace.backups.iter().any(|report| !report.error.is_empty()) => "failing".to_owned(),
        Some(lag_millis) => progress(lag_millis),
        None if keyspace.leader().is_some() => "off".to_owned(),
        // Only a leader reports on the backup.
        None => UNKNOWN.to_owned(),
    };
    [
        keyspace.name.clone(),
        keyspace.state.clone(),
        format!("{running}/{}", keyspace.replicas.len()),
        if_reported(keyspace, keyspace.keys),
        if_reported(keyspace, human_bytes(keyspace.size_bytes)),
        if keyspace.disk_bytes > 0 { human_bytes(keyspace.disk_bytes) } else { UNKNOWN.to_owned() },
        quota.map_or_else(|| UNKNOWN.to_owned(), human_bytes),
        backup,
    ]
}

fn problems(status: &Status) -> Vec<String> {
    let mut lines = Vec::new();
    if status.assessment.severity == Severity::Ok {
        lines.push("No problems found.".to_owned());
    }
    for finding in &status.assessment.findings {
        let label =
            if finding.severity == Severity::Ok { "Note:".to_owned() } else { format!("{}:", finding.severity) };
        lines.extend(field(&label, &format!("{}. {}.", finding.headline(), finding.remedy)));
    }
    lines
}

#[cfg(test)]
mod tests {
    use quorate_client::health::Observation;

    use super::*;
    use crate::output::columns::width;

    #[test]
    fn a_keyspace_whose_replicas_are_all_down_does_not_look_empty() {
        let mut keyspace = KeyspaceStatus::default();
        assert_eq!(keyspace_row(&keyspace)[3..5], ["-", "-"]);
        keyspace.revision = 1;
        assert_eq!(keyspace_row(&keyspace)[3..5], ["0", "0 B"]);
    }

    #[test]
    fn no_name_can_widen_or_add_a_line() {
        for name in ["x".repeat(300), "库".repeat(300), "a\nb\x1b[2J\t".repeat(40)] {
            let mut member = MemberObservation::default();
            member.name.clone_from(&name);
            member.client_urls = vec![name.clone()];
            member.liveness = Liveness::Down(name.clone());
            let mut keyspace = KeyspaceStatus::default();
            keyspace.name.clone_from(&name);
            keyspace.state = "healthy".into();
            keyspace.keys = u64::MAX;
            keyspace.revision = 1;
            let mut keyspaces = vec![keyspace; 25];
            keyspaces[24].state = "unavailable".into();
            let mut observation = Observation::unavailable(&name);
            observation.members = vec![member];
            observation.keyspaces = Ok(keyspaces);
            let mut status = Status::new(observation);
            status.context = Some(name);

            let text = render(&status);
            assert!(text.lines().all(|line| width(line) <= REPORT_WIDTH && !line.contains(char::is_control)), "{text}");
            let mut listed = text.lines().skip_while(|line| !line.starts_with("KEYSPACE"));
            assert!(listed.nth(1).unwrap().contains("  unavailable  "), "{text}");
            assert_eq!(listed.nth(KEYSPACES_MAX - 1), Some("and 5 more; see `quorate keyspace list`"));
        }
    }
}
