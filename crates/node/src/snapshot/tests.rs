use super::etcd::{self, Elements, Imported};
use super::{HashCheck, Opened, SnapshotReader, SnapshotStatus, snapshot_status};
use crate::common::config::Config;
use crate::common::error::Error;
use crate::env::{Env, OsEnv};
use crate::raft::{self, MemberNode};
use crate::snapshot::restore::Restore;
use bytes::Bytes;
use expect_test::{expect, expect_file};
use quorate_bolt::{BucketPlan, Plan, Writer};
use quorate_core::auth::{Access, PasswordHash, Permission, Role, User};
use quorate_core::{
    Alarm, AlarmKind, Change, Delta, GroupId, KeyRange, Lease, LeaseId, MemberAttributes, MemberId, Record, Rev,
    Revision, SystemChange,
};
use quorate_storage::{
    Applied, EngineConfig, EngineKind, Installer, NewCluster, SnapshotMeta, Store, StoreConfig, open_engine,
};
use quorate_wal::OsDisk;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;

/// A legacy snapshot with two keys and a 60 s lease at revision 3. All-zero lines are omitted.
const LEGACY_SNAPSHOT_HEX: &str = "
0000  51 52 54 53 4e 41 50 31 51 00 00 00 87 77 1e ee
0010  a0 86 71 22 01 00 00 00 05 00 00 00 00 00 00 00
0020  02 00 00 00 00 00 00 00 03 00 00 00 00 00 00 00
0030  00 00 00 00 00 00 00 00 00 00 00 00 02 00 00 00
0040  00 00 00 00 01 00 00 00 00 00 00 00 09 00 00 00
0050  01 00 00 00 00 00 00 00 07 04 00 00 00 01 07 3c
0060  00 20 00 00 00 4b ec f2 a4 0c 00 00 00 01 02 00
0070  01 61 02 01 07 03 6f 6e 65 0c 00 00 00 01 03 00
0080  01 62 03 01 07 03 74 77 6f 00 00 00 00 00 00 00
0200  56 e7 4b ae 24 70 de 8c 81 8e a6 2a 16 19 07 3b
0210  d9 4e 6d 65 10 9c 3b c6 6f 3e 57 9c 21 c6 de 03
";

fn legacy_snapshot() -> Vec<u8> {
    let mut bytes = Vec::new();
    for line in LEGACY_SNAPSHOT_HEX.trim().lines() {
        let (at, line) = line.split_once("  ").unwrap();
        bytes.resize(usize::from_str_radix(at, 16).unwrap(), 0);
        bytes.extend(line.split(' ').map(|byte| u8::from_str_radix(byte, 16).unwrap()));
    }
    bytes
}

fn store() -> Arc<Store> {
    let engine = open_engine(EngineKind::Memory, Path::new(""), EngineConfig::default()).unwrap();
    Arc::new(Store::open(engine, GroupId::DEFAULT, StoreConfig::default()).unwrap())
}

fn put(main: i64, key: &'static str, value: &'static str) -> Record {
    let rev = Rev::new(Revision::new(main), 0);
    let value = Bytes::from_static(value.as_bytes());
    let change = Change::Put { create_revision: rev.main, version: 1, lease: LeaseId::new(7), value };
    Record { rev, key: Bytes::from_static(key.as_bytes()), change, replaces: None }
}

fn system_changes() -> Vec<SystemChange> {
    let member = MemberAttributes { name: "n\"1".into(), client_urls: vec!["http://a:2379".into()], data_dir_id: 9 };
    let permission = |start: &'static str, range: fn(Bytes) -> KeyRange, access| Permission {
        range: range(Bytes::from_static(start.as_bytes())),
        access,
    };
    vec![
        SystemChange::LeaseSet(Lease { id: LeaseId::new(7), ttl_seconds: 60, remaining_ttl_seconds: 0 }),
        SystemChange::LeaseSet(Lease { id: LeaseId::new(-1), ttl_seconds: 600, remaining_ttl_seconds: 30 }),
        SystemChange::MemberSet(MemberId::new(0x1a), member),
        SystemChange::MemberRemove(MemberId::new(0x2b)),
        SystemChange::AlarmSet(Alarm { member: MemberId::new(0x1a), kind: AlarmKind::NoSpace }),
        SystemChange::AuthSet { enabled: true, revision: 9 },
        SystemChange::UserSet(
            "ann".into(),
            User {
                password: Some(PasswordHash::new("$2a$04$x")),
                roles: ["r".to_owned()].into(),
                credentials_revision: 9,
            },
        ),
        SystemChange::UserSet(
            "bob".into(),
            User { password: None, roles: Default::default(), credentials_revision: 9 },
        ),
        SystemChange::RoleSet(
            "r".into(),
            Role {
                permissions: vec![
                    permission("a", KeyRange::Single, Access::Read),
                    permission("b", |start| KeyRange::From { start }, Access::ReadWrite),
                    permission("c", |start| KeyRange::Interval { start, end: "d".into() }, Access::Write),
                ],
            },
        ),
    ]
}

/// A store with two keys and a row in each system table.
fn populated_store() -> Arc<Store> {
    let store = store();
    let mut changes = system_changes();
    for (index, record) in [put(2, "a", "one"), put(3, "b", "two")].into_iter().enumerate() {
        let mut writer = store.writer();
        let applied = Applied { term: 5, index: index as u64 + 1 };
        let delta = Delta { records: vec![record], system: std::mem::take(&mut changes), ..Delta::default() };
        writer.commit(delta, applied);
        let node = MemberNode { peer_urls: vec!["http://a:2380".into()], ..MemberNode::default() };
        let last = raft::LogId { term: quorate_core::Term::new(5), index: 1 };
        writer.set_membership(raft::first_membership([(MemberId::new(0x1a), node)].into(), last).unwrap(), applied);
        writer.publish();
    }
    store
}

#[test]
fn planning_stops_when_canceled() {
    assert!(matches!(SnapshotReader::new(populated_store().export(), &|| true), Err(Error::Stopped)));
}

async fn snapshot_bytes(store: &Store) -> Vec<u8> {
    let mut reader = SnapshotReader::new(store.export(), &|| false).unwrap();
    let mut bytes = Vec::new();
    while let Some(chunk) = reader.next().await.unwrap() {
        bytes.extend_from_slice(&chunk);
    }
    assert_eq!(reader.remaining_bytes(), 0);
    with_hash(bytes)
}

fn with_hash(mut bytes: Vec<u8>) -> Vec<u8> {
    let hash = Sha256::digest(&bytes);
    bytes.extend_from_slice(&hash);
    bytes
}

/// Makes the file look as if etcd had written to it, by raising the transaction ids and recomputing the hash.
fn modified_by_etcd(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.truncate(bytes.len() / 512 * 512);
    for (page, transaction) in [(0, 8), (4096, 9u64)] {
        let meta = &mut bytes[page + 16..page + 80];
        meta[48..56].copy_from_slice(&transaction.to_le_bytes());
        let hash = meta[..56]
            .iter()
            .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3));
        meta[56..].copy_from_slice(&hash.to_le_bytes());
    }
    with_hash(bytes)
}

/// Builds an etcd snapshot with these buckets.
fn etcd_file(buckets: &[(&[u8], Elements)]) -> Vec<u8> {
    let mut plan = Plan::default();
    for (name, elements) in buckets {
        let mut bucket = BucketPlan::default();
        elements.iter().for_each(|(key, value)| bucket.add(key, value.len()));
        plan.add(name, bucket);
    }
    let mut out = Vec::new();
    let mut writer = Writer::new(plan, &mut out);
    for (_, elements) in buckets {
        elements.iter().for_each(|(key, value)| writer.add(key, value, &mut out).unwrap());
        writer.end_bucket(&mut out).unwrap();
    }
    writer.finish(&mut out).unwrap();
    modified_by_etcd(out)
}

fn key_elements(records: &[Record]) -> Elements {
    use prost::Message as _;
    records.iter().cloned().map(etcd::encode_record).map(|(key, value)| (key, value.encode_to_vec())).collect()
}

fn with_file<T>(bytes: &[u8], then: impl FnOnce(&Path) -> Result<T, Error>) -> Result<T, String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("s");
    std::fs::write(&path, bytes).unwrap();
    then(&path).map_err(|error| error.to_string().rsplit_once("/s: ").unwrap().1.to_owned())
}

fn status_of(bytes: &[u8]) -> Result<SnapshotStatus, String> {
    with_file(bytes, |path| snapshot_status(&OsDisk, path, |_, _| ()))
}

/// Restores a snapshot without checking the SHA-256.
fn restored(bytes: &[u8]) -> Result<(Arc<Store>, SnapshotMeta), String> {
    with_file(bytes, |path| {
        let mut opened = Opened::open(&OsDisk, path, None, HashCheck::Skipped)?;
        while opened.scan_step()? {}
        let mut file = opened.checked()?;
        let store = store();
        let mut installer: Installer = store.begin_install()?;
        loop {
            let records = file.next_records()?;
            if records.is_empty() {
                break;
            }
            file.install(records, &mut installer)?;
        }
        let (meta, _) = file.finish()?;
        let new = NewCluster { applied: Applied { term: 1, index: 2 }, membership: Bytes::new(), revision_bump: 0 };
        installer.finish_as_new(&meta, new)?;
        Ok((store, meta))
    })
}

fn revisions_and_hash(store: &Store) -> (i64, i64, u32) {
    (store.revision().get(), store.compacted().get(), store.hash_kv(Revision::ZERO).unwrap().hash)
}

#[tokio::test]
async fn large_roles_are_returned_in_small_chunks() {
    let store = populated_store();
    let permission = |byte| Permission { range: KeyRange::Single(vec![byte; 300 << 10].into()), access: Access::Read };
    let role = |name: &str| SystemChange::RoleSet(name.into(), Role { permissions: (1..5).map(permission).collect() });
    let mut writer = store.writer();
    let delta = Delta { system: ["s", "t", "u", "v", "w"].map(role).into(), ..Delta::default() };
    writer.commit(delta, Applied { term: 5, index: 3 });
    writer.publish();
    drop(writer);

    let mut reader = SnapshotReader::new(store.export(), &|| false).unwrap();
    let mut bytes = Vec::new();
    while let Some(chunk) = reader.next().await.unwrap() {
        assert!(chunk.len() <= 512 << 10, "{}", chunk.len());
        bytes.extend_from_slice(&chunk);
    }
    let (copy, _) = restored(&with_hash(bytes)).unwrap();
    assert!(copy.auth().roles() == store.auth().roles());
}

#[tokio::test]
async fn snapshot_matches_golden_file() {
    let bytes = snapshot_bytes(&populated_store()).await;
    let mut text = String::new();
    for (at, line) in bytes.chunks(16).enumerate().filter(|(_, line)| line.iter().any(|byte| *byte != 0)) {
        write!(text, "{:04x} ", at * 16).unwrap();
        line.iter().for_each(|byte| write!(text, " {byte:02x}").unwrap());
        let shown = |byte: &u8| if byte.is_ascii_graphic() { char::from(*byte) } else { '.' };
        writeln!(text, "  {}", line.iter().map(shown).collect::<String>()).unwrap();
    }
    expect_file!["golden.txt"].assert_eq(&text);
}

#[tokio::test]
async fn store_round_trips_through_a_snapshot() {
    let store = populated_store();
    let bytes = snapshot_bytes(&store).await;
    let status = status_of(&bytes).unwrap();
    assert_eq!(
        (status.revision.get(), status.total_bytes, status.version.as_str()),
        (3, bytes.len() as u64 - 32, "3.6.0")
    );
    let (copy, meta) = restored(&bytes).unwrap();
    assert_eq!(revisions_and_hash(&copy), revisions_and_hash(&store));
    assert_eq!(meta, *store.export().meta());
    // Once etcd has written to the file, only etcd's buckets are used, and members are not imported.
    let (copy, meta) = restored(&modified_by_etcd(bytes)).unwrap();
    assert_eq!(revisions_and_hash(&copy), revisions_and_hash(&store));
    assert_eq!((meta.auth(), meta.members().count()), (store.export().meta().auth(), 0));
    assert!(meta.leases().eq(store.export().meta().leases()) && meta.alarms().eq(store.export().meta().alarms()));
}

#[test]
fn legacy_format_is_readable() {
    let status = status_of(&legacy_snapshot()).unwrap();
    assert_eq!((status.revision.get(), status.total_keys, status.total_bytes), (3, 2, 512));
    let (copy, meta) = restored(&legacy_snapshot()).unwrap();
    assert_eq!((copy.revision().get(), meta.leases().count()), (3, 1));
}

/// Even if no record has the newest revisions, a restored store must not reuse them.
#[tokio::test]
async fn revisions_without_records_are_not_reused() {
    let bytes = snapshot_bytes(&populated_store()).await;
    let (store, _) = with_file(&bytes, |path| {
        let mut opened = Opened::open(&OsDisk, path, None, HashCheck::Required)?;
        while opened.scan_step()? {}
        let mut file = opened.checked()?;
        let store = store();
        let mut installer = store.begin_install()?;
        while let records = file.next_records()?
            && !records.is_empty()
        {
            file.install(records, &mut installer)?;
        }
        let new = NewCluster { applied: Applied { term: 1, index: 2 }, membership: Bytes::new(), revision_bump: 1000 };
        installer.finish_as_new(&file.finish()?.0, new)?;
        Ok((store, ()))
    })
    .unwrap();
    let bytes = snapshot_bytes(&store).await;
    let status = status_of(&bytes).unwrap();
    assert_eq!((status.revision.get(), status.compacted.get()), (1003, 1003));
    for bytes in [modified_by_etcd(bytes.clone()), bytes] {
        assert_eq!(revisions_and_hash(&restored(&bytes).unwrap().0), revisions_and_hash(&store));
    }
}

#[test]
fn import_finishes_a_scheduled_etcd_compaction() {
    let second = |main, version, key| {
        let mut record = put(main, key, "again");
        record.change = Change::Put {
            create_revision: Revision::new(2),
            version,
            lease: LeaseId::NONE,
            value: Bytes::from_static(b"again"),
        };
        record
    };
    let delete = |main| Record { change: Change::Delete, ..put(main, "b", "") };
    let records = [put(2, "a", "one"), put(3, "b", "two"), second(4, 2, "a"), delete(5), second(6, 3, "a")];
    let compaction = |scheduled: i64, finished: i64| -> Elements {
        let value = |main| etcd::rev_key(Rev::new(Revision::new(main), 0), false);
        [(b"finishedCompactRev".to_vec(), value(finished)), (b"scheduledCompactRev".to_vec(), value(scheduled))].into()
    };
    let file = etcd_file(&[(b"key", key_elements(&records)), (b"meta", compaction(6, 2))]);
    let (store, _) = restored(&file).unwrap();
    assert_eq!(status_of(&file).unwrap().total_keys, 1);
    while !store.compaction_done(Revision::new(6)) {
        store.compaction_step(100).unwrap();
    }
    let mut exporter = store.export();
    assert_eq!((store.revision().get(), store.compacted().get(), exporter.meta().records), (6, 6, 1));
    assert_eq!(exporter.next(usize::MAX).unwrap()[0].rev.main.get(), 6);

    // After `compact 0` the whole history is still there.
    let file = etcd_file(&[(b"key", key_elements(&records)), (b"meta", compaction(0, 0))]);
    let (store, meta) = restored(&file).unwrap();
    assert_eq!((store.revision().get(), store.compacted().get(), meta.records), (6, 0, 5));

    // The compacted records are gone, so the history starts partway through.
    let file = etcd_file(&[(b"key", key_elements(&records[3..])), (b"meta", compaction(4, 4))]);
    assert_eq!(restored(&file).unwrap().0.revision().get(), 6);
    let error_for = |buckets: &[(&[u8], Elements)]| restored(&etcd_file(buckets)).err().unwrap();
    expect!["at offset 12288: a change before revision 6.0 is missing"]
        .assert_eq(&error_for(&[(b"key", key_elements(&[records[0].clone(), records[4].clone()]))]));
    expect!["at offset 12288: a change before revision 5.0 is missing"]
        .assert_eq(&error_for(&[(b"key", key_elements(&records[3..]))]));
    let mark: Elements = [etcd::revision_mark(Revision::new(9))].into();
    expect!["at offset 12288: revision 9 has no key"].assert_eq(&error_for(&[(b"key", mark)]));
    let bad: Elements = [(b"x".to_vec(), vec![])].into();
    expect!["at offset 12288: invalid revision in the `key` bucket"].assert_eq(&error_for(&[(b"key", bad)]));
    expect!["at offset 0: not an etcd database: the `key` bucket is missing"].assert_eq(&error_for(&[]));
}

#[test]
fn auth_leases_and_alarms_round_trip_through_etcd_buckets() {
    let meta = SnapshotMeta::foreign(Revision::new(3), Revision::ZERO, false, 0, &system_changes());
    let mut imported = Imported::default();
    for (name, elements) in etcd::system_buckets(&meta).unwrap() {
        for (key, value) in elements {
            imported.add(name, &key, &value.into()).unwrap();
        }
    }
    imported.finish();
    let decoded = SnapshotMeta::foreign(Revision::new(3), Revision::ZERO, false, 0, &imported.changes);
    assert_eq!(decoded.auth(), meta.auth());
    assert!(decoded.leases().eq(meta.leases()) && decoded.alarms().eq(meta.alarms()));
}

#[tokio::test]
async fn corruption_is_rejected_with_its_offset() {
    let database = snapshot_bytes(&populated_store()).await;
    for bytes in [legacy_snapshot(), modified_by_etcd(database.clone()), database] {
        let mut random = 1u32;
        let mut at = 0;
        while at < bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 0x10;
            let error = status_of(&changed).unwrap_err();
            assert!(error.starts_with("at offset "), "byte {at}: {error}");
            // Test every byte of the small file. In the large one, only sample the padding.
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let padding = bytes[at..bytes.len().min(at + 64)].iter().all(|byte| *byte == 0);
            at += if padding && bytes.len() > 4096 { (random >> 22) as usize + 1 } else { 1 };
        }
    }
}

/// The embedded checksums detect corruption even when the SHA-256 is skipped.
#[tokio::test]
async fn corruption_is_rejected_without_the_trailing_hash() {
    let bytes = snapshot_bytes(&populated_store()).await;
    let (_, expected) = restored(&bytes).unwrap();
    for at in (0..bytes.len() - 32).step_by(211) {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        match restored(&changed) {
            Ok((_, meta)) => assert_eq!(meta, expected, "byte {at}: only trailing padding may change undetected"),
            Err(error) => assert!(error.starts_with("at offset "), "byte {at}: {error}"),
        }
    }
}

#[tokio::test]
async fn truncated_or_extended_file_is_rejected() {
    let database = snapshot_bytes(&populated_store()).await;
    for bytes in [legacy_snapshot(), database] {
        for length in (0..bytes.len()).step_by(bytes.len() / 300 + 1).chain([bytes.len() - 32, bytes.len() - 1]) {
            assert!(status_of(&bytes[..length]).is_err(), "{length} bytes");
        }
        for more in [1, 480, 512] {
            let mut longer = bytes.clone();
            longer.resize(bytes.len() + more, 0);
            assert!(status_of(&longer).is_err(), "{more} extra bytes");
        }
    }
}

#[tokio::test]
async fn errors_describe_the_problem() {
    let error_for = |bytes: &[u8]| status_of(bytes).unwrap_err();
    let database = snapshot_bytes(&populated_store()).await;
    let changed = |bytes: &[u8], at: usize| {
        let mut changed = bytes.to_vec();
        changed[at] ^= 1;
        changed
    };
    let missing =
        "snapshot missing hash but --skip-hash-check=false: the file is truncated or is not from `snapshot save`";
    assert_eq!(error_for(&legacy_snapshot()[..512]), format!("at offset 512: {missing}"));
    let end = database.len() - 32;
    assert_eq!(error_for(&database[..end]), format!("at offset {end}: {missing}"));
    expect!["at offset 0: this is not a snapshot from `quorate snapshot save` or `etcdctl snapshot save`"]
        .assert_eq(&error_for(b"something else"));
    let headless = error_for(&changed(&legacy_snapshot(), 0));
    assert!(headless.starts_with("at offset 512: expected sha256 ["), "{headless}");
    expect!["at offset 8: block checksum does not match"].assert_eq(&error_for(&changed(&legacy_snapshot(), 20)));
    expect!["at offset 500: unexpected data after the end of the snapshot"]
        .assert_eq(&error_for(&changed(&legacy_snapshot(), 500)));
    expect!["at offset 0: the checksum of the bytes up to 53248 does not match"]
        .assert_eq(&error_for(&changed(&database, 16384)));
    expect!["at offset 8192: file is truncated: expected 15 pages of 4096 bytes"]
        .assert_eq(&error_for(&database[..8192]));
    let corrupt = changed(&modified_by_etcd(database.clone()), 20000);
    assert!(error_for(&corrupt).starts_with(&format!("at offset {end}: expected sha256 [")), "{}", error_for(&corrupt));
    let headless = [&[0; 512], &database[512..]].concat();
    assert!(
        error_for(&headless).starts_with(&format!("at offset {end}: expected sha256 [")),
        "{}",
        error_for(&headless)
    );
    // A copy of etcd's live database has no hash. Its status can be read, but a restore that requires the hash fails.
    assert!(status_of(&modified_by_etcd(database.clone())[..end]).is_ok());
    let opened = with_file(&modified_by_etcd(database)[..end], |path| {
        Opened::open(&OsDisk, path, None, HashCheck::Required).map(drop)
    });
    assert_eq!(opened.unwrap_err(), format!("at offset {end}: {missing}"));
}

/// Members restored from different files must reject each other, even if the files have no trailing hash.
#[tokio::test]
async fn different_data_yields_a_different_cluster_id() {
    let env: Arc<dyn Env> = Arc::new(OsEnv::new());
    let mut clusters = Vec::new();
    for value in ["one", "two"] {
        let file = etcd_file(&[(b"key", key_elements(&[put(2, "a", value)]))]);
        let dir = tempfile::tempdir().unwrap();
        let snapshot = dir.path().join("s");
        std::fs::write(&snapshot, &file[..file.len() - 32]).unwrap();
        let config = Config { data_dir: dir.path().join("n"), ..Config::default() };
        let _lock = crate::snapshot::restore::claim(&config, env.as_ref()).unwrap();
        let restore = Restore { snapshot, check_hash: false, revision_bump: 0, config };
        clusters.push(crate::snapshot::restore::restore(&restore, &env, |_, _| ()).await.unwrap().cluster_id);
    }
    assert_ne!(clusters[0], clusters[1]);
}

#[tokio::test]
async fn a_restore_drops_the_no_space_alarm_of_a_member_that_it_lacks() {
    let source = populated_store();
    let corrupt = Alarm { member: MemberId::new(0x1a), kind: AlarmKind::Corrupt };
    let mut writer = source.writer();
    let delta = Delta { system: vec![SystemChange::AlarmSet(corrupt)], ..Delta::default() };
    writer.commit(delta, Applied { term: 5, index: 3 });
    writer.publish();
    drop(writer);
    assert_eq!(source.alarms().len(), 2);
    let env: Arc<dyn Env> = Arc::new(OsEnv::new());
    let dir = tempfile::tempdir().unwrap();
    let snapshot = dir.path().join("s");
    std::fs::write(&snapshot, snapshot_bytes(&source).await).unwrap();
    let config = Config { data_dir: dir.path().join("n"), ..Config::default() };
    let _lock = crate::snapshot::restore::claim(&config, env.as_ref()).unwrap();
    let restore = Restore { snapshot, check_hash: false, revision_bump: 0, config };
    assert_eq!(crate::snapshot::restore::restore(&restore, &env, |_, _| ()).await.unwrap().alarms, 1);
    let reopened = crate::data_dir::storage::open_store(&restore.config, env.as_ref(), None).unwrap();
    assert_eq!(reopened.alarms(), [corrupt]);
}

#[test]
fn a_restore_in_place_keeps_the_data_and_drops_the_old_group() {
    for revision_bump in [0, 100] {
        let engine = open_engine(EngineKind::Memory, Path::new(""), EngineConfig::default()).unwrap();
        let open = || Store::open(engine.clone(), GroupId::DEFAULT, StoreConfig::default()).unwrap();
        let source = populated_store();
        let copy = Arc::new(open());
        raft::copy_store(&source, &copy).unwrap();
        let start = crate::snapshot::restore::without_members(revision_bump);
        let revision = Arc::into_inner(copy).unwrap().restore_in_place(start.clone()).unwrap();

        let restored = open();
        assert_eq!((restored.revision(), revision.get()), (revision, 3 + revision_bump as i64));
        assert_eq!(restored.compacted() == revision, revision_bump > 0);
        assert_eq!((restored.applied(), restored.membership()), (start.applied, start.membership));
        assert_eq!((restored.metrics().keys, restored.leases(), restored.auth()), (2, source.leases(), source.auth()));
        assert!(restored.alarms().is_empty() && restored.members().is_empty() && restored.removed_members().is_empty());
    }
}

/// Arbitrary content with valid checksums, as an attacker could craft, must never cause a panic.
#[tokio::test]
async fn malformed_content_does_not_panic() {
    let database = snapshot_bytes(&populated_store()).await;
    let interesting: Vec<usize> = (0..database.len() - 32).filter(|at| database[*at] != 0).collect();
    let mut random = 7u64;
    let mut next = move || {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) as usize
    };
    let mut outcomes: BTreeMap<bool, u32> = BTreeMap::new();
    for _ in 0..400 {
        let mut bytes = database.clone();
        for _ in 0..next() % 3 + 1 {
            let at = (interesting[next() % interesting.len()] + next() % 3).min(database.len() - 33);
            bytes[at] = [next() as u8, 0, 0xff, 1][next() % 4];
        }
        *outcomes.entry(restored(&modified_by_etcd(bytes)).is_ok()).or_default() += 1;
    }
    assert!(outcomes.values().all(|count| *count > 20) && outcomes.len() == 2, "{outcomes:?}");
}
