//! Findings about one member: whether it responds and keeps up, and what it reports of its disks and certificates.

use std::time::{Duration, UNIX_EPOCH};

use quorate_proto::quorate_v1::{CertificateExpiry, MemberReportResponse};
use quorate_proto::state::{NOT_COMMITTING, RECEIVING_SNAPSHOT, SHUTTING_DOWN, UNFIT};

use super::evaluate::Evaluator;
use super::recovery::is_split_brain;
use super::{Check, Finding, Liveness, MemberObservation, Report, Severity};

const SECONDS_PER_DAY: i64 = 86_400;

/// A recovery skips at least 2^40 log indexes, so a difference beyond this is not a number of entries. This shows a
/// recovery where a member's history is not known.
const LAG_MAX: u64 = 1 << 39;

impl Evaluator<'_> {
    pub(super) fn members(&mut self) {
        for member in &self.observation.members {
            self.member(member);
            self.report(member);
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
                } else if member.is_learner {
                    // A recovery makes the lost voters learners, and `member replace` would add learners for them.
                    "Start it or repair its network. If its data is lost, run `quorate member remove`, and then `quorate \
                     member add` for its successor, with --learner only if that is not to vote; with autopilot (--join), \
                     start it with an empty data directory instead"
                } else {
                    "Start it or repair its network. If its data is lost, run `quorate member replace`; with autopilot \
                     (--join), start it with an empty data directory instead"
                };
                self.flag(Severity::Warning, Check::Member, member.label(), format!("is down: {reason}"), remedy);
            }
            Liveness::Up => {
                let is_unfit = member.errors.iter().any(|error| error.starts_with(UNFIT));
                // Without a quorum every member reports the same error. A split brain has its own finding.
                if !member.errors.is_empty()
                    && !member.errors.iter().any(|error| is_split_brain(error))
                    && (self.observation.quorum_error.is_none() || is_unfit)
                {
                    let problem = format!("reports: {}", member.errors.join(", "));
                    let remedy = if member.errors.iter().any(|error| error == RECEIVING_SNAPSHOT) {
                        "Wait until it has caught up. Restarting it or the leader begins the transfer again"
                    } else if member.errors.iter().any(|error| error == SHUTTING_DOWN) {
                        "Stop no other member until it is back or has been removed"
                    } else if is_unfit {
                        "Repair its disk or its network. The other members serve and lead in its place until then"
                    } else {
                        "Check its log and its connection to the leader"
                    };
                    // Reads may still succeed, so the check of the quorum does not notice this.
                    let stops_writes = member.errors.iter().any(|error| error.ends_with(NOT_COMMITTING));
                    let severity =
                        if stops_writes && member.is_leader { Severity::Critical } else { Severity::Warning };
                    self.flag(severity, Check::Member, member.label(), problem, remedy);
                }
                self.lag(member);
            }
        }
    }

    /// Whether a member that is up has this one's name and address. The usual advice would wipe that successor.
    fn is_replaced(&self, old: &MemberObservation) -> bool {
        let mut running = self.observation.members.iter().filter(|member| member.liveness == Liveness::Up);
        // Both are empty until a member has published them.
        !old.name.is_empty() && running.any(|new| new.name == old.name && new.client_urls == old.client_urls)
    }

    fn lag(&mut self, member: &MemberObservation) {
        let members = &self.observation.members;
        if members.iter().any(|leader| leader.is_leader && have_different_histories(member, leader)) {
            let problem = "has another history than the leader".to_owned();
            let remedy = "Repair its connection to the leader, and keep its data directory. After a recovery, it first \
                          has to copy the data";
            return self.flag(Severity::Warning, Check::Lag, member.label(), problem, remedy);
        }
        let comparable = members.iter().filter(|other| !have_different_histories(member, other));
        let committed = comparable.map(|other| other.committed_index).max().unwrap_or(0);
        let lag = committed.saturating_sub(member.applied_index);
        if lag > LAG_MAX {
            let problem = "does not have the recovered data yet".to_owned();
            let remedy =
                "Wait until it has copied the data. If this lasts, check its log and its connection to the leader";
            return self.flag(Severity::Warning, Check::Lag, member.label(), problem, remedy);
        }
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
                if report.is_overloaded {
                    let problem = "was overloaded and rejected writes within the last minute".to_owned();
                    let remedy = "Find the source of the load with `quorate top`, or give the members more CPU";
                    self.flag(Severity::Warning, Check::Overload, member.label(), problem, remedy);
                }
                if report.is_short_of_memory {
                    let problem = "is short of memory, and delays or rejects large requests".to_owned();
                    let remedy = "Compact, delete keys that are no longer needed, or give the member more memory";
                    self.flag(Severity::Warning, Check::Memory, member.label(), problem, remedy);
                }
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
                if report.accepts_clients_as_peers {
                    let problem = "accepts a client's certificate as a peer's if a server could use it too".to_owned();
                    let remedy = "Restart it with --peer-cert-allowed-cn, or give the peers a CA of their own";
                    self.flag(Severity::Warning, Check::Tls, member.label(), problem, remedy);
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
            let severity = self.measure_quota(used);
            let problem = format!("has used {used}% of its quota");
            let remedy = "Raise the keyspace's --quota or --quota-backend-bytes, or enlarge the disk if neither is set. \
                          Or delete keys and run `quorate compaction` in it, which discards the history";
            self.flag(severity, Check::Quota, member.label(), problem, remedy);
        }
    }

    /// Records the usage of a quota, and returns its severity.
    pub(super) fn measure_quota(&mut self, percent: f64) -> Severity {
        self.measurements.quota_percent = Some(percent.max(self.measurements.quota_percent.unwrap_or(0.0)));
        self.thresholds.disk_percent.severity(|limit| percent > *limit)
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

/// False if either is not known.
fn have_different_histories(a: &MemberObservation, b: &MemberObservation) -> bool {
    let (Report::Received(a), Report::Received(b)) = (&a.report, &b.report) else { return false };
    a.history_id != 0 && b.history_id != 0 && a.history_id != b.history_id
}

/// Rounded to a tenth, so that the value shown is the value compared.
fn percent(used: u64, total: u64) -> Option<f64> {
    (total > 0).then(|| (used as f64 / total as f64 * 1000.0).round() / 10.0)
}
