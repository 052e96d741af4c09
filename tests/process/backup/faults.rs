//! Crashes, outages, corruption, retention and shared URLs.

use quorate_testkit::wait::eventually;

use super::*;

/// Makes the archive unwritable until dropped. A file in its place stops even root.
pub(super) struct Outage(PathBuf);

impl Outage {
    pub(super) fn begin(archive: &Archive) -> Outage {
        // A link is replaced in one step, so that the server never finds the path free.
        let path = archive.path();
        let next = archive.path().with_extension("next");
        std::fs::write(&next, "").unwrap();
        std::fs::rename(next, &path).unwrap();
        Outage(path)
    }

    /// Turns the archive's path into a link to its directory.
    pub(super) fn prepare(archive: &Archive) {
        std::fs::create_dir(archive.path().with_extension("real")).unwrap();
        drop(Outage(archive.path()));
    }
}

impl Drop for Outage {
    fn drop(&mut self) {
        std::os::unix::fs::symlink(self.0.with_extension("real"), self.0.with_extension("next")).unwrap();
        std::fs::rename(self.0.with_extension("next"), &self.0).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_cluster_with_the_same_id_leaves_the_old_timeline_alone() {
    let Some(archive) = Archive::new() else { return };
    let mut cluster = Cluster::start(archive.spec(1)).await.unwrap();
    archive.wait_for(put(&cluster, "a", "first").await).await;
    cluster.terminate(0).await;
    archive.retire_first();
    let first = archive.timelines().remove(0);
    std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    cluster.restart_with(0, &["--backup-retention=1s", "--backup-base-interval=1s"]);

    // Retention moves the start of the new timeline, and keeps it restorable.
    put(&cluster, "a", "second").await;
    let revision = put(&cluster, "b", "second").await;
    let has_expired = || archive.windows().iter().any(|window| window["start"]["revision"] == revision);
    eventually("retention", async || has_expired()).await;
    cluster.terminate(0).await;
    archive.run("verify", &[]).unwrap();
    let timelines = archive.timelines();
    assert_eq!((timelines.len(), &timelines[0]), (2, &first));
    for (timeline, value) in timelines.iter().zip(["first", "second"]) {
        let restored = archive.restore(ClusterSpec::new(1), &["--timeline", timeline["id"].as_str().unwrap()]).await;
        assert_eq!(keys(&restored, 0).await[0].value, value);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_never_guesses_between_two_clusters() {
    let Some(archive) = Archive::new() else { return };
    let a = Cluster::start(archive.spec(1)).await.unwrap();
    let b = Cluster::start(archive.spec(1)).await.unwrap();
    archive.wait_for(put(&a, "a", "1").await).await;
    put(&b, "b", "1").await;
    archive.wait_for(put(&b, "b", "2").await).await;
    for flags in [&[][..], &["--to-revision=2"]] {
        assert!(archive.rejected_restore(flags).contains("choose one with --timeline"));
    }
}

mod slow {
    use super::*;

    /// Without a backup, this cluster would purge its log at every flush.
    fn purging(archive: &Archive, nodes: usize) -> ClusterSpec {
        Outage::prepare(archive);
        archive.spec(nodes).flag("--wal-keep-bytes=1024")
    }

    async fn write_megabyte(cluster: &Cluster, prefix: &str) -> i64 {
        let mut revision = 0;
        for key in 0..16 {
            revision = put(cluster, &format!("{prefix}/{key}"), &"x".repeat(64 << 10)).await;
        }
        revision
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn killed_leaders_leave_no_gap_even_during_an_outage() {
        let Some(archive) = Archive::new() else { return };
        let mut cluster = Cluster::start(purging(&archive, 3)).await.unwrap();
        archive.wait_for(put(&cluster, "first", "1").await).await;
        for round in 0..3 {
            let outage = (round == 1).then(|| Outage::begin(&archive));
            write_megabyte(&cluster, &round.to_string()).await;
            if outage.is_some() {
                cluster.wait_for_flushes().await;
            }
            let leader = cluster.wait_leader().await;
            cluster.kill9(leader);
            put(&cluster, "failover", "1").await;
            cluster.restart(leader);
            cluster.wait_serving().await;
            drop(outage);
            archive.wait_for(put(&cluster, "last", "1").await).await;
        }
        let windows = archive.windows();
        assert_eq!((windows.len(), &windows[0]["start"]["revision"]), (1, &Value::from(1)), "{windows:?}");
        archive.run("verify", &[]).unwrap();
        assert!(keys(&archive.restore(ClusterSpec::new(1), &[]).await, 0).await == keys(&cluster, 0).await);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_outage_past_the_buffer_is_a_recorded_gap() {
        let Some(archive) = Archive::new() else { return };
        let cluster = Cluster::start(purging(&archive, 1).flag("--backup-buffer-bytes=500000")).await.unwrap();
        archive.wait_for(put(&cluster, "first", "1").await).await;
        let outage = Outage::begin(&archive);
        let lost = write_megabyte(&cluster, "lost").await - 8;
        eventually("the gap", async || metric(&cluster, 0, "quorate_backup_gaps_total").await == 1.0).await;
        assert!(metric(&cluster, 0, "quorate_backup_lag_seconds").await > 0.0);
        let endpoint = format!("--endpoints={}", cluster.endpoint(0));
        let health = String::from_utf8(archive.quorate.output(&["check", "health", &endpoint]).stdout).unwrap();
        assert!(health.contains("cannot write the backup") && health.contains("recorded a gap"), "{health}");

        drop(outage);
        archive.wait_for(put(&cluster, "last", "1").await).await;
        eventually("no lag", async || metric(&cluster, 0, "quorate_backup_lag_seconds").await == 0.0).await;
        assert_eq!((archive.timelines().len(), archive.windows().len()), (1, 2));
        assert!(archive.run("verify", &[]).unwrap().contains("\n  gap\n"));
        assert!(archive.rejected_restore(&[&format!("--to-revision={lost}")]).contains("outside"));
        assert!(keys(&archive.restore(ClusterSpec::new(1), &[]).await, 0).await == keys(&cluster, 0).await);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn bad_objects_and_targets_are_errors_that_leave_no_directory() {
        let Some(archive) = Archive::new() else { return };
        assert!(archive.rejected_restore(&[]).contains("holds no backup"));
        let mut cluster = Cluster::start(archive.spec(1)).await.unwrap();
        for key in ["a", "b", "c"] {
            archive.wait_for(put(&cluster, key, "1").await).await;
        }
        cluster.terminate(0).await;
        for target in ["--to-revision=5", "--to-time=2001-01-01T00:00:00Z", "--to-time=2999-01-01T00:00:00+02:00"] {
            let error = archive.rejected_restore(&[target]);
            assert!(error.contains("outside the restorable window") && error.contains("revisions 1 to 4"), "{error}");
        }
        assert!(archive.rejected_restore(&["--to-time=2026-01-01T00:00:00"]).contains("with a zone"));

        for object in [archive.objects("base"), archive.objects("log")].concat() {
            let original = std::fs::read(&object).unwrap();
            let mut flipped = original.clone();
            flipped[original.len() / 2] ^= 1;
            for content in [&flipped[..], &original[..original.len() - 1], &[]] {
                std::fs::write(&object, content).unwrap();
                let expected = format!("{} is corrupt", object.file_name().unwrap().display());
                for error in [archive.rejected_restore(&[]), archive.run("verify", &[]).unwrap_err().to_string()] {
                    assert!(error.contains(&expected), "{error}");
                }
            }
            std::fs::remove_file(&object).unwrap();
            for error in [archive.rejected_restore(&[]), archive.run("verify", &[]).unwrap_err().to_string()] {
                assert!(error.contains("missing"), "{error}");
            }
            std::fs::write(&object, original).unwrap();
        }
        archive.run("verify", &[]).unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_restore_survives_a_damaged_base_and_retention() {
        let Some(archive) = Archive::new() else { return };
        let mut cluster = Cluster::start(archive.spec(1).flag("--backup-base-interval=1s")).await.unwrap();
        // Several frames, so that the damage shows only after records were installed.
        for key in 0..10 {
            put(&cluster, &key.to_string(), &crate::compression::incompressible(1_250_000)).await;
        }
        let is_whole = |base: &PathBuf| base.metadata().unwrap().len() > 10 << 20;
        eventually("a base of everything", async || archive.objects("base").pop().filter(is_whole)).await;
        let expected = keys(&cluster, 0).await;
        cluster.terminate(0).await;
        let mut bases = archive.objects("base");
        let newest = bases.pop().unwrap();
        let original = std::fs::read(&newest).unwrap();
        std::fs::write(&newest, &original[..10 << 20]).unwrap();
        assert!(archive.restore_report(&[]).contains("an older base and the log were used instead"));
        assert!(archive.run("verify", &[]).unwrap_err().to_string().contains("is corrupt"));
        assert!(keys(&archive.restore(ClusterSpec::new(1), &[]).await, 0).await == expected);
        std::fs::write(&newest, original).unwrap();

        // The scratch directory shows that the verification has listed the archive.
        let scratch = tempfile::tempdir().unwrap();
        let mut verify = archive.quorate.command();
        let verify = verify.args(["backup", "verify", &archive.url()]).env("TMPDIR", scratch.path());
        let mut verify = verify.spawn().unwrap();
        while scratch.path().read_dir().unwrap().next().is_none() && verify.try_wait().unwrap().is_none() {
            std::thread::yield_now();
        }
        bases.iter().for_each(|base| std::fs::remove_file(base).unwrap());
        let output = verify.wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}
