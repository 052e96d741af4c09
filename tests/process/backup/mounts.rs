//! A `file://` archive that goes away while its member is down.

use std::process::Command;

use quorate_testkit::skip;

use super::*;

/// A tmpfs, until it is dropped.
struct Mounted(PathBuf);

impl Mounted {
    fn at(point: PathBuf) -> Option<Mounted> {
        let mount = Command::new("mount").args(["-t", "tmpfs", "tmpfs"]).arg(&point).output();
        mount.is_ok_and(|output| output.status.success()).then(|| Mounted(point))
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        // A failure leaves the mount in place, which the test then notices.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_starts_without_the_mount_uploads_nothing_until_it_returns() {
    let Some(archive) = Archive::new() else { return };
    std::fs::create_dir(archive.path()).unwrap();
    let Some(mounted) = Mounted::at(archive.path()) else { return skip("mounting a tmpfs (root)") };
    let mut cluster = Cluster::start(archive.spec(1)).await.unwrap();
    archive.wait_for(put(&cluster, "k", "before").await).await;
    cluster.terminate(0).await;
    drop(mounted);

    cluster.restart(0);
    let revision = put(&cluster, "k", "after").await;
    wait_for_health(&cluster, 0, "is no longer mounted").await;
    assert_eq!(archive.path().read_dir().unwrap().count(), 0);
    let _mounted = Mounted::at(archive.path()).unwrap();
    archive.wait_for(revision).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_was_emptied_while_the_member_was_down_is_a_gap() {
    let Some(archive) = Archive::new() else { return };
    let mut cluster = Cluster::start(archive.spec(1)).await.unwrap();
    archive.wait_for(put(&cluster, "k", "before").await).await;
    cluster.terminate(0).await;
    std::fs::remove_dir_all(archive.path()).unwrap();
    cluster.restart(0);
    archive.wait_for(put(&cluster, "k", "after").await).await;
    wait_for_health(&cluster, 0, "recorded a gap").await;
}
