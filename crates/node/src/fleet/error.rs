//! Errors of the calls that select and manage keyspaces.

use crate::common::error::Error;
use quorate_core::{MemberId, Rejection};
use quorate_proto::fleet_v1::{self as pb, RejectionKind};

/// Why a keyspace could not be selected or managed. Except after [`KeyspaceError::Node`] and
/// [`KeyspaceError::RestoreStalled`], nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyspaceError {
    /// No keyspace has this name.
    #[error("quorate: keyspace {0:?} does not exist")]
    NotFound(String),
    /// The name is taken.
    #[error("quorate: keyspace {0:?} already exists")]
    Exists(String),
    /// The name or a setting is invalid.
    #[error("quorate: {0}")]
    Invalid(String),
    /// The cluster's members cannot hold the replicas.
    #[error("quorate: {0}")]
    Placement(String),
    /// This member has no replica of the keyspace that serves requests.
    #[error("quorate: keyspace {name:?} is not served by this member")]
    #[non_exhaustive]
    NotServedHere {
        /// The keyspace.
        name: String,
        /// The other members that have a replica. Empty while the keyspace is being created.
        members: Vec<MemberId>,
    },
    /// A restore could not transfer or store its backup.
    #[error("quorate: {0}")]
    Upload(String),
    /// A restored keyspace exists, but a quorum of its replicas cannot get the data. It serves once they have it.
    #[error("quorate: the restore of keyspace {name:?} has stalled{}", list(.problems))]
    #[non_exhaustive]
    RestoreStalled {
        /// The keyspace.
        name: String,
        /// As in its status.
        problems: Vec<String>,
    },
    /// A general failure, such as a missing permission or leader.
    #[error(transparent)]
    Node(#[from] Error),
}

fn list(problems: &[String]) -> String {
    if problems.is_empty() { String::new() } else { format!(": {}", problems.join("; ")) }
}

impl From<Rejection> for KeyspaceError {
    fn from(rejection: Rejection) -> Self {
        Self::Node(rejection.into())
    }
}

impl KeyspaceError {
    /// The form in which the leader returns this error to another member.
    pub(crate) fn into_rejection(self) -> Result<pb::Rejection, Error> {
        let mut stall = None;
        let (kind, text) = match self {
            Self::NotFound(name) | Self::NotServedHere { name, .. } => (RejectionKind::NotFound, name),
            Self::Exists(name) => (RejectionKind::Exists, name),
            Self::Invalid(text) => (RejectionKind::Invalid, text),
            Self::Placement(text) => (RejectionKind::Placement, text),
            Self::Upload(text) => (RejectionKind::Upload, text),
            Self::RestoreStalled { name, problems } => {
                let text = format!("the restore of keyspace {name:?} has stalled{}", list(&problems));
                stall = Some(pb::Stall { keyspace: name, problems });
                (RejectionKind::Upload, text)
            }
            Self::Node(error) => return Err(error),
        };
        Ok(pb::Rejection { kind: kind.into(), text, stall })
    }

    pub(crate) fn from_rejection(rejection: pb::Rejection) -> Self {
        if let Some(pb::Stall { keyspace, problems }) = rejection.stall {
            return Self::RestoreStalled { name: keyspace, problems };
        }
        match rejection.kind() {
            RejectionKind::NotFound => Self::NotFound(rejection.text),
            RejectionKind::Exists => Self::Exists(rejection.text),
            RejectionKind::Invalid => Self::Invalid(rejection.text),
            RejectionKind::Placement => Self::Placement(rejection.text),
            RejectionKind::Upload => Self::Upload(rejection.text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_problems_of_a_stalled_restore_reach_another_member() {
        let stalled = KeyspaceError::RestoreStalled { name: "a".into(), problems: vec!["n2: disk failure".into()] };
        assert_eq!(stalled.clone().into_rejection().map(KeyspaceError::from_rejection), Ok(stalled));
    }
}
