//! Mirrors through the failures of a real server.

use std::assert_matches;
use std::time::Duration;

use crate::common::Cluster;
use quorate_client::store::{Error, Store};

#[tokio::test]
async fn a_mirror_never_mixes_a_recreated_database_with_the_old_one() {
    let Some(mut cluster) = Cluster::start(1).await else { return };
    let client = cluster.client().await;
    let db = client.to_any();
    for key in ["m/old-1", "m/old-2", "m/old-3"] {
        db.put(key, "").await.unwrap();
    }
    let mirror = db.mirror("m/").await.unwrap();
    let impatient = cluster.client_with(crate::common::options().timeout(Duration::from_secs(5))).await;
    let impatient = impatient.mirror("m/").await.unwrap();
    cluster.kill(0);
    assert_matches!(impatient.sync().await, Err(Error::Unavailable { .. }));
    assert_eq!(impatient.len(), 3);

    // It gets the same cluster ID, and passes the revision of the old one.
    std::fs::remove_dir_all(cluster.processes.data_dir(0)).unwrap();
    cluster.restart(0).await;
    let mut expected = Vec::new();
    for key in ["m/a", "m/b", "m/c", "m/d", "m/e"] {
        db.put(key, "").await.unwrap();
        expected.push(key);
        mirror.sync().await.unwrap();
        assert_eq!(mirror.entries().into_iter().map(|kv| kv.key).collect::<Vec<_>>(), expected);
    }
}
