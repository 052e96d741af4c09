//! The incidents. To add one, write its function and give it a line in [`INCIDENTS`].
//!
//! A function causes the incident and lets it last. The suite then [repairs](Scene::repair) the cluster.

use std::time::Duration;

use futures::future::LocalBoxFuture;
use quorate_client::KeyspaceOptions;
use tokio::time::sleep;

use super::operations;
use super::scene::{Equipment, KEYSPACE, REPLICAS, Scene, Target};
use super::traffic::{self, Call};
use crate::{client, dns};

/// How long a fault lasts. That is longer than the applications' leases and timeouts, except for Patroni's lease.
pub(super) const FAULT: Duration = Duration::from_secs(15);

const ALL: &[Target] = &[Target::Etcd, Target::Default, Target::Keyspace, Target::NoReplica];
const QUORATE: &[Target] = &[Target::Default, Target::Keyspace, Target::NoReplica];
const NAMED: &[Target] = &[Target::Keyspace, Target::NoReplica];

/// Something that happens to a cluster while applications use it.
#[derive(Debug)]
pub struct Incident {
    /// The name on the command line.
    pub name: &'static str,
    /// The heading of its row.
    pub title: &'static str,
    /// Where it can happen. Without etcd, the applications must notice nothing.
    pub targets: &'static [Target],
    pub(super) equipment: Equipment,
    pub(super) cause: Cause,
}

type Cause = for<'a> fn(&'a mut Scene) -> LocalBoxFuture<'a, ()>;

/// An incident on all targets that needs no equipment. Its name is that of its function.
macro_rules! incident {
    ($function:ident, $title:literal) => {
        Incident {
            name: stringify!($function),
            title: $title,
            targets: ALL,
            equipment: Equipment::Nothing,
            cause: |scene| Box::pin($function(scene)),
        }
    };
}

impl Incident {
    const fn on(self, targets: &'static [Target]) -> Incident {
        Incident { targets, ..self }
    }

    const fn with(self, equipment: Equipment) -> Incident {
        Incident { equipment, ..self }
    }

    /// The incident of this name.
    pub fn find(name: &str) -> Option<&'static Incident> {
        INCIDENTS.iter().find(|incident| incident.name == name)
    }
}

/// All incidents, in the order of a report.
pub const INCIDENTS: &[Incident] = &[
    incident!(nothing, "Nothing happens"),
    incident!(leader_killed, "The leader is killed"),
    incident!(leader_frozen, "The leader freezes"),
    incident!(leader_cut_off, "The leader loses its peers"),
    incident!(leader_full, "The leader's disk is full").with(Equipment::Disks),
    incident!(leader_disk_hangs, "The leader's data disk hangs").with(Equipment::DataDisks),
    incident!(follower_killed, "A follower is killed"),
    incident!(follower_frozen, "A follower freezes"),
    incident!(follower_cut_off, "A follower loses its peers"),
    incident!(follower_full, "A follower's disk is full").with(Equipment::Disks),
    incident!(restart_cut_off, "A follower restarts without its peers"),
    incident!(rolling_restart, "A rolling restart"),
    incident!(standby, "A rolling restart beside a standby").with(Equipment::Autopilot),
    incident!(member_replaced, "A member is replaced"),
    incident!(all_restart, "All restart, and one is unreachable"),
    incident!(name_server_silent, "All restart, and a name server is silent").with(Equipment::PeerNames),
    incident!(quorum_lost, "The quorum is lost, and writes pile up"),
    incident!(quorum_lost_longer, "The same, for 25 s"),
    incident!(restored_twice, "The cluster is restored twice")
        .on(&[Target::Etcd, Target::Default, Target::Keyspace])
        .with(Equipment::Backup),
    incident!(put_burst, "100 puts of 1 MB at once"),
    incident!(get_burst, "3,000 gets of 100 KB at once"),
    incident!(overload, "Three times the load that it carries"),
    incident!(rate_limit, "Another client exceeds the rate limit").on(NAMED),
    incident!(keyspace_moves, "The keyspace moves").on(NAMED),
    incident!(neighbour_floods, "Another keyspace is flooded").on(QUORATE),
    incident!(backup_hangs, "The backup's store hangs").on(QUORATE).with(Equipment::Backup),
];

/// The control: what the applications suffer from the machine alone.
async fn nothing(_: &mut Scene) {
    sleep(FAULT).await;
}

async fn leader_killed(scene: &mut Scene) {
    kill(scene, scene.leader().await).await;
}

async fn follower_killed(scene: &mut Scene) {
    kill(scene, scene.follower().await).await;
}

async fn kill(scene: &mut Scene, member: usize) {
    scene.cluster.kill9(member);
    sleep(FAULT).await;
}

async fn leader_frozen(scene: &mut Scene) {
    freeze(scene, scene.leader().await).await;
}

async fn follower_frozen(scene: &mut Scene) {
    freeze(scene, scene.follower().await).await;
}

async fn freeze(scene: &mut Scene, member: usize) {
    scene.cluster.stop(member);
    sleep(FAULT).await;
    scene.cluster.cont(member);
}

async fn leader_cut_off(scene: &mut Scene) {
    scene.cut_off(scene.leader().await);
    sleep(FAULT).await;
}

async fn follower_cut_off(scene: &mut Scene) {
    scene.cut_off(scene.follower().await);
    sleep(FAULT).await;
}

async fn leader_full(scene: &mut Scene) {
    fill_disk(scene, scene.leader().await).await;
}

async fn follower_full(scene: &mut Scene) {
    fill_disk(scene, scene.follower().await).await;
}

async fn fill_disk(scene: &mut Scene, member: usize) {
    scene.cluster.fill_disk(member);
    grow(scene, FAULT).await;
    scene.cluster.free_disk_space(member);
}

async fn leader_disk_hangs(scene: &mut Scene) {
    let _hang = scene.cluster.disk(scene.leader().await).hang().expect("a hung disk");
    grow(scene, 2 * FAULT).await;
}

/// Writes 3 MB a second. Otherwise a member's buffers and allocated files would hide a faulty disk for a long time.
async fn grow(scene: &Scene, length: Duration) {
    traffic::stream(&traffic::clients(scene), Call::Put(300_000), 10.0, length).await;
}

async fn restart_cut_off(scene: &mut Scene) {
    let member = scene.follower().await;
    scene.cluster.terminate(member).await;
    scene.cut_off(member);
    scene.cluster.restart(member);
    sleep(FAULT).await;
}

async fn rolling_restart(scene: &mut Scene) {
    operations::restart_in_turn(scene, scene.cluster.len()).await;
}

/// Patroni reads the member list again when it has to change its member.
async fn standby(scene: &mut Scene) {
    let voters = scene.cluster.len();
    operations::add_standby(scene).await;
    operations::restart_in_turn(scene, voters).await;
}

async fn member_replaced(scene: &mut Scene) {
    let member = scene.other_replicas().await[0];
    scene.cluster.kill9(member);
    operations::replace(scene, member).await;
    if scene.target.is_named_keyspace() {
        scene.wait_keyspace_healthy().await;
    }
}

async fn all_restart(scene: &mut Scene) {
    scene.cut_off(REPLICAS[0]);
    scene.cluster.crash_all();
    sleep(FAULT).await;
}

/// The settings are those of a pod. A lookup tries three search domains first, and asks the silent server for each.
async fn name_server_silent(scene: &mut Scene) {
    let working = format!("nameserver {}\n", dns::resolver_address().expect("a name server"));
    let dead_addresses = (0..scene.cluster.len()).map(|member| scene.cluster.links().dead_address(member));
    let silent = dead_addresses.collect::<Result<Vec<_>, _>>().expect("a dead address")[0];
    let search = "search a.test b.test c.test\noptions ndots:5\n";
    scene.cluster.set_resolv_conf(&format!("nameserver {silent}\n{working}{search}"));
    scene.cluster.crash_all();
    sleep(4 * FAULT).await;
    scene.cluster.set_resolv_conf(&working);
}

async fn quorum_lost(scene: &mut Scene) {
    for member in scene.other_replicas().await {
        scene.cluster.kill9(member);
    }
    traffic::stream(&traffic::clients(scene), Call::Put(100), 600.0, FAULT).await;
}

/// On etcd, Patroni's retries can just outlast the shorter outage.
async fn quorum_lost_longer(scene: &mut Scene) {
    quorum_lost(scene).await;
    sleep(Duration::from_secs(10)).await;
}

/// The restarts raise the term above that of the next restored cluster, and Patroni rejects a term that falls.
async fn restored_twice(scene: &mut Scene) {
    operations::erase_and_restore(scene, "first").await;
    if scene.target.is_named_keyspace() {
        scene.wait_keyspace_healthy().await;
    }
    rolling_restart(scene).await;
    sleep(FAULT).await;
    operations::erase_and_restore(scene, "second").await;
}

async fn put_burst(scene: &mut Scene) {
    traffic::burst(scene, Call::Put(1_000_000), 100).await;
}

async fn get_burst(scene: &mut Scene) {
    traffic::store_value(scene, 100_000).await;
    traffic::burst(scene, Call::Get, 3000).await;
}

async fn overload(scene: &mut Scene) {
    flood(&traffic::clients(scene)).await;
}

async fn flood(clients: &[client::Client]) {
    let capacity = traffic::capacity(clients, Call::Transaction).await;
    traffic::stream(clients, Call::Transaction, 3.0 * capacity, FAULT).await;
}

/// The limit applies to each replica, and the applications together need less than half of it.
async fn rate_limit(scene: &mut Scene) {
    scene.admin.keyspace_update(KEYSPACE, KeyspaceOptions::new().requests_per_second(100)).await.expect("a limit");
    traffic::stream(&traffic::clients(scene), Call::Get, 600.0, FAULT).await;
}

async fn keyspace_moves(scene: &mut Scene) {
    operations::move_leading_replica(scene).await;
}

async fn neighbour_floods(scene: &mut Scene) {
    let zones = REPLICAS.into_iter().filter_map(|member| scene.cluster.zone(member));
    scene.admin.keyspace_create("neighbour", KeyspaceOptions::new().zones(zones), None).await.expect("a keyspace");
    flood(&client::Target::new(&scene.cluster.endpoints()).named("neighbour").clients(traffic::REQUEST_TIMEOUT)).await;
}

async fn backup_hangs(scene: &mut Scene) {
    let _hang = scene.backup_disk.as_ref().expect("a backup").disk.hang().expect("a hung disk");
    grow(scene, FAULT).await;
}
