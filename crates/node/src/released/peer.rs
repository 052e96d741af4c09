//! [`PeerSupport`]: what a member's version can do. Only this file reads or sets the flags that say so.
//!
//! Ask before an action that an earlier version would misread or undo. A new call needs no flag, because a member that
//! does not know it fails with [`Error::NotCapable`](crate::common::error::Error::NotCapable).

use crate::common::version::API_VERSION;
use quorate_core::ClusterVersion;
use quorate_proto::fleet_v1::MemberReport;
use quorate_proto::peer::MemberStatus;

/// A member states one part of this in its status, and the other in its report. Whatever the message does not state
/// counts as unsupported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerSupport {
    /// From the status. `None` if the version does not report one.
    pub api_version: Option<ClusterVersion>,
    /// From the status. It can apply a write with a request ID.
    pub applies_request_ids: bool,
    /// From the status. It can read compressed data.
    pub reads_compressed_data: bool,
    /// From the report. It keeps these settings of a keyspace in the catalog.
    pub knows_weight_and_leader_zone: bool,
    /// From the report. It keeps a keyspace's client CA in the catalog.
    pub knows_client_ca: bool,
    /// From the report. It keeps deleted keyspaces, and has the setting `protect`.
    pub knows_undelete: bool,
    /// From both. It knows the log entries and catalog fields that 0.5.0 added.
    pub is_newer_than_0_4: bool,
}

impl PeerSupport {
    pub fn from_status(status: &MemberStatus) -> Self {
        let api_version = ClusterVersion { major: status.api_major, minor: status.api_minor };
        Self {
            api_version: (api_version.major > 0).then_some(api_version),
            applies_request_ids: status.supports_request_ids,
            reads_compressed_data: status.compression.is_some(),
            is_newer_than_0_4: status.is_newer_than_0_4,
            ..Self::default()
        }
    }

    pub fn from_report(report: &MemberReport) -> Self {
        Self {
            knows_weight_and_leader_zone: report.knows_weight_and_leader_zone,
            knows_client_ca: report.knows_client_ca,
            knows_undelete: report.knows_undelete,
            is_newer_than_0_4: report.is_newer_than_0_4,
            ..Self::default()
        }
    }

    /// A status with only this version's flags. The caller adds its compression settings, whose presence is a flag too.
    pub fn own_status() -> MemberStatus {
        let ClusterVersion { major: api_major, minor: api_minor } = API_VERSION;
        MemberStatus {
            api_major,
            api_minor,
            supports_request_ids: true,
            is_newer_than_0_4: true,
            ..MemberStatus::default()
        }
    }

    /// A report with only this version's flags.
    pub fn own_report() -> MemberReport {
        MemberReport {
            knows_weight_and_leader_zone: true,
            knows_client_ca: true,
            knows_undelete: true,
            is_newer_than_0_4: true,
            ..MemberReport::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_supports_only_what_it_states() {
        assert_eq!(PeerSupport::from_status(&MemberStatus::default()), PeerSupport::default());
        assert_eq!(PeerSupport::from_report(&MemberReport::default()), PeerSupport::default());

        let status = MemberStatus { compression: Some(Default::default()), ..PeerSupport::own_status() };
        let support = PeerSupport::from_status(&status);
        assert_eq!(support.api_version, Some(API_VERSION));
        assert!(support.applies_request_ids && support.reads_compressed_data && support.is_newer_than_0_4);
        let support = PeerSupport::from_report(&PeerSupport::own_report());
        assert!(support.knows_weight_and_leader_zone && support.knows_client_ca && support.knows_undelete);
        assert!(support.is_newer_than_0_4);
    }
}
