//! Lets a member without a leader find out whether it has been removed. A member that was removed while offline, and
//! knows none of the current members, is never contacted and would wait forever. So it contacts its peers itself.
//!
//! This module only chooses the addresses; the peer links handle the response. A "removed" response is as reliable here
//! as on any other link: it comes from the applied log and is permanent.

use crate::cluster::membership;
use crate::common::settings::Settings;
use crate::keyspace::Group;
use crate::peer::Peers;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often a member without a leader probes. Matches the interval of link probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Probes peers while there is no leader. Runs until the group is dropped.
pub(crate) struct RemovalProbe {
    group: Weak<Group>,
    peers: Arc<Peers>,
    config: Arc<Settings>,
}

impl RemovalProbe {
    pub(crate) fn new(group: &Arc<Group>, peers: Arc<Peers>, config: Arc<Settings>) -> Self {
        Self { group: Arc::downgrade(group), peers, config }
    }

    pub(crate) async fn run(self) {
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let Some(group) = self.group.upgrade() else { return };
            if group.has_leader() {
                continue;
            }
            let urls = self.urls(&group);
            drop(group);
            let mut probes: FuturesUnordered<_> = urls.iter().map(|url| self.peers.introduce(url)).collect();
            while probes.next().await.is_some() {}
        }
    }

    /// Current and former peer URLs: those in the local membership and those in `--initial-cluster`.
    fn urls(&self, group: &Group) -> BTreeSet<String> {
        let me = group.state.member;
        let members = membership::members(group).unwrap_or_default();
        let members = members.into_iter().filter(|member| member.id != me).flat_map(|member| member.peer_urls);
        let started_with = self.config.initial_cluster.iter().filter(|(name, _)| *name != self.config.name);
        let mine = &self.config.initial_advertise_peer_urls;
        members.chain(started_with.map(|(_, url)| url.clone())).filter(|url| !mine.contains(url)).collect()
    }
}
