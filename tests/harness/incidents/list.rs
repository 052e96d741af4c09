//! The incidents. To add one, give it a line in [`INCIDENTS`], and write its function unless [`faults`] has one.
//!
//! A function causes the incident and lets it last. The suite then [repairs](Scene::repair) the cluster.

use std::time::Duration;

use futures::future::LocalBoxFuture;
use quorate_client::KeyspaceOptions;
use tokio::time::sleep;

use super::faults::{self, FAULT};
use super::scene::{Equipment, KEYSPACE, REPLICAS, Role, Scene, Target};
use super::traffic::{self, Call};
use super::{operations, quiet_watches};
use crate::{client, dns};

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
    /// The member that it happens to.
    pub(super) victim: Option<Role>,
    /// A phrase of the first finding of `check health`, which must also name the victim. `None` checks nothing.
    pub(super) finding: Option<&'static str>,
    /// Whether `check health` cannot see the fault of a member without a replica, which writes nothing and follows only the
    /// default keyspace's leader.
    pub(super) finding_needs_replica: bool,
    pub(super) prominence: Prominence,
    pub(super) cause: Cause,
}

type Cause = for<'a> fn(&'a mut Scene) -> LocalBoxFuture<'a, ()>;

/// The tables that show an incident. Each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Prominence {
    /// The table of each application.
    Applications,
    /// The tables about one sick member.
    SickMember,
    /// The table that opens the page, and that the README repeats.
    Summary,
}

/// An incident on all targets that needs no equipment. It is either a function, or a fault of one member.
macro_rules! incident {
    ($function:ident, $title:literal) => {
        incident!($function, $title, $function, None)
    };
    ($name:ident = $fault:ident($role:ident), $title:literal) => {
        incident!($name, $title, faults::$fault, Some(Role::$role))
    };
    ($name:ident, $title:literal, $function:path, $victim:expr) => {
        Incident {
            name: stringify!($name),
            title: $title,
            targets: ALL,
            equipment: Equipment::Nothing,
            victim: $victim,
            finding: None,
            finding_needs_replica: false,
            prominence: Prominence::Applications,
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

    const fn reported_as(self, phrase: &'static str) -> Incident {
        Incident { finding: Some(phrase), ..self }
    }

    const fn only_at_a_replica(self) -> Incident {
        Incident { finding_needs_replica: true, ..self }
    }

    const fn sick(self) -> Incident {
        Incident { prominence: Prominence::SickMember, ..self }
    }

    const fn in_summary(self) -> Incident {
        Incident { prominence: Prominence::Summary, ..self }
    }

    /// The incident of this name.
    pub fn find(name: &str) -> Option<&'static Incident> {
        INCIDENTS.iter().find(|incident| incident.name == name)
    }

    /// Whether it is in the tables about one sick member. Only such an incident has [steady calls](super::CallStats).
    pub fn is_sick_member(&self) -> bool {
        self.prominence >= Prominence::SickMember
    }
}

/// All incidents, in the order of a report.
#[rustfmt::skip]
pub const INCIDENTS: &[Incident] = &[
    incident!(nothing, "Nothing happens").sick(),
    incident!(leader_killed = kill(Leader), "The leader is killed").reported_as("is down").in_summary(),
    incident!(leader_cut_off = cut_off(Leader), "The leader loses its peers").reported_as("is cut off").in_summary(),
    incident!(leader_small_mtu = drop_large_packets(Leader), "The leader's path drops large packets")
        .reported_as("large packets").in_summary(),
    incident!(leader_port_blocked = block_peer_port(Leader), "The leader's peer port is blocked")
        .reported_as("lacks a connection").sick(),
    incident!(leader_lossy = lose_packets(Leader), "The leader loses a fifth of its packets")
        .reported_as("loses packets").sick(),
    incident!(leader_distant = move_away(Leader), "The leader is suddenly 200 ms away")
        .with(Equipment::Relays).reported_as("much slower").sick(),
    incident!(leader_slow_disk = slow_syncs(Leader), "The leader's fsyncs take 3 s").reported_as("fsync").in_summary(),
    incident!(leader_only_disk_hangs = hang_disk(Leader), "The leader's only disk hangs")
        .with(Equipment::Disks).reported_as("disk").sick(),
    incident!(leader_disk_hangs = hang_busy_disk(Leader), "The leader's data disk hangs")
        .with(Equipment::DataDisks).reported_as("disk").sick(),
    incident!(leader_full = fill_disk(Leader), "The leader's disk is full").with(Equipment::Disks).reported_as("disk"),
    incident!(leader_frozen = freeze(Leader), "The leader freezes").reported_as("is down").sick(),
    incident!(follower_killed = kill(Follower), "A follower is killed").reported_as("is down"),
    incident!(follower_cut_off = cut_off(Follower), "A follower loses its peers").reported_as("is cut off").in_summary(),
    incident!(follower_mute = drop_sent_packets(Follower), "A follower hears its peers, but cannot answer")
        .reported_as("is cut off").sick(),
    incident!(follower_deaf = drop_received_packets(Follower), "A follower reaches its peers, but hears nothing")
        .reported_as("is cut off").sick(),
    incident!(link_cut = cut_link_to_leader(Follower), "A follower loses its link to the leader")
        .reported_as("is cut off").only_at_a_replica().sick(),
    incident!(follower_small_mtu = drop_large_packets(Follower), "A follower's path drops large packets")
        .reported_as("large packets").sick(),
    incident!(follower_port_blocked = block_peer_port(Follower), "A follower's peer port is blocked")
        .reported_as("lacks a connection").sick(),
    incident!(short_outages = interrupt_links(Follower), "A follower's links are down for 2.5 s, three times").sick(),
    incident!(follower_slow_disk = slow_syncs(Follower), "A follower's fsyncs take 3 s")
        .reported_as("fsync").only_at_a_replica().sick(),
    incident!(follower_full = fill_disk(Follower), "A follower's disk is full")
        .with(Equipment::Disks).reported_as("disk"),
    incident!(follower_frozen = freeze(Follower), "A follower freezes").reported_as("is down").in_summary(),
    incident!(frozen_behind_proxy = freeze(Follower), "A follower freezes behind `grpc-proxy`")
        .with(Equipment::GrpcProxy).reported_as("is down").sick(),
    incident!(frozen_behind_gateway = freeze(Follower), "A follower freezes behind `gateway`")
        .with(Equipment::Gateway).reported_as("is down").sick(),
    incident!(restart_cut_off = restart_cut_off(Follower), "A follower restarts without its peers")
        .reported_as("no leader"),
    incident!(watches_resume, "A follower is killed after 10,000 pods were written"),
    incident!(rolling_restart, "A rolling restart"),
    incident!(standby, "A rolling restart beside a standby").with(Equipment::Autopilot),
    incident!(member_replaced, "A member is replaced"),
    incident!(all_restart, "All restart, and one is unreachable").reported_as("no leader"),
    incident!(name_server_silent, "All restart, and a name server is silent").with(Equipment::PeerNames),
    incident!(quorum_lost, "The quorum is lost, and writes pile up").reported_as("quorum"),
    incident!(quorum_lost_longer, "The same, for 25 s").reported_as("quorum"),
    incident!(restored_twice, "The cluster is restored twice")
        .on(&[Target::Etcd, Target::Default, Target::Keyspace]).with(Equipment::Backup),
    incident!(put_burst, "100 puts of 1 MB at once"),
    incident!(get_burst, "3,000 gets of 100 KB at once"),
    incident!(overload, "Three times the load that it carries").reported_as("overloaded"),
    incident!(rate_limit, "Another client exceeds the rate limit").on(NAMED).reported_as("rate of calls"),
    incident!(keyspace_moves, "The keyspace moves").on(NAMED),
    incident!(neighbour_floods, "Another keyspace is flooded").on(QUORATE).reported_as("overloaded"),
    incident!(backup_hangs, "The backup's store hangs").on(QUORATE).with(Equipment::Backup).reported_as("backup"),
];

/// The control: what the applications suffer from the machine alone.
async fn nothing(_: &mut Scene) {
    sleep(FAULT).await;
}

async fn watches_resume(scene: &mut Scene) {
    quiet_watches::resume_after_pods(scene).await;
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
    traffic::grow(scene, FAULT).await;
}
