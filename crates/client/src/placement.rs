//! Finds the members that hold the replicas of the selected keyspace, so that calls need no forwarding.
//!
//! An advertised URL may be unreachable, or lead to another cluster. Calls use it only after a background task has
//! connected to it and checked its cluster ID, so they never wait for it.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use parking_lot::RwLock;
use quorate_endpoint::Endpoint;
use quorate_proto::etcdserverpb::{Member, MemberListRequest, MemberListResponse};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::endpoints::{Backend, Endpoints};
use crate::transport::{Effect, Method, Transport};
use crate::{Error, zone};

const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(1);
const REFRESH_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// A successful call marks its endpoint as healthy, so a member without a leader must reject this one.
const LOOKUP: Method = Method { path: "/etcdserverpb.Cluster/MemberList", effect: Effect::Read, needs_leader: true };
const REQUEST: MemberListRequest = MemberListRequest { linearizable: false };

/// The configured endpoints together with the known replicas.
#[derive(Debug)]
pub(crate) struct Placement {
    endpoints: RwLock<Arc<Endpoints>>,
    outdated: Notify,
}

impl Placement {
    pub(crate) fn new(configured: Arc<Endpoints>) -> Self {
        Self { endpoints: RwLock::new(configured), outdated: Notify::new() }
    }

    /// Returns the endpoints for one call. Requests a refresh if a replica has failed, because it may have moved.
    pub(crate) fn endpoints(&self) -> Arc<Endpoints> {
        let endpoints = self.endpoints.read().clone();
        if !endpoints.replicas().iter().all(|replica| replica.is_healthy()) {
            self.outdated.notify_one();
        }
        endpoints
    }
}

/// Keeps a [`Placement`] up to date until it is dropped.
pub(crate) struct PlacementLookup {
    /// Uses only the configured endpoints.
    pub(crate) transport: Transport,
    pub(crate) placement: Arc<Placement>,
}

impl PlacementLookup {
    pub(crate) async fn run(self) {
        let mut interval = REFRESH_INTERVAL_MIN;
        loop {
            interval = match self.refresh().await {
                Ok(true) => REFRESH_INTERVAL_MAX,
                Ok(false) => REFRESH_INTERVAL_MAX.min(interval * 2),
                Err(error) => {
                    tracing::debug!(%error, "placement lookup failed");
                    REFRESH_INTERVAL_MAX.min(interval * 2)
                }
            };
            sleep(REFRESH_INTERVAL_MIN).await;
            if timeout(interval - REFRESH_INTERVAL_MIN, self.placement.outdated.notified()).await.is_ok() {
                interval = REFRESH_INTERVAL_MIN;
            }
        }
    }

    /// Returns whether every replica is reachable.
    async fn refresh(&self) -> Result<bool, Error> {
        let configured = &self.transport.endpoints;
        let current = self.placement.endpoints.read().clone();
        let transport = self.transport.with_endpoints(current.clone());
        let list: MemberListResponse = transport.unary(LOOKUP, REQUEST, transport.options.timeout).await?;
        let cluster_id = list.header.unwrap_or_default().cluster_id;
        let needs_tls = configured.iter().any(|backend| backend.endpoint.is_tls());
        let voters = list.members.iter().filter(|member| !member.is_learner);
        let found = join_all(voters.map(|member| self.reach(member, needs_tls, cluster_id, &current))).await;
        let is_complete = found.iter().all(Option::is_some);
        *self.placement.endpoints.write() = Arc::new(configured.with_replicas(found.into_iter().flatten()));
        // Discard the refresh requests of calls that saw the old replicas.
        self.placement.outdated.notified().now_or_never();
        Ok(is_complete)
    }

    /// Returns a connected backend for the first of the member's URLs that works.
    async fn reach(
        &self,
        member: &Member,
        needs_tls: bool,
        cluster_id: u64,
        current: &Endpoints,
    ) -> Option<Arc<Backend>> {
        let endpoints = advertised(member, needs_tls);
        let is_working = |replica: &&Arc<Backend>| endpoints.contains(&replica.endpoint) && replica.is_healthy();
        if let Some(replica) = current.replicas().iter().find(is_working) {
            return Some(replica.clone());
        }
        for endpoint in endpoints {
            match self.connect(&endpoint, cluster_id).await {
                Ok(Some(backend)) => return Some(backend),
                Ok(None) => tracing::debug!(%endpoint, "advertised URL belongs to another cluster"),
                Err(error) => tracing::debug!(%endpoint, %error, "advertised URL is unusable"),
            }
        }
        None
    }

    /// `None` if the server belongs to another cluster.
    async fn connect(&self, endpoint: &Endpoint, cluster_id: u64) -> Result<Option<Arc<Backend>>, Error> {
        let backend = self.transport.backend(&endpoint.to_string())?;
        if let Err(status) = backend.open().ready().await {
            return Err(Error::unavailable(&status));
        }
        let pinned = self.transport.pinned(backend.clone())?;
        let options = &self.transport.options;
        let list: MemberListResponse = pinned.unary_without_login(LOOKUP, REQUEST, options.connect_timeout).await?;
        if list.header.unwrap_or_default().cluster_id != cluster_id {
            return Ok(None);
        }
        if let Some(zone) = &options.zone {
            backend.set_local(zone::is_local(&pinned, zone).await?);
        }
        Ok(Some(backend))
    }
}

/// The member's client URLs, without those that would downgrade a TLS client to plaintext.
fn advertised(member: &Member, needs_tls: bool) -> Vec<Endpoint> {
    let endpoints = member.client_urls.iter().filter_map(|url| Endpoint::parse_client(url, needs_tls).ok());
    endpoints.filter(|endpoint| endpoint.is_tls() || !needs_tls).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tls_client_ignores_plaintext_urls() {
        let client_urls = ["http://a:1", "", "https://a:2"].map(String::from).to_vec();
        let member = Member { client_urls, ..Member::default() };
        let urls = |needs_tls| advertised(&member, needs_tls).iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(urls(false), ["http://a:1", "https://a:2"]);
        assert_eq!(urls(true), ["https://a:2"]);
    }
}
