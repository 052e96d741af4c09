//! Writes whose request or response is lost, and updates that compete from several members.

use super::*;
use quorate_client::store::Conditional;
use quorate_client::{Db, DeleteOptions, PutOptions};
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

const VALUE: &[u8] = b"a value that the relay looks for";

/// A request that the relay has taken off its connection. The client's side closes when `client` is dropped.
struct Intercepted {
    bytes: Vec<u8>,
    server: TcpStream,
    client: Option<TcpStream>,
}

impl Intercepted {
    /// Sends the request on, and waits until the log has grown by it.
    async fn deliver(&mut self, direct: &Client) {
        let applied = async || direct.status(&direct.endpoints()[0]).await.unwrap().raft_applied_index;
        let before = applied().await;
        self.server.write_all(&self.bytes).await.unwrap();
        eventually("the request to be applied", async || applied().await != before).await;
    }
}

/// Connects through a relay that intercepts the first request with [`VALUE`].
async fn connect_through_relay(target: String) -> (Db, mpsc::Receiver<Intercepted>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (sender, intercepted) = mpsc::channel(1);
    tokio::spawn(async move {
        let accept = async || (listener.accept().await.unwrap().0, TcpStream::connect(&target).await.unwrap());
        let (mut client, mut server) = accept().await;
        let mut bytes = Vec::new();
        while !bytes.windows(VALUE.len()).any(|window| window == VALUE) {
            server.write_all(&std::mem::replace(&mut bytes, Vec::with_capacity(1 << 16))).await.unwrap();
            let mut response = Vec::with_capacity(1 << 16);
            tokio::select! {
                _ = client.read_buf(&mut bytes) => {}
                _ = server.read_buf(&mut response) => client.write_all(&response).await.unwrap(),
            }
        }
        // The end of the stream may be in a frame of its own.
        let _ = tokio::time::timeout(Duration::from_millis(500), client.read_to_end(&mut bytes)).await;
        sender.send(Intercepted { bytes, server, client: Some(client) }).await.unwrap();
        let (mut client, mut server) = accept().await;
        tokio::io::copy_bidirectional(&mut client, &mut server).await
    });
    (connect(&address).await.db(), intercepted)
}

async fn connect(address: &str) -> Client {
    Client::connect([address], ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_applies_once_whether_its_request_or_its_response_is_lost() {
    let server = harness::start(&[]).await;
    let direct = connect(&server.address).await;
    let db = direct.db();
    db.update("first", |_| Some(Vec::new())).await.unwrap();
    for (key, is_late) in [("lost response", false), ("late request", true)] {
        let (relayed, mut relay) = connect_through_relay(server.address.replace("http://", "")).await;
        let update = tokio::spawn(async move { relayed.update(key, |_| Some(VALUE.to_vec())).await });
        let mut request = relay.recv().await.unwrap();
        // Once the key is deleted, the request's compare holds again, and a read shows no trace of it.
        if !is_late {
            request.deliver(&direct).await;
            while db.delete(key).await.unwrap().deleted == 0 {}
        }
        drop(request.client.take());
        assert_eq!(update.await.unwrap(), Ok(Some(VALUE.to_vec())), "{key}");
        if is_late {
            assert_eq!(db.delete(key).await.unwrap().deleted, 1);
            request.deliver(&direct).await;
        }
        assert_eq!(db.get(key).await, Ok(None), "{key}");
    }
}

/// Runs `call`, and loses the response to its request with [`VALUE`]. Another write follows before the call can settle it.
async fn with_lost_response<T>(direct: &Client, call: impl AsyncFnOnce(Db) -> T) -> T {
    let (relayed, mut relay) = connect_through_relay(direct.endpoints()[0].replace("http://", "")).await;
    let lose = async {
        let mut request = relay.recv().await.unwrap();
        request.deliver(direct).await;
        direct.put("later", "", None).await.unwrap();
    };
    tokio::join!(call(relayed), lose).0
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_whose_response_is_lost_returns_its_true_result() {
    let server = harness::start(&[]).await;
    let direct = connect(&server.address).await;
    direct.db().put("k/1", "old").await.unwrap();

    let put = with_lost_response(&direct, async |db| db.put_with("k/1", VALUE, PutOptions::new().prev_kv()).await);
    let put = put.await.unwrap();
    assert_eq!((put.revision, put.prev_kv.unwrap().value), (3, "old".into()));
    let created = with_lost_response(&direct, async |db| db.create("k/2", VALUE).await).await;
    assert_eq!(created, Ok(Conditional::Applied { revision: 5 }));
    let range = DeleteOptions::new().range_end([b"k0", VALUE].concat()).prev_kv();
    let deleted = with_lost_response(&direct, async |db| db.delete_with("k/", range).await).await.unwrap();
    let versions: Vec<_> = deleted.prev_kvs.iter().map(|kv| kv.version).collect();
    assert_eq!((deleted.revision, deleted.deleted, versions), (7, 2, vec![2, 1]));
}

#[tokio::test(flavor = "multi_thread")]
async fn settled_writes_count_as_puts_and_deletes() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.log");
    let server = harness::start(&[&format!("--audit-log-path={}", path.display()), "--audit-log-reads=false"]).await;
    let db = connect(&server.address).await.db();
    db.put("k", "v").await.unwrap();
    db.delete("k").await.unwrap();
    server.wait_for_metric("etcd_mvcc_txn_total 0").await;
    server.server.shutdown().await;
    let method = |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["method"].clone();
    let log = std::fs::read_to_string(path).unwrap();
    assert_eq!(log.lines().map(method).collect::<Vec<_>>(), ["/etcdserverpb.KV/Put", "/etcdserverpb.KV/DeleteRange"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_work_without_the_right_to_read_and_without_room_for_an_id() {
    let server = harness::start(&["--max-txn-ops=3", "--bcrypt-cost=4"]).await;
    let root = connect(&server.address).await;
    root.db().put("k", "v").await.unwrap();
    let keys: Vec<_> = (0..10).map(|number| number.to_string()).collect();
    root.db().put_many(keys.iter().map(|key| (key, key))).await.unwrap();
    assert_eq!(root.db().get_many(&keys).await.unwrap().iter().flatten().count(), 10);

    let auth = root.auth();
    for name in ["root", "writer"] {
        let user = pb::AuthUserAddRequest { name: name.into(), password: "secret".into(), ..Default::default() };
        auth.user_add(user).await.unwrap();
        auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await.unwrap();
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() }).await.unwrap();
    }
    let perm = Some(Permission { perm_type: Type::Write.into(), key: "k".into(), ..Default::default() });
    auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: "writer".into(), perm }).await.unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    let options = ConnectOptions::new().timeout(WAIT_TIMEOUT).user("writer", "secret");
    let writer = Client::connect([&server.address], options).await.unwrap().db();
    assert!(writer.put("other", "v").await.unwrap_err().is_permission_denied());
    writer.put("k", "v").await.unwrap();
    assert_eq!(writer.delete("k").await.unwrap().deleted, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conflict_leaves_no_lease_behind() {
    let server = harness::start(&[]).await;
    let client = connect(&server.address).await;
    let db = client.db().with_ttl(Duration::from_secs(600));
    assert!(db.create("k", "1").await.unwrap().is_applied());
    assert!(!db.create("k", "2").await.unwrap().is_applied());
    assert_eq!(client.leases().await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_caller_is_not_starved_by_a_fast_one() {
    let pair = Pair::start().await;
    let is_done = AtomicBool::new(false);
    let fast = async {
        let mut updates = 0;
        while !is_done.load(SeqCst) {
            pair.local.db().update_json("n", |old| old.unwrap_or(0) + 1).await.unwrap();
            updates += 1;
        }
        updates
    };
    let slow = async {
        let db = pair.forwarded.db();
        for _ in 0..5 {
            let increment = db.transact(async |tx| {
                let old = tx.get_json("n").await?.unwrap_or(0);
                tokio::time::sleep(Duration::from_millis(100)).await;
                tx.put_json("n", &(old + 1))
            });
            tokio::time::timeout(WAIT_TIMEOUT, increment).await.unwrap().unwrap();
        }
        is_done.store(true, SeqCst);
    };
    let (updates, ()) = tokio::join!(fast, slow);
    assert_eq!(pair.local.db().get_json("n").await, Ok(Some(updates + 5)));
    pair.stop().await;
}
