//! Growing a database from one instance to three, and replacing a lost disk, without the server or the CLI.

use std::time::Duration;

use super::*;
use futures::future::join_all;
use quorate_node::{Autopilot, NodeBuilder, NodeOptions};
use quorate_testkit::wait::eventually;

/// Three instances. The first has a database from `Node::open`, with one key.
struct Service {
    dir: TempDir,
    members: [(&'static str, String); 3],
}

impl Service {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::open(dir.path().join("a")).await.unwrap();
        node.keyspace().put("k", "from the start").await.unwrap();
        node.shutdown().await;
        Self { dir, members: ["a", "b", "c"].map(|name| (name, free_url())) }
    }

    fn builder(&self, index: usize) -> NodeBuilder {
        let (name, url) = &self.members[index];
        Node::builder(self.dir.path().join(name)).name(*name).peer_url(url)
    }

    fn with_list(&self, index: usize) -> NodeBuilder {
        self.builder(index).initial_cluster(self.members.clone())
    }

    async fn open_with_autopilot(&self, index: usize) -> Node {
        let mut options = NodeOptions::default();
        options.autopilot = Some(Autopilot::new(self.members.iter().map(|(_, url)| url)));
        self.builder(index).options(options).open().await.unwrap()
    }
}

async fn assert_one_database(nodes: &[Node]) {
    for node in nodes {
        eventually("exactly these three to vote", async || {
            let members = node.members(false).await.unwrap().body;
            let is_running = |id| nodes.iter().any(|node| node.member_id() == id);
            members.len() == 3 && members.iter().all(|member| !member.is_learner && is_running(member.id))
        })
        .await;
        assert_eq!(node.keyspace().get("k").await.unwrap().unwrap().value, "from the start");
    }
}

#[tokio::test]
async fn members_can_be_added_by_hand() {
    let service = Service::new().await;
    let mut nodes = vec![service.with_list(0).open().await.unwrap()];
    for index in 1..3 {
        nodes[0].member_add(vec![service.members[index].1.clone()], false).await.unwrap();
        nodes.push(service.with_list(index).join_existing().open().await.unwrap());
    }
    assert_one_database(&nodes).await;
    join_all(nodes.iter().map(Node::shutdown)).await;
}

#[tokio::test]
async fn a_lone_member_does_not_open_beside_the_cluster_that_its_list_has_formed() {
    let service = Service::new().await;
    let (b, c) = tokio::try_join!(service.with_list(1).open(), service.with_list(2).open()).unwrap();
    b.keyspace().put("k", "other").await.unwrap();
    let error = service.with_list(0).open().await.err().unwrap().to_string();
    assert!(error.contains("have formed a second one"), "{error}");
    tokio::join!(b.shutdown(), c.shutdown());
    let node = service.builder(0).open().await.unwrap();
    assert_eq!(node.keyspace().get("k").await.unwrap().unwrap().value, "from the start");
    node.shutdown().await;
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn autopilot_grows_a_database_and_replaces_a_lost_disk() {
        let service = Service::new().await;
        let mut nodes = join_all((0..3).map(async |index| {
            // The empty instances come first, and must not form a cluster of their own.
            tokio::time::sleep(Duration::from_secs(if index == 0 { 3 } else { 0 })).await;
            service.open_with_autopilot(index).await
        }))
        .await;
        assert_one_database(&nodes).await;

        nodes.remove(0).shutdown().await;
        std::fs::remove_dir_all(service.dir.path().join("a")).unwrap();
        nodes.push(service.open_with_autopilot(0).await);
        assert_one_database(&nodes).await;
        join_all(nodes.iter().map(Node::shutdown)).await;
    }
}
