//! Data directories written by earlier builds open with this build and keep all their content.
//!
//! `tests/data` holds an archive per engine and a text description of its content. Each was made with `cargo xtask test
//! old_data:: --run-ignored only` by killing a running member, so that its WAL is ahead of its engine. Add new fixtures
//! when a format changes. Never replace an old one.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_client::raw::{Auth, Maintenance};
use quorate_client::{Client, Compare, ConnectOptions, GetOptions, Is, Op, PutOptions, SortBy, Txn, WatchOptions};
use quorate_proto::authpb::{Permission, UserAddOptions, permission};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::*;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engines::Engines;
use quorate_tests::quorate::Quorate;

use crate::compression::{self, ENABLED, SMALL_BUFFER, TRAINED, wait_for_log};
use crate::request_ids::{assert_receipts, leave_receipts};

/// The directories, by engine. The suffix is a format generation, or the commit that wrote them.
const FIXTURES: &[(&str, Engines)] = &[
    ("redb-1", Engines::Redb),
    ("sled-1", Engines::Sled),
    ("redb-2", Engines::Redb),
    ("sled-2", Engines::Sled),
    ("redb-d516861", Engines::Redb),
    ("sled-d516861", Engines::Sled),
    ("redb-3-encrypted", Engines::Redb),
    ("sled-3-encrypted", Engines::Sled),
    ("redb-3ad9611-encrypted", Engines::Redb),
    ("redb-subkeys-encrypted", Engines::Redb),
    ("redb-4", Engines::Redb),
    ("sled-4", Engines::Sled),
    ("redb-5-encrypted", Engines::Redb),
    ("sled-e691c067-encrypted", Engines::Sled),
    ("redb-6", Engines::Redb),
    ("sled-7-encrypted", Engines::Sled),
    ("sled-dbd96eca", Engines::Sled),
    ("redb-dbd96eca-encrypted", Engines::Redb),
    ("redb-bde5180b", Engines::Redb),
    ("sled-bde5180b-encrypted", Engines::Sled),
];

/// Fixtures that include a snapshot file. Its format does not depend on the engine.
const SNAPSHOTS: &[&str] = &[
    "redb-d516861",
    "redb-3-encrypted",
    "redb-6",
    "sled-dbd96eca",
    "redb-dbd96eca-encrypted",
    "redb-bde5180b",
    "sled-bde5180b-encrypted",
];

/// The key of the fixtures that are named as encrypted.
pub const KEY_FLAG: &str = "--encryption-key-command=echo Zml4dHVyZS1maXh0dXJlLWZpeHR1cmUtZml4dHVyZSE=";

/// The size limit of an archive in the repository.
pub const PACKED_BYTES_MAX: u64 = 200_000;

pub fn file(name: &str, suffix: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("data").join(format!("{name}.{suffix}"))
}

pub fn key_flag(name: &str) -> Option<&'static str> {
    name.ends_with("-encrypted").then_some(KEY_FLAG)
}

pub fn spec(name: &str, engines: Engines) -> ClusterSpec {
    // Small segments give several files that compress well.
    let spec = ClusterSpec::new(1).on(engines).quorate_flag("--wal-segment-bytes=1048576");
    key_flag(name).into_iter().fold(spec, |spec, flag| spec.quorate_flag(flag))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_of_earlier_builds_restore_on_both_engines() {
    let Some(quorate) = Quorate::find() else { return };
    for name in SNAPSHOTS {
        for engines in [Engines::Redb, Engines::Sled] {
            let restore = |cluster: &Cluster, member: usize| {
                tar(&[
                    "-xzf",
                    &file(name, "snapshot.tar.gz").to_string_lossy(),
                    "-C",
                    &cluster.dir().to_string_lossy(),
                ]);
                let snapshot = snapshot_path(cluster);
                let identity = cluster.identity_flags(member);
                let mut args = vec!["snapshot", "restore", &snapshot, "--bump-revision=0"];
                args.extend(identity.iter().map(String::as_str).chain(key_flag(name)));
                quorate.run(&args).expect("a restore");
            };
            let Some(cluster) = Cluster::start_on(spec(name, engines), restore).await else { return };
            let expected = std::fs::read_to_string(file(name, "txt")).expect("the expected contents");
            assert_eq!(restorable(&describe(&cluster).await), restorable(&expected), "{name} on {engines:?}");
            assert_usable(&cluster).await;
        }
    }
}

/// The lines of a description that a restore preserves: all but those about the old cluster's members.
fn restorable(description: &str) -> Vec<&str> {
    description
        .lines()
        .filter(|entry| !matches!(entry.split(' ').next(), Some("alarm" | "cluster" | "member")))
        .collect()
}

fn snapshot_path(cluster: &Cluster) -> String {
    cluster.dir().join("snapshot.db").display().to_string()
}

/// Extracts a fixture into `dir`, which is created if needed.
pub fn unpack(name: &str, dir: &Path) {
    std::fs::create_dir_all(dir).expect("a directory");
    tar(&["-xzf", &file(name, "tar.gz").to_string_lossy(), "-C", &dir.to_string_lossy()]);
}

fn pack(archive: &Path, dir: &Path, entry: &str) {
    tar(&["-czf", &archive.to_string_lossy(), "-C", &dir.to_string_lossy(), entry]);
    let bytes = std::fs::metadata(archive).expect("the archive").len();
    assert!(bytes <= PACKED_BYTES_MAX, "{} has {bytes} bytes", archive.display());
}

/// Asserts that alarms can be cleared, writes succeed and the passwords still work.
async fn assert_usable(cluster: &Cluster) {
    let client = connect(cluster, None).await;
    let alarms = client.maintenance().alarm(alarm(AlarmAction::Get, 0, AlarmType::None)).await.expect("alarms").alarms;
    for raised in alarms {
        let clear = alarm(AlarmAction::Deactivate, raised.member_id, raised.alarm());
        client.maintenance().alarm(clear).await.expect("clear the alarm");
    }
    if client.get("once", None).await.expect("a read").count > 0 {
        assert_receipts(&client).await;
    }
    client.put("new", "1", None).await.expect("a put");
    client.auth().auth_enable(AuthEnableRequest {}).await.expect("authentication on");
    let ann = connect(cluster, Some(("ann", "annpw"))).await;
    ann.put("app/new", "1", None).await.expect("a permitted put");
    assert!(ann.put("new", "2", None).await.is_err_and(|error| error.is_permission_denied()));
    connect(cluster, Some(("root", "rootpw"))).await.put("new", "3", None).await.expect("a put by root");
}

async fn connect(cluster: &Cluster, user: Option<(&str, &str)>) -> Client {
    let mut options = ConnectOptions::new();
    if let Some((name, password)) = user {
        options = options.user(name, password);
    }
    Client::connect([cluster.endpoint(0)], options).await.expect("a client")
}

pub fn tar(args: &[&str]) {
    let status = Command::new("tar").args(args).status().expect("tar");
    assert!(status.success(), "tar {args:?}: {status}");
}

fn alarm(action: AlarmAction, member_id: u64, alarm: AlarmType) -> AlarmRequest {
    AlarmRequest { action: action.into(), member_id, alarm: alarm.into() }
}

/// Describes all state that a client can observe, except what changes at each start.
async fn describe(cluster: &Cluster) -> String {
    let client = connect(cluster, None).await;
    let mut description = String::new();
    let out = &mut description;
    let now = client.get("\0", GetOptions::new().from_key()).await.expect("a read");
    let hash = client.maintenance().hash_kv(HashKvRequest { revision: now.revision }).await.expect("a hash");
    let compacted = hash.compact_revision;
    writeln!(out, "revision {} compacted {compacted} hash {:08x}", now.revision, hash.hash).expect("text");
    for revision in [compacted, (compacted + now.revision) / 2, now.revision] {
        let options = GetOptions::new().from_key().revision(revision).sort_ascending(SortBy::Key);
        for kv in client.get("\0", options).await.expect("a historical read").kvs {
            let key = kv.key.escape_ascii();
            let revisions = (kv.create_revision, kv.mod_revision, kv.version);
            writeln!(out, "@{revision} {key} {revisions:?} lease {:x} {}", kv.lease, format_value(&kv.value))
                .expect("text");
        }
    }
    describe_events(&client, compacted + 1, now.revision, out).await;
    for id in client.leases().await.expect("leases") {
        let lease = client.lease_time_to_live(id).await.expect("a lease").expect("a listed lease exists");
        let keys: Vec<String> = lease.keys.iter().map(|key| key.escape_ascii().to_string()).collect();
        writeln!(out, "lease {id:x} of {} s: {}", lease.granted_seconds, keys.join(" ")).expect("text");
    }
    describe_users(&client.auth(), out).await;
    describe_alarms_and_members(&client, out).await;
    description
}

/// Formats short values in full, and long ones as their length and tail.
fn format_value(value: &[u8]) -> String {
    match value.len() {
        0..=60 => format!("\"{}\"", value.escape_ascii()),
        length => format!("{length} bytes, \"...{}\"", value[length - 20..].escape_ascii()),
    }
}

async fn describe_events(client: &Client, from: i64, to: i64, out: &mut String) {
    let options = WatchOptions::new().from_key().start_revision(from).prev_kv();
    let mut watch = client.watch("\0", options).await.expect("a historical watch");
    loop {
        let batch = watch.next().await.expect("the watch stays open").expect("events");
        for event in batch.events {
            let key = event.kv.key.escape_ascii();
            let before = event.prev_kv.map_or(0, |kv| kv.mod_revision);
            writeln!(out, "event {} {:?} {key} after {before}", event.kv.mod_revision, event.kind).expect("text");
            if event.kv.mod_revision == to {
                return;
            }
        }
    }
}

async fn describe_users(auth: &Auth, out: &mut String) {
    let status = auth.auth_status(AuthStatusRequest {}).await.expect("a status");
    writeln!(out, "authentication {} at {}", status.enabled, status.auth_revision).expect("text");
    for name in auth.user_list(AuthUserListRequest {}).await.expect("users").users {
        let roles = auth.user_get(AuthUserGetRequest { name: name.clone() }).await.expect("a user").roles;
        writeln!(out, "user {name}: {}", roles.join(" ")).expect("text");
    }
    for role in auth.role_list(AuthRoleListRequest {}).await.expect("roles").roles {
        let perms = auth.role_get(AuthRoleGetRequest { role: role.clone() }).await.expect("a role").perm;
        for permission in perms {
            let key = permission.key.escape_ascii();
            let end = permission.range_end.escape_ascii();
            writeln!(out, "role {role}: {:?} [{key}, {end})", permission.perm_type()).expect("text");
        }
    }
}

async fn describe_alarms_and_members(client: &Client, out: &mut String) {
    let maintenance: Maintenance = client.maintenance();
    for raised in maintenance.alarm(alarm(AlarmAction::Get, 0, AlarmType::None)).await.expect("alarms").alarms {
        writeln!(out, "alarm {:?} of {:x}", raised.alarm(), raised.member_id).expect("text");
    }
    let list = client.cluster().member_list(MemberListRequest { linearizable: true }).await.expect("members");
    let header = list.header.expect("a header");
    writeln!(out, "cluster {:x}, told by {:x}", header.cluster_id, header.member_id).expect("text");
    for member in list.members {
        // Client URLs are left out, because each start publishes them again.
        let urls = member.peer_urls.join(" ");
        writeln!(out, "member {:x} {:?} {urls} learner {}", member.id, member.name, member.is_learner).expect("text");
    }
}

/// Creates the fixtures that are missing from `tests/data`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "generates the fixtures in tests/data"]
async fn make_data_directories() {
    for (name, engines) in FIXTURES.iter().filter(|(name, _)| !file(name, "tar.gz").exists()) {
        let Some(mut cluster) = Cluster::start(spec(name, *engines).flag(SMALL_BUFFER)).await else { return };
        let client = connect(&cluster, None).await;
        leave_receipts(&client).await;
        fill_compressed(&cluster, &client).await;
        // Ciphertext does not compress, so a large value would not fit the archive.
        fill(&client, if key_flag(name).is_some() { 2_000 } else { 120_000 }).await;
        // A clean stop flushes everything to the engine. Later writes may exist only in the WAL.
        assert!(cluster.terminate(0).await.success());
        cluster.restart(0);
        cluster.wait_serving().await;
        fill_more(&client).await;
        let description = describe(&cluster).await;
        cluster.kill9(0);
        std::fs::write(file(name, "txt"), description).expect("the description file");
        pack(&file(name, "tar.gz"), &cluster.data_dir(0), ".");
        if SNAPSHOTS.contains(name) {
            cluster.restart(0);
            cluster.wait_serving().await;
            let save = ["--endpoints", &cluster.endpoint(0), "snapshot", "save", &snapshot_path(&cluster)];
            let save: Vec<&str> = save.into_iter().chain(key_flag(name)).collect();
            Quorate::find().expect("the binary").run(&save).expect("a snapshot");
            pack(&file(name, "snapshot.tar.gz"), cluster.dir(), "snapshot.db");
        }
    }
}

/// Adds records that need a dictionary, and one that redb splits.
async fn fill_compressed(cluster: &Cluster, client: &Client) {
    wait_for_log(cluster, 0, ENABLED).await;
    client.put("split", compression::incompressible(10_000), None).await.expect("a put");
    for number in 0..30 {
        client.put(format!("similar/{number}"), compression::value(number, 1200), None).await.expect("a put");
    }
    wait_for_log(cluster, 0, TRAINED).await;
}

async fn fill(client: &Client, large_repeats: usize) {
    for number in 0..40 {
        client.put(format!("key/{number:03}"), format!("first {number}"), None).await.expect("a put");
    }
    for number in (0..40).step_by(2) {
        client.put(format!("key/{number:03}"), format!("second {number}"), None).await.expect("a put");
    }
    for number in (0..40).step_by(5) {
        client.delete(format!("key/{number:03}"), None).await.expect("a delete");
    }
    client.put(&b"\x00\xff binary"[..], &b"\xfe\x00\x01"[..], None).await.expect("a put");
    client.put("large", "0123456789".repeat(large_repeats), None).await.expect("a put");
    client.lease().lease_grant(LeaseGrantRequest { id: 0x76, ttl: 7_000_000 }).await.expect("a lease");
    client.put("leased/flushed", "1", PutOptions::new().lease(0x76)).await.expect("a put");
    let revision = client.put("empty", "", None).await.expect("a put").revision;
    client.compact(revision - 20).await.expect("a compaction");
    users_and_roles(&client.auth()).await;
    let learner = MemberAddRequest { peer_urls: vec!["http://127.0.0.1:9".into()], is_learner: true };
    client.cluster().member_add(learner).await.expect("a learner");
}

async fn users_and_roles(auth: &Auth) {
    for (name, password) in [("root", "rootpw"), ("ann", "annpw"), ("bob", "")] {
        let options = Some(UserAddOptions { no_password: password.is_empty() });
        let user = AuthUserAddRequest { name: name.into(), password: password.into(), options, ..Default::default() };
        auth.user_add(user).await.expect("a user");
    }
    for (role, kind, key, end) in [
        ("root", permission::Type::Readwrite, "r", ""),
        ("app", permission::Type::Readwrite, "app/", "app0"),
        ("app", permission::Type::Read, "key/", "\0"),
        ("app", permission::Type::Write, "one", ""),
    ] {
        // This fails harmlessly if the role already exists.
        let _ = auth.role_add(AuthRoleAddRequest { name: role.into() }).await;
        let key = key.as_bytes().to_vec().into();
        let range_end = end.as_bytes().to_vec().into();
        let perm = Some(Permission { perm_type: kind.into(), key, range_end });
        let grant = AuthRoleGrantPermissionRequest { name: role.into(), perm };
        auth.role_grant_permission(grant).await.expect("a permission");
    }
    for (user, role) in [("root", "root"), ("ann", "app"), ("bob", "app")] {
        auth.user_grant_role(AuthUserGrantRoleRequest { user: user.into(), role: role.into() }).await.expect("a grant");
    }
}

async fn fill_more(client: &Client) {
    for (id, ttl) in [(0x77, 9_000_000), (0x78, 8_000_000)] {
        client.lease().lease_grant(LeaseGrantRequest { id, ttl }).await.expect("a lease");
    }
    for key in ["leased/a", "leased/b"] {
        client.put(key, "1", PutOptions::new().lease(0x77)).await.expect("a put");
    }
    let txn = Txn::new().when([Compare::version("key/001", Is::Equal, 1)]).then([
        Op::put("key/001", "in a transaction", None),
        Op::delete("key/003", None),
        Op::put("txn", "1", None),
    ]);
    assert!(client.txn(txn).await.expect("a transaction").succeeded);
    for number in 0..10 {
        client.put(format!("key/{number:03}"), format!("third {number}"), None).await.expect("a put");
    }
    client.delete("key/002", None).await.expect("a delete");
    client.maintenance().alarm(alarm(AlarmAction::Activate, 0x1234, AlarmType::Corrupt)).await.expect("an alarm");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn data_directories_of_earlier_builds_open_with_all_content() {
        for (name, engines) in FIXTURES {
            let prepare = |cluster: &Cluster, member: usize| unpack(name, &cluster.data_dir(member));
            let Some(mut cluster) = Cluster::start_on(spec(name, *engines), prepare).await else { return };
            if !cluster.is_quorate() {
                return;
            }
            let expected = std::fs::read_to_string(file(name, "txt")).expect("the description file");
            assert_eq!(describe(&cluster).await, expected, "{name}");
            // The content survives any migration that the first start performed.
            assert!(cluster.terminate(0).await.success());
            cluster.restart(0);
            cluster.wait_serving().await;
            assert_eq!(describe(&cluster).await, expected, "{name}, after a restart");
            if key_flag(name).is_some() {
                // A directory keeps its version, and so its way of deriving keys.
                let version = if name.contains("-3") { "quorate-data-2\n" } else { "quorate-data-4\n" };
                let identity = std::fs::read_to_string(cluster.data_dir(0).join("IDENTITY")).expect("the identity");
                assert!(identity.starts_with(version), "{name}: {identity}");
            }
            if name.ends_with("-d516861") {
                cluster.kill9(0);
                cluster.restart_with(0, &[KEY_FLAG]);
                cluster.wait_serving().await;
                assert_eq!(describe(&cluster).await, expected, "{name}, after encrypting it");
            }
            assert_usable(&cluster).await;
        }
    }
}
