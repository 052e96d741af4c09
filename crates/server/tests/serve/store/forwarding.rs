//! What only an embedded keyspace has, on a member without a replica. The simulation covers failures.

use super::Pair;
use quorate_client::store::{Code, Store};
use quorate_core::{AuthCommand, Caller, Rejection, Revision};
use quorate_node::kv::{BrowseOptions, Op, PutOptions, Txn, WatchError};
use quorate_node::{Error, KeyspaceSettings};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_pages_equal_local_ones() {
    let pair = Pair::start().await;
    let Pair { local, forwarded, .. } = &pair;
    forwarded.txn(Txn::new().then(["a/1", "b", "c"].map(|key| Op::put(key, "v", None)))).await.unwrap();
    forwarded.delete("c").await.unwrap();
    let lease = forwarded.put_with_ttl("c", "w", Duration::from_secs(600), PutOptions::new()).await.unwrap().lease;
    assert_eq!(forwarded.leases().await.unwrap().body, [lease]);
    let two = || BrowseOptions::new().limit(2);
    assert_eq!(forwarded.list("", two()).await, Ok(local.list("", two()).await.unwrap()));
    assert_eq!(forwarded.history("c", two()).await, Ok(local.history("c", two()).await.unwrap()));
    assert_eq!(forwarded.usage("", two()).await, Ok(local.usage("", two()).await.unwrap()));
    let from = Revision::new(2);
    assert_eq!(forwarded.diff("", from, two()).await, Ok(local.diff("", from, two()).await.unwrap()));
    let later = std::time::SystemTime::now() + Duration::from_secs(1);
    assert_eq!(forwarded.db().revision_at(later).await.unwrap(), Some(4));
    let refusal = forwarded.to_any().provider().archive_diff(Default::default()).await.unwrap_err();
    assert_eq!(refusal.to_string(), "the keyspace has no continuous backup");
    assert_eq!(forwarded.header().cluster_id, local.header().cluster_id);
    assert_eq!(forwarded.watch_stream().1.next().await, None);
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_call_has_only_its_callers_permissions() {
    let pair = Pair::start().await;
    let holder = pair.nodes.iter().find_map(|node| node.in_keyspace("app").ok()).unwrap();
    for command in [
        AuthCommand::UserAdd { user: "root".into(), password: None },
        AuthCommand::RoleAdd { role: "root".into() },
        AuthCommand::UserGrantRole { user: "root".into(), role: "root".into() },
        AuthCommand::Enable,
    ] {
        holder.auth_change(command).await.unwrap();
    }
    pair.forwarded.put("k", "v").await.unwrap();
    let other = pair.nodes.iter().find(|node| node.member_id() != holder.member_id()).unwrap();
    // The default keyspace's root is not this keyspace's.
    let caller = Caller::User { name: "root".into(), auth_revision: u64::MAX };
    let stranger = other.on_behalf_of(caller).open_keyspace("app").await.unwrap();
    let denied = Error::Rejected(Rejection::UserEmpty);
    assert_eq!(stranger.get("k").await, Err(denied.clone()));
    assert_eq!(stranger.put("k", "w").await, Err(denied.clone()));
    assert_eq!(stranger.list("", BrowseOptions::new()).await, Err(denied.clone()));
    assert_eq!(stranger.watch("k", None).await.err(), Some(WatchError::Node(denied)));
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_embedded_watch_ends_when_its_caller_loses_the_right_to_it() {
    let pair = Pair::start().await;
    let mut watches = Vec::new();
    for node in &pair.nodes {
        let keyspace = node.on_behalf_of(Caller::Anonymous).open_keyspace("app").await.unwrap();
        watches.push(keyspace.watch("k", None).await.unwrap());
    }
    let holder = pair.nodes.iter().find_map(|node| node.in_keyspace("app").ok()).unwrap();
    for command in [
        AuthCommand::UserAdd { user: "root".into(), password: None },
        AuthCommand::UserGrantRole { user: "root".into(), role: "root".into() },
        AuthCommand::Enable,
    ] {
        holder.auth_change(command).await.unwrap();
    }
    let root = holder.on_behalf_of(holder.auth().authenticated_caller("root")).keyspace();
    let mut allowed = root.watch("k", None).await.unwrap();
    holder.auth_change(AuthCommand::RoleAdd { role: "unrelated".into() }).await.unwrap();
    pair.local.put("k", "secret").await.unwrap();
    for mut watch in watches {
        assert_eq!(watch.next().await, Some(Err(WatchError::Node(Rejection::UserEmpty.into()))));
    }
    assert_eq!(allowed.next().await.unwrap().unwrap().events.len(), 1);
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_the_local_users_decide_only_on_calls_that_need_none() {
    let pair = Pair::start().await;
    pair.nodes[1].shutdown().await;
    let caller = pair.nodes[0].on_behalf_of(Caller::Anonymous);
    assert_eq!(caller.move_leader(caller.member_id()).await, Err(Error::NoLeader));
    caller.defragment().await.unwrap();
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn handles_and_mirrors_end_with_their_keyspace_even_if_its_name_returns() {
    let pair = Pair::start().await;
    let mirrors = [pair.local.mirror("").await.unwrap(), pair.forwarded.mirror("").await.unwrap()];
    pair.nodes[0].delete_keyspace("app").await.unwrap();
    pair.nodes[0].create_keyspace("app", KeyspaceSettings::default(), None).await.unwrap();
    for mirror in mirrors {
        assert_eq!(mirror.wait_for(2).await.unwrap_err().code(), Some(Code::NotFound));
    }
    for handle in [&pair.local, &pair.forwarded] {
        assert_eq!(handle.put("k", "v").await, Err(Error::Stopped));
    }
    let mirror = pair.nodes[0].keyspace().mirror("").await.unwrap();
    pair.stop().await;
    assert_eq!(mirror.wait_for(2).await.unwrap_err().to_string(), Error::Stopped.to_string());
}
