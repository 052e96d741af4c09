//! Migrations into a named keyspace, beside other tenants.

use quorate_client::{Client, ConnectOptions, KeyspaceOptions, PutOptions};
use quorate_proto::etcdserverpb::AuthUserAddRequest;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_testkit::{Server, Signal};
use quorate_tests::cluster::ClusterSpec;

use super::harness::*;
use crate::keyspace_trash::{Site, text};

async fn connect(cluster: &Cluster, keyspace: &str) -> Client {
    let options = ConnectOptions::new().timeout(WAIT_TIMEOUT).keyspace(keyspace);
    Client::connect(cluster.client.endpoints(), options).await.unwrap()
}

fn migrate_into(keyspace: &str, source: &Cluster, target: &Cluster) -> Migrate {
    let mut migrate = Migrate::new(source, target);
    migrate.args.push(format!("--keyspace={keyspace}"));
    migrate
}

/// Makes the source compact revisions that no target has.
async fn overtake(source: &Client) {
    for _ in 0..3 {
        source.put("key", "again", None).await.unwrap();
    }
    source.compact(revision(source).await).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_are_checked_before_anything_is_copied() {
    let Some([_, etcd]) = etcd_versions() else { return };
    let quorate = Server::find().unwrap();
    let (source, target) = tokio::join!(
        Cluster::start(&etcd, 1, &["--max-request-bytes=4000000"]),
        Cluster::start(&quorate, 1, &["--election-timeout=4000"])
    );
    for key in ["a", "b", "c"] {
        source.client.put(key, vec![1; 1_000_000], None).await.unwrap();
    }
    let is_measured =
        async || source.client.status(&source.client.endpoints()[0]).await.unwrap().db_size_in_use > 3_000_000;
    eventually("the source to commit its file", is_measured).await;
    target.client.keyspace_create("a", KeyspaceOptions::new().quota_bytes(1 << 20), None).await.unwrap();
    let migrate = migrate_into("a", &source, &target);
    migrate.expect(&[], 1, "the target's quota or disk allows 1048576");

    target.client.keyspace_update("a", KeyspaceOptions::new().quota_bytes(64 << 20)).await.unwrap();
    let lease = source.client.lease_grant(5).await.unwrap().id;
    let alive = source.client.lease_keep_alive(lease).await.unwrap();
    migrate.expect(&[], 1, "a lease of 5 s, but the target grants at least 6 s");
    assert_eq!(revision(&connect(&target, "a").await).await, 1);

    drop(alive);
    eventually("the lease to end", async || source.client.leases().await.unwrap().is_empty()).await;
    migrate.expect(&["--cutover"], 0, "the source accepts larger requests");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_cutover_spares_the_leases_of_clients_that_have_moved() {
    let Some([_, etcd]) = etcd_versions() else { return };
    let (source, target) = tokio::join!(Cluster::start(&etcd, 1, &[]), Cluster::quorate(1));
    let lease = source.client.lease_grant(600).await.unwrap().id;
    source.client.put("service", "up", PutOptions::new().lease(lease)).await.unwrap();
    let migrate = migrate_into("a", &source, &target);
    migrate.expect(&["--cutover"], 1, "there is no migration to cut over");
    assert_eq!(target.client.keyspace_list().await.unwrap().len(), 1);
    let follower = migrate.follow();
    migrate.expect(&["--cutover"], 0, "Cutover complete");
    expect_exit(&follower, 0, "Cutover complete");
    // No client has moved yet.
    let follower = migrate.follow();
    migrate.expect(&["--cutover"], 0, "Cutover complete");
    expect_exit(&follower, 0, "Cutover complete");
    migrate.expect(&["--cutover"], 0, "Cutover complete");

    let to = connect(&target, "a").await;
    let _alive = to.lease_keep_alive(lease).await.unwrap();
    source.client.lease_revoke(lease).await.unwrap();
    for options in [&["--cutover"][..], &[]] {
        migrate.expect(options, 1, "clients already hold leases on the target");
    }
    assert_eq!(to.get("service", None).await.unwrap().kvs.len(), 1);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_compaction_while_the_sources_keys_are_read_does_not_end_the_migration() {
        const VALUE_BYTES: usize = 50_000;
        let Some([_, etcd]) = etcd_versions() else { return };
        let (source, target) = tokio::join!(Cluster::start(&etcd, 1, &[]), Cluster::quorate(1));
        target.client.keyspace_create("a", KeyspaceOptions::new(), None).await.unwrap();
        for number in 0..1000 {
            source.client.put(format!("large/{number}"), vec![1; VALUE_BYTES], None).await.unwrap();
        }
        overtake(&source.client).await;
        let newest = source.client.put("key", "last", None).await.unwrap().revision;

        let follower = migrate_into("a", &source, &target).start(&[]);
        wait_while_running(&follower, "the first page of keys", async || {
            let metrics = source.metrics();
            let sent = metrics.lines().find_map(|line| line.strip_prefix("etcd_network_client_grpc_sent_bytes_total "));
            sent.unwrap().parse::<f64>().unwrap() > 10.0 * VALUE_BYTES as f64
        })
        .await;
        source.client.compact(newest).await.unwrap();
        wait_for_output(&follower, "Verified all 1001 keys");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_unfinished_copy_of_another_source_is_not_replaced() {
        let Some([_, etcd]) = etcd_versions() else { return };
        let (first, second, target) =
            tokio::join!(Cluster::start(&etcd, 1, &[]), Cluster::start(&etcd, 1, &[]), Cluster::quorate(1));
        first.client.put("owner", "first", None).await.unwrap();
        second.client.put("owner", "second", None).await.unwrap();
        overtake(&second.client).await;
        migrate_into("a", &first, &target).follow().kill();
        migrate_into("a", &second, &target).expect(&[], 1, "neither empty nor a copy of the source");
        assert_eq!(connect(&target, "a").await.get("owner", None).await.unwrap().kvs[0].value, "first");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_interruption_loses_no_lease_and_is_seeded_again_but_never_over_another_clients_write() {
        let Some([_, etcd]) = etcd_versions() else { return };
        let (source, target) = tokio::join!(Cluster::start(&etcd, 1, &[]), Cluster::quorate(1));
        let from = &source.client;
        let lease = from.lease_grant(5).await.unwrap().id;
        let _alive = from.lease_keep_alive(lease).await.unwrap();
        from.put("lock", "held", PutOptions::new().lease(lease)).await.unwrap();
        overtake(from).await;
        let migrate = migrate_into("a", &source, &target);
        let follower = migrate.follow();
        assert!(
            follower.log().contains("Restoring keyspace a from a snapshot of the source, because it does not exist")
        );
        target.client.keyspace_update("a", KeyspaceOptions::new().weight(7)).await.unwrap();
        follower.kill();

        // By the time this longer lease has expired beside it, the copied one has outlived its TTL.
        let longer = target.client.lease_grant(7).await.unwrap().id;
        eventually("the longer lease", async || target.client.lease_time_to_live(longer).await.unwrap().is_none())
            .await;
        assert_eq!(connect(&target, "a").await.get("lock", None).await.unwrap().kvs.len(), 1);
        overtake(from).await;
        let follower = migrate.follow();
        assert!(follower.log().contains("because the source has compacted its history"));
        assert_eq!(target.client.keyspace_status("a").await.unwrap().settings.unwrap().weight, Some(7));
        let to = connect(&target, "a").await;
        assert!(keys_at(from, 0).await == keys_at(&to, 0).await);

        // The lock of the killed process is still there, so only the write itself can show that it is another client's.
        follower.kill();
        to.put("own", "precious", None).await.unwrap();
        overtake(from).await;
        migrate.expect(&[], 1, "It may hold the writes of other clients");
        assert_eq!(to.get("own", None).await.unwrap().kvs[0].value, "precious");
        eventually("the abandoned lock to expire", async || to.get("lock", None).await.unwrap().kvs.is_empty()).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_spool_outlasts_a_compaction_while_the_target_is_frozen() {
        let Some([_, etcd]) = etcd_versions() else { return };
        let (source, target) = tokio::join!(Cluster::start(&etcd, 1, &[]), Cluster::quorate(1));
        let from = &source.client;
        from.put("key", "value", None).await.unwrap();
        let migrate = migrate_into("a", &source, &target);
        let follower = migrate.follow();
        target.signal(Signal::STOP);
        overtake(from).await;
        overtake(from).await;
        target.signal(Signal::CONT);
        migrate.expect(&["--cutover"], 0, "Cutover complete");
        expect_exit(&follower, 0, "Cutover complete");
        assert_eq!(follower.log().matches("Restoring keyspace").count(), 1);
        assert_same(from, &connect(&target, "a").await).await;
    }

    /// With TLS, authentication, encryption and the backup on.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_secure_cluster_keeps_the_keyspaces_root_and_restores_only_for_its_administrator() {
        let Some([_, etcd]) = etcd_versions() else { return };
        let Some(site) = Site::start(ClusterSpec::new(1)).await else { return };
        let source = Cluster::start(&etcd, 1, &[]).await;
        site.create("neighbour", "untouched").await;
        site.run("keyspace create a --weight 3");
        // Ordinary writes cannot reproduce this key.
        source.client.put("\0quorate-migrate", "", None).await.unwrap();
        source.client.put("k", "migrated", None).await.unwrap();
        overtake(&source.client).await;
        let migrate = format!("migrate --from {} --cutover", source.client.endpoints()[0]);
        let said = text(site.output(Some("a"), &migrate), false);
        assert!(said.contains("--admin-cert"), "{said}");

        let [_, cert, key] = quorate_tests::pki::client_files(site.cluster.dir(), None);
        let admin = format!("--admin-cert {} --admin-key {}", cert.display(), key.display());
        assert!(site.run_in("a", &format!("{migrate} {admin}")).contains("Cutover complete"));
        assert_eq!((site.value("a"), site.value("neighbour")), ("migrated".into(), "untouched".into()));
        assert!(site.run_in("a", "auth status").contains("Authentication Status: true"));
        assert!(site.run("keyspace status a -w json").contains("\"weight\":3"));

        // The certificates of the earlier tenant would open the source's data.
        site.run("keyspace delete neighbour --yes");
        let follow = migrate.trim_end_matches(" --cutover");
        let said = text(site.output(Some("neighbour"), &format!("{follow} {admin}")), false);
        assert!(said.contains("--reuse-name"), "{said}");

        // A source that needs no snapshot needs no administrator either.
        let small = Cluster::start(&etcd, 1, &[]).await;
        small.client.put("k", "small", None).await.unwrap();
        site.run("keyspace create b");
        site.run_in("b", &format!("migrate --from {} --cutover", small.client.endpoints()[0]));
        assert_eq!(site.value("b"), "small");

        // The source has prepared its users, but has authentication off.
        for (keyspace, user) in [("c", "root"), ("d", "app")] {
            let request = AuthUserAddRequest { name: user.into(), password: "secret".into(), ..Default::default() };
            small.client.auth().user_add(request).await.unwrap();
            site.run(&format!("keyspace create {keyspace}"));
            site.run_in(keyspace, &format!("migrate --from {} --cutover {admin}", small.client.endpoints()[0]));
            assert!(site.run_in(keyspace, "auth status").contains("Authentication Status: true"));
            assert!(site.run_in(keyspace, "user list").contains(user));
        }
    }
}
