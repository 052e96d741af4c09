//! A snapshot of the default keyspace does not pass for a backup of a cluster that has others.

use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::quorate::Quorate;

use crate::keyspace_cli::Cli;

/// A member with the keyspace `shop`, and the path for a snapshot.
async fn start() -> Option<(Cluster, Cli, String)> {
    let quorate = Quorate::find()?;
    let cluster = Cluster::start(ClusterSpec::new(1)).await?;
    let cli = Cli { quorate, endpoint: cluster.endpoint(0) };
    cli.run("keyspace create shop");
    let file = cluster.dir().join("snapshot.db").display().to_string();
    Some((cluster, cli, file))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_save_writes_its_file_and_fails_unless_a_keyspace_is_selected() {
    let Some((_cluster, cli, file)) = start().await else { return };
    cli.fails(&format!("snapshot save {file}"), "leaves out shop;");
    cli.run(&format!("snapshot status {file}"));
    for keyspace in ["default", "shop"] {
        assert_eq!(cli.notes(&format!("snapshot save {file} --keyspace {keyspace}")), "");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn so_does_the_save_of_a_stopped_member() {
    let Some((mut cluster, cli, file)) = start().await else { return };
    cluster.terminate(0).await;
    let save = format!("snapshot save {file} --data-dir {}", cluster.data_dir(0).display());
    cli.fails(&save, "leaves out shop;");
    cli.run(&format!("snapshot status {file}"));
    cli.run(&format!("{save} --keyspace default"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_creates_nothing_unless_the_default_keyspace_is_selected() {
    let Some((cluster, cli, file)) = start().await else { return };
    cli.run(&format!("snapshot save {file} --keyspace default"));
    let dir = cluster.dir().join("restored");
    let restore = format!("snapshot restore {file} --data-dir {}", dir.display());
    cli.fails(&restore, "would lack shop.");
    assert!(!dir.exists());
    cli.run(&format!("{restore} --keyspace default"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_keyspace_is_not_missed() {
    let Some((cluster, cli, file)) = start().await else { return };
    cli.run("keyspace delete shop --yes");
    cli.run(&format!("snapshot save {file}"));
    cli.run(&format!("snapshot restore {file} --data-dir {}", cluster.dir().join("restored").display()));
}
