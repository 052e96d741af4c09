//! Lease permissions across members, through the client library.

use std::time::Duration;

use quorate_client::{Client, ConnectOptions, PutOptions};
use quorate_proto::etcdserverpb::{AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest};
use quorate_testkit::wait::WAIT_TIMEOUT;
use quorate_tests::cluster::{Cluster, ClusterSpec};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_denies_one_lease_and_the_client_keeps_the_others() {
    let spec = ClusterSpec::new(3).with_peer_delay(Duration::from_millis(20));
    let Some(cluster) = Cluster::start(spec).await else { return };
    let leader = cluster.wait_leader().await;
    let connect = async |member, user: &str| {
        let options = ConnectOptions::new().user(user, "pw").timeout(WAIT_TIMEOUT);
        Client::connect([cluster.endpoint(member)], options).await.unwrap()
    };
    let root = connect(leader, "root").await;
    for name in ["root", "bob"] {
        let user = AuthUserAddRequest { name: name.into(), password: "pw".into(), ..Default::default() };
        root.auth().user_add(user).await.unwrap();
    }
    root.auth().user_grant_role(AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }).await.unwrap();
    root.auth().auth_enable(AuthEnableRequest {}).await.unwrap();
    let bob = connect((leader + 1) % 3, "bob").await;
    let own = bob.lease_grant(60).await.unwrap().id;
    let foreign = root.lease_grant(60).await.unwrap().id;

    // The requests reach the follower before it learns that this write is committed.
    root.put("lock", "", PutOptions::new().lease(foreign)).await.unwrap();
    let (denied, renewed, listed) =
        tokio::join!(bob.lease_keep_alive(foreign), bob.lease_keep_alive(own), bob.leases());
    for error in [denied.unwrap_err(), listed.unwrap_err()] {
        assert!(matches!(error, quorate_client::Error::Rejected { .. }) && error.is_permission_denied(), "{error:?}");
    }
    assert!(renewed.unwrap().is_alive());
}
