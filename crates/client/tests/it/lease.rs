//! Leases against real servers.

use std::assert_matches;
use std::time::Duration;

use crate::common::{Cluster, LONG_TTL_SECONDS, SHORT_TTL_SECONDS};
use quorate_client::{Error, PutOptions};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_a_lease_deletes_its_keys() {
    let Some(cluster) = Cluster::start(1).await else { return };
    let client = cluster.client().await;
    let lease = client.lease_grant(LONG_TTL_SECONDS).await.unwrap();
    assert_eq!(lease.ttl_seconds, LONG_TTL_SECONDS);
    client.put("a", "", PutOptions::new().lease(lease.id)).await.unwrap();
    assert_eq!(client.leases().await.unwrap(), [lease.id]);
    let info = client.lease_time_to_live(lease.id).await.unwrap().unwrap();
    assert_eq!((info.granted_seconds, info.keys), (LONG_TTL_SECONDS, vec![b"a".to_vec()]));
    client.lease_revoke(lease.id).await.unwrap();
    assert_eq!(client.get("a", None).await.unwrap().kvs, []);
    assert_eq!(client.lease_time_to_live(lease.id).await.unwrap(), None);
    assert!(client.lease_revoke(lease.id).await.unwrap_err().is_lease_lost());
    assert!(client.put("a", "", PutOptions::new().lease(lease.id)).await.unwrap_err().is_lease_lost());
}

async fn wait_for_renewal(client: &quorate_client::Client, lease: i64) {
    let mut previous = i64::MAX;
    eventually("a renewal", async || {
        let remaining = client.lease_time_to_live(lease).await.unwrap().unwrap().remaining_seconds;
        remaining > std::mem::replace(&mut previous, remaining)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_lease_is_reported_as_lost() {
    let Some(cluster) = Cluster::start(1).await else { return };
    let client = cluster.client().await;
    let lease = client.lease_grant(SHORT_TTL_SECONDS).await.unwrap();
    let mut alive = client.lease_keep_alive(lease.id).await.unwrap();
    client.lease_revoke(lease.id).await.unwrap();
    let error = timeout(WAIT_TIMEOUT, alive.lost()).await.unwrap();
    assert_matches!(error, Error::LeaseLost { id, .. } if id == lease.id);
    assert!(!alive.is_alive());
    assert!(client.lease_keep_alive(lease.id).await.unwrap_err().is_lease_lost());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_keeps_more_leases_alive_than_it_may_open_streams() {
    let Some(cluster) = Cluster::start_with(1, &["--max-concurrent-streams=8"]).await else { return };
    let client = cluster.client().await;
    let mut handles = Vec::new();
    for _ in 0..50 {
        let lease = client.lease_grant(LONG_TTL_SECONDS).await.unwrap();
        handles.push(client.lease_keep_alive(lease.id).await.unwrap());
    }
    assert_eq!(client.leases().await.unwrap().len(), handles.len());
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_lease_lives_as_long_as_its_handle_and_no_longer() {
        let Some(cluster) = Cluster::start(1).await else { return };
        let client = cluster.client().await;
        let lease = client.lease_grant(SHORT_TTL_SECONDS).await.unwrap();
        client.put("a", "", PutOptions::new().lease(lease.id)).await.unwrap();
        let alive = client.lease_keep_alive(lease.id).await.unwrap();
        wait_for_renewal(&client, lease.id).await;
        assert!(alive.is_alive());
        assert_eq!(client.get("a", None).await.unwrap().count, 1);
        drop(alive);
        eventually("the lease to expire", async || client.get("a", None).await.unwrap().count == 0).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_lease_survives_the_loss_of_any_server() {
        let Some(mut cluster) = Cluster::start(3).await else { return };
        let client = cluster.client().await;
        let lease = client.lease_grant(SHORT_TTL_SECONDS).await.unwrap();
        client.put("a", "", PutOptions::new().lease(lease.id)).await.unwrap();
        let mut alive = client.lease_keep_alive(lease.id).await.unwrap();
        for i in [0, 1, 2] {
            cluster.kill(i);
            tokio::time::sleep(Duration::from_millis(1500)).await;
            cluster.restart(i).await;
            // Renewals need a leader, so wait for the cluster to recover before killing the next member.
            client.get("a", None).await.unwrap();
            assert!(alive.is_alive(), "lost with member {i}: {}", alive.lost().await);
        }
        wait_for_renewal(&client, lease.id).await;
        assert!(alive.is_alive(), "{}", alive.lost().await);
        assert_eq!(client.get("a", None).await.unwrap().count, 1);
    }
}
