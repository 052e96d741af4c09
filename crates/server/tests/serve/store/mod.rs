//! Runs the same [`cases`] against every implementation of [`Store`].

mod cases;
mod db_cases;
mod everyday_cases;
mod forwarding;
mod manual;
mod request_ids;

use crate::harness;
use futures::future::join_all;
use quorate_client::store::Store;
use quorate_client::{Client, ConnectOptions};
use quorate_node::{Keyspace, KeyspaceSettings, Node};

/// Two embedded members, of which one has the only replica of a keyspace.
struct Pair {
    nodes: Vec<Node>,
    local: Keyspace,
    forwarded: Keyspace,
    _dir: tempfile::TempDir,
}

impl Pair {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let members = ["a", "b"].map(|name| (name, format!("http://{}", quorate_testkit::free_address())));
        let opens = members.iter().map(async |(name, url)| {
            let builder = Node::builder(dir.path().join(name)).name(*name).peer_url(url);
            builder.initial_cluster(members.clone()).open().await.unwrap()
        });
        let nodes = join_all(opens).await;
        let mut settings = KeyspaceSettings::default();
        settings.replicas = Some(1);
        nodes[0].create_keyspace("app", settings, None).await.unwrap();
        let mut handles = join_all(nodes.iter().map(async |node| node.open_keyspace("app").await.unwrap())).await;
        handles.sort_by_key(Keyspace::is_local);
        let [forwarded, local] = handles.try_into().unwrap();
        assert!(local.is_local() && !forwarded.is_local());
        Self { nodes, local, forwarded, _dir: dir }
    }

    async fn stop(self) {
        join_all(self.nodes.iter().map(Node::shutdown)).await;
    }
}

macro_rules! conformance {
    ($cases:ident: $($case:ident),* $(,)?) => {$(
        mod $case {
            use super::*;

            #[tokio::test(flavor = "multi_thread")]
            async fn embedded() {
                let dir = tempfile::tempdir().unwrap();
                let node = Node::open(dir.path()).await.unwrap();
                $cases::$case(node.keyspace().to_any()).await;
                node.shutdown().await;
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn forwarded() {
                let pair = Pair::start().await;
                $cases::$case(pair.forwarded.to_any()).await;
                pair.stop().await;
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn remote() {
                let server = harness::start(&[]).await;
                let options = ConnectOptions::new().direct(false);
                $cases::$case(Client::connect([&server.address], options).await.unwrap().to_any()).await;
            }
        }
    )*};
}

conformance!(cases: keys, transactions, rejections, watches, leases, locks, elections, updates, typed_values, mirrors);
conformance!(db_cases: borrowed_keys, scans, scopes, closure_transactions, try_locks, contended_updates, dropped_calls);
conformance!(everyday_cases: conditional_writes, ttls, renewals, counters, many_keys);
