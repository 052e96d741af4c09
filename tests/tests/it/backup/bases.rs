//! When bases are taken, and which of them are kept.

mod slow {
    use quorate_client::KeyspaceOptions;

    use super::super::keyspaces::connect;
    use super::super::*;

    impl Archive {
        /// The number of bases of the default keyspace, and of the named ones.
        fn bases(&self) -> [usize; 2] {
            [self.objects("base").len(), self.shared("base").len()]
        }
    }

    async fn start(archive: &Archive, spec: ClusterSpec) -> (Cluster, [quorate_client::Client; 2]) {
        let cluster = Cluster::start(spec).await.unwrap();
        let default = connect(&cluster, "default").await;
        default.keyspace_create("named", KeyspaceOptions::new(), None).await.unwrap();
        let named = connect(&cluster, "named").await;
        archive.wait_for_keyspace("named", named.put("k", "0", None).await.unwrap().revision).await;
        archive.wait_for(default.put("k", "0", None).await.unwrap().revision).await;
        (cluster, [default, named])
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_long_log_brings_a_base_before_the_interval_has_passed() {
        let Some(archive) = Archive::new() else { return };
        let (_cluster, clients) = start(&archive, archive.spec(1)).await;
        let value = "v".repeat(1 << 20);
        for (index, client) in clients.iter().enumerate() {
            let before = archive.bases();
            let mut megabytes = 0;
            while archive.bases() == before {
                assert!(megabytes < 5000, "no base after {megabytes} MiB of log");
                let revision = client.put("k", value.clone(), None).await.unwrap().revision;
                megabytes += 1;
                if megabytes % 50 == 0 {
                    client.compact(revision).await.unwrap();
                }
            }
            assert!(megabytes > 200, "a base after only {megabytes} MiB of log");
            assert_eq!(archive.bases()[index], before[index] + 1);
        }
        let window = archive.windows().pop().unwrap();
        assert!(window["restore_seconds"].as_f64().unwrap() < 10.0, "{window}");
        assert!(archive.run("list", &[]).unwrap().contains("estimated time to restore the latest point"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn thinned_bases_leave_every_point_restorable() {
        let Some(archive) = Archive::new() else { return };
        let (mut cluster, clients) = start(&archive, archive.spec(1)).await;
        cluster.terminate(0).await;
        cluster.restart_with(0, &["--backup-base-interval=1s"]);
        cluster.wait_serving().await;
        let began = Instant::now();
        let mut points = Vec::new();
        for value in ["1", "2", "3", "4"] {
            let before = archive.bases();
            let named = clients[1].put("k", value, None).await.unwrap().revision;
            archive.wait_for_keyspace("named", named).await;
            points.push((clients[0].put("k", value, None).await.unwrap().revision, named));
            let has_grown = || archive.bases().iter().zip(before).all(|(now, before)| *now > before);
            wait("new bases", async || has_grown().then_some(())).await;
        }
        cluster.terminate(0).await;
        let before = archive.bases();

        // Two bases may be half of their age apart.
        tokio::time::sleep(began.elapsed() * 2).await;
        let oldest = archive.objects("base").remove(0);
        let intact = std::fs::read(&oldest).unwrap();
        let mut corrupt = intact.clone();
        *corrupt.last_mut().unwrap() ^= 1;
        std::fs::write(&oldest, corrupt).unwrap();
        let second = archive.objects("base").remove(1);
        cluster.restart(0);
        wait("a warning", async || cluster.log(0).contains("one that cannot be read").then_some(())).await;
        cluster.terminate(0).await;
        assert!(second.exists(), "a base was deleted in favor of a corrupt one");

        std::fs::write(&oldest, intact).unwrap();
        cluster.restart(0);
        let has_shrunk = || archive.bases().iter().zip(before).all(|(now, before)| *now < before);
        wait("thinning", async || has_shrunk().then_some(())).await;
        cluster.terminate(0).await;
        archive.run("verify", &[]).unwrap();
        for (default, named) in points {
            // The point lies just before the next write to the default keyspace.
            let report = archive.restore_report(&[&format!("--to-revision={default}")]);
            assert!(report.contains(&format!(" to revision {default}\n")), "{report}");
            let has_named = |revision| report.contains(&format!("keyspace named to revision {revision}\n"));
            assert!(has_named(named) || has_named(named + 1), "{report}");
        }
    }
}
