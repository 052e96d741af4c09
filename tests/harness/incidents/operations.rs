//! What an operator does to a cluster, in the way that its manual describes.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use quorate_testkit::wait::eventually;
use tokio::time::sleep;

use super::scene::{Scene, Target};
use crate::quorate::Quorate;
use crate::tools::{program, recent_etcd};

/// Inside a member's namespace. Without authentication, only a local connection may recover a cluster.
const LOCAL_URL: &str = "http://127.0.0.1:2379";

/// Stops and starts each member in turn, and waits until it is ready.
pub(super) async fn restart_in_turn(scene: &mut Scene, members: usize) {
    for member in 0..members {
        scene.cluster.terminate(member).await;
        scene.cluster.restart(member);
        scene.cluster.wait_member_ready(member).await;
        sleep(Duration::from_secs(3)).await;
    }
}

/// Removes a member that is down, and adds an empty one at its addresses.
pub(super) async fn replace(scene: &mut Scene, member: usize) {
    let others = scene.cluster.running();
    let id = eventually("the member's ID", async || scene.cluster.member_id(others[0], member).await).await;
    // etcd rejects changes until its members have been connected for a while.
    eventually("the removal", async || scene.admin.member_remove(id).await).await;
    scene.cluster.rejoin(member, &others);
    join(scene, member).await;
}

/// Adds a member as a learner, starts it and promotes it.
async fn join(scene: &mut Scene, member: usize) {
    let url = scene.cluster.peer_url(member);
    let id = eventually("a learner", async || scene.admin.member_add([&url], true).await).await.id;
    scene.cluster.restart(member);
    eventually("the promotion", async || scene.admin.member_promote(id).await).await;
    scene.cluster.wait_member_ready(member).await;
}

/// Starts one more member than autopilot needs. etcd has nothing like it.
pub(super) async fn add_standby(scene: &mut Scene) {
    if scene.target == Target::Etcd {
        return;
    }
    let standby = scene.cluster.prepare_member();
    scene.cluster.restart(standby);
    let url = scene.cluster.endpoint(standby);
    eventually("the standby to be listed", async || {
        let members = scene.admin.member_list().await.unwrap_or_default();
        members.iter().any(|member| member.client_urls.contains(&url))
    })
    .await;
}

/// Adds a member, and drains the one that leads the named keyspace.
pub(super) async fn move_leading_replica(scene: &mut Scene) {
    let added = scene.cluster.prepare_member();
    join(scene, added).await;
    let leader = scene.leader().await;
    let id = eventually("the member's ID", async || scene.cluster.member_id(leader, leader).await).await;
    eventually("the drain", async || scene.admin.member_drain(id).await.is_ok_and(|left| left.keyspaces.is_empty()))
        .await;
    scene.wait_keyspace_healthy().await;
}

/// Erases all members, and restores the cluster at the same addresses. Clients are kept out until that is done.
///
/// etcd is restored from a snapshot, under the new cluster `token`, and Quorate from its continuous backup.
pub(super) async fn erase_and_restore(scene: &mut Scene, token: &str) {
    let snapshot = scene.cluster.dir().join("snapshot.db");
    let etcd_tool = |name| program(&recent_etcd(name).expect("a program of etcd"));
    if scene.target == Target::Etcd {
        let mut save = etcd_tool("etcdctl");
        save.args(["--endpoints", &scene.cluster.endpoint(0), "snapshot", "save"]).arg(&snapshot);
        run(save).expect("a snapshot");
    }
    let members = 0..scene.cluster.len();
    members.clone().for_each(|member| scene.cluster.kill9(member));
    for member in members.clone() {
        std::fs::remove_dir_all(scene.cluster.data_dir(member)).expect("an erased member");
    }

    if scene.target == Target::Etcd {
        for member in members {
            let mut restore = etcd_tool("etcdutl");
            restore.args(["snapshot", "restore", "--bump-revision=1000000", "--mark-compacted"]).arg(&snapshot);
            restore.args(scene.cluster.identity_flags(member)).args(["--initial-cluster-token", token]);
            run(restore).expect("a restored member");
        }
    } else {
        for member in members {
            scene.cluster.links().cut_from_clients(member).expect("a partition");
            let listeners = format!("--listen-client-urls={},{LOCAL_URL}", scene.cluster.endpoint(member));
            scene.cluster.restart_with(member, &[&listeners]);
        }
        let url = scene.backup_disk.as_ref().expect("a backup").url("cluster");
        eventually("the recovery", async || {
            let mut recover = Quorate::find().expect("Quorate").command();
            recover.args(["--endpoints", LOCAL_URL, "recover", "--yes", "--from", &url]);
            run(scene.cluster.inside(0, recover))
        })
        .await;
    }
    scene.repair().await;
}

fn run(mut command: Command) -> Result<()> {
    let output = command.output()?;
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    ensure!(output.status.success(), "{command:?}: {stdout}{stderr}");
    Ok(())
}
