//! Snapshot transfers that are interrupted.

use super::{SETTLE, config};
use crate::cluster::Cluster;
use quorate_core::Revision;
use quorate_node::Config;
use std::time::Duration;

const KEYS: usize = 60;
/// One value fills a chunk.
const VALUE_BYTES: usize = 512 << 10;

fn received_bytes(cluster: &mut Cluster, member: usize) -> usize {
    let metrics = cluster.call(member, |node| async move { node.metrics_text() });
    let lines = metrics.lines().filter(|line| line.starts_with("etcd_network_peer_received_bytes_total"));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum()
}

/// Returns the leader, and a follower that was cut off after half of a snapshot.
fn interrupted_transfer() -> (Cluster, usize, usize) {
    // The traffic then shows how much of the snapshot was sent.
    let mut cluster = Cluster::start_uncompressed(3, Config { wal_keep_bytes: 1 << 10, ..config() });
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    cluster.set_isolated(follower, true);
    cluster.fill(leader, KEYS, VALUE_BYTES);
    cluster.run_for(2 * SETTLE);
    cluster.set_isolated(follower, false);
    cluster.run_until("the first chunk", |it| received_bytes(it, follower) > VALUE_BYTES);
    let status = cluster.call(leader, |node| async move { node.keyspace_status("default").await }).unwrap();
    assert_eq!(status.problems, [format!("the replica on m{follower} is catching up from a snapshot")]);
    cluster.run_until("half of the snapshot", |it| received_bytes(it, follower) > KEYS / 2 * VALUE_BYTES);
    cluster.set_isolated(follower, true);
    assert_eq!(cluster.revision(follower), 1);
    (cluster, leader, follower)
}

fn assert_catches_up(cluster: &mut Cluster, follower: usize, other: usize) {
    cluster.set_isolated(follower, false);
    cluster.run_until("the follower", |it| it.revision(follower) == it.revision(other));
    cluster.run_for(Duration::from_secs(1));
    let [own, expected] = [follower, other]
        .map(|member| cluster.call(member, |node| async move { node.hash_kv(Revision::ZERO).await }).unwrap().body);
    assert_eq!(own, expected);
}

mod slow {
    use super::*;

    #[test]
    fn a_transfer_resumes_although_its_keys_were_overwritten_and_compacted() {
        let (mut cluster, leader, follower) = interrupted_transfer();
        cluster.fill(leader, KEYS - 5, 1);
        cluster
            .call(leader, |node| async move { node.local().compact(node.local().header().revision, false).await })
            .unwrap();
        cluster.run_for(SETTLE);
        assert_catches_up(&mut cluster, follower, leader);
        assert_eq!(received_bytes(&mut cluster, follower) / VALUE_BYTES, KEYS);
    }

    #[test]
    fn a_transfer_starts_again_after_either_end_has_restarted() {
        for restarts_leader in [false, true] {
            let (mut cluster, leader, follower) = interrupted_transfer();
            let restarted = if restarts_leader { leader } else { follower };
            cluster.machines[restarted].kill();
            cluster.boot(restarted);
            assert_catches_up(&mut cluster, follower, (leader + 2) % 3);
        }
    }
}
