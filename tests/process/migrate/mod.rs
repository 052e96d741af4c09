//! `quorate migrate` from real etcd servers. `tests/deploy/test_migrate.py` moves a kube-apiserver.

use quorate_client::{Client, DeleteOptions, GetOptions, Op, PutOptions, Txn};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{AuthRoleAddRequest, LeaseGrantRequest, PutRequest, RequestOp, TxnRequest};
use quorate_testkit::Signal;

use self::harness::*;

pub mod harness;
mod keyspace;
mod nightly;

async fn put_all(client: &Client, keys: impl Iterator<Item = String>, lease: i64) {
    let puts = keys.map(|key| Op::put(key, "value", PutOptions::new().lease(lease)));
    client.txn(Txn::new().then(puts)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_empty_cluster_is_seeded_and_follows_every_kind_of_revision() {
    let Some([_, etcd]) = etcd_versions() else { return };
    let (source, target) = tokio::join!(Cluster::start(&etcd, 1, &["--max-txn-ops=500"]), Cluster::quorate(1));
    let from = &source.client;
    let to = &target.client;
    let kept = from.lease_grant(600).await.unwrap().id;
    for number in 0..30 {
        from.put(format!("old/{}", number % 7), number.to_string(), PutOptions::new().lease(kept)).await.unwrap();
        from.delete(format!("old/{}", number % 5), None).await.unwrap();
    }
    let first = revision(from).await - 5;
    from.compact(first).await.unwrap();
    let migrate = Migrate::new(&source, &target);
    let follower = migrate.follow();

    // Each of these exceeds the target's limit of 128 operations.
    let revoked = from.lease_grant(500).await.unwrap().id;
    put_all(from, (0..300).map(|number| format!("mixed/{number:03}/leased")), revoked).await;
    put_all(from, (0..300).map(|number| format!("mixed/{number:03}/plain")), 0).await;
    put_all(from, (0..500).map(|number| format!("prefix/{number}")), 0).await;
    from.lease_revoke(revoked).await.unwrap();
    let delete = |prefix| Op::delete(prefix, DeleteOptions::new().prefix());
    let mixed = [delete("mixed/0"), Op::put("mixed/1", "between", None), delete("mixed/2"), delete("prefix/")];
    from.txn(Txn::new().then(mixed)).await.unwrap();
    from.put(vec![0, 255], vec![7; 1_000_000], None).await.unwrap();
    from.delete(vec![0, 255], None).await.unwrap();
    let unused = from.lease_grant(400).await.unwrap().id;
    let last = revision(from).await;
    wait_while_running(&follower, "the last revision", async || revision(to).await == last).await;
    for revision in first..=last {
        assert!(keys_at(from, revision).await == keys_at(to, revision).await, "revision {revision} differs");
    }
    wait_for_output(&follower, &format!("Source revision {last}, target revision {last}, lag 0"));

    from.compact(last).await.unwrap();
    let is_compacted =
        async || to.get("a", GetOptions::new().revision(last - 1)).await.is_err_and(|it| it.is_compacted());
    wait_while_running(&follower, "the compaction", is_compacted).await;
    migrate.expect(&["--cutover"], 0, &format!("match at revision {last}"));
    expect_exit(&follower, 0, "Cutover complete");
    assert_same(from, to).await;
    assert!(to.leases().await.unwrap().contains(&unused));
}

/// etcd 3.5.1 panics if a read-only transaction is canceled.
#[tokio::test(flavor = "multi_thread")]
async fn the_source_is_never_sent_a_transaction() {
    let Some([_, etcd]) = etcd_versions() else { return };
    let (source, target) = tokio::join!(Cluster::start(&etcd, 1, &[]), Cluster::quorate(1));
    let migrate = Migrate::new(&source, &target);
    let _follower = migrate.follow();
    source.client.put("key", "value", None).await.unwrap();
    migrate.expect(&["--cutover"], 0, "Cutover complete");
    let metrics = source.metrics();
    let started = metrics.lines().find(|line| line.starts_with(r#"grpc_server_started_total{grpc_method="Txn""#));
    assert!(started.is_some_and(|line| line.ends_with(" 0")), "{started:?}");
}

/// Rewrites keys in one transaction, without sending their values.
async fn touch(client: &Client, keys: &[&'static str]) {
    let put = |key: &&'static str| PutRequest { key: (*key).into(), ignore_value: true, ..Default::default() };
    let success = keys.iter().map(|key| RequestOp { request: Some(Request::RequestPut(put(key))) }).collect();
    client.kv().txn(TxnRequest { success, ..Default::default() }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_id_may_return_with_another_ttl() {
    let Some([_, etcd]) = etcd_versions() else { return };
    let (source, target) = tokio::join!(Cluster::start(&etcd, 1, &[]), Cluster::quorate(1));
    let from = &source.client;
    let grant_and_put = async |ttl| {
        from.lease().lease_grant(LeaseGrantRequest { id: 7, ttl }).await.unwrap();
        from.put("key", "value", PutOptions::new().lease(7)).await.unwrap();
    };
    grant_and_put(600).await;
    let migrate = Migrate::new(&source, &target);
    migrate.expect(&["--cutover"], 0, "Cutover complete");
    from.put("key", "again", PutOptions::new().lease(7)).await.unwrap();
    from.lease_revoke(7).await.unwrap();
    grant_and_put(900).await;
    migrate.expect(&["--cutover"], 0, "Cutover complete");
    assert_same(from, &target.client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_encrypts_the_snapshot_and_the_data_directory() {
    let Some([_, etcd]) = etcd_versions() else { return };
    let source = Cluster::start(&etcd, 1, &[]).await;
    source.client.put("key", "confidential", None).await.unwrap();
    let dir = quorate_tests::tools::scratch_dir().unwrap();
    std::fs::write(dir.path().join("key"), "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08").unwrap();
    let member = quorate_testkit::Member::new(dir.path(), "m0").unwrap();
    let migrate = Migrate::between(&source.client.endpoints(), &[member.client_url()], dir.path());
    migrate.expect(&["--encryption-key-file=key"], 128, "--data-dir");
    migrate.expect(&["--data-dir=new", "--encryption-key-file=missing"], 1, "missing");
    assert!(!dir.path().join("migration.db").exists());

    let peer = member.peer_url();
    let cluster = format!("--initial-cluster=m0={peer}");
    let urls = format!("--initial-advertise-peer-urls={peer}");
    let flags = ["--data-dir=new", "--name=m0", "--encryption-key-file=key", &cluster, &urls];
    let follower = migrate.start(&flags);
    wait_for_output(&follower, "The data is encrypted");
    let mut paths = vec![dir.path().to_owned()];
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else {
            assert!(!String::from_utf8_lossy(&std::fs::read(&path).unwrap()).contains("confidential"), "{path:?}");
        }
    }
    let mut server = quorate_testkit::Server::find().unwrap().command();
    server.current_dir(dir.path()).args(flags).arg(format!("--listen-peer-urls={peer}"));
    server.args(["listen", "advertise"].map(|flag| format!("--{flag}-client-urls={}", member.client_url())));
    let _server = quorate_testkit::Process::start(server, member.log_path()).unwrap();
    wait_for_output(&follower, "Verified all 1 keys");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unsuitable_target_is_rejected_unchanged() {
    let Some([etcd, _]) = etcd_versions() else { return };
    let (source, target) = tokio::join!(Cluster::start(&etcd, 1, &[]), Cluster::quorate(1));
    let migrate = Migrate::new(&source, &target);
    Migrate::new(&target, &source).expect(&[], 1, "not Quorate");
    Migrate::new(&target, &target).expect(&[], 1, "same ID");
    migrate.expect(&["--data-dir=new"], 1, "already running at --endpoints");
    migrate.expect(&["--data-dir=new", "--name=other"], 128, "--initial-cluster");
    assert!(!migrate.dir.join("new").exists());

    target.client.auth().role_add(AuthRoleAddRequest { name: "own".into() }).await.unwrap();
    migrate.expect(&[], 1, r#"role "own" exists only on the target"#);
    target.client.put("key", "own", None).await.unwrap();
    migrate.expect(&[], 1, "it is at revision 2, and the source at 1");
    source.client.put("key", "first", None).await.unwrap();
    source.client.put("key", "second", None).await.unwrap();
    migrate.expect(&[], 1, r#"key "key" has a different value"#);
    assert_eq!((revision(&target.client).await, target.client.leases().await.unwrap()), (2, vec![]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_write_and_an_overtaking_compaction_are_reported() {
    let Some([etcd, _]) = etcd_versions() else { return };
    let (source, written, overtaken) =
        tokio::join!(Cluster::start(&etcd, 1, &[]), Cluster::quorate(1), Cluster::quorate(1));
    source.client.put("key", "value", None).await.unwrap();
    let [first, second] = [&written, &overtaken].map(|target| Migrate::new(&source, target).follow());
    wait_while_running(&first, "revision 2", async || revision(&written.client).await == 2).await;
    wait_while_running(&second, "revision 2", async || revision(&overtaken.client).await == 2).await;

    written.client.put("stray", "value", None).await.unwrap();
    second.signal(Signal::TERM);
    expect_exit(&second, 5, "interrupted");
    for _ in 0..3 {
        source.client.put("key", "again", None).await.unwrap();
    }
    expect_exit(&first, 1, "another client wrote to it");

    source.client.compact(5).await.unwrap();
    Migrate::new(&source, &overtaken).expect(&[], 1, "up to revision 5, but the target is at revision 2");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_bulk_delete_is_verified_by_the_keys_that_remain() {
        let Some([_, etcd]) = etcd_versions() else { return };
        let (source, target) = tokio::join!(Cluster::start(&etcd, 1, &[]), Cluster::quorate(1));
        for batch in 0..100 {
            put_all(&source.client, (0..100).map(|number| format!("gone/{batch}/{number}")), 0).await;
        }
        put_all(&source.client, (0..7).map(|number| format!("kept/{number}")), 0).await;
        let migrate = Migrate::new(&source, &target);
        let follower = migrate.follow();
        source.client.delete("gone/", DeleteOptions::new().prefix()).await.unwrap();
        wait_for_output(&follower, "Verified all 7 keys");
        migrate.expect(&["--cutover"], 0, "Cutover complete");
        expect_exit(&follower, 0, "Cutover complete");
        assert_same(&source.client, &target.client).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn whatever_the_source_accepts_fits_the_same_request_limit() {
        let Some([_, etcd]) = etcd_versions() else { return };
        let quorate = quorate_testkit::Server::find().unwrap();
        for limit in [10_000, 1_572_864] {
            let flag = format!("--max-request-bytes={limit}");
            let flags = [flag.as_str()];
            let (source, target) = tokio::join!(Cluster::start(&etcd, 1, &flags), Cluster::start(&quorate, 1, &flags));
            let from = &source.client;
            for key in ["a", "b", "c"] {
                from.put(key, vec![1; limit * 2 / 3], None).await.unwrap();
            }
            touch(from, &["a", "b", "c"]).await;
            if limit > 1 << 20 {
                from.compact(revision(from).await).await.unwrap();
            }
            touch(from, &["a", "b", "c"]).await;
            let mut size = limit - 10;
            while from.put("full", vec![2; size], None).await.is_err() {
                size -= 4;
            }
            let long_key = vec![b'k'; limit / 2];
            from.put(long_key.clone(), "value", None).await.unwrap();
            from.delete(long_key, None).await.unwrap();
            from.put("last", "value", None).await.unwrap();
            Migrate::new(&source, &target).expect(&["--cutover"], 0, "Cutover complete");
            assert_eq!(revision(from).await, revision(&target.client).await);
        }
    }
}
