//! Each test kills the leaders' region during writes, checks what is lost, and prints a row of the guide's table.

use std::time::{Duration, Instant};

use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::manual::recipe;
use quorate_tests::tools::scratch_dir;

use super::deployment::Deployment;
use super::writer::Writer;

const REGION_ROUND_TRIP: Duration = Duration::from_millis(40);
const ZONE_ROUND_TRIP: Duration = Duration::from_millis(2);
const MEASURING_TIME: Duration = Duration::from_secs(10);
const MEASURED_KEYSPACE: &str = "shop";
const KEYSPACES: [&str; 2] = ["default", MEASURED_KEYSPACE];

/// Enables authentication, runs the recipe that creates the keyspace, and writes for [`MEASURING_TIME`].
/// The writers keep running.
async fn start_writing(deployment: &Deployment, setup: &str) -> Vec<(&'static str, Writer)> {
    deployment.run("quorate user add root --no-password; quorate user grant-role root root; quorate auth enable");
    deployment.run(&recipe(setup));
    let mut writers = Vec::new();
    for keyspace in KEYSPACES {
        let leader = deployment.wait_leader_in(keyspace, "east").await;
        let writer = Writer::start(&deployment.target(keyspace), leader);
        let first = writer.first_after(Instant::now()).await;
        let is_archived = async || deployment.archived_revision(keyspace) >= Some(first.revision);
        eventually("the archive has a first write", is_archived).await;
        writers.push((keyspace, writer));
    }
    // The random part keeps the outage from always starting just after one of the uploads, which are a second apart.
    tokio::time::sleep(MEASURING_TIME + Duration::from_secs_f64(rand::random())).await;
    wait_leaders_in(deployment, "east").await;
    writers
}

async fn wait_leaders_in(deployment: &Deployment, region: &str) {
    for keyspace in KEYSPACES {
        deployment.wait_leader_in(keyspace, region).await;
    }
}

/// The loss of the region `east`.
struct Outage {
    began: Instant,
    all_killed: Instant,
}

impl Outage {
    fn begin(deployment: &mut Deployment) -> Outage {
        let began = Instant::now();
        for member in deployment.members_in("east") {
            deployment.cluster.kill9(member);
        }
        Outage { began, all_killed: Instant::now() }
    }

    async fn report(&self, layout: &str, writer: &Writer, lost: usize) {
        let downtime = writer.first_after(self.all_killed).await.acknowledged - self.began;
        let median = writer.median_latency_before(self.began);
        println!(
            "measured: {layout}: median write {median:.1?}, acknowledged writes lost {lost}, writes again after {downtime:.1?}"
        );
    }
}

async fn fails_over_without_loss(layout: &str) {
    let remote = scratch_dir().unwrap();
    let Some(mut deployment) = Deployment::start(layout, REGION_ROUND_TRIP, remote.path()).await else { return };
    let writers = start_writing(&deployment, &format!("{layout}-keyspace")).await;

    let outage = Outage::begin(&mut deployment);
    // Writes resume before the operator does anything.
    for (_, writer) in &writers {
        writer.first_after(outage.all_killed).await;
    }
    deployment.run(&recipe("regions-move-leaders"));
    for (keyspace, writer) in &writers {
        let leader = deployment.wait_leader_in(keyspace, "west").await;
        let (_, lost) = writer.kept_and_lost(&deployment.target(keyspace).client(leader, WAIT_TIMEOUT)).await;
        assert!(lost.is_empty(), "{keyspace} lost {lost:?}");
        if *keyspace == MEASURED_KEYSPACE {
            outage.report(layout, writer, lost.len()).await;
        }
    }

    for member in deployment.members_in("east") {
        deployment.cluster.restart(member);
    }
    deployment.cluster.wait_serving().await;
    wait_leaders_in(&deployment, "west").await;
    deployment.run(&recipe("regions-move-leaders").replace("west", "east"));
    for (keyspace, writer) in &writers {
        let leader = deployment.wait_leader_in(keyspace, "east").await;
        writer.first_after(Instant::now()).await;
        let (_, lost) = writer.kept_and_lost(&deployment.target(keyspace).client(leader, WAIT_TIMEOUT)).await;
        assert!(lost.is_empty(), "after the region's return, {keyspace} lacks {lost:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_regions_lose_no_write() {
    fails_over_without_loss("regions-three").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_regions_and_a_tiebreaker_lose_no_write() {
    fails_over_without_loss("regions-two").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_region_loses_only_the_writes_after_its_last_upload() {
    let remote = scratch_dir().unwrap();
    let Some(mut east) = Deployment::start("regions-one", ZONE_ROUND_TRIP, remote.path()).await else { return };
    let writers = start_writing(&east, "regions-one-keyspace").await;

    let outage = Outage::begin(&mut east);
    let archived = KEYSPACES.map(|keyspace| east.archived_revision(keyspace).unwrap());
    let west = Deployment::start("regions-replacement", ZONE_ROUND_TRIP, remote.path()).await.unwrap();
    west.run(&recipe("regions-restore"));
    for (keyspace, writer) in &writers {
        writer.redirect(&west.target(keyspace));
    }

    for ((keyspace, writer), archived) in writers.iter().zip(archived) {
        let resumed = writer.first_after(outage.all_killed).await;
        let leader = west.wait_leader_in(keyspace, "west").await;
        let (kept, lost) = writer.kept_and_lost(&west.target(keyspace).client(leader, WAIT_TIMEOUT)).await;
        let last_restored = kept.iter().rfind(|write| write.sent < resumed.sent).expect("a restored write");
        assert!(last_restored.revision < resumed.revision, "{keyspace}: the revision went back");
        for write in &lost {
            assert!(write.revision > archived, "{keyspace} lost {write:?}, which the archive listed");
            assert!(write.revision > last_restored.revision, "{keyspace} lost {write:?}, but kept a later write");
            assert!(write.revision < resumed.revision, "{keyspace} lost {write:?}, but resumed with {resumed:?}");
        }
        if *keyspace == MEASURED_KEYSPACE {
            outage.report("regions-one", writer, lost.len()).await;
        }
    }
    assert!(west.run("quorate auth status").contains("Authentication Status: true"));
}
