//! What can happen to one member, the scene's victim. Each function lets its fault last, and undoes what
//! [`Scene::repair`] would not.

use std::time::Duration;

use tokio::time::sleep;

use super::scene::Scene;
use super::traffic;
use crate::syncs;

/// How long a fault lasts. That is longer than the applications' leases and timeouts, except for Patroni's lease.
pub(super) const FAULT: Duration = Duration::from_secs(15);

/// How long a member runs with bad links or a bad disk. The others may take 15 s to replace it as the leader.
const SICKNESS: Duration = Duration::from_secs(20);

pub(super) async fn kill(scene: &mut Scene) {
    let victim = scene.victim();
    scene.cluster.kill9(victim);
    sleep(FAULT).await;
}

pub(super) async fn freeze(scene: &mut Scene) {
    let victim = scene.victim();
    scene.cluster.stop(victim);
    sleep(FAULT).await;
    scene.cluster.cont(victim);
}

pub(super) async fn cut_off(scene: &mut Scene) {
    scene.cut_off(scene.victim());
    sleep(SICKNESS).await;
}

pub(super) async fn restart_cut_off(scene: &mut Scene) {
    let victim = scene.victim();
    scene.cluster.terminate(victim).await;
    scene.cut_off(victim);
    scene.cluster.restart(victim);
    sleep(FAULT).await;
}

pub(super) async fn drop_sent_packets(scene: &mut Scene) {
    for peer in scene.peers_of(scene.victim()) {
        scene.cluster.links().cut(scene.victim(), peer).expect("a cut link");
    }
    sleep(SICKNESS).await;
}

pub(super) async fn drop_received_packets(scene: &mut Scene) {
    for peer in scene.peers_of(scene.victim()) {
        scene.cluster.links().cut(peer, scene.victim()).expect("a cut link");
    }
    sleep(SICKNESS).await;
}

pub(super) async fn cut_link_to_leader(scene: &mut Scene) {
    let leader = scene.leader().await;
    scene.cluster.links().split(&[scene.victim()], &[leader]).expect("a cut link");
    sleep(SICKNESS).await;
}

pub(super) async fn interrupt_links(scene: &mut Scene) {
    for _ in 0..3 {
        scene.cut_off(scene.victim());
        sleep(Duration::from_millis(2500)).await;
        scene.cluster.links().heal().expect("a healed network");
        sleep(Duration::from_secs(4)).await;
    }
}

/// Heartbeats pass, and the applications' values do not.
pub(super) async fn drop_large_packets(scene: &mut Scene) {
    filter_packets(scene, "meta length > 1400").await;
}

pub(super) async fn lose_packets(scene: &mut Scene) {
    filter_packets(scene, "numgen random mod 5 0").await;
}

async fn filter_packets(scene: &Scene, condition: &str) {
    scene.cluster.links().add_peer_filter(scene.victim(), condition).expect("a packet filter");
    sleep(SICKNESS).await;
    scene.cluster.links().remove_peer_filter().expect("a healed network");
}

pub(super) async fn block_peer_port(scene: &mut Scene) {
    scene.cluster.links().add_firewall(scene.victim()).expect("a firewall");
    sleep(SICKNESS).await;
    scene.cluster.links().remove_firewall(scene.victim()).expect("a healed network");
}

pub(super) async fn move_away(scene: &mut Scene) {
    scene.cluster.move_away(scene.victim(), Duration::from_millis(100));
    sleep(SICKNESS).await;
    scene.cluster.reset_peer_delay();
}

pub(super) async fn slow_syncs(scene: &mut Scene) {
    let mut strace = syncs::delay(scene.cluster.pid(scene.victim()), Duration::from_secs(3)).expect("strace");
    sleep(SICKNESS).await;
    assert_eq!(strace.try_wait().expect("a process"), None, "strace cannot trace the member");
    syncs::end(&mut strace).expect("a fast disk");
}

pub(super) async fn hang_disk(scene: &mut Scene) {
    let _hang = scene.cluster.disk(scene.victim()).hang().expect("a hung disk");
    sleep(SICKNESS).await;
}

pub(super) async fn hang_busy_disk(scene: &mut Scene) {
    let _hang = scene.cluster.disk(scene.victim()).hang().expect("a hung disk");
    traffic::grow(scene, 2 * FAULT).await;
}

pub(super) async fn fill_disk(scene: &mut Scene) {
    scene.cluster.fill_disk(scene.victim());
    traffic::grow(scene, FAULT).await;
    scene.cluster.free_disk_space(scene.victim());
}
