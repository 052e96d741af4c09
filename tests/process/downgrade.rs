//! The Downgrade API: validation, responses, and the status that members report during a downgrade.

use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_proto::etcdserverpb::{DowngradeInfo, DowngradeRequest};
use quorate_testkit::wait::{accept_if, eventually};
use quorate_tests::client::Client;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use tonic::Code;

async fn downgrade(client: &Client, action: DowngradeAction, version: &str) -> Result<String, (Code, String)> {
    let request = DowngradeRequest { action: action.into(), version: version.into() };
    match client.with_deadline(client.maintenance().downgrade(request)).await {
        Ok(response) => Ok(response.version),
        Err(status) => Err((status.code(), status.message().to_owned())),
    }
}

/// Returns a member's storage version and downgrade state.
async fn downgrade_status(client: &Client) -> (String, DowngradeInfo) {
    let status = client.status().await.expect("a status");
    (status.storage_version, status.downgrade_info.unwrap_or_default())
}

async fn wait_for_status(cluster: &Cluster, expected: (&str, bool, &str)) {
    let (storage, enabled, target) = expected;
    let expected = (storage.to_owned(), DowngradeInfo { enabled, target_version: target.to_owned() });
    for member in cluster.running() {
        let client = cluster.client(member);
        let what = format!("{expected:?} on m{member}");
        eventually(&what, async || accept_if(downgrade_status(&client).await, |status| *status == expected)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_downgrade_is_enabled_and_cancelled() {
    use DowngradeAction::{Cancel, Enable, Validate};
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).quorate_flag("--downgrade-check-time=1s")).await else {
        return;
    };
    // The available etcd releases do not implement this API.
    if !cluster.is_quorate() {
        return;
    }
    let client = cluster.client(0);
    let rejected = |code: Code, text: &str| Err((code, format!("etcdserver: {text}")));
    let invalid = |text| rejected(Code::InvalidArgument, text);
    let failed_precondition = |text| rejected(Code::FailedPrecondition, text);
    assert_eq!(downgrade(&client, Validate, "3.5").await, Ok("3.6".into()));
    assert_eq!(downgrade(&client, Validate, "3.5.9").await, Ok("3.6".into()));
    for version in ["3.4", "3.6", "3.7", "2.6", "4.5"] {
        assert_eq!(
            downgrade(&client, Validate, version).await,
            invalid("invalid downgrade target version"),
            "{version}"
        );
    }
    for version in ["", "3", "v3.5", "3.5.0.0"] {
        assert_eq!(
            downgrade(&client, Enable, version).await,
            invalid("wrong downgrade target version format"),
            "{version}"
        );
    }
    assert_eq!(downgrade(&client, Cancel, "").await, Ok("3.6".into()), "no downgrade is in progress");
    wait_for_status(&cluster, ("3.6.0", false, "")).await;

    assert_eq!(downgrade(&client, Enable, "3.5").await, Ok("3.6".into()));
    wait_for_status(&cluster, ("3.5.0", true, "3.5.0")).await;
    let other = cluster.client(1);
    assert_eq!(downgrade(&other, Validate, "3.5").await, invalid("invalid downgrade target version"));
    assert_eq!(downgrade(&other, Enable, "3.4").await, failed_precondition("cluster has a downgrade job in progress"));
    client.put("a", "1").await.expect("the cluster serves as before");

    // The downgrade state is replicated, so it survives a restart.
    cluster.kill9(2);
    cluster.restart(2);
    cluster.wait_serving().await;
    wait_for_status(&cluster, ("3.5.0", true, "3.5.0")).await;

    assert_eq!(downgrade(&other, Cancel, "").await, Ok("3.5".into()));
    wait_for_status(&cluster, ("3.6.0", false, "")).await;
    assert_eq!(downgrade(&client, Validate, "3.5").await, Ok("3.6".into()));
}
