//! `quorate member scale-down` on real clusters.

use quorate_client::{Client, ConnectOptions, KeyspaceOptions};
use quorate_testkit::Server;
use quorate_testkit::wait::WAIT_TIMEOUT;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::quorate::Quorate;
use quorate_tests::tools::{in_path, skip};

async fn client(cluster: &Cluster, member: usize) -> Client {
    Client::connect([cluster.endpoint(member)], ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.unwrap()
}

async fn names(cluster: &Cluster, via: usize) -> Vec<String> {
    let members = client(cluster, via).await.member_list().await.unwrap();
    let mut names: Vec<_> = members.into_iter().map(|member| member.name).collect();
    names.sort();
    names
}

/// Runs the command through one member. Returns the names that it printed as removed, or its error.
fn scale_down(cluster: &Cluster, via: usize, arguments: &str) -> Result<Vec<String>, String> {
    let endpoint = cluster.endpoint(via);
    let mut words = vec!["member", "scale-down", "--command-timeout=20s", "--endpoints", &endpoint];
    words.extend(arguments.split(' '));
    let output = Quorate::find().unwrap().run(&words).map_err(|error| error.to_string())?;
    Ok(output.lines().filter_map(|line| Some(line.strip_suffix(") removed")?.split_once('(')?.1.to_owned())).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moves_keyspaces_and_the_vote_to_a_kept_learner() {
    let Some(_) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let admin = client(&cluster, 0).await;
    let orders = async |endpoint: String| {
        Client::connect([endpoint], ConnectOptions::new().keyspace("orders").timeout(WAIT_TIMEOUT)).await.unwrap()
    };
    // Its only replica is on m0.
    admin.keyspace_create("orders", KeyspaceOptions::new(), None).await.unwrap();
    orders(cluster.endpoint(0)).await.put("key", "value", None).await.unwrap();
    let learner = cluster.prepare_member();
    admin.member_add([cluster.peer_url(learner)], true).await.unwrap();
    cluster.restart(learner);
    client(&cluster, learner).await.status(&cluster.endpoint(learner)).await.unwrap();

    admin.keyspace_create("wide", KeyspaceOptions::new().replicas(2), None).await.unwrap();
    let error = scale_down(&cluster, 0, "1 --keep m1").unwrap_err();
    assert!(error.contains("keyspace \"wide\" needs 2 members, but only 1 would remain"), "{error}");
    admin.keyspace_delete("wide").await.unwrap();

    assert_eq!(scale_down(&cluster, 0, "1 --keep m1").unwrap(), ["m0"]);
    assert_eq!(names(&cluster, learner).await, ["m1"]);
    assert_eq!(orders(cluster.endpoint(learner)).await.get("key", None).await.unwrap().kvs.len(), 1);
}

async fn remove_the_leader_through_itself(cluster: Cluster) {
    let leader = cluster.wait_leader().await;
    let kept = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let removed = scale_down(&cluster, leader, &format!("1 --keep m{kept}")).unwrap();
    assert_eq!(removed, [format!("m{other}"), format!("m{leader}")]);
    client(&cluster, kept).await.put("key", "value", None).await.unwrap();
    assert_eq!(names(&cluster, kept).await, [format!("m{kept}")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn survives_removing_the_leader_that_it_is_connected_to() {
    if Quorate::find().is_some()
        && let Some(cluster) = Cluster::start(ClusterSpec::new(3)).await
    {
        remove_the_leader_through_itself(cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_request_changes_nothing() {
    if Quorate::find().is_none() {
        return;
    }
    // Without the server's own check, only the command protects the quorum.
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).flag("--strict-reconfig-check=false")).await else {
        return;
    };
    cluster.kill9(2);
    cluster.wait_serving().await;
    for (arguments, reason) in [
        ("0", "SIZE must be at least 1"),
        ("many", "invalid value 'many'"),
        ("1 --keep m0,m1", "--keep names 2 members, but only 1 are to remain"),
        ("2 --keep m0,m7", "--keep names \"m7\", which is not a member"),
        ("2 --keep m2", "only 1 of the 2 remaining voters are healthy"),
        ("2 -w table", "simple or json"),
    ] {
        let error = scale_down(&cluster, 0, arguments).unwrap_err();
        assert!(error.contains(reason), "{arguments}: {error}");
    }
    assert_eq!(names(&cluster, 0).await, ["m0", "m1", "m2"]);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn removes_dead_members_then_learners_then_members_of_the_crowded_zone() {
        let Some(quorate) = Quorate::find() else { return };
        // The expected order depends on the leader.
        let Some(mut cluster) = Cluster::start(ClusterSpec::new(5)).await else { return };
        // By name alone, m3 would go before these two.
        for member in [0, 1] {
            cluster.terminate(member).await;
            cluster.restart_with(member, &["--zone=crowded"]);
            cluster.wait_serving().await;
        }
        cluster.terminate(3).await;
        cluster.restart_with(3, &["--zone=sparse"]);
        cluster.wait_serving().await;
        let learner = cluster.prepare_member();
        client(&cluster, 0).await.member_add([cluster.peer_url(learner)], true).await.unwrap();
        cluster.restart(learner);
        // A learner rejects linearizable reads, and accepts connections only once it has caught up.
        client(&cluster, learner).await.status(&cluster.endpoint(learner)).await.unwrap();
        let everyone = Client::connect(cluster.endpoints(), ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.unwrap();
        everyone.move_leader(cluster.member_id(0, 4).await.unwrap()).await.unwrap();
        everyone.put("key", "value", None).await.unwrap();
        cluster.kill9(2);

        assert_eq!(scale_down(&cluster, 1, "3").unwrap(), ["m2", "m5", "m1"]);
        assert_eq!(names(&cluster, 0).await, ["m0", "m3", "m4"]);
        cluster.wait_exit(1).await;
        assert_eq!(client(&cluster, 0).await.get("key", None).await.unwrap().kvs.len(), 1);
        let again =
            quorate.run(&["member", "scale-down", "3", "-w", "json", "--endpoints", &cluster.endpoint(0)]).unwrap();
        assert_eq!(again, "{\"removed\":[],\"size\":3}\n");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn works_with_etcd() {
        let Some(etcd) = in_path("etcd") else { return skip("etcd-server") };
        if Quorate::find().is_some()
            && let Some(cluster) = Cluster::start_with(Server::at(&etcd), ClusterSpec::new(3)).await
        {
            remove_the_leader_through_itself(cluster).await;
        }
    }
}

mod nightly {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_failed_drain_cancels_only_the_drains_that_the_command_started() {
        let Some(_) = Quorate::find() else { return };
        let spec = ClusterSpec { zones: ["a", "b", "c"].map(String::from).into(), ..ClusterSpec::new(3) };
        let Some(cluster) = Cluster::start(spec).await else { return };
        let admin = client(&cluster, 0).await;
        admin.keyspace_create("pinned", KeyspaceOptions::new().replicas(1).zones(["b"]), None).await.unwrap();
        admin.member_drain(cluster.member_id(0, 2).await.unwrap()).await.unwrap();

        let error = scale_down(&cluster, 0, "1 --keep m0").unwrap_err();
        assert!(error.contains("cannot be drained"), "{error}");
        let create_in =
            async |zone| admin.keyspace_create(zone, KeyspaceOptions::new().replicas(1).zones([zone]), None).await;
        create_in("b").await.unwrap();
        let error = create_in("c").await.unwrap_err().to_string();
        assert!(error.contains("not draining"), "{error}");
    }
}
