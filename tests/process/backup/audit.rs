//! Objects that are deleted, and archives that are not what the members take them for.

use quorate_client::KeyspaceOptions;
use quorate_testkit::wait::eventually;

use super::keyspaces::{connect, write};
use super::timelines::copy_directory;
use super::*;

/// A short retention shortens the time between audits.
const FREQUENT_AUDITS: &str = "--backup-retention=16s";

async fn wait_for_gaps(cluster: &Cluster, count: f64) {
    eventually("a repair", async || metric(cluster, 0, "quorate_backup_gaps_total").await == count).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_that_lost_all_named_keyspaces_does_not_verify() {
    let Some(archive) = Archive::new() else { return };
    let mut cluster = Cluster::start(archive.spec(1)).await.unwrap();
    archive.wait_for(put(&cluster, "k", "before the keyspace").await).await;
    connect(&cluster, "default").await.keyspace_create("a", KeyspaceOptions::new(), None).await.unwrap();
    archive.wait_for_keyspace("a", write(&cluster, "a", "1").await).await;
    cluster.terminate(0).await;
    archive.run("verify", &[]).unwrap();
    let timeline = archive.timelines()[0]["id"].as_str().unwrap().to_owned();
    std::fs::remove_dir_all(archive.path().join(timeline).join("keyspaces")).unwrap();
    let problem = "the cluster had named keyspaces, but their catalog is missing";
    assert!(archive.run("verify", &[]).unwrap_err().to_string().contains(problem));
    let error = archive.rejected_restore(&[]);
    assert!(error.contains(problem) && error.contains("--skip-keyspace '*'"), "{error}");
    assert!(archive.restore_report(&["--skip-keyspace=*"]).contains(problem));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_whose_catalog_is_lost_does_not_get_the_data_of_the_default_one() {
    let Some(archive) = Archive::new() else { return };
    let mut cluster = Cluster::start(archive.spec(1).flag("--backup-base-interval=1s")).await.unwrap();
    connect(&cluster, "default").await.keyspace_create("a", KeyspaceOptions::new(), None).await.unwrap();
    archive.wait_for_keyspace("a", write(&cluster, "a", "1").await).await;
    // The second of two new bases is sure to name the keyspace.
    let bases = archive.objects("base").len();
    eventually("two bases", async || {
        put(&cluster, "k", "default").await;
        archive.objects("base").len() >= bases + 2
    })
    .await;
    cluster.terminate(0).await;
    let timeline = archive.path().join(archive.timelines()[0]["id"].as_str().unwrap());
    let other = Cluster::start(ClusterSpec::new(1)).await.unwrap();
    let cli = archive.cli(&other);
    let restore = format!("keyspace restore a {}", archive.url().replace(' ', "%20"));

    std::fs::remove_dir_all(timeline.join("keyspaces/catalog")).unwrap();
    std::fs::remove_dir_all(timeline.join("default/includes")).unwrap();
    cli.fails(&restore, "their catalog is missing");
    std::fs::remove_dir_all(timeline.join("keyspaces")).unwrap();
    cli.fails(&restore, "its backup has only the default keyspace");
    cli.run(&format!("{restore} --from-keyspace default"));
}

mod nightly {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_deleted_base_or_pack_of_a_named_keyspace_is_replaced() {
        let Some(archive) = Archive::new() else { return };
        let cluster = Cluster::start(archive.spec(1).flag("--backup-retention=40s")).await.unwrap();
        connect(&cluster, "default").await.keyspace_create("a", KeyspaceOptions::new(), None).await.unwrap();
        for (kind, repairs) in [("pack", 1.0), ("base", 2.0)] {
            archive.wait_for_keyspace("a", write(&cluster, "a", "1").await).await;
            let object = archive.shared(kind).pop().unwrap();
            archive.wait_for_keyspace("a", write(&cluster, "a", "2").await).await;
            std::fs::remove_file(object).unwrap();
            wait_for_gaps(&cluster, repairs).await;
            eventually("the timeline", async || archive.timelines().len() as f64 > repairs).await;
        }
        archive.wait_for_keyspace("a", 5).await;
        assert!(archive.restore_report(&[]).contains("keyspace a to revision 5\n"));
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_copy_of_a_data_directory_is_reported() {
        let Some(archive) = Archive::new() else { return };
        let mut original = Cluster::start(archive.spec(1).flag(FREQUENT_AUDITS)).await.unwrap();
        archive.wait_for(put(&original, "k", "1").await).await;
        original.terminate(0).await;
        let prepare = |copy: &Cluster, member| copy_directory(&original.data_dir(0), &copy.data_dir(member));
        let copy = Cluster::start_on(archive.spec(1).flag(FREQUENT_AUDITS), prepare).await.unwrap();
        archive.wait_for(put(&copy, "k", "copy").await).await;
        original.restart(0);
        for cluster in [&original, &copy] {
            wait_for_health(cluster, 0, "a copy of this cluster's data directory").await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_follower_reports_a_directory_that_is_not_shared() {
        let Some(archive) = Archive::new() else { return };
        let mut cluster = Cluster::start(ClusterSpec::new(3)).await.unwrap();
        let follower = (cluster.wait_leader().await + 1) % 3;
        cluster.terminate(follower).await;
        cluster.restart_with(follower, &[&format!("--backup-url={}", archive.url())]);
        wait_for_health(&cluster, follower, "the leader's uploads do not appear").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_deleted_base_segment_or_archive_is_replaced_by_a_new_timeline() {
        let Some(archive) = Archive::new() else { return };
        let cluster = Cluster::start(archive.spec(1).flag(FREQUENT_AUDITS)).await.unwrap();
        for (kind, repairs) in [("log", 1.0), ("members", 2.0)] {
            archive.wait_for(put(&cluster, "k", kind).await).await;
            std::fs::remove_file(archive.objects(kind).pop().unwrap()).unwrap();
            wait_for_gaps(&cluster, repairs).await;
        }
        archive.wait_for(put(&cluster, "k", "all").await).await;
        std::fs::rename(archive.path(), archive.dir.path().join("gone")).unwrap();
        wait_for_gaps(&cluster, 3.0).await;
        wait_for_health(&cluster, 0, "recorded a gap").await;
        let revision = put(&cluster, "k", "last").await;
        archive.wait_for(revision).await;
        assert!(archive.restore_report(&[]).contains(&format!("to revision {revision}\n")));
    }
}
