//! Agrees on the cluster version and drives downgrades. The leader queries every member's version and commits the
//! lowest. A feature is proposed only once its version is agreed, so members running different builds stay consistent.

use crate::cluster::membership;
use crate::common::error::Error;
use crate::common::version::API_VERSION;
use crate::keyspace::Group;
use futures::future::join_all;
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_core::{ClusterVersion, ClusterVersions, Command};
use quorate_proto::peer as pb;
use std::sync::Weak;
use std::time::Duration;

/// Timeout for a member's version response.
const TIMEOUT: Duration = Duration::from_secs(1);

/// How often the leader checks until a version is agreed.
const INITIAL_INTERVAL: Duration = Duration::from_millis(200);

/// Keeps the cluster version current. Runs until the group is dropped.
pub(crate) struct VersionMonitor {
    group: Weak<Group>,
    interval: Duration,
}

impl VersionMonitor {
    pub(crate) fn new(group: Weak<Group>, interval: Duration) -> Self {
        Self { group, interval }
    }

    pub(crate) async fn run(self) {
        let mut delay = INITIAL_INTERVAL;
        let Some(mut role) = self.group.upgrade().map(|group| group.watch_role()) else { return };
        loop {
            // A new leader checks at once.
            if let Ok(Err(_stopped)) = tokio::time::timeout(delay, role.changed()).await {
                return;
            }
            let Some(group) = self.group.upgrade() else { return };
            if group.role().is_leader
                && let Err(error) = update_version(&group).await
            {
                tracing::debug!(%error, "cannot update the cluster version yet");
            }
            let agreed = group.state.store.versions().current.is_some();
            delay = if agreed { self.interval } else { INITIAL_INTERVAL };
        }
    }
}

async fn update_version(group: &Group) -> Result<(), Error> {
    let versions = group.state.store.versions();
    if versions == (ClusterVersions { current: Some(API_VERSION), target: None }) {
        // No member can be below the agreed version, and this leader cannot propose more than its own.
        return Ok(());
    }
    let Some(command) = decide(versions, &member_versions(group).await?) else { return Ok(()) };
    tracing::info!(?command, "updating the cluster version");
    group.write(command).await.map(drop)
}

/// Each member's version. `None` for a member that does not respond.
async fn member_versions(group: &Group) -> Result<Vec<Option<ClusterVersion>>, Error> {
    let others = membership::members(group)?.into_iter().filter(|member| member.id != group.state.member);
    let queries = others.map(|member| async move {
        let request = PeerRequest::Status(pb::StatusRequest::default());
        match group.peers().call(member.id, group.state.keyspace_id.into(), request, TIMEOUT).await {
            Ok(PeerResponse::Status(status)) => {
                Some(ClusterVersion { major: status.api_major, minor: status.api_minor })
                    .filter(|version| version.major > 0)
            }
            Ok(_) | Err(_) => None,
        }
    });
    Ok(join_all(queries).await.into_iter().chain([Some(API_VERSION)]).collect())
}

/// What the leader proposes when the members have these versions.
fn decide(versions: ClusterVersions, members: &[Option<ClusterVersion>]) -> Option<Command> {
    if let Some(target) = versions.target {
        return if members.iter().all(|version| *version == Some(target)) {
            Some(Command::DowngradeCancel)
        } else {
            (versions.current != Some(target)).then_some(Command::ClusterVersionSet(target))
        };
    }
    let known: Option<Vec<ClusterVersion>> = members.iter().copied().collect();
    let common = known?.into_iter().min()?;
    versions.current.is_none_or(|current| current < common).then_some(Command::ClusterVersionSet(common))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(minor: u32) -> ClusterVersion {
        ClusterVersion { major: 3, minor }
    }

    #[test]
    fn the_version_rises_to_what_all_members_have() {
        let none = ClusterVersions::default();
        let six = ClusterVersions { current: Some(version(6)), target: None };
        let set = |minor| Some(Command::ClusterVersionSet(version(minor)));
        assert_eq!(decide(none, &[Some(version(6)), None]), None, "one version is unknown");
        assert_eq!(decide(none, &[Some(version(6)), Some(version(7))]), set(6));
        assert_eq!(decide(six, &[Some(version(6)), Some(version(7))]), None);
        assert_eq!(decide(six, &[Some(version(7)), Some(version(7))]), set(7));
        assert_eq!(decide(six, &[Some(version(5)), Some(version(6))]), None, "only a downgrade lowers the version");
    }

    #[test]
    fn a_downgrade_lowers_the_version_and_ends_when_all_members_have_it() {
        let begun = ClusterVersions { current: Some(version(6)), target: Some(version(5)) };
        let lowered = ClusterVersions { current: Some(version(5)), ..begun };
        let set = Some(Command::ClusterVersionSet(version(5)));
        assert_eq!(decide(begun, &[Some(version(6)), None]), set);
        assert_eq!(decide(lowered, &[Some(version(6)), Some(version(5))]), None);
        assert_eq!(decide(lowered, &[Some(version(5)), None]), None);
        assert_eq!(decide(lowered, &[Some(version(5)), Some(version(5))]), Some(Command::DowngradeCancel));
    }
}
