//! The kinds of findings, the order in which they are looked for, and the rules for the cluster as a whole.
//!
//! A kind groups several [causes](super::Cause), and has a row in HEALTH-CHECKS.md.

use std::fmt;

use quorate_proto::state::is_from_member;

use super::evaluate::Evaluator;
use super::members::describe_move;
use super::{Cause, Liveness, MemberObservation, Report, Severity};

macro_rules! checks {
    ($($(#[$doc:meta])* $variant:ident = $name:literal,)*) => {
        /// What a finding is about. Among findings of equal severity, earlier variants are listed first.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Check {
            $($(#[$doc])* $variant,)*
        }

        const NAMES: &[&str] = &[$($name,)*];
    };
}

checks! {
    /// The cluster cannot serve linearizable reads.
    Quorum = "quorum",
    /// An alarm is active.
    Alarm = "alarm",
    /// A member is down or reports an error.
    Member = "member",
    /// An endpoint does not respond.
    Endpoint = "endpoint",
    /// A member's applied index is behind the commit index.
    Lag = "lag",
    /// A file system is filling up.
    Disk = "disk",
    /// The database is near its quota.
    Quota = "quota",
    /// Fsyncs are slow.
    Fsync = "fsync",
    /// A certificate is near or past its expiry.
    Certificate = "certificate",
    /// The continuous backup is failing, behind, or has a recent gap.
    Backup = "backup",
    /// A member's report is missing.
    Report = "report",
    /// A keyspace is unavailable or degraded.
    Keyspace = "keyspace",
    /// A keyspace has rival timelines. This explains other findings, so it is listed before them.
    SplitBrain = "split_brain",
    /// The trash is not empty.
    Trash = "trash",
    /// A member has TLS files that its peers will reject, that it cannot load, or that let clients in as peers.
    Tls = "tls",
    /// Only some members encrypt their data.
    Encryption = "encryption",
    /// A member receives more writes than it can finish, and rejects some.
    Overload = "overload",
    /// Authentication is on in only some keyspaces.
    Auth = "auth",
    /// A member is close to its memory limit, and delays or rejects large requests.
    Memory = "memory",
    /// Another limit is reached, or nearly so.
    Limit = "limit",
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(NAMES[*self as usize])
    }
}

impl Evaluator<'_> {
    /// A rule leaves out what an earlier one has explained.
    pub(super) fn run_checks(&mut self) {
        self.quorum();
        self.alarms();
        self.endpoints();
        self.members();
        self.limits();
        self.encryption();
        self.backup();
        self.keyspaces();
        self.mixed_auth();
        self.trash();
        self.split_brains();
    }

    fn quorum(&mut self) {
        let voters = self.observation.members.iter().filter(|member| !member.is_learner);
        let up = voters.clone().filter(|member| member.liveness == Liveness::Up && !member.is_cut_off).count();
        let total = voters.clone().count();
        self.measurements.voters_up = up;
        self.measurements.voters = total;
        let Some(error) = &self.observation.quorum_error else { return };
        if self.observation.members.is_empty() {
            let remedy =
                "Check that a majority of the members is running, and that --endpoints and the TLS options are right";
            self.add(Severity::Critical, Cause::NoEndpoint, format!("no endpoint is available: {error}"), remedy);
            return;
        }
        let count = format!("no quorum: {up} of {total} voters up, {} needed", total / 2 + 1);
        let moved: Vec<_> =
            voters.filter_map(|member| Some(format!("{} {}", member.label(), describe_move(member)?))).collect();
        let (cause, message, remedy) = if !moved.is_empty() {
            (
                Cause::MembersMoved,
                format!("{count}, and the stored peer URLs differ from the flags: {}", moved.join(", ")),
                "Members dial only the stored URLs. Make a majority reachable there, and then move one member at a \
                 time with `quorate member update`. If the old addresses are gone for good, run `quorate recover`",
            )
        } else if up > total / 2 {
            (
                Cause::NoQuorum,
                format!("no quorum although {up} of {total} voters are up: {error}"),
                "Check the peer network and the members' logs for failed elections or a stalled disk",
            )
        } else {
            (
                Cause::NoQuorum,
                count,
                "Start the stopped members or repair the network. \
                 If a majority is permanently lost, run `quorate recover`",
            )
        };
        self.add(Severity::Critical, cause, message, remedy);
    }

    fn encryption(&mut self) {
        // A version that does not report its encryption does not set `is_default_keyspace` either.
        let is_encrypted = |member: &MemberObservation| match &member.report {
            Report::Received(report) if report.is_default_keyspace => Some(report.is_encrypted),
            Report::Received(_) | Report::NotRequested | Report::Unsupported | Report::Failed(_) => None,
        };
        let members = &self.observation.members;
        let Some(encrypted) = members.iter().find(|member| is_encrypted(member) == Some(true)) else { return };
        for member in members.iter().filter(|member| is_encrypted(member) == Some(false)) {
            let problem = format!("does not encrypt its data, although {} does", encrypted.label());
            let remedy = "Restart it with the same --encryption-key-file as the others";
            self.flag(Severity::Warning, Cause::MixedEncryption, member.label(), problem, remedy);
        }
    }

    fn endpoints(&mut self) {
        for url in &self.observation.foreign_endpoints {
            let message = format!("endpoint {url} belongs to another cluster");
            let remedy = "Keep clients away from it, because it has other data. Check the address, and that \
                          member's data directory and cluster token";
            // Clients would spread their writes over both. The one that was not checked may also be the intended one.
            self.add(Severity::Critical, Cause::ForeignEndpoint, message, remedy);
        }
        for (url, error) in &self.observation.failed_endpoints {
            if is_from_member(error) {
                let message = format!("endpoint {url} serves no data: {error}");
                let remedy = "Wait if it is starting or catching up. Otherwise its log says what it waits for";
                self.add(Severity::Warning, Cause::UnreadyEndpoint, message, remedy);
            } else {
                let message = format!("endpoint {url} does not respond: {error}");
                let remedy = "`quorate events` shows whether the member is starting or at its limit on connections. \
                              Otherwise check the address, its client listener and its certificate";
                self.add(Severity::Warning, Cause::SilentEndpoint, message, remedy);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_check_has_a_runbook() {
        let page = include_str!("../../../../docs/operations/HEALTH-CHECKS.md");
        let (_, findings) = page.split_once("## Findings").unwrap();
        let listed: String = findings.lines().filter_map(|row| row.split('|').nth(1)).collect();
        for name in super::NAMES {
            assert!(listed.contains(&format!("`{name}`")), "{name}");
        }
    }
}
