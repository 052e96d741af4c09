//! Findings about one member: whether it responds and keeps up, and what it reports of its fsyncs and certificates.

use std::time::{Duration, UNIX_EPOCH};

use quorate_proto::quorate_v1::{CertificateExpiry, PeerUrlMismatch};
use quorate_proto::state::MemberError;

use super::evaluate::Evaluator;
use super::{Cause, Finding, Liveness, MemberObservation, Report, Severity};

const SNAPSHOT_REMEDY: &str = "Wait until it has caught up. Restarting it or the leader begins the transfer again";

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
        let members = &self.observation.members;
        if !members.is_empty() && members.iter().all(|member| member.liveness == Liveness::Unknown) {
            let message = "no member was checked, because the endpoint does not list the real ones".to_owned();
            let remedy = "A gRPC proxy lists itself. Give the members' own addresses in --endpoints";
            self.add(Severity::Warning, Cause::NoReport, message, remedy);
        }
    }

    fn member(&mut self, member: &MemberObservation) {
        match &member.liveness {
            Liveness::Unknown => {}
            Liveness::Down(_) if self.is_replaced(member) => {
                let problem = format!("has rejoined with a new ID, and its old ID {:x} is still listed", member.id);
                let remedy = "Leave it running. The old ID goes once no keyspace needs it, so run `quorate recover` \
                              if any is unavailable";
                self.flag(Severity::Warning, Cause::MemberRejoined, member.label(), problem, remedy);
            }
            Liveness::Down(reason) if MemberError::parse(reason) == MemberError::Starting => {
                let remedy = "Wait, and stop no other member meanwhile. If this lasts, its log says what it waits for";
                self.flag(
                    Severity::Warning,
                    Cause::MemberStarting,
                    member.label(),
                    format!("is starting: {reason}"),
                    remedy,
                );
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
                self.flag(Severity::Warning, Cause::MemberDown, member.label(), format!("is down: {reason}"), remedy);
            }
            Liveness::Up => {
                self.errors(member);
                self.lag(member);
                self.address(member);
            }
        }
    }

    /// Only a note, because a flag that is out of date is harmless. Open connections hide a wrong stored URL, though.
    fn address(&mut self, member: &MemberObservation) {
        let is_reported = member.is_cut_off || self.observation.quorum_error.is_some();
        let Some(moved) = describe_move(member).filter(|_| !is_reported) else { return };
        let remedy = "After their next restart, members dial the stored URLs. If those are wrong, run `quorate member \
                      update ID --peer-urls URLS`. Otherwise correct --initial-advertise-peer-urls";
        let message = format!("member {} {moved}", member.label());
        self.add(Severity::Ok, Cause::AddressMismatch, message, remedy).member = Some(member.label());
    }

    fn errors(&mut self, member: &MemberObservation) {
        let has = |kind: MemberError<'_>| member.errors.iter().any(|error| MemberError::parse(error) == kind);
        // Without a quorum every member reports the same error. A split brain has its own finding.
        let is_explained =
            has(MemberError::SplitBrain) || self.observation.quorum_error.is_some() && !has(MemberError::Unfit);
        if member.errors.is_empty() || is_explained {
            return;
        }
        if let Some(moved) = describe_move(member).filter(|_| member.is_cut_off) {
            let remedy = "Members dial only the stored URLs. Run `quorate member update ID --peer-urls URLS`";
            return self.flag(Severity::Warning, Cause::MemberMoved, member.label(), moved, remedy);
        }
        let (cause, remedy) = if has(MemberError::ReceivingSnapshot) {
            (Cause::MemberCatchingUp, SNAPSHOT_REMEDY)
        } else if has(MemberError::ShuttingDown) {
            (Cause::MemberStopping, "Stop no other member until it is back or has been removed")
        } else if has(MemberError::Unfit) {
            (
                Cause::MemberUnfit,
                "Repair its disk or its network. The other members serve and lead in its place until then",
            )
        } else if matches!(&member.errors[..], [only] if MemberError::parse(only) == MemberError::NoLeader) {
            let remedy =
                "Check the firewalls and routes between its peer port and the other members', in both directions";
            let problem = "is cut off: it has no leader, although the other members have one".to_owned();
            return self.flag(Severity::Warning, Cause::MemberCutOff, member.label(), problem, remedy);
        } else {
            (Cause::MemberError, "Check its log and its connection to the leader")
        };
        // Reads may still succeed, so the check of the quorum does not notice this.
        let stops_writes = member.is_leader && has(MemberError::NotCommitting);
        let (severity, cause) =
            if stops_writes { (Severity::Critical, Cause::LeaderStuck) } else { (Severity::Warning, cause) };
        self.flag(severity, cause, member.label(), format!("reports: {}", member.errors.join(", ")), remedy);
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
            return self.flag(Severity::Warning, Cause::OtherHistory, member.label(), problem, remedy);
        }
        let comparable = members.iter().filter(|other| !have_different_histories(member, other));
        let committed = comparable.map(|other| other.committed_index).max().unwrap_or(0);
        let lag = committed.saturating_sub(member.applied_index);
        if lag > LAG_MAX {
            let problem = "does not have the recovered data yet".to_owned();
            let remedy =
                "Wait until it has copied the data. If this lasts, check its log and its connection to the leader";
            return self.flag(Severity::Warning, Cause::OtherHistory, member.label(), problem, remedy);
        }
        self.measurements.lag_entries = self.measurements.lag_entries.max(Some(lag));
        let severity = self.thresholds.lag_entries.severity(|limit| lag > *limit);
        let explains_lag = |finding: &&mut Finding| {
            matches!(finding.cause, Cause::MemberUnfit | Cause::MemberCatchingUp)
                && finding.member == Some(member.label())
        };
        if let Some(finding) = self.findings.iter_mut().find(explains_lag).filter(|_| severity > Severity::Ok) {
            finding.severity = finding.severity.max(severity);
            finding.message += &format!(", and is {lag} entries behind");
            return;
        }
        let remedy = "If the lag does not shrink, check its disk, its CPU and its connection to the leader";
        self.flag(severity, Cause::Lag, member.label(), format!("is {lag} entries behind"), remedy);
    }

    fn report(&mut self, member: &MemberObservation) {
        match &member.report {
            Report::NotRequested => {}
            Report::Unsupported => {
                let message =
                    format!("member {} does not report its disk, fsync latency or certificates", member.label());
                let remedy = "It runs etcd or an older Quorate. Upgrade it, or monitor its /metrics";
                self.add(Severity::Ok, Cause::NoReport, message, remedy).member = Some(member.label());
            }
            Report::Failed(error) => {
                let problem = format!("did not report its disk, fsync latency or certificates: {error}");
                let remedy = "Check its log, and whether its disk is hung";
                self.flag(Severity::Warning, Cause::NoReport, member.label(), problem, remedy);
            }
            Report::Received(report) => {
                self.fsync(member, Duration::from_micros(report.fsync_latency_micros));
                if report.is_receiving_default_keyspace {
                    let problem = "is catching up from a snapshot of the default keyspace".to_owned();
                    self.flag(Severity::Warning, Cause::MemberCatchingUp, member.label(), problem, SNAPSHOT_REMEDY);
                }
                for problem in &report.tls_problems {
                    let remedy = "Correct the files now. Open connections still work, but a restart or a network fault ends them";
                    self.flag(
                        Severity::Warning,
                        Cause::TlsFiles,
                        member.label(),
                        format!("has a TLS problem: {problem}"),
                        remedy,
                    );
                }
                if report.accepts_clients_as_peers {
                    let problem = "accepts a client's certificate as a peer's if a server could use it too".to_owned();
                    let remedy = "Restart it with --peer-cert-allowed-cn, or give the peers a CA of their own";
                    self.flag(Severity::Warning, Cause::ClientsAsPeers, member.label(), problem, remedy);
                }
                for certificate in &report.certificates {
                    self.certificate(member, certificate);
                }
            }
        }
    }

    fn fsync(&mut self, member: &MemberObservation, latency: Duration) {
        self.measurements.fsync = self.measurements.fsync.max(Some(latency));
        let severity = self.thresholds.fsync.severity(|limit| latency > *limit);
        let problem = format!("has an fsync latency of {latency:.1?}");
        let remedy = "Stop other I/O on its disk, or move --wal-dir to a faster disk";
        self.flag(severity, Cause::SlowFsync, member.label(), problem, remedy);
    }

    /// Measures the time that a certificate has left, and returns its severity, its cause and a phrase for it.
    pub(super) fn expiry(&mut self, not_after: i64) -> (Severity, Cause, String) {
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
        (severity, if days < 0 { Cause::CertificateExpired } else { Cause::CertificateExpiring }, when)
    }

    fn certificate(&mut self, member: &MemberObservation, certificate: &CertificateExpiry) {
        let (severity, cause, when) = self.expiry(certificate.not_after);
        let (kind, remedy) = if certificate.is_ca {
            (
                "CA certificate",
                "Run `quorate cert renew ca` or reissue it, and replace the CA file on members and clients",
            )
        } else {
            ("certificate", "Run `quorate cert renew` or reissue it, and replace the file. No restart is needed")
        };
        let problem = format!("has a {} {kind} that {when}", certificate.side.replace('_', " "));
        self.flag(severity, cause, member.label(), problem, remedy);
    }
}

/// False if either is not known.
fn have_different_histories(a: &MemberObservation, b: &MemberObservation) -> bool {
    let (Report::Received(a), Report::Received(b)) = (&a.report, &b.report) else { return false };
    a.history_id != 0 && b.history_id != 0 && a.history_id != b.history_id
}

/// What follows the name of a member whose flags give other peer URLs than the stored ones.
pub(super) fn describe_move(member: &MemberObservation) -> Option<String> {
    let PeerUrlMismatch { stored, advertised, .. } = member.received()?.peer_url_mismatch.as_ref()?;
    Some(format!("is stored as {} but runs at {}", stored.join(","), advertised.join(",")))
}
