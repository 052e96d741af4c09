//! Asks the members about their state, and waits for the one that a test needs.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quorate_proto::etcdserverpb::{DowngradeRequest, MemberListRequest};

use super::Cluster;
use crate::client::Client;
use crate::poll::eventually;
use crate::{http, replicas};

/// How long to wait for a member to start or catch up, or for an election. This depends on the machine's load.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

impl Cluster {
    /// A new cluster commits its version shortly after it starts to serve. That entry would otherwise change hashes,
    /// log indexes and sync counts in the middle of a test.
    pub(super) async fn wait_cluster_version(&self, leader: usize) {
        if self.is_quorate() {
            let client = self.client(leader);
            // Validation changes nothing, and waits for the version before it rejects this target.
            let request = DowngradeRequest { version: "0.0".into(), ..DowngradeRequest::default() };
            let _ = client.with_deadline(client.maintenance().downgrade(request)).await;
        }
    }

    /// Waits until every member reports healthy on `/health`, which needs no credentials.
    pub(super) async fn wait_healthy(&self) {
        let deadline = Instant::now() + READY_TIMEOUT;
        for member in self.running() {
            let address = &self.member(member).client.address;
            while !http::request(address, "GET /health").await.is_ok_and(|response| response.body.contains("\"true\""))
            {
                self.assert_not_exited(member);
                assert!(Instant::now() < deadline, "m{member} is not healthy after {READY_TIMEOUT:?}");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }

    /// Returns the running member that reports itself as leader, if any.
    pub async fn leader(&self) -> Option<usize> {
        let mut leader = None;
        for member in self.running() {
            let client = Client::new(&self.endpoint(member), Duration::from_secs(1));
            let Ok(status) = client.status().await else { continue };
            let Some(header) = status.header else { continue };
            if status.leader != 0 && status.leader == header.member_id {
                // If two members claim leadership, the higher term wins.
                leader = leader.max(Some((header.raft_term, member)));
            }
        }
        leader.map(|(_, member)| member)
    }

    /// Waits for a leader and returns its index.
    ///
    /// # Panics
    /// On timeout.
    pub async fn wait_leader(&self) -> usize {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            if let Some(leader) = self.leader().await {
                return leader;
            }
            assert!(Instant::now() < deadline, "no leader among {:?} after {READY_TIMEOUT:?}", self.running());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Waits until every running member serves a linearizable read.
    ///
    /// # Panics
    /// On timeout.
    pub async fn wait_serving(&self) {
        for member in self.running() {
            self.wait_member_serving(member).await;
        }
    }

    /// Waits until one member serves a linearizable read.
    ///
    /// # Panics
    /// On timeout, or as soon as the member has exited.
    pub async fn wait_member_serving(&self, member: usize) {
        let deadline = Instant::now() + READY_TIMEOUT;
        let client = Client::new(&self.endpoint(member), Duration::from_secs(2));
        loop {
            match client.get("probe", false).await {
                Ok(_) => return,
                Err(status) => assert!(Instant::now() < deadline, "m{member} after {READY_TIMEOUT:?}: {status}"),
            }
            self.assert_not_exited(member);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Waits until a member passes `/readyz`, which includes having rejoined its named keyspaces.
    ///
    /// # Panics
    /// On timeout, or as soon as the member has exited.
    pub async fn wait_member_ready(&self, member: usize) {
        let is_ready = async || {
            self.assert_not_exited(member);
            let response = http::request(&self.member(member).client.address, "GET /readyz").await;
            response.is_ok_and(|response| response.body == "ok\n")
        };
        eventually(&format!("m{member} is ready"), READY_TIMEOUT, is_ready).await;
    }

    fn assert_not_exited(&self, member: usize) {
        assert_eq!(self.process(member).exit_status(), None, "m{member} exited");
    }

    /// Looks up a member's ID by its peer URL.
    ///
    /// # Errors
    /// When the request to `via` fails or the member is not listed.
    pub async fn member_id(&self, via: usize, member: usize) -> Result<u64> {
        let client = self.client(via);
        let list = client.with_deadline(client.cluster().member_list(MemberListRequest { linearizable: true })).await?;
        let url = self.peer_url(member);
        let found = list.members.iter().find(|found| found.peer_urls.contains(&url));
        found.map(|found| found.id).with_context(|| format!("{url} is not in {:?}", list.members))
    }

    /// Asserts that all running members have the same hash at the same revision.
    ///
    /// # Panics
    /// When the hashes still differ or cannot be fetched at the timeout.
    pub async fn assert_replicas_equal(&self) {
        self.assert_hashes_equal(|member| self.endpoint(member)).await;
    }

    /// Like [`assert_replicas_equal`](Self::assert_replicas_equal), for a keyspace that every running member holds.
    ///
    /// # Panics
    /// As that, or unless the keyspace is in [`super::ClusterSpec::keyspace_listeners`].
    pub async fn assert_keyspace_replicas_equal(&self, keyspace: &str) {
        self.assert_hashes_equal(|member| self.keyspace_endpoint(member, keyspace)).await;
    }

    async fn assert_hashes_equal(&self, endpoint: impl Fn(usize) -> String) {
        let client = |member| Client::new(&endpoint(member), Duration::from_secs(5));
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            // Members apply a compaction at different times, so retry.
            let clients: Vec<_> = self.running().into_iter().map(|member| (member, client(member))).collect();
            match replicas::compare(&clients).await {
                Ok(revision) => return println!("replicas are equal at revision {revision}"),
                Err(error) => assert!(Instant::now() < deadline, "{error:#}"),
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}
