//! Archives that hold several histories: of a drill, a clone, reverted machines, or a cluster that lost its volumes.

use quorate_client::KeyspaceOptions;
use quorate_testkit::wait::eventually;

use super::keyspaces::{connect, write};
use super::*;
use crate::old_data::{file, tar};

const ASKS: &str = "choose one with --timeline";
const DIVERGED: &str = "machines were copied or reverted";

impl Archive {
    /// Waits until there are two timelines with a base, and returns the flag that selects each.
    async fn two_timelines(&self) -> [String; 2] {
        eventually("a second timeline", async || self.windows().len() >= 2).await;
        let flag = |timeline: &Value| format!("--timeline={}", timeline["id"].as_str().unwrap());
        self.timelines().iter().map(flag).collect::<Vec<_>>().try_into().unwrap()
    }

    /// Checks that health has the warning until the timeline is retired.
    async fn retire_to_end_warning(&self, cluster: &Cluster, timeline: &str, warning: &str) {
        wait_for_health(cluster, 0, warning).await;
        self.run("retire", &[timeline]).unwrap();
        let endpoint = format!("--endpoints={}", cluster.endpoint(0));
        eventually("the end of the warning", async || {
            let health = String::from_utf8(self.quorate.output(&["check", "health", &endpoint]).stdout).unwrap();
            health.contains("backup_lag") && !health.contains(warning)
        })
        .await;
    }
}

pub(super) fn copy_directory(from: &Path, to: &Path) {
    assert!(std::process::Command::new("cp").arg("-aT").args([from, to]).status().unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_time_after_the_loss_of_a_cluster_does_not_restore_its_drill() {
    let Some(archive) = Archive::new() else { return };
    let mut production = Cluster::start(archive.spec(1)).await.unwrap();
    archive.wait_for(put(&production, "k", "before").await).await;
    let mut drill = archive.restore(archive.spec(1), &[]).await;
    let [_, of_drill] = archive.two_timelines().await;
    archive.wait_for(put(&production, "k", "production").await).await;
    production.terminate(0).await;
    put(&drill, "k", "drill").await;
    let time = archive.wait_for(put(&drill, "k", "drill").await).await;
    let error = archive.rejected_restore(&["--to-time", &time]);
    assert!(error.contains(ASKS) && error.contains("with a new cluster, on m0 (http"), "{error}");
    assert!(error.contains("with a restored cluster"), "{error}");

    // The drill's last upload undoes the first attempt.
    archive.run("retire", &[&of_drill]).unwrap();
    drill.terminate(0).await;
    assert!(archive.rejected_restore(&[]).contains(ASKS));
    assert!(archive.run("retire", &["--timeline="]).unwrap_err().to_string().contains("choose one timeline"));
    archive.run("retire", &[&of_drill]).unwrap();
    assert!(archive.restore_report(&[]).contains("to revision 3\n"));
    assert!(archive.restore_report(&[&of_drill]).contains("to revision 4\n"));
}

impl Archive {
    /// Loses production at revision 2, and then writes in a cluster that is restored on another address with `flags`.
    async fn restore_elsewhere_and_write(&self, flags: &[&str]) {
        let mut production = Cluster::start(self.spec(1)).await.unwrap();
        self.wait_for(put(&production, "k", "production").await).await;
        production.terminate(0).await;
        let mut restored = self.restore(self.spec(1), flags).await;
        self.wait_for(put(&restored, "k", "restored").await).await;
        restored.terminate(0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_after_the_loss_of_a_cluster_is_not_taken_for_its_successor() {
    let Some(archive) = Archive::new() else { return };
    archive.restore_elsewhere_and_write(&[]).await;
    let [of_production, _] = archive.two_timelines().await;
    let error = archive.rejected_restore(&[]);
    assert!(error.contains(ASKS) && error.contains("may be a drill"), "{error}");
    assert!(archive.restore_report(&[&of_production]).contains("to revision 2\n"));

    // It was the real restore, on new hosts.
    archive.run("retire", &[&of_production]).unwrap();
    assert!(archive.restore_report(&[]).contains("to revision 3\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_declared_replacement_on_other_hosts_is_the_successor() {
    let Some(archive) = Archive::new() else { return };
    archive.restore_elsewhere_and_write(&["--as=replacement"]).await;
    assert!(archive.restore_report(&[]).contains("to revision 3\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_does_not_take_over_the_own_backup_of_a_keyspace() {
    let (Some(archive), Some(own)) = (Archive::new(), Archive::new()) else { return };
    let mut production = Cluster::start(archive.spec(1)).await.unwrap();
    let options = KeyspaceOptions::new().backup_url(own.url());
    connect(&production, "default").await.keyspace_create("a", options, None).await.unwrap();
    let revision = write(&production, "a", "production").await;
    archive.wait_for_keyspace("a", revision).await;
    own.wait_for(revision).await;
    production.terminate(0).await;
    // The keyspace's URL is among its settings, so the drill needs no flag to write there.
    let drill = archive.restore(ClusterSpec::new(1), &["--as=copy"]).await;
    own.wait_for(write(&drill, "a", "drill").await).await;
    assert!(own.rejected_restore(&[]).contains(ASKS));
}

#[test]
fn a_drill_is_recognized_in_both_formats() {
    for fixture in ["backup-bde5180b-drill", "backup-drill"] {
        let Some(archive) = Archive::new() else { return };
        std::fs::create_dir(archive.path()).unwrap();
        tar(&["-xzf", &file(fixture, "tar.gz").to_string_lossy(), "-C", &archive.path().to_string_lossy()]);
        let error = archive.rejected_restore(&[]);
        assert!(error.contains(ASKS), "{error}");
        assert_eq!(error.contains("may be a drill"), fixture == "backup-drill", "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_does_not_append_to_what_its_clone_has_written() {
    let Some(archive) = Archive::new() else { return };
    let mut original = Cluster::start(archive.spec(1)).await.unwrap();
    archive.wait_for(put(&original, "k", "before").await).await;
    original.stop(0);
    let prepare = |clone: &Cluster, member| copy_directory(&original.data_dir(0), &clone.data_dir(member));
    let mut clone = Cluster::start_on(archive.spec(1), prepare).await.unwrap();
    put(&clone, "k", "clone").await;
    archive.wait_for(put(&clone, "k", "clone").await).await;
    clone.terminate(0).await;
    original.cont(0);
    archive.wait_for(put(&original, "k", "original").await).await;

    let [of_clone, of_original] = archive.two_timelines().await;
    let error = archive.rejected_restore(&[]);
    assert!(error.contains(ASKS) && error.contains(DIVERGED), "{error}");
    wait_for_health(&original, 0, DIVERGED).await;
    // The clone returns to its own timeline, although the other is newer and lists its data directory too.
    clone.restart(0);
    archive.wait_for(put(&clone, "k", "clone").await).await;
    assert!(archive.restore_report(&[&of_clone]).contains("to revision 5\n"));
    assert!(archive.restore_report(&[&of_original]).contains("to revision 3\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_asks_which_of_two_recoveries_is_meant() {
    let Some(archive) = Archive::new() else { return };
    let mut cluster = Cluster::start(archive.spec(1)).await.unwrap();
    archive.wait_for(put(&cluster, "k", "before").await).await;
    cluster.terminate(0).await;
    let image = archive.dir.path().join("image");
    std::fs::rename(cluster.data_dir(0), &image).unwrap();
    for bump in [1000, 2000] {
        copy_directory(&image, &cluster.data_dir(0));
        cluster.restart_with(0, &["--force-new-cluster", &format!("--force-new-cluster-bump-amount={bump}")]);
        archive.wait_for(put(&cluster, "k", "forced").await).await;
        cluster.terminate(0).await;
        std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    }
    let error = archive.rejected_restore(&[]);
    assert!(error.contains(ASKS) && error.matches("after a recovery").count() == 2, "{error}");
}

/// Stops the only member, and takes its disk back to before an archived write to `keyspace`.
async fn lose_a_write(archive: &Archive, cluster: &mut Cluster, keyspace: &str) {
    let image = archive.dir.path().join("image");
    cluster.stop(0);
    copy_directory(&cluster.data_dir(0), &image);
    cluster.cont(0);
    write(cluster, keyspace, "lost").await;
    cluster.terminate(0).await;
    std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    copy_directory(&image, &cluster.data_dir(0));
}

/// Reverts the only member after a write to `keyspace`, which then overtakes its lost history.
async fn revert_a_write(archive: &Archive, cluster: &mut Cluster, keyspace: &str) {
    lose_a_write(archive, cluster, keyspace).await;
    cluster.restart(0);
    write(cluster, keyspace, "reverted").await;
    write(cluster, keyspace, "reverted").await;
}

async fn revert_after_a_write_to(keyspace: &str) {
    let Some(archive) = Archive::new() else { return };
    let key = archive.key_flag();
    let mut cluster = Cluster::start(archive.spec(1).flag(&key)).await.unwrap();
    connect(&cluster, "default").await.keyspace_create("a", KeyspaceOptions::new(), None).await.unwrap();
    archive.wait_for_keyspace("a", write(&cluster, "a", "before").await).await;
    archive.wait_for(put(&cluster, "k", "before").await).await;
    revert_a_write(&archive, &mut cluster, keyspace).await;
    let [before, _] = archive.two_timelines().await;
    archive.wait_for_keyspace("a", if keyspace == "a" { 4 } else { 2 }).await;
    archive.wait_for(if keyspace == "a" { 2 } else { 4 }).await;
    assert!(archive.rejected_restore(&[&key]).contains(ASKS));
    assert!(archive.restore_report(&[&key, &before]).contains("to revision 3\n"));
    archive.retire_to_end_warning(&cluster, &before, DIVERGED).await;
    assert!(archive.restore_report(&[&key]).contains("to revision 4\n"));
    archive.run("verify", &[&key]).unwrap();
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_reverted_cluster_does_not_replace_the_writes_that_it_lost() {
        revert_after_a_write_to("default").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_reverted_named_keyspace_forks_the_timeline_too() {
        revert_after_a_write_to("a").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_timeline_from_before_a_recovery_is_no_rival_of_a_reverted_cluster() {
        let Some(archive) = Archive::new() else { return };
        let mut cluster = Cluster::start(archive.spec(1)).await.unwrap();
        archive.wait_for(put(&cluster, "k", "first").await).await;
        cluster.terminate(0).await;
        cluster.restart_with(0, &["--force-new-cluster"]);
        let first = put(&cluster, "k", "recovered").await;
        archive.wait_for(first).await;
        let [_, recovered] = archive.two_timelines().await;
        revert_a_write(&archive, &mut cluster, "default").await;
        archive.wait_for(first + 2).await;
        assert!(archive.rejected_restore(&[]).contains(ASKS));
        archive.retire_to_end_warning(&cluster, &recovered, DIVERGED).await;
        assert!(archive.restore_report(&[]).contains(&format!("to revision {}\n", first + 2)));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_history_omits_the_archived_writes_that_a_recovery_left_out() {
        let Some(archive) = Archive::new() else { return };
        let mut cluster = Cluster::start(archive.spec(1).flag("--backup-revert-without-auth")).await.unwrap();
        archive.wait_for(put(&cluster, "k", "kept").await).await;
        lose_a_write(&archive, &mut cluster, "default").await;
        cluster.restart_with(0, &["--force-new-cluster", "--force-new-cluster-bump-amount=1000"]);
        archive.wait_for(put(&cluster, "k", "recovered").await).await;
        let cli = archive.cli(&cluster);
        let versions = cli.run("history k --from-backup");
        let values: Vec<_> = versions.lines().map(|line| line.split('\t').nth(2).unwrap()).collect();
        assert_eq!(values, ["recovered", "kept"]);
        assert_eq!(cli.notes("history k --from-backup"), "", "skipped revisions are no gap");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_empty_cluster_warns_about_the_earlier_one_until_that_is_retired() {
        const WARNING: &str = "this cluster is new, and its backup URL holds an earlier cluster";
        let Some(archive) = Archive::new() else { return };
        let mut cluster = Cluster::start(archive.spec(1)).await.unwrap();
        archive.wait_for(put(&cluster, "k", "v").await).await;
        cluster.terminate(0).await;
        std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
        cluster.restart(0);
        let [earlier, _] = archive.two_timelines().await;
        wait_for_health(&cluster, 0, WARNING).await;
        assert!(archive.rejected_restore(&[]).contains(ASKS));
        cluster.kill9(0);
        cluster.restart(0);
        archive.retire_to_end_warning(&cluster, &earlier, WARNING).await;
    }

    /// Archives a write, and returns a copy of the only member's disk from just after it.
    async fn copy_disk_after_a_write(archive: &Archive, cluster: &mut Cluster) -> PathBuf {
        archive.wait_for(put(cluster, "k", "kept").await).await;
        cluster.terminate(0).await;
        let copy = archive.dir.path().join("stale");
        copy_directory(&cluster.data_dir(0), &copy);
        cluster.restart(0);
        cluster.wait_serving().await;
        copy
    }

    /// Kills the only member, and forces a new cluster on a copy of its disk.
    fn force_on(disk: &Path, cluster: &mut Cluster) {
        cluster.kill9(0);
        std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
        copy_directory(disk, &cluster.data_dir(0));
        cluster.restart_with(0, &["--force-new-cluster"]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_revision_that_a_forced_member_has_skipped_is_read_from_the_backup() {
        let Some(archive) = Archive::new() else { return };
        let mut cluster = Cluster::start(archive.spec(1).flag("--backup-revert-without-auth")).await.unwrap();
        let stale = copy_disk_after_a_write(&archive, &mut cluster).await;
        let lost = put(&cluster, "k", "left out").await;
        archive.wait_for(lost).await;
        force_on(&stale, &mut cluster);
        archive.two_timelines().await;

        assert_eq!(archive.cli(&cluster).run(&format!("get k --rev {lost} --from-backup")), "k\nleft out\n");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn health_reports_the_archived_writes_that_a_forced_member_lacks() {
        for keyspace in ["default", "later"] {
            let Some(archive) = Archive::new() else { return };
            let mut cluster = Cluster::start(archive.spec(1)).await.unwrap();
            let stale = copy_disk_after_a_write(&archive, &mut cluster).await;
            if keyspace == "default" {
                archive.wait_for(put(&cluster, "k", "left out").await).await;
            } else {
                archive.cli(&cluster).run("keyspace create later --replicas 1");
                archive.wait_for_keyspace(keyspace, write(&cluster, keyspace, "left out").await).await;
            }
            force_on(&stale, &mut cluster);
            let [earlier, _] = archive.two_timelines().await;
            archive.retire_to_end_warning(&cluster, &earlier, "a recovery left writes out").await;
        }
    }
}
