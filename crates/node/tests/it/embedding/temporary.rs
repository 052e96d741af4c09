//! `Node::temporary`, and tokio's paused clock.

use std::time::Duration;

use super::*;
use quorate_node::KeyspaceSettings;
use quorate_testkit::wait::eventually;

#[tokio::test]
async fn a_temporary_node_lasts_as_long_as_its_handles() {
    let node = Node::temporary().await.unwrap();
    let dir = node.config().data_dir.clone();
    let db = node.db();
    drop(node);
    db.put("k", "v").await.unwrap();
    assert!(dir.exists());
    drop(db);
    assert!(!dir.exists());
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_paused_clock_affects_neither_calls_nor_leases() {
        let node = Node::temporary().await.unwrap();
        node.keyspace().put("k", "v").await.unwrap();
        node.create_keyspace("named", KeyspaceSettings::default(), None).await.unwrap();
        for db in [node.db(), node.open_keyspace("named").await.unwrap().db()] {
            db.put_with_ttl("leased", "", Duration::from_secs(600)).await.unwrap();
            let session = db.session(60).await.unwrap();
            let lock = session.lock("lock").await.unwrap();
            let mirror = db.mirror("count").await.unwrap();
            for expected in 1..=3 {
                tokio::time::sleep(Duration::from_secs(3600)).await;
                let update = db.update_json("count", |old| old.unwrap_or(0) + 1);
                assert_eq!(tokio::time::timeout(Duration::from_secs(60), update).await, Ok(Ok(expected)));
                mirror.sync().await.unwrap();
                assert_eq!(mirror.get_json("count"), Ok(Some(expected)));
            }
            assert!(session.is_alive() && db.get("leased").await.unwrap().is_some());
            lock.unlock().await.unwrap();
        }
        let db = node.db();
        db.put_with_ttl("brief", "", Duration::ZERO).await.unwrap();
        eventually("a lease to expire in real time", async || db.get("brief").await.unwrap().is_none()).await;
        node.delete_keyspace("named").await.unwrap();
    }
}
