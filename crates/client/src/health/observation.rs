//! Facts about a cluster at one moment, before any threshold is applied.

use std::time::SystemTime;

use quorate_proto::quorate_v1::{KeyspaceStatus, LimitUsage, MemberReportResponse};

use crate::Error;

/// The data collected by a health check.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Observation {
    /// When the observation was made. Remaining certificate lifetimes are relative to this time.
    pub time: SystemTime,
    /// Why no linearizable read succeeded. `None` means that the cluster has a quorum.
    pub quorum_error: Option<String>,
    /// All members, sorted by name. Empty if no endpoint responded.
    pub members: Vec<MemberObservation>,
    /// Endpoints that did not respond or do not serve, each with the reason. Omits those of members that are [`Liveness::Down`].
    pub failed_endpoints: Vec<(String, String)>,
    /// Endpoints that answered for another cluster than most did. The rest of the observation ignores them.
    pub foreign_endpoints: Vec<String>,
    /// Active alarms: the member's id, and `NOSPACE` or `CORRUPT`.
    pub alarms: Vec<(u64, String)>,
    /// The keyspaces, or why they could not be listed. Empty if the client has selected a named one. A user
    /// without the root role gets redacted statuses.
    pub keyspaces: Result<Vec<KeyspaceStatus>, Error>,
}

impl Observation {
    /// An observation, made now, in which no endpoint could serve the check.
    pub fn unavailable(reason: impl Into<String>) -> Self {
        Self {
            time: SystemTime::now(),
            quorum_error: Some(reason.into()),
            members: Vec::new(),
            failed_endpoints: Vec::new(),
            foreign_endpoints: Vec::new(),
            alarms: Vec::new(),
            keyspaces: Ok(Vec::new()),
        }
    }
}

/// The data collected about one member.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct MemberObservation {
    /// The member's id.
    pub id: u64,
    /// Empty until the member has started.
    pub name: String,
    /// The URLs that it advertises to clients.
    pub client_urls: Vec<String>,
    /// Whether it is a learner.
    pub is_learner: bool,
    /// Whether it is the leader.
    pub is_leader: bool,
    /// Whether it responds.
    pub liveness: Liveness,
    /// Whether it answers clients, but not a leader that has a quorum. It then does not count among the voters that are up.
    pub is_cut_off: bool,
    /// The last log index that it knows to be committed.
    pub committed_index: u64,
    /// The last log index that it has applied.
    pub applied_index: u64,
    /// Problems that it reports, other than alarms.
    pub errors: Vec<String>,
    /// Its disks and certificates.
    pub report: Report,
}

impl MemberObservation {
    /// The name, or the id in hexadecimal if the member has never started.
    pub fn label(&self) -> String {
        if self.name.is_empty() { format!("{:x}", self.id) } else { self.name.clone() }
    }

    /// Its use of each limit. Empty without a report, and from version 0.4.0.
    pub fn limits(&self) -> &[LimitUsage] {
        self.received().map_or(&[], |report| &report.limits)
    }

    pub(super) fn received(&self) -> Option<&MemberReportResponse> {
        if let Report::Received(report) = &self.report { Some(report) } else { None }
    }
}

/// Whether a member responds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Liveness {
    /// It responded to the client or to a peer.
    Up,
    /// It did not, for this reason.
    Down(String),
    /// It was not contacted. This happens with etcd, whose members do not report on their peers.
    #[default]
    Unknown,
}

/// The result of requesting a member's report.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
#[allow(clippy::large_enum_variant, reason = "there is one per member, and boxing would break callers")]
pub enum Report {
    /// The member was not contacted directly.
    #[default]
    NotRequested,
    /// The member runs etcd or an older Quorate.
    Unsupported,
    /// The request failed, for this reason.
    Failed(String),
    /// The member's response.
    Received(MemberReportResponse),
}
