//! Turns an [`Observation`] into findings. Does no I/O and reads no clock.

use super::recovery::is_split_brain;
use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use quorate_proto::quorate_v1::{CertificateExpiry, MemberReportResponse};
use quorate_proto::state::Alarm;

use super::{Liveness, MemberObservation, Observation, Report};

const SECONDS_PER_DAY: i64 = 86_400;

/// How urgent a finding is, least urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Severity {
    /// Nothing needs attention.
    Ok,
    /// The cluster serves requests but needs attention.
    Warning,
    /// The cluster fails requests, or soon will.
    Critical,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ok => "OK",
            Self::Warning => "WARNING",
            Self::Critical => "CRITICAL",
        })
    }
}

/// What a finding is about. Among findings of equal severity, earlier variants are listed first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Check {
    /// The cluster cannot serve linearizable reads.
    Quorum,
    /// An alarm is active.
    Alarm,
    /// A member is down or reports an error.
    Member,
    /// An endpoint does not respond.
    Endpoint,
    /// A member's applied index is behind the commit index.
    Lag,
    /// A file system is filling up.
    Disk,
    /// The database is near its quota.
    Quota,
    /// Fsyncs are slow.
    Fsync,
    /// A certificate is near or past its expiry.
    Certificate,
    /// The continuous backup is failing, behind, or has a recent gap.
    Backup,
    /// A member's report is missing.
    Report,
    /// A keyspace is unavailable or degraded.
    Keyspace,
    /// A keyspace has rival timelines. This explains other findings, so it is listed before them.
    SplitBrain,
    /// The trash is not empty.
    Trash,
    /// A member has TLS files that its peers will reject, or that it cannot load.
    Tls,
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::SplitBrain {
            return f.write_str("split_brain");
        }
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// The two thresholds of one measurement. A value that equals a threshold is still acceptable.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct Levels<T> {
    /// Beyond this, the finding is a warning.
    pub warning: T,
    /// Beyond this, the finding is critical.
    pub critical: T,
}

impl<T> Levels<T> {
    /// Creates the pair.
    pub const fn new(warning: T, critical: T) -> Self {
        Self { warning, critical }
    }

    pub(super) fn severity(&self, is_beyond: impl Fn(&T) -> bool) -> Severity {
        match (is_beyond(&self.critical), is_beyond(&self.warning)) {
            (true, _) => Severity::Critical,
            (false, true) => Severity::Warning,
            (false, false) => Severity::Ok,
        }
    }
}

/// When a measurement becomes a finding.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Thresholds {
    /// The maximum number of committed entries that a member has not applied.
    pub lag_entries: Levels<u64>,
    /// The maximum usage of a file system or of the quota, in percent.
    pub disk_percent: Levels<f64>,
    /// The maximum recent fsync latency.
    pub fsync: Levels<Duration>,
    /// The minimum number of days until a certificate expires. An expired certificate is always critical.
    pub certificate_days: Levels<u32>,
    /// The maximum age of a write that the continuous backup has not archived.
    pub backup_lag: Levels<Duration>,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self {
            lag_entries: Levels::new(1000, 10_000),
            disk_percent: Levels::new(80.0, 90.0),
            // The limits of etcd's alert rules.
            fsync: Levels::new(Duration::from_millis(500), Duration::from_secs(1)),
            certificate_days: Levels::new(30, 7),
            backup_lag: Levels::new(Duration::from_mins(1), Duration::from_mins(15)),
        }
    }
}

/// One problem. Its texts include names and errors from the cluster, unescaped.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// [`Severity::Ok`] marks a note about something that could not be checked.
    pub severity: Severity,
    /// What it is about.
    pub check: Check,
    /// The member that it concerns, as in [`MemberObservation::label`].
    pub member: Option<String>,
    /// What is wrong.
    pub message: String,
    /// What to do about it.
    pub remedy: &'static str,
}

/// The worst value among the members for each measurement. `None` if no member provided it.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Measurements {
    /// Voting members.
    pub voters: usize,
    /// Voting members that responded.
    pub voters_up: usize,
    /// Active alarms, including those in named keyspaces.
    pub alarms: usize,
    /// Committed entries that a member has not applied.
    pub lag_entries: Option<u64>,
    /// File system usage in percent, rounded to a tenth.
    pub disk_percent: Option<f64>,
    /// Quota usage in percent, rounded to a tenth.
    pub quota_percent: Option<f64>,
    /// Recent fsync latency. Zero if there was no recent fsync.
    pub fsync: Option<Duration>,
    /// Whole days until a certificate expires. Negative once it has expired.
    pub certificate_days: Option<i64>,
    /// The age of the oldest write that the continuous backup has not archived. Only the leader provides it.
    pub backup_lag: Option<Duration>,
}

/// The result of a health check.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Assessment {
    /// The severity of the worst finding.
    pub severity: Severity,
    /// The worst finding, or the state of the cluster if it is healthy.
    pub summary: String,
    /// Worst first.
    pub findings: Vec<Finding>,
    /// The values that were compared with the thresholds.
    pub measurements: Measurements,
}

/// Compares an observation with thresholds.
pub fn evaluate(observation: &Observation, thresholds: &Thresholds) -> Assessment {
    let mut evaluator =
        Evaluator { observation, thresholds, findings: Vec::new(), measurements: Measurements::default() };
    evaluator.quorum();
    evaluator.alarms();
    evaluator.endpoints();
    for member in &observation.members {
        evaluator.member(member);
        evaluator.report(member);
    }
    evaluator.backup();
    evaluator.keyspaces();
    evaluator.trash();
    evaluator.split_brains();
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

    fn quorum(&mut self) {
        let voters = self.observation.members.iter().filter(|member| !member.is_learner);
        let up = voters.clone().filter(|member| member.liveness == Liveness::Up).count();
        let total = voters.count();
        self.measurements.voters_up = up;
        self.measurements.voters = total;
        let Some(error) = &self.observation.quorum_error else { return };
        let (message, remedy) = if self.observation.members.is_empty() {
            (
                format!("no endpoint is available: {error}"),
                "Check that a majority of the members is running, and that --endpoints and the TLS options are right",
            )
        } else if up > total / 2 {
            (
                format!("no quorum although {up} of {total} voters are up: {error}"),
                "Check the peer network and the members' logs for failed elections or a stalled disk",
            )
        } else {
            (
                format!("no quorum: {up} of {total} voters up, {} needed", total / 2 + 1),
                "Start the stopped members or repair the network. \
                 If a majority is permanently lost, run `quorate recover`",
            )
        };
        self.add(Severity::Critical, Check::Quorum, message, remedy);
    }

    fn alarms(&mut self) {
        let Observation { alarms, members, .. } = self.observation;
        self.measurements.alarms = alarms.len();
        for (id, alarm) in alarms {
            let member = members.iter().find(|member| member.id == *id);
            let label = member.map_or_else(|| format!("{id:x}"), MemberObservation::label);
            let remedy = match Alarm::parse(alarm) {
                Alarm::NoSpace => {
                    "If the disk is full, free or enlarge it, or remove the member. Otherwise delete keys and run \
                     `quorate compaction`, or raise --quota-backend-bytes. In a named keyspace, add --keyspace, or \
                     raise its quota with `quorate keyspace update`"
                }
                Alarm::Corrupt => {
                    "Check the member's log. Unless it rebuilds itself, stop it and run `quorate member replace`; with \
                     autopilot (--join), restart it with an empty data directory instead"
                }
                Alarm::Unknown => "Check the member's log, fix the cause and run `quorate alarm disarm`",
            };
            self.flag(Severity::Critical, Check::Alarm, label, format!("has a {alarm} alarm"), remedy);
        }
    }

    fn endpoints(&mut self) {
        for url in &self.observation.foreign_endpoints {
            let message = format!("endpoint {url} belongs to another cluster");
            let remedy = "Keep clients away from it, because it has other data. Check the address, and that \
                          member's data directory and cluster token";
            // Clients would spread their writes over both. The one that was not checked may also be the intended one.
            self.add(Severity::Critical, Check::Endpoint, message, remedy);
        }
        for (url, error) in &self.observation.failed_endpoints {
            let message = format!("endpoint {url} does not respond: {error}");
            let remedy = "Unless the member is starting or catching up, check the address, its client \
                          listener and its certificate";
            self.add(Severity::Warning, Check::Endpoint, message, remedy);
        }
    }

    fn member(&mut self, member: &MemberObservation) {
        match &member.liveness {
            Liveness::Unknown => {}
            Liveness::Down(_) if self.is_replaced(member) => {
                let problem = format!("has rejoined with a new ID, and its old ID {:x} is still listed", member.id);
                let remedy = "Leave it running. The old ID goes once no keyspace needs it, so run `quorate recover` \
                              if any is unavailable";
                self.flag(Severity::Warning, Check::Member, member.label(), problem, remedy);
            }
            Liveness::Down(reason) => {
                // A member cannot be replaced without a quorum, and one with an old disk waits for that to return.
                let remedy = if self.observation.quorum_error.is_some() {
                    "Start it or repair its network. If it is running, its log says what it waits for"
                } else {
                    "Start it or repair its network. If its data is lost, run `quorate member replace`; with autopilot \
                     (--join), start it with an empty data directory instead"
                };
                self.flag(Severity::Warning, Check::Member, member.label(), format!("is down: {reason}"), remedy);
            }
            Liveness::Up => {
                // Without a quorum every member reports the same error. A split brain has its own finding.
                if !member.errors.is_empty()
                    && !member.errors.iter().any(|error| is_split_brain(error))
                    && self.observation.quorum_error.is_none()
                {
                    let problem = format!("reports: {}", member.errors.join(", "));
                    let remedy = "Check its log and its connection to the leader";
                    self.flag(Severity::Warning, Check::Member, member.label(), problem, remedy);
                }
                self.lag(member);
            }
        }
    }

    /// Whether a member that is up has this one's name and address. The usual advice would wipe that successor.
    fn is_replaced(&self, old: &MemberObservation) -> bool {
        let mut running = self.observation.members.iter().filter(|member| member.liveness == Liveness::Up);
        running.any(|new| new.name == old.name && new.client_urls == old.client_urls)
    }

    fn lag(&mut self, member: &MemberObservation) {
        let committed = self.observation.members.iter().map(|member| member.committed_index).max().unwrap_or(0);
        let lag = committed.saturating_sub(member.applied_index);
        self.measurements.lag_entries = self.measurements.lag_entries.max(Some(lag));
        let severity = self.thresholds.lag_entries.severity(|limit| lag > *limit);
        let remedy = "If the lag does not shrink, check its disk, its CPU and its connection to the leader";
        self.flag(severity, Check::Lag, member.label(), format!("is {lag} entries behind"), remedy);
    }

    fn report(&mut self, member: &MemberObservation) {
        match &member.report {
            Report::NotRequested => {}
            Report::Unsupported => self.findings.push(Finding {
                severity: Severity::Ok,
                check: Check::Report,
                member: Some(member.label()),
                message: format!("member {} does not report its disk, fsync latency or certificates", member.label()),
                remedy: "It runs etcd or an older Quorate. Upgrade it, or monitor its /metrics",
            }),
            Report::Failed(error) => {
                let problem = format!("did not report its disk, fsync latency or certificates: {error}");
                let remedy = "Check its log, and whether its disk is hung";
                self.flag(Severity::Warning, Check::Report, member.label(), problem, remedy);
            }
            Report::Received(report) => {
                self.space(member, report);
                self.fsync(member, Duration::from_micros(report.fsync_latency_micros));
                for problem in &report.tls_problems {
                    let remedy = "Correct the files now. Open connections still work, but a restart or a network fault ends them";
                    self.flag(
                        Severity::Warning,
                        Check::Tls,
                        member.label(),
                        format!("has a TLS problem: {problem}"),
                        remedy,
                    );
                }
                for certificate in &report.certificates {
                    self.certificate(member, certificate);
                }
            }
        }
    }

    fn space(&mut self, member: &MemberObservation, report: &MemberReportResponse) {
        let levels = self.thresholds.disk_percent;
        for disk in &report.disks {
            let Some(used) = percent(disk.used_bytes, disk.used_bytes.saturating_add(disk.free_bytes)) else {
                continue;
            };
            self.measurements.disk_percent = Some(used.max(self.measurements.disk_percent.unwrap_or(0.0)));
            let problem = format!("has used {used}% of its {} disk", disk.directory);
            let remedy =
                "Enlarge the disk, remove other files from it, or run `quorate compaction` and `quorate defrag`";
            self.flag(levels.severity(|limit| used > *limit), Check::Disk, member.label(), problem, remedy);
        }
        if let Some(used) = percent(report.quota_used_bytes, report.quota_bytes) {
            self.measurements.quota_percent = Some(used.max(self.measurements.quota_percent.unwrap_or(0.0)));
            let problem = format!("has used {used}% of its quota");
            let remedy = "Delete keys and run `quorate compaction`, or enlarge the disk, the keyspace's --quota or \
                          --quota-backend-bytes";
            self.flag(levels.severity(|limit| used > *limit), Check::Quota, member.label(), problem, remedy);
        }
    }

    fn fsync(&mut self, member: &MemberObservation, latency: Duration) {
        self.measurements.fsync = self.measurements.fsync.max(Some(latency));
        let severity = self.thresholds.fsync.severity(|limit| latency > *limit);
        let problem = format!("has an fsync latency of {latency:.1?}");
        let remedy = "Stop other I/O on its disk, or move --wal-dir to a faster disk";
        self.flag(severity, Check::Fsync, member.label(), problem, remedy);
    }

    /// Measures the time that a certificate has left, and returns its severity and a phrase for it.
    pub(super) fn expiry(&mut self, not_after: i64) -> (Severity, String) {
        let now = self.observation.time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let days = not_after.saturating_sub_unsigned(now).div_euclid(SECONDS_PER_DAY);
        self.measurements.certificate_days = Some(days.min(self.measurements.certificate_days.unwrap_or(i64::MAX)));
        // No threshold is negative, so an expired certificate is critical.
        let severity = self.thresholds.certificate_days.severity(|limit| days < i64::from(*limit));
        let when = match days {
            ..0 => "has expired".to_owned(),
            0 => "expires within a day".to_owned(),
            1 => "expires in 1 day".to_owned(),
            _ => format!("expires in {days} days"),
        };
        (severity, when)
    }

    fn certificate(&mut self, member: &MemberObservation, certificate: &CertificateExpiry) {
        let (severity, when) = self.expiry(certificate.not_after);
        let (kind, remedy) = if certificate.is_ca {
            (
                "CA certificate",
                "Run `quorate cert renew ca` or reissue it, and replace the CA file on members and clients",
            )
        } else {
            ("certificate", "Run `quorate cert renew` or reissue it, and replace the file. No restart is needed")
        };
        let problem = format!("has a {} {kind} that {when}", certificate.side.replace('_', " "));
        self.flag(severity, Check::Certificate, member.label(), problem, remedy);
    }
}

/// Rounded to a tenth, so that the value shown is the value compared.
fn percent(used: u64, total: u64) -> Option<f64> {
    (total > 0).then(|| (used as f64 / total as f64 * 1000.0).round() / 10.0)
}
