//! Findings about the continuous backup.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use quorate_proto::quorate_v1::{BackupReport, KeyspaceStatus};

use super::evaluate::Evaluator;
use super::{Cause, MemberObservation, Report, Severity};

/// How long a gap stays a finding.
const RECENT_GAP: Duration = Duration::from_hours(1);

const STORE_REMEDY: &str = "Check the object store, the member's credentials for it, and its log";
const QUORUM_REMEDY: &str = "The backup needs a quorum, so bring that back first";
const HISTORY_REMEDY: &str = "New writes are still archived. Run `quorate backup verify URL` to check every object";
const GAP_REMEDY: &str = "Check with `quorate backup list` that a new window has begun. The member's log gives the \
    cause, such as deleted objects. After an outage, raise --backup-buffer-bytes";
const EARLIER_REMEDY: &str = "If the members have lost their volumes, mount those again or run `quorate recover --from \
    URL`, which also finishes an interrupted restore. If the new cluster is intended, run `quorate backup retire URL \
    --timeline ID`";
const RIVAL_REMEDY: &str = "Stop any copy, and compare the timelines with `quorate backup list`. Restore what you need \
    from the other one, then run `quorate backup retire URL --timeline ID`";

fn backup_of(member: &MemberObservation) -> Option<&BackupReport> {
    member.received()?.backup.as_ref()
}

/// Whether the keyspace is limited to some zones, and is therefore not in the cluster's backup.
fn is_limited(keyspace: &KeyspaceStatus) -> bool {
    keyspace.settings.as_ref().is_some_and(|it| it.zones.is_some())
}

impl Evaluator<'_> {
    pub(super) fn backup(&mut self) {
        let members = &self.observation.members;
        let reports: Vec<_> = members.iter().filter_map(|member| Some((member, backup_of(member)?))).collect();
        for (member, report) in &reports {
            self.member_backup(member, report);
            self.rival_timelines(report);
        }
        self.earlier_cluster(&reports);
        self.keyspace_backups(!reports.is_empty());
        if !reports.is_empty() {
            self.backup_keys(&reports);
        }
        let Some(leader) = members.iter().find(|member| member.is_leader && backup_of(member).is_none()) else {
            return;
        };
        match leader.report {
            _ if reports.is_empty() => {}
            Report::Received(_) | Report::Unsupported => {
                let problem = "is the leader but has no --backup-url, so nothing is archived".to_owned();
                let remedy = "Give every member the same --backup-url";
                self.flag(Severity::Warning, Cause::BackupMissing, leader.label(), problem, remedy);
            }
            Report::NotRequested | Report::Failed(_) => {
                let message = "the backup was not checked, because only the leader reports on it".to_owned();
                self.add(
                    Severity::Ok,
                    Cause::BackupUnchecked,
                    message,
                    "Run `quorate check health --cluster` while the leader is up",
                );
            }
        }
    }

    fn member_backup(&mut self, member: &MemberObservation, report: &BackupReport) {
        let mut problems = Vec::new();
        let remedy = if self.observation.quorum_error.is_some() { QUORUM_REMEDY } else { STORE_REMEDY };
        if report.is_active {
            let lag = Duration::from_millis(report.lag_millis);
            self.measurements.backup_lag = self.measurements.backup_lag.max(Some(lag));
            let severity = self.thresholds.backup_lag.severity(|limit| lag > *limit);
            problems.push((
                severity,
                Cause::BackupLag,
                format!("has not uploaded the writes of the last {}s to the backup", lag.as_secs()),
                remedy,
            ));
        }
        if report.is_error_in_history {
            let problem = format!("found damage in the older part of the backup: {}", report.error);
            problems.push((Severity::Warning, Cause::BackupDamaged, problem, HISTORY_REMEDY));
        } else if !report.error.is_empty() {
            problems.push((
                Severity::Warning,
                Cause::BackupFailing,
                format!("cannot write the backup: {}", report.error),
                remedy,
            ));
        }
        if self.has_recent_gap(report) {
            problems.push((
                Severity::Warning,
                Cause::BackupGap,
                "recorded a gap in the backup within the last hour".into(),
                GAP_REMEDY,
            ));
        }
        for (severity, cause, problem, remedy) in problems {
            self.flag(severity, cause, member.label(), problem, remedy);
        }
    }

    fn rival_timelines(&mut self, report: &BackupReport) {
        if !report.rival_timelines.is_empty() {
            let message = format!(
                "a recovery left writes out (or a whole keyspace), or machines were copied or reverted, and the backup \
                 holds another history of this cluster in timeline {}",
                report.rival_timelines.join(", ")
            );
            self.add(Severity::Warning, Cause::BackupTimelines, message, RIVAL_REMEDY);
        }
    }

    /// Only the leader names the timelines, but every member knows whether it refuses clients.
    fn earlier_cluster(&mut self, reports: &[(&MemberObservation, &BackupReport)]) {
        let mut message = "this cluster is new, and its backup URL holds an earlier cluster".to_owned();
        let timelines = reports.iter().map(|(_, report)| &report.earlier_timelines).find(|ids| !ids.is_empty());
        message.extend(timelines.map(|ids| format!(" in timeline {}", ids.join(", "))));
        if reports.iter().any(|(_, report)| report.refuses_clients) {
            self.add(Severity::Critical, Cause::DataMissing, message, EARLIER_REMEDY);
        } else if timelines.is_some() {
            self.add(Severity::Warning, Cause::BackupTimelines, message, EARLIER_REMEDY);
        }
    }

    /// Each member uploads with its own key, so that the backup continues during a rotation.
    fn backup_keys(&mut self, reports: &[(&MemberObservation, &BackupReport)]) {
        let mut first_users = BTreeMap::new();
        for (member, report) in reports {
            first_users.entry(report.key_id.as_str()).or_insert_with(|| format!("member {}", member.label()));
        }
        for keyspace in self.observation.keyspaces.iter().flatten().filter(|keyspace| !is_limited(keyspace)) {
            for report in &keyspace.backups {
                first_users
                    .entry(&report.key_id)
                    .or_insert_with(|| format!("the leader of keyspace {}", keyspace.name));
            }
        }
        first_users.remove("");
        if first_users.len() > 1 {
            let keys: Vec<_> = first_users.iter().map(|(key, user)| format!("{key} on {user}")).collect();
            let message = format!("members encrypt the backup with different keys: {}", keys.join(", "));
            let remedy = "Give every member the same key, or finish the rotation. Keep all of these keys for restores";
            self.add(Severity::Warning, Cause::BackupKeys, message, remedy);
        }
    }

    fn has_recent_gap(&self, report: &BackupReport) -> bool {
        let now = self.observation.time.duration_since(UNIX_EPOCH).unwrap_or_default();
        now.saturating_sub(Duration::from_secs(report.last_gap.unsigned_abs())) < RECENT_GAP
    }

    /// An operator who backs the cluster up expects all of it to come back. One outage of the store affects every
    /// keyspace, so there is one finding for each kind of problem.
    fn keyspace_backups(&mut self, has_member_backup: bool) {
        let Ok(keyspaces) = &self.observation.keyspaces else { return };
        let (default, named): (Vec<_>, Vec<_>) = keyspaces.iter().partition(|it| it.name == "default");
        let has_cluster_backup = has_member_backup || default.iter().any(|default| !default.backups.is_empty());
        // Only a leader reports on the backup, and the keyspace check covers those that have none.
        let has_leader = |it: &&KeyspaceStatus| it.leader().is_some();
        let led: Vec<_> = named.into_iter().filter(has_leader).collect();
        let (limited, others): (Vec<_>, Vec<_>) =
            led.iter().copied().filter(|it| has_cluster_backup && it.backups.is_empty()).partition(|it| is_limited(it));
        let problem = "no backup, because the cluster's leaves out keyspaces that are limited to some zones";
        let remedy = "Run `quorate keyspace update NAME --backup-url URL` with a store in those zones";
        self.flag_keyspaces(Severity::Warning, Cause::BackupMissing, &limited, problem, remedy);
        let problem = "no backup, because the leader has no --backup-url or runs an earlier version";
        self.flag_keyspaces(
            Severity::Warning,
            Cause::BackupMissing,
            &others,
            problem,
            "Give every member the same --backup-url and version",
        );

        let with = |has_problem: &dyn Fn(&BackupReport) -> bool| -> Vec<_> {
            led.iter().copied().filter(|it| it.backups.iter().any(has_problem)).collect()
        };
        let reports = || led.iter().flat_map(|it| &it.backups);
        let severity_of =
            |lag_millis| self.thresholds.backup_lag.severity(|it| Duration::from_millis(lag_millis) > *it);
        let lag_millis = reports().map(|report| report.lag_millis).max().unwrap_or(0);
        let lag_severity = severity_of(lag_millis);
        let lagging = with(&|report| severity_of(report.lag_millis) > Severity::Ok);
        let failing = with(&|report| !report.error.is_empty());
        let with_gap = with(&|report| self.has_recent_gap(report));
        let problem = format!("a backup that lacks the writes of the last {}s", lag_millis / 1000);
        self.flag_keyspaces(lag_severity, Cause::BackupLag, &lagging, &problem, STORE_REMEDY);
        let error = reports().map(|report| report.error.as_str()).find(|error| !error.is_empty()).unwrap_or_default();
        self.flag_keyspaces(
            Severity::Warning,
            Cause::BackupFailing,
            &failing,
            &format!("a failing backup: {error}"),
            STORE_REMEDY,
        );
        self.flag_keyspaces(
            Severity::Warning,
            Cause::BackupGap,
            &with_gap,
            "a backup with a gap within the last hour",
            GAP_REMEDY,
        );
    }
}
