//! Bursty clients against a cluster with delayed peer links.

use std::time::{Duration, Instant};

use quorate_testkit::Server;
use quorate_tests::burst::BurstClient;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::tools::skip;

/// One way, so a round trip takes twice as long.
const DELAY: Duration = Duration::from_millis(20);

fn spec() -> ClusterSpec {
    ClusterSpec::new(3).with_peer_delay(DELAY)
}

async fn leader_and_follower(cluster: &Cluster) -> [BurstClient; 2] {
    let leader = cluster.wait_leader().await;
    let connect = async |member| BurstClient::connect(&cluster.endpoint(member)).await.expect("a connection");
    [connect(leader).await, connect((leader + 1) % cluster.len()).await]
}

/// Alternates renewals of a real and an unknown lease, then renews a lease that would already have expired if each
/// renewal took a round trip.
async fn renew_behind_backlog(client: &BurstClient, backlog: usize) {
    // Half the time that one round trip per renewal would take, which leaves a margin for slow machines.
    let ttl = (DELAY * backlog as u32).as_secs().max(20) as i64;
    let leases = client.grant(2, ttl).await.expect("leases");
    let mut ids = [leases[0], 7].repeat(backlog / 2);
    let mut expected = [ttl, 0].repeat(backlog / 2);
    ids.push(leases[1]);
    expected.push(ttl);
    let ttls = client.keep_alive().await.expect("a stream").renew(&ids).await.expect("renewals");
    let wrong = ttls.iter().zip(expected).position(|(&ttl, expected)| ttl != expected);
    assert_eq!(wrong, None, "index of the first wrong TTL");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewals_share_quorum_rounds() {
    let Some(cluster) = Cluster::start(spec()).await else { return };
    let start = Instant::now();
    cluster.client(0).put("k", "v").await.expect("a put");
    assert!(start.elapsed() >= 2 * DELAY, "the links are not delayed");
    for client in leader_and_follower(&cluster).await {
        renew_behind_backlog(&client, 1000).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_survives_bursts_of_watches_and_cancellations() {
    let Some(cluster) = Cluster::start(spec()).await else { return };
    for client in leader_and_follower(&cluster).await {
        tokio::try_join!(client.watch_burst("k", 3000), client.cancel_burst(500)).expect("every response");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of an earlier commit in QUORATE_OLD_BIN"]
async fn renewals_work_in_a_mixed_version_cluster() {
    let Some(old) = std::env::var_os("QUORATE_OLD_BIN") else {
        return skip("QUORATE_OLD_BIN, a build of an earlier commit");
    };
    let old = Server::at(old.as_ref());
    let new = Server::find().expect("a server binary");
    // An old follower may forward only one renewal at a time.
    for (leader_server, follower_server, backlog) in [(&old, &new, 20_000), (&new, &old, 10)] {
        let Some(mut cluster) = Cluster::start_with(leader_server.clone(), spec()).await else { return };
        let follower = (cluster.wait_leader().await + 1) % cluster.len();
        cluster.terminate(follower).await;
        cluster.set_server(follower, follower_server.clone());
        cluster.restart(follower);
        cluster.wait_serving().await;
        let client = BurstClient::connect(&cluster.endpoint(follower)).await.expect("a connection");
        let leader = cluster.wait_leader().await;
        assert_ne!(leader, follower);
        renew_behind_backlog(&client, backlog).await;
        // On a busy machine, the leader may find its disk slow and hand over.
        let is_promoted = cluster.wait_leader().await == follower;
        assert!(!is_promoted || cluster.log(leader).contains("WAL disk is much slower"), "the follower took over");
    }
}

mod nightly {
    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    /// Renews all leases every third of their TTL, as the Go client does, until the newest has outlived two TTLs.
    /// `QUORATE_TEST_LEASES` sets their number; a release build is expected to hold 20000.
    async fn hold_leases(client: &BurstClient) {
        let count = std::env::var("QUORATE_TEST_LEASES").map_or(3000, |text| text.parse().expect("a lease count"));
        let mut stream = client.keep_alive().await.expect("a stream");
        let mut ids = Vec::new();
        let mut last_grant = Instant::now();
        let mut slowest = Duration::ZERO;
        while ids.len() < count || last_grant.elapsed() < 2 * TTL {
            let start = Instant::now();
            let expired = stream.renew(&ids).await.expect("renewals").iter().filter(|&&ttl| ttl <= 0).count();
            assert_eq!(expired, 0, "leases expired, out of {}; the round took {:?}", ids.len(), start.elapsed());
            slowest = slowest.max(start.elapsed());
            while ids.len() < count {
                ids.extend(client.grant(1000.min(count - ids.len()), TTL.as_secs() as i64).await.expect("leases"));
                last_grant = Instant::now();
                if start.elapsed() >= TTL / 3 {
                    break;
                }
            }
            tokio::time::sleep((TTL / 3).saturating_sub(start.elapsed())).await;
        }
        println!("{count} leases stayed alive; the slowest round of renewals took {slowest:?}");
    }

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn many_leases_stay_alive_at_the_leader() {
            let Some(cluster) = Cluster::start(spec()).await else { return };
            hold_leases(&leader_and_follower(&cluster).await[0]).await;
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn many_leases_stay_alive_at_a_follower() {
            let Some(cluster) = Cluster::start(spec()).await else { return };
            hold_leases(&leader_and_follower(&cluster).await[1]).await;
        }
    }
}

mod alone {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn renewals_beyond_every_queue_limit_stay_in_order_and_fail_no_other_call() {
        let Some(cluster) = Cluster::start(spec()).await else { return };
        for client in leader_and_follower(&cluster).await {
            let writes = async {
                for _ in 0..5 {
                    client.grant(1, 60).await.expect("a write during the burst");
                }
            };
            tokio::join!(renew_behind_backlog(&client, 10_000), renew_behind_backlog(&client, 5000), writes);
        }
    }
}
