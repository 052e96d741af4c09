//! Data directories that an earlier build has recovered open with this one.

use quorate_tests::cluster::{Cluster, ClusterSpec};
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_split_brain_that_an_earlier_build_recorded_is_still_reported() {
    const FIXTURE: &str = "rivals-dbd96eca";
    let Some(quorate) = Quorate::find() else { return };
    let prepare = |cluster: &Cluster, member: usize| unpack(FIXTURE, &cluster.data_dir(member));
    let Some(cluster) = Cluster::start_on(spec(FIXTURE, Engines::Redb), prepare).await else { return };
    let cli = Cli { quorate, endpoint: cluster.endpoint(0) };
    assert_eq!(cli.run("get side --print-value-only"), "kept\n");
    assert_eq!(cli.run("--keyspace tenant get k --print-value-only"), "recovered\n");
    cli.fails("recover --dry-run", "it has a split brain");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_trash_times_exports_and_archive_of_a_recovered_member_keep_their_meaning() {
    const FIXTURE: &str = "recovered-dbd96eca";
    let Some(quorate) = Quorate::find() else { return };
    let files = quorate_testkit::scratch_dir().expect("a directory");
    unpack(FIXTURE, files.path());
    let path = |name: &str| files.path().join(name).display().to_string();
    let assert_contents = |cli: &Cli| {
        assert_eq!(cli.run("get side --print-value-only"), "kept\n");
        assert_eq!(cli.run("--keyspace tenant get k --print-value-only"), "archived\n");
        cli.fails("keyspace delete guarded --yes", "is protected");
        for export in ["export.jsonl", "export.csv"] {
            let report = cli.quorate.output(&["--endpoints", &cli.endpoint, "import", &path(export)]);
            let report = String::from_utf8([report.stdout, report.stderr].concat()).expect("text");
            assert!(report.contains("0 written, 3 unchanged"), "{export}: {report}");
        }
    };

    let adopt = |cluster: &Cluster, member: usize| {
        std::fs::rename(path("member"), cluster.data_dir(member)).expect("the data directory");
    };
    let Some(cluster) = Cluster::start_on(spec(FIXTURE, Engines::Redb), adopt).await else { return };
    let cli = Cli { quorate, endpoint: cluster.endpoint(0) };
    assert_contents(&cli);
    assert_eq!(cli.json("history time")["versions"][0]["time"], "2027-01-03T00:29:32Z");
    cli.run("trash restore 6313bfb0e75e old --replicas 1");
    assert_eq!(cli.run("--keyspace old get side --print-value-only"), "discarded\n");
    assert_eq!(cli.json("keyspace undelete gone")["settings"]["quota_bytes"], 1 << 30);
    assert_eq!(cli.run("--keyspace gone get k --print-value-only"), "kept\n");

    let archive = format!("file://{}", path("archive"));
    cli.quorate.run(&["backup", "verify", &archive]).expect("a sound archive");
    let restore = |cluster: &Cluster, member: usize| {
        let identity = cluster.identity_flags(member);
        let mut args = vec!["backup", "restore", &archive, "--bump-revision=0"];
        args.extend(identity.iter().map(String::as_str));
        cli.quorate.run(&args).expect("a restore");
    };
    let Some(restored) = Cluster::start_on(ClusterSpec::new(1), restore).await else { return };
    assert_contents(&Cli { endpoint: restored.endpoint(0), ..cli });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_declared_copy_and_its_renamed_trash_keep_their_meaning() {
    const FIXTURE: &str = "copied-1";
    let Some(quorate) = Quorate::find() else { return };
    let files = quorate_testkit::scratch_dir().expect("a directory");
    unpack(FIXTURE, files.path());
    let path = |name: &str| files.path().join(name).display().to_string();
    let archive = format!("file://{}", path("archive"));
    let restored = quorate.run(&["backup", "restore", &archive, "--data-dir", &path("restored")]).expect("a restore");
    assert!(restored.contains("to revision 2\n"), "the copy's timeline is later, but is not meant: {restored}");

    let adopt = |cluster: &Cluster, member: usize| {
        std::fs::rename(path("member"), cluster.data_dir(member)).expect("the data directory");
    };
    let Some(cluster) = Cluster::start_on(spec(FIXTURE, Engines::Redb), adopt).await else { return };
    let cli = Cli { quorate, endpoint: cluster.endpoint(0) };
    assert_eq!(cli.run("get side --print-value-only"), "copy\n");
    cli.run("keyspace undelete gone");
    assert_eq!(cli.run("--keyspace gone get k --print-value-only"), "kept\n");
}
