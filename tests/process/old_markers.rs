//! A member finishes what an earlier build recorded in its `CANDIDATE` or `REBUILD` file.

use std::path::Path;

use quorate_testkit::wait::eventually;
use quorate_testkit::{Server, scratch_dir};
use quorate_tests::cluster::{Cluster, ClusterSpec};

use crate::old_data::unpack;

fn copy_marker(name: &str, data_dir: &Path) {
    let files = scratch_dir().expect("a directory");
    unpack("markers-dbd96eca", files.path());
    std::fs::create_dir_all(data_dir).expect("the data directory");
    std::fs::copy(files.path().join(name), data_dir.join(name)).expect("the file");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_candidate_of_an_earlier_build_keeps_its_id() {
    if !Server::find().expect("a server binary").is_quorate() {
        return;
    }
    let join = |peers: &[String], _: &[String]| vec![format!("--join={}", peers[0]), "--cluster-size=1".to_owned()];
    let Some(mut cluster) = Cluster::start_with_discovery(ClusterSpec::new(1), join).await else { return };
    cluster.kill9(0);
    std::fs::remove_dir_all(cluster.data_dir(0)).expect("an empty disk");
    copy_marker("CANDIDATE", &cluster.data_dir(0));
    cluster.restart(0);
    cluster.wait_serving().await;
    assert_eq!(cluster.member_id(0, 0).await.expect("the member"), 0x5e04_e25c_16d0_dc4a);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_that_an_earlier_build_scheduled_takes_place() {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3)).await else { return };
    if !cluster.is_quorate() {
        return;
    }
    cluster.client(0).put("k", "v").await.expect("a put");
    cluster.terminate(2).await;
    copy_marker("REBUILD", &cluster.data_dir(2));
    cluster.restart(2);
    eventually("a rebuild", async || cluster.log(2).contains("this member has rebuilt its state from the others"))
        .await;
    assert!(cluster.log(2).contains("d3/engine.redb is corrupt"), "the recorded reason: {}", cluster.log(2));
    cluster.wait_serving().await;
    cluster.assert_replicas_equal().await;
}
