//! When bases are taken, and which of them are kept. The clusters have all other features on.

use std::time::Instant;

use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::chaos::production;
use quorate_tests::client::Client;

use crate::backup::*;

impl Archive {
    /// The number of bases of the default keyspace, and of the named ones.
    fn bases(&self) -> [usize; 2] {
        [self.objects("base").len(), self.shared("base").len()]
    }
}

async fn start(archive: &Archive) -> (Cluster, [Client; 2]) {
    let cluster = production::start_secured(archive.spec(1), |_| vec![archive.key_flag()]).await.unwrap().unwrap();
    let named = production::create_keyspace(&archive.quorate, &cluster, "named").await.unwrap();
    let default = Client::new(&cluster.endpoint(0), WAIT_TIMEOUT);
    archive.wait_for_keyspace("named", named.put("k", "0").await.unwrap()).await;
    archive.wait_for(default.put("k", "0").await.unwrap()).await;
    (cluster, [default, named])
}

fn health(archive: &Archive, cluster: &Cluster) -> String {
    let output = production::as_root(&archive.quorate, cluster, 0).args(["check", "health"]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_log_brings_a_base_of_a_named_keyspace() {
    write_until_base(1).await;
}

/// Writes about 1 GB through the client with this `index`, long before the base interval has passed.
async fn write_until_base(index: usize) {
    let Some(archive) = Archive::new() else { return };
    let (_cluster, clients) = start(&archive).await;
    let client = &clients[index];
    let value = "v".repeat(1 << 20);
    let before = archive.bases();
    let mut megabytes = 0;
    while archive.bases() == before {
        assert!(megabytes < 5000, "no base after {megabytes} MiB of log");
        let revision = client.put("k", &value).await.unwrap();
        megabytes += 1;
        if megabytes % 50 == 0 {
            client.kv().compact(CompactionRequest { revision, physical: false }).await.unwrap();
        }
    }
    assert!(megabytes > 200, "a base after only {megabytes} MiB of log");
    assert_eq!(archive.bases()[index], before[index] + 1);
    let window = archive.windows().pop().unwrap();
    assert!(window["restore_seconds"].as_f64().unwrap() < 10.0, "{window}");
    assert!(archive.run("list", &[]).unwrap().contains("estimated time to restore the latest point"));
}

#[tokio::test(flavor = "multi_thread")]
async fn thinned_bases_leave_every_point_restorable() {
    let Some(archive) = Archive::new() else { return };
    // Before the oldest base, which the first start writes.
    let began = Instant::now();
    let (mut cluster, clients) = start(&archive).await;
    cluster.terminate(0).await;
    cluster.restart_with(0, &["--backup-base-interval=1s"]);
    cluster.wait_serving().await;
    let mut points = Vec::new();
    for value in ["1", "2", "3", "4"] {
        let before = archive.bases();
        let named = eventually("a write", async || clients[1].put("k", value).await).await;
        archive.wait_for_keyspace("named", named).await;
        points.push((eventually("a write", async || clients[0].put("k", value).await).await, named));
        let has_grown = || archive.bases().iter().zip(before).all(|(now, before)| *now > before);
        eventually("new bases", async || has_grown()).await;
    }
    cluster.terminate(0).await;
    let before = archive.bases();

    // Two bases may be half of their age apart.
    tokio::time::sleep(began.elapsed() * 2).await;
    let oldest = [archive.objects("base").remove(0), archive.shared("base").remove(0)];
    let second = [archive.objects("base").remove(1), archive.shared("base").remove(1)];
    let flip_last_bit = |object: &Path| {
        let mut content = std::fs::read(object).unwrap();
        *content.last_mut().unwrap() ^= 1;
        std::fs::write(object, content).unwrap();
    };
    oldest.iter().for_each(|object| flip_last_bit(object));
    cluster.restart(0);
    let warning = ["found damage in the older part", "/default/base/", "keyspace named: ", "replace each such base"];
    let warns = |text: String| warning.iter().all(|part| text.contains(part));
    eventually("a warning about both", async || warns(health(&archive, &cluster))).await;
    assert!(second.iter().all(|base| base.exists()), "a base was deleted in favor of a corrupt one");
    oldest.iter().for_each(|object| flip_last_bit(object));
    eventually("the end of the warning", async || !health(&archive, &cluster).contains("corrupt")).await;
    let has_shrunk = || archive.bases().iter().zip(before).all(|(now, before)| *now < before);
    eventually("thinning", async || has_shrunk()).await;
    cluster.terminate(0).await;
    archive.run("verify", &[&archive.key_flag()]).unwrap();
    for (default, named) in points {
        // The point lies just before the next write to the default keyspace.
        let report = archive.restore_report(&[&archive.key_flag(), &format!("--to-revision={default}")]);
        assert!(report.contains(&format!(" to revision {default}\n")), "{report}");
        let has_named = |revision| report.contains(&format!("keyspace named to revision {revision}\n"));
        assert!(has_named(named) || has_named(named + 1), "{report}");
    }
}

mod nightly {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_long_log_brings_a_base_of_the_default_keyspace() {
        write_until_base(0).await;
    }
}
