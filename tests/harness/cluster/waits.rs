//! Asks the members about their state, and waits for the one that a test needs.

use std::time::Duration;

use anyhow::{Context, Result};
use quorate_proto::etcdserverpb::{DowngradeRequest, MemberListRequest};
use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually};

use super::Cluster;
use crate::client::Client;
use crate::{http, replicas};

/// A member that is starting or has no leader can hold a request, so a probe gives up early and is repeated.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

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
        for member in self.running() {
            self.wait_for_page(member, "/health", |body| body.contains("\"true\"")).await;
        }
    }

    async fn wait_for_page(&self, member: usize, path: &str, holds: impl Fn(&str) -> bool) {
        eventually(&format!("m{member} to pass {path}"), async || {
            self.assert_not_exited(member);
            let response = http::request(&self.member(member).client.address, &format!("GET {path}")).await;
            accept_if(response, |response| response.as_ref().is_ok_and(|response| holds(&response.body))).map(drop)
        })
        .await;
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
        eventually(&format!("a leader among {:?}", self.running()), async || self.leader().await).await
    }

    /// Waits for a leader other than `old`, and returns its index.
    ///
    /// # Panics
    /// On timeout.
    pub async fn wait_new_leader(&self, old: usize) -> usize {
        eventually(&format!("a successor of m{old}"), async || self.leader().await.filter(|new| *new != old)).await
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
        let client = Client::new(&self.endpoint(member), PROBE_TIMEOUT);
        eventually(&format!("m{member} to serve"), async || {
            self.assert_not_exited(member);
            client.get("probe", false).await
        })
        .await;
    }

    /// Waits until a member passes `/readyz`, which includes having rejoined its named keyspaces.
    ///
    /// # Panics
    /// On timeout, or as soon as the member has exited.
    pub async fn wait_member_ready(&self, member: usize) {
        self.wait_for_page(member, "/readyz", |body| body == "ok\n").await;
    }

    /// Waits until every running member has flushed its engine twice more, and so has had the chance to purge its log.
    ///
    /// # Panics
    /// On timeout.
    pub async fn wait_for_flushes(&self) {
        let flushes = |member| {
            let page = self.member(member).metrics().expect("metrics");
            let count =
                page.lines().find_map(|line| line.strip_prefix("etcd_disk_backend_commit_duration_seconds_count "));
            count.expect("the count of flushes").to_owned()
        };
        let running = self.running();
        for _ in 0..2 {
            let before: Vec<_> = running.iter().map(|&member| (member, flushes(member))).collect();
            eventually("a write", async || self.client(running[0]).put("flush", "1").await).await;
            for (member, count) in before {
                eventually(&format!("m{member} to flush"), async || flushes(member) != count).await;
            }
        }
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
        let client = |member| (member, Client::new(&endpoint(member), WAIT_TIMEOUT));
        let clients: Vec<_> = self.running().into_iter().map(client).collect();
        // Members apply a compaction at different times, so retry.
        let revision = eventually("equal replicas", async || replicas::compare(&clients).await).await;
        println!("replicas are equal at revision {revision}");
    }
}
