//! Methods that only the server needs are left out of the documentation, but released programs may call them.

use quorate_node::core::auth::TokenId;
use quorate_node::core::{KeyRange, LogIndex, RangeRequest, Revision};
use quorate_node::{Downgrade, Error, Node};

#[tokio::test]
async fn they_still_work() -> Result<(), Box<dyn std::error::Error>> {
    let node = Node::temporary().await?;
    let revision = node.keyspace().put("k", "v").await?.revision;
    let key = KeyRange::Single("k".into());
    node.check_read(&key)?;
    assert_eq!(node.range_chunks(RangeRequest::new(key)).await?.header(), node.header_at(revision));
    assert_eq!((node.keyspace_name(), node.lease_count()), ("default", 0));
    assert!(!(node.rejects_as_learner() || node.is_standby() || node.is_catalog_only() || node.has_named_keyspaces()));
    assert!(node.out_of_service().is_none() && node.rejoining_keyspace().is_none());
    assert!(!node.auth_linearizable().await?.body.enabled() && node.alarms_linearizable().await?.body.is_empty());
    drop((node.watch_stream(), node.lease_renewer()?, node.keyspace_settings(), node.keyspace_health().await));
    drop((node.runtime_metrics(), node.recent_fsync_latency()));
    Ok(())
}

#[expect(dead_code, reason = "it only has to compile")]
async fn those_that_need_a_set_up(node: &Node, token: TokenId, downgrade: Downgrade) -> Result<(), Error> {
    let index: LogIndex = node.token_assign("user", token, 1).await?.body;
    node.token_caller(&token, index).await?;
    node.compaction_hash(Revision::INITIAL).await?;
    node.downgrade(downgrade).await.map(drop)
}
