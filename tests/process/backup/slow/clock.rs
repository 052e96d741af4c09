//! Restores to a time after the leader's clock was wrong.

use quorate_client::KeyspaceOptions;
use quorate_testkit::wait::eventually;

use crate::backup::keyspaces::{connect, write};
use crate::backup::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_clock_that_was_ahead_hides_no_later_write() {
    let Some(archive) = Archive::new() else { return };
    let Some(mut cluster) = Cluster::start(archive.spec(1).with_clocks()).await else { return };
    connect(&cluster, "default").await.keyspace_create("a", KeyspaceOptions::new(), None).await.unwrap();
    archive.wait_for_keyspace("a", write(&cluster, "a", "before").await).await;
    let before_revision = put(&cluster, "k", "before").await;
    let before = archive.wait_for(before_revision).await;
    let tick = async || archive.wait_for(put(&cluster, "k", "tick").await).await;
    tick().await;
    // Twelve years, so that the first digits of a time tell the two clocks apart.
    let is_ahead = |time: &str| time[..4].parse::<u32>().unwrap() > before[..4].parse::<u32>().unwrap() + 1;
    cluster.set_clock(0, "+400000000");
    eventually("the jump", async || is_ahead(&tick().await)).await;
    archive.wait_for_keyspace("a", write(&cluster, "a", "ahead").await).await;
    cluster.set_clock(0, "+0");
    eventually("the correction", async || !is_ahead(&tick().await)).await;
    let revision = put(&cluster, "k", "after").await;
    let after = archive.wait_for(revision).await;
    tick().await;
    // The next write to the named keyspace has a wrong time, so it may have come before or after this one.
    let endpoint = cluster.endpoint(0);
    let url = archive.url();
    let restore =
        ["--endpoints", &endpoint, "keyspace", "restore", "copy", &url, "--from-keyspace=a", "--to-time", &before];
    let (_, refusal) = archive.quorate.run_failing(&restore);
    assert!(refusal.contains("clock was wrong"), "{refusal}");
    cluster.terminate(0).await;

    let report = archive.restore_report(&["--to-time", &after]);
    for expected in [format!("to revision {revision}\n"), "keyspace a to revision 3\n".into()] {
        assert!(report.contains(&expected), "{report}");
    }
    assert!(archive.rejected_restore(&["--to-time", &before]).contains("keyspace a: the leader's clock was wrong"));
    let report = archive.restore_report(&[&format!("--to-revision={before_revision}")]);
    assert!(report.contains("keyspace a to revision 2\n"), "{report}");

    // The last true time before the jump says nothing about the writes that follow it.
    let segments = archive.objects("log");
    let times = segments.iter().map(|it| it.file_name().unwrap().to_str().unwrap().split('-').nth(2).unwrap());
    let times: Vec<u64> = times.map(|time| time.parse().unwrap()).collect();
    let last_true = times.windows(2).find(|pair| pair[0] > 0 && pair[1] > pair[0] + 1_000_000_000).unwrap()[0];
    let mut date = std::process::Command::new("date");
    date.args(["-u", "+%FT%T.%3NZ", &format!("--date=@{}.{:03}", last_true / 1000, last_true % 1000)]);
    let time = String::from_utf8(date.output().unwrap().stdout).unwrap();
    assert!(archive.rejected_restore(&["--to-time", time.trim()]).contains("clock was wrong"));
}
