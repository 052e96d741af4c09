//! Data directories that an earlier build has recovered open with this one.

use quorate_tests::cluster::Cluster;
use quorate_tests::engines::Engines;
use quorate_tests::quorate::Quorate;

use crate::keyspace_cli::Cli;
use crate::old_data::{spec, unpack};

const FIXTURE: &str = "forced-e691c067";
const KEYSPACES: [&str; 2] = ["default", "tenant"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovered_member_of_an_earlier_build_serves_all_its_keyspaces() {
    let Some(quorate) = Quorate::find() else { return };
    let prepare = |cluster: &Cluster, member: usize| {
        unpack(FIXTURE, &cluster.data_dir(member));
        let generation = std::fs::read_to_string(cluster.data_dir(member).join("GENERATION")).expect("the file");
        assert!(generation.starts_with("quorate-generation-1\n"), "{generation}");
    };
    let Some(mut cluster) = Cluster::start_on(spec(FIXTURE, Engines::Redb), prepare).await else { return };
    let cli = Cli { quorate, endpoint: cluster.endpoint(0) };
    for keyspace in KEYSPACES {
        let written = cli.json(&format!("--keyspace {keyspace} put k/3 upgraded"));
        assert_eq!(written["header"]["revision"], 1_000_000_004, "{keyspace}");
    }
    cluster.kill9(0);
    cluster.restart(0);
    cluster.wait_serving().await;
    for keyspace in KEYSPACES {
        let values = cli.run(&format!("--keyspace {keyspace} get --prefix k/ --print-value-only"));
        assert_eq!(values, "before\nrecovered\nupgraded\n", "{keyspace}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_formats_of_timelines_and_of_the_trash_keep_their_meaning() {
    const FIXTURE: &str = "timelines-1";
    let Some(quorate) = Quorate::find() else { return };
    let prepare = |cluster: &Cluster, member: usize| unpack(FIXTURE, &cluster.data_dir(member));
    let Some(cluster) = Cluster::start_on(spec(FIXTURE, Engines::Redb), prepare).await else { return };
    let cli = Cli { quorate, endpoint: cluster.endpoint(0) };
    assert_eq!(cli.run("get side --print-value-only"), "kept\n");
    let trash = cli.json("trash list");
    let entry = &trash["entries"][0];
    assert_eq!(entry["keyspace"], "default", "{trash}");
    cli.run(&format!("trash restore {} old --replicas 1", entry["id"].as_str().expect("an ID")));
    assert_eq!(cli.run("--keyspace old get side --print-value-only"), "discarded\n");
}
