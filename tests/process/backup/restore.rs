//! What a restore yields.

use quorate_testkit::wait::eventually;
use quorate_tests::engines::Engines;

use super::*;

fn cli(archive: &Archive, cluster: &Cluster, command: &str) -> String {
    let endpoint = format!("--endpoints={}", cluster.endpoint(0));
    let args: Vec<_> = [&endpoint, "--command-timeout=60s"].into_iter().chain(command.split(' ')).collect();
    archive.quorate.run(&args).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_time_before_the_mistake_has_the_keys_leases_users_and_roles() {
    let Some(archive) = Archive::new() else { return };
    let cluster = Cluster::start(archive.spec(1)).await.unwrap();
    let lease = cli(&archive, &cluster, "lease grant 3600").split(' ').nth(1).unwrap().to_owned();
    for command in ["user add ann:pw", "role add app", "role grant-permission app read a", "user grant-role ann app"] {
        cli(&archive, &cluster, command);
    }
    cli(&archive, &cluster, &format!("put leased 1 --lease {lease}"));
    let revision = put(&cluster, "a", "1").await;
    let expected = keys(&cluster, 0).await;
    let time = archive.wait_for(revision).await;
    for command in ["del a", &format!("lease revoke {lease}"), "user delete ann", "role delete app", "compaction 5"] {
        cli(&archive, &cluster, command);
    }
    archive.wait_for(put(&cluster, "later", "1").await).await;

    let restored = archive.restore(ClusterSpec::new(3).on(Engines::Mixed), &["--to-time", &time]).await;
    assert_eq!(keys(&restored, 0).await, expected);
    assert!(cli(&archive, &restored, "user get ann").contains("Roles: app"));
    assert!(cli(&archive, &restored, "role get app").contains("KV Read:\n\ta\n"));
    assert!(cli(&archive, &restored, &format!("lease timetolive {lease} --keys")).contains("[leased]"));
    assert_eq!(put(&restored, "new", "1").await, revision + 1);
    restored.assert_replicas_equal().await;

    let latest = archive.restore(ClusterSpec::new(1), &[]).await;
    assert_eq!(keys(&latest, 0).await, keys(&cluster, 0).await);
    assert_eq!(cli(&archive, &latest, "user list"), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revision_inside_a_batch_is_exact_from_any_base() {
    let Some(archive) = Archive::new() else { return };
    let mut cluster = Cluster::start(archive.spec(1).flag("--backup-base-interval=1s")).await.unwrap();
    let mut revision = 1;
    for round in 0..3 {
        // Concurrent puts share log entries.
        let mut puts = tokio::task::JoinSet::new();
        let client = cluster.client(0);
        for key in 0..50 {
            let client = client.clone();
            puts.spawn(async move { client.put(&format!("k{key}"), &format!("{round}")).await.unwrap() });
        }
        revision = puts.join_all().await.into_iter().max().unwrap();
        archive.wait_for(revision).await;
    }
    eventually("a later base", async || archive.objects("base").len() > 1).await;
    for target in [1, 27, 126, revision] {
        let restored = archive.restore(ClusterSpec::new(1), &[&format!("--to-revision={target}")]).await;
        assert_eq!(keys(&restored, 0).await, keys(&cluster, target).await, "revision {target}");
    }
    // A graceful stop archives the last write.
    let revision = put(&cluster, "last", "1").await;
    cluster.terminate(0).await;
    assert!(archive.run("verify", &[]).unwrap().contains(&format!("revisions 1 to {revision}\n")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_base_does_not_split_the_window() {
    let Some(archive) = Archive::new() else { return };
    let cluster = Cluster::start(archive.spec(1).flag("--backup-base-interval=1s")).await.unwrap();
    archive.wait_for(put(&cluster, "key", "value").await).await;
    // The writes keep every new base ahead of the last segment.
    eventually("three more bases", async || {
        put(&cluster, "key", "value").await;
        let windows = archive.windows();
        assert_eq!(windows.len(), 1, "{windows:?}");
        archive.objects("base").len() > 3
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_starts_a_timeline_that_succeeds_the_old_one() {
    let Some(archive) = Archive::new() else { return };
    let mut cluster = Cluster::start(archive.spec(1)).await.unwrap();
    put(&cluster, "a", "old").await;
    archive.wait_for(put(&cluster, "b", "mistake").await).await;
    cluster.terminate(0).await;
    std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    let identity = cluster.identity_flags(0);
    let flags: Vec<_> = identity.iter().map(String::as_str).chain(["--to-revision=2"]).collect();
    let restored = archive.run("restore", &flags).unwrap();
    assert!(restored.contains("to revision 2\n"), "{restored}");
    cluster.restart(0);
    let written = put(&cluster, "c", "new").await;
    let start = written - 1;
    assert!(
        start > REVISION_OF_2026 && restored.contains(&format!("Revision {start}, compacted {start}")),
        "{restored}"
    );
    archive.wait_for(written).await;

    assert_eq!(archive.timelines().len(), 2);
    assert_eq!(keys(&archive.restore(ClusterSpec::new(1), &[]).await, 0).await, keys(&cluster, 0).await);
    let old = archive.restore(ClusterSpec::new(1), &["--to-revision=3"]).await;
    assert_eq!(keys(&old, 0).await[1].value, "mistake");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_archive_needs_its_key_and_outlives_a_rotation() {
    let Some(archive) = Archive::new() else { return };
    let [old, new] = ["11", "22"].map(|byte| {
        let path = archive.dir.path().join(byte);
        std::fs::write(&path, byte.repeat(32)).unwrap();
        path.display().to_string()
    });
    let old_key = format!("--encryption-key-file={old}");
    let new_key = format!("--encryption-key-file={new}");
    let mut cluster = Cluster::start(archive.spec(1).flag(&old_key)).await.unwrap();
    archive.wait_for(put(&cluster, "secret-key", "secret-value").await).await;
    for flags in [&[][..], &[new_key.as_str()]] {
        let error = archive.rejected_restore(flags);
        assert!(error.contains("cannot read") && !error.contains("corrupt"), "{error}");
    }

    cluster.terminate(0).await;
    // The server is configured with the path of the old key, so the files trade places.
    std::fs::write(&old, "22".repeat(32)).unwrap();
    std::fs::write(&new, "11".repeat(32)).unwrap();
    let new_key = old_key;
    let retired = format!("--encryption-old-key-file={new}");
    cluster.restart_with(0, &[&retired]);
    eventually("a base under the new key", async || archive.objects("base").len() == 2).await;
    archive.wait_for(put(&cluster, "secret-too", "secret-value").await).await;
    archive.run("verify", &[&new_key, &retired]).unwrap();
    let restored = archive.restore(ClusterSpec::new(1).flag(&new_key), &[&new_key]).await;
    assert_eq!(keys(&restored, 0).await, keys(&cluster, 0).await);
    for object in [archive.objects("base"), archive.objects("log")].concat() {
        assert!(!std::fs::read(&object).unwrap().windows(6).any(|bytes| bytes == b"secret"), "{object:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_take_urls() {
    let Some(archive) = Archive::new() else { return };
    let cluster = Cluster::start(ClusterSpec::new(1)).await.unwrap();
    put(&cluster, "a", "1").await;
    let url = format!("file://{}/nightly/s.db", archive.dir.path().display());
    cli(&archive, &cluster, &format!("snapshot save {url}"));
    let restored =
        cli(&archive, &cluster, &format!("snapshot restore {url} --data-dir={}/d", archive.dir.path().display()));
    assert!(restored.contains("Restored member"), "{restored}");
    let (_, error) = archive.quorate.run_failing(&["snapshot", "status", "s3://bucket"]);
    assert!(error.contains("must name an object"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn format_1_is_still_restored() {
    let Some(archive) = Archive::new() else { return };
    let key = unpack_and_verify(&archive, "backup-1");
    let before_the_key = ["--to-time=2026-12-26T05:12:50.279Z"];
    for (flags, expected) in [(&before_the_key, "a\nplain\n"), (&[key.as_str()], "a\nplain\nb\nencrypted\n")] {
        let restored = archive.restore(ClusterSpec::new(1).flag(&key), flags).await;
        assert_eq!(cli(&archive, &restored, "get --from-key a"), expected);
        assert_eq!(cli(&archive, &restored, "user list"), "ann\n");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_objects_are_still_restored() {
    let Some(archive) = Archive::new() else { return };
    let key = unpack_and_verify(&archive, "backup-3");
    let restored = archive.restore(ClusterSpec::new(1).flag(&key), &[&key]).await;
    for command in ["get plain", "get encrypted", "--keyspace tenant get encrypted"] {
        assert_eq!(cli(&archive, &restored, &format!("{command} --print-value-only")).trim(), "0".repeat(50_000));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_archives_of_earlier_releases_are_still_restored() {
    for fixture in ["backup-dbd96eca-encrypted", "backup-bde5180b-encrypted"] {
        let Some(archive) = Archive::new() else { return };
        let key = unpack_and_verify(&archive, fixture);
        archive.run("verify", &[]).expect_err("the archive needs its key");
        let restored = archive.restore(ClusterSpec::new(1).flag(&key), &[&key]).await;
        for command in ["get first", "get second", "--keyspace tenant get second"] {
            assert_eq!(cli(&archive, &restored, &format!("{command} --print-value-only")).trim(), "0".repeat(50_000));
        }
    }
}

/// Returns the flag for the fixture's key.
fn unpack_and_verify(archive: &Archive, name: &str) -> String {
    std::fs::create_dir(archive.path()).unwrap();
    let fixture = crate::old_data::file(name, "tar.gz");
    crate::old_data::tar(&["-xzf", &fixture.to_string_lossy(), "-C", &archive.path().to_string_lossy()]);
    let key = archive.key_flag();
    archive.run("verify", &[&key]).unwrap();
    key
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replay_skips_the_requests_that_the_cluster_skipped() {
    use crate::request_ids::{assert_receipts, connect, leave_receipts};
    let Some(archive) = Archive::new() else { return };
    let Some(cluster) = Cluster::start(archive.spec(1)).await else { return };
    archive.wait_for(put(&cluster, "before", "").await).await;
    let client = connect(&cluster, 0).await;
    leave_receipts(&client).await;
    assert_receipts(&client).await;
    archive.wait_for(put(&cluster, "after", "").await).await;
    let restored = archive.restore(ClusterSpec::new(1), &[]).await;
    assert_eq!(keys(&restored, 0).await, keys(&cluster, 0).await);
    assert_receipts(&connect(&restored, 0).await).await;
}
