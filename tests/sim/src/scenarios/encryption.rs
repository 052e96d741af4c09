//! Encryption at rest under power cuts, a full disk, snapshot transfers and corruption.

use super::{SETTLE, config};
use crate::cluster::Cluster;
use quorate_node::{Config, Keyring, KeyspaceSettings, MasterKey};
use quorate_wal::fault::FaultDisk;
use std::ops::Range;

const MARKER: &str = "top-secret";

fn keyring(byte: u8) -> Keyring {
    Keyring::new(MasterKey::new([byte; 32]))
}

fn pair(number: usize) -> (String, String) {
    (format!("{MARKER}/{number}"), format!("{MARKER} {number} ").repeat(100))
}

fn put(cluster: &mut Cluster, member: usize, numbers: Range<usize>) {
    for (key, value) in numbers.map(pair) {
        cluster.call(member, |node| async move { node.keyspace().put(key, value).await }).unwrap();
    }
}

fn assert_encrypted_with_keys(cluster: &mut Cluster, member: usize, count: usize) {
    cluster.wait_ready(member);
    cluster.call(member, move |node| async move {
        for (key, value) in (0..count).map(pair) {
            assert_eq!(node.keyspace().get(key).await.unwrap().unwrap().value, value.as_str());
        }
    });
    assert_eq!(files_with_plaintext(&cluster.machines[member].disk), [""; 0]);
}

fn files_with_plaintext(disk: &FaultDisk) -> Vec<String> {
    let files = disk.files().into_iter().filter(|path| String::from_utf8_lossy(&disk.content(path)).contains(MARKER));
    files.map(|path| path.display().to_string()).collect()
}

/// A stopped member with 24 keys in the engine, recycled segments, and 8 more keys only in the log.
fn plaintext_member() -> Cluster {
    let mut cluster = Cluster::start(1, Config { wal_segment_bytes: 8 << 10, wal_keep_bytes: 1 << 10, ..config() });
    put(&mut cluster, 0, 0..24);
    cluster.run_for(SETTLE);
    put(&mut cluster, 0, 24..32);
    cluster.machines[0].kill();
    let files = files_with_plaintext(&cluster.machines[0].disk).join(" ");
    assert!(files.contains("engine.redb") && files.contains("spare-") && files.contains("wal/0"), "{files}");
    cluster
}

/// Starts the member on copies of its disk, and cuts the power at each operation of the start in turn. Calls `check`
/// after each cut. Returns the number of cuts.
fn cut_power_throughout_start(cluster: &mut Cluster, mut check: impl FnMut(&mut Cluster)) -> u64 {
    let original = cluster.machines[0].disk.copy();
    let mut operation = 0;
    loop {
        let disk = original.copy();
        disk.cut_power_at(operation);
        cluster.machines[0].disk = disk.clone();
        cluster.boot(0);
        cluster.run_until("the cut or the start", |cluster| disk.is_off() || cluster.handles[0].node().is_some());
        let has_started = !disk.is_off();
        // A cut that the start did not reach must not hit the next one.
        disk.cut_power_at(u64::MAX);
        cluster.machines[0].power_cut(operation);
        cluster.boot(0);
        check(cluster);
        cluster.machines[0].kill();
        if has_started {
            return operation;
        }
        operation += 1;
    }
}

mod nightly {
    use super::*;

    #[test]
    fn conversion_survives_a_power_cut_at_every_step() {
        let mut cluster = plaintext_member();
        cluster.machines[0].options.encryption = Some(keyring(1));
        let cuts = cut_power_throughout_start(&mut cluster, |cluster| assert_encrypted_with_keys(cluster, 0, 32));
        assert!(cuts > 30, "only {cuts} operations; was anything converted?");
    }

    #[test]
    fn conversion_of_a_named_keyspace_survives_a_power_cut_at_every_step() {
        let mut cluster = plaintext_member();
        cluster.boot(0);
        cluster.wait_ready(0);
        cluster.call(0, |node| async move {
            node.create_keyspace("named", KeyspaceSettings::default(), None).await.unwrap();
            let (key, value) = pair(0);
            node.open_keyspace("named").await.unwrap().put(key, value).await.unwrap();
        });
        cluster.run_for(SETTLE);
        cluster.machines[0].kill();
        let files = files_with_plaintext(&cluster.machines[0].disk).join(" ");
        assert!(files.contains("keyspaces/"), "{files}");
        cluster.machines[0].options.encryption = Some(keyring(1));
        cut_power_throughout_start(&mut cluster, |cluster| {
            assert_encrypted_with_keys(cluster, 0, 32);
            cluster.call(0, |node| async move {
                let (key, value) = pair(0);
                let found = node.open_keyspace("named").await.unwrap().get(key).await.unwrap();
                assert_eq!(found.unwrap().value, value.as_str());
            });
        });
    }
}

#[test]
fn conversion_without_space_leaves_a_working_plaintext_directory() {
    let mut cluster = plaintext_member();
    let disk = cluster.machines[0].disk.clone();
    // Enough for the copy of the log, but not for that of the engine.
    disk.set_capacity(Some(disk.used_bytes() + (64 << 10)));
    cluster.machines[0].options.encryption = Some(keyring(1));
    cluster.boot(0);
    cluster.run_until("the start to fail", |cluster| cluster.handles[0].failure().is_some());
    let failure = cluster.handles[0].failure().unwrap();
    assert!(failure.contains("it is still unencrypted"), "{failure}");
    let files = format!("{:?}", disk.files());
    assert!(!files.contains("staged") && !files.contains("replacement"), "{files}");

    cluster.machines[0].kill();
    disk.set_capacity(None);
    cluster.machines[0].options.encryption = None;
    cluster.boot(0);
    cluster.wait_ready(0);
    assert_eq!(cluster.revision(0), 33);
}

#[test]
fn an_encrypted_member_receives_a_snapshot_and_rebuilds_from_plaintext_peers() {
    let mut cluster = Cluster::start(3, Config { wal_segment_bytes: 8 << 10, wal_keep_bytes: 1 << 10, ..config() });
    let leader = cluster.leader();
    let member = (leader + 1) % 3;
    cluster.machines[member].kill();
    cluster.machines[member].options.encryption = Some(keyring(1));
    put(&mut cluster, leader, 0..24);
    cluster.run_for(SETTLE);
    cluster.boot(member);
    assert_encrypted_with_keys(&mut cluster, member, 24);

    cluster.run_for(SETTLE);
    let machine = &mut cluster.machines[member];
    machine.kill();
    machine.disk.overwrite(&machine.engine_file().unwrap(), 0, &[0xff; 4096]);
    cluster.boot(member);
    assert_encrypted_with_keys(&mut cluster, member, 24);
    assert!(cluster.machines[member].rebuild_record().is_some());
}

mod slow {
    use super::*;

    #[test]
    fn rotation_survives_a_power_cut_at_every_step() {
        let mut cluster = plaintext_member();
        cluster.machines[0].options.encryption = Some(keyring(1));
        cluster.boot(0);
        cluster.wait_ready(0);
        cluster.machines[0].kill();
        cluster.machines[0].options.encryption = Some(keyring(2).with_old(MasterKey::new([1; 32])));
        cut_power_throughout_start(&mut cluster, |cluster| assert_encrypted_with_keys(cluster, 0, 32));

        cluster.machines[0].options.encryption = Some(keyring(2));
        cluster.boot(0);
        assert_encrypted_with_keys(&mut cluster, 0, 32);
    }
}
