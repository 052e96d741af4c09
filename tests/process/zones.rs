//! The Rust client prefers the members of its own zone and the leader, and a leader prefers its keyspace's zone.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_client::{Client, ConnectOptions, KeyspaceOptions};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_testkit::Server;
use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::quorate::Quorate;
use quorate_tests::tools::{in_path, skip};

/// The members that serve the next twelve reads. Every read must succeed.
async fn serving(client: &Client) -> BTreeSet<u64> {
    let mut members = BTreeSet::new();
    for _ in 0..12 {
        let response = client.kv().range(RangeRequest { key: "key".into(), ..RangeRequest::default() }).await.unwrap();
        members.insert(response.header.unwrap().member_id);
    }
    members
}

async fn wait_until_served_by(client: &Client, members: &[u64]) {
    let expected: BTreeSet<u64> = members.iter().copied().collect();
    eventually(&format!("{members:?} to serve"), async || {
        accept_if(serving(client).await, |actual| *actual == expected)
    })
    .await;
}

async fn connect(cluster: &Cluster, zone: &str) -> Client {
    let options =
        ConnectOptions::new().direct(false).zone(zone).timeout(WAIT_TIMEOUT).connect_timeout(Duration::from_secs(5));
    Client::connect(cluster.endpoints(), options).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_with_a_zone_works_with_etcd() {
    let Some(etcd) = in_path("etcd") else { return skip("etcd-server") };
    let Some(cluster) = Cluster::start_with(Server::at(&etcd), ClusterSpec::new(1)).await else { return };
    let client = connect(&cluster, "a").await;
    assert_eq!(serving(&client).await.len(), 1);
    assert_eq!(client.member_zone(&cluster.endpoint(0)).await, Ok(None));
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn calls_leave_the_zone_only_while_it_is_down() {
        if Quorate::find().is_none() {
            return;
        }
        let Some(mut cluster) = Cluster::start(ClusterSpec::new(3)).await else { return };
        let mut ids = Vec::new();
        for member in 0..3 {
            ids.push(cluster.member_id(0, member).await.unwrap());
        }
        cluster.terminate(0).await;
        // This client cannot learn the zone until the member is back.
        let early = connect(&cluster, "a").await;
        wait_until_served_by(&early, &ids[1..]).await;
        cluster.restart_with(0, &["--zone=a"]);
        cluster.wait_serving().await;
        wait_until_served_by(&early, &ids[..1]).await;

        let client = connect(&cluster, "a").await;
        assert_eq!(serving(&client).await, BTreeSet::from([ids[0]]), "connect waits for the zone");
        assert_eq!(client.member_zone(&cluster.endpoint(0)).await, Ok(Some("a".into())));
        assert_eq!(client.member_zone(&cluster.endpoint(1)).await, Ok(None));
        wait_until_served_by(&connect(&cluster, "elsewhere").await, &ids).await;

        cluster.kill9(0);
        wait_until_served_by(&client, &ids[1..]).await;
        cluster.restart_with(0, &["--zone=a"]);
        wait_until_served_by(&client, &ids[..1]).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_leader_moves_to_its_zone_and_clients_follow_it() {
        let Some(_) = Quorate::find() else { return };
        let spec = ClusterSpec { zones: ["a", "b", "c"].map(String::from).to_vec(), ..ClusterSpec::new(3) };
        let Some(cluster) = Cluster::start(spec).await else { return };
        let id = async |member| [cluster.member_id(0, member).await.unwrap()];
        let in_zone = |zone| KeyspaceOptions::new().leader_zone(zone);
        let admin = connect(&cluster, "").await;
        for keyspace in ["default", "shop"] {
            if keyspace != "default" {
                admin.keyspace_create(keyspace, in_zone("b"), None).await.unwrap();
            }
            let options = ConnectOptions::new().keyspace(keyspace).timeout(WAIT_TIMEOUT);
            let client = Client::connect(cluster.endpoints(), options.clone()).await.unwrap();
            for (member, zone) in [(1, "b"), (2, "c")] {
                admin.keyspace_update(keyspace, in_zone(zone)).await.unwrap();
                wait_until_served_by(&client, &id(member).await).await;
            }
            let of_other_zone = Client::connect(cluster.endpoints(), options.zone("a")).await.unwrap();
            wait_until_served_by(&of_other_zone, &id(0).await).await;
            let typo = admin.keyspace_update(keyspace, in_zone("C")).await.unwrap_err();
            assert!(typo.to_string().contains("no member has --zone \"C\""), "{typo}");
        }
        assert!(admin.keyspace_update("default", in_zone("a").weight(2)).await.is_err());
        assert_eq!(admin.keyspace_status("default").await.unwrap().settings.unwrap().leader_zone(), "c");
    }
}
