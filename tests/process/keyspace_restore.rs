//! Restores snapshots and continuous backups into new keyspaces of a running cluster.

use std::assert_matches;
use std::path::{Path, PathBuf};

use quorate_client::{
    Client, ConnectOptions, Error, GetOptions, KeyspaceOptions, KeyspaceUpload, PutOptions, RestoreOptions,
};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engines::Engines;
use quorate_tests::quorate::Quorate;
use serde_json::json;

use crate::keyspace_cli::Cli;
use crate::old_data;

/// More than a member buffers before it relays an upload.
const LARGE_BYTES: usize = 1_200_000;

const SECRET: &[u8] = b"a value to look for on the disk";

async fn start(spec: ClusterSpec) -> Option<(Cluster, Cli)> {
    let quorate = Quorate::find()?;
    let cluster = Cluster::start(spec).await?;
    let cli = Cli { quorate, endpoint: cluster.endpoint(0) };
    Some((cluster, cli))
}

/// One member for each zone.
async fn start_in_zones(zones: &[&str]) -> Option<(Cluster, Cli)> {
    let (mut cluster, cli) = start(ClusterSpec::new(zones.len())).await?;
    for (member, zone) in zones.iter().enumerate() {
        cluster.kill9(member);
        cluster.restart_with(member, &[&format!("--zone={zone}")]);
    }
    cluster.wait_serving().await;
    Some((cluster, cli))
}

async fn connect(cluster: &Cluster, member: usize, keyspace: &str) -> Client {
    let options = ConnectOptions::new().keyspace(keyspace).direct(false).require_leader(false).timeout(WAIT_TIMEOUT);
    Client::connect([cluster.endpoint(member)], options).await.unwrap()
}

/// Runs `snapshot save` with these flags, and returns the file.
fn save(cluster: &Cluster, cli: &Cli, flags: &str) -> String {
    let path = cluster.dir().join("snapshot.db").display().to_string();
    let keyspace = if flags.contains("--keyspace") { "" } else { " --keyspace default" };
    cli.run(format!("snapshot save {path}{keyspace} {flags}").trim());
    path
}

/// A snapshot of the default keyspace with one large value.
async fn large_snapshot(cluster: &Cluster, cli: &Cli) -> Vec<u8> {
    let value = SECRET.repeat(LARGE_BYTES / SECRET.len());
    connect(cluster, 0, "default").await.put("large", value, None).await.unwrap();
    std::fs::read(save(cluster, cli, "")).unwrap()
}

fn files_under(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_under(&path) } else { vec![path] }).collect()
}

fn keyspace_files(cluster: &Cluster, member: usize) -> Vec<PathBuf> {
    files_under(&cluster.data_dir(member).join("keyspaces"))
}

fn has_secret(files: &[PathBuf]) -> bool {
    let contents = files.iter().filter_map(|path| std::fs::read(path).ok());
    contents.into_iter().any(|bytes| bytes.windows(SECRET.len()).any(|window| window == SECRET))
}

/// Sends the whole file without ending it, and waits until `holder` has stored some.
async fn begin(cluster: &Cluster, admin: &Client, zone: &str, holder: usize, snapshot: &[u8]) -> KeyspaceUpload {
    let options = RestoreOptions::new().settings(KeyspaceOptions::new().replicas(1).zones([zone]));
    let mut upload = admin.begin_keyspace_restore("copy", options).await.unwrap();
    upload.write(snapshot).await.unwrap();
    let has_data = |path: &PathBuf| path.metadata().is_ok_and(|file| file.len() > 0);
    eventually("stored data", async || keyspace_files(cluster, holder).iter().any(has_data)).await;
    upload
}

/// Starts to replace the keyspace `a` with a snapshot, as `migrate` does.
async fn begin_replacement(admin: &Client, snapshot: &[u8]) -> KeyspaceUpload {
    let old = admin.keyspace_status("a").await.unwrap();
    let options = RestoreOptions::new().migration(Some((old.cluster_id, old.revision)));
    let mut upload = admin.begin_keyspace_restore("a", options).await.unwrap();
    upload.write(snapshot).await.unwrap();
    upload
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_keyspace_always_exists_and_keeps_its_latest_settings() {
    let Some((cluster, cli)) = start_in_zones(&["eu"]).await else { return };
    let admin = connect(&cluster, 0, "default").await;
    admin.put("k", "migrated", None).await.unwrap();
    let snapshot = std::fs::read(save(&cluster, &cli, "")).unwrap();
    cli.run("keyspace create a --zones eu");
    let upload = begin_replacement(&admin, &snapshot).await;
    let settings = cli.json("keyspace update a --quota 100MiB")["settings"].clone();

    let disappearance = async {
        loop {
            if let Err(error) = admin.keyspace_status("a").await {
                return error;
            }
        }
    };
    tokio::select! {
        restored = upload.finish() => assert_eq!(restored.unwrap().keyspace.unwrap().keys, 1),
        error = disappearance => panic!("{error}"),
    }
    assert_eq!(cli.json("keyspace status a")["settings"], settings);
    assert_eq!(cli.json("trash list")["deleted_keyspaces"][0]["name"], "a");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keyspace_whose_zones_change_during_the_upload_is_not_replaced() {
    let Some((cluster, cli)) = start_in_zones(&["eu"]).await else { return };
    let admin = connect(&cluster, 0, "default").await;
    let snapshot = std::fs::read(save(&cluster, &cli, "")).unwrap();
    cli.run("keyspace create a");
    let old = admin.keyspace_status("a").await.unwrap();
    let upload = begin_replacement(&admin, &snapshot).await;
    cli.run("keyspace update a --zones eu");

    let refusal = upload.finish().await.unwrap_err();
    assert!(refusal.to_string().contains("have changed meanwhile"), "{refusal}");
    assert_eq!(admin.keyspace_status("a").await.unwrap().cluster_id, old.cluster_id);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_relayed_into_its_zones_and_survives_a_restart() {
    let Some((mut cluster, cli)) = start_in_zones(&["us", "eu", "eu"]).await else { return };
    let source = connect(&cluster, 0, "default").await;
    source.keyspace_create("other", KeyspaceOptions::new().replicas(1).zones(["eu"]), None).await.unwrap();
    let lease = source.lease_grant(600).await.unwrap().id;
    let first = source.put("key", "old", None).await.unwrap().revision;
    source.put("key", "new", PutOptions::new().lease(lease)).await.unwrap();
    let revision = source.put("large", vec![7; LARGE_BYTES], None).await.unwrap().revision;
    let file = save(&cluster, &cli, "");

    cli.fails(&format!("keyspace restore copy {file} --zones eu"), "cannot place 3 replicas");
    let restored = cli.json(&format!("keyspace restore copy {file} --zones eu --replicas 2 --bump-revision=0"));
    assert_eq!((&restored["revision"], &restored["keys"]), (&revision.into(), &2.into()), "{restored}");
    assert!(!cluster.data_dir(0).join("keyspaces").exists(), "the relaying member is outside the zones");

    cluster.crash_all();
    cluster.wait_serving().await;
    let copy = connect(&cluster, 0, "copy").await;
    assert_eq!(copy.get("key", GetOptions::new().revision(first)).await.unwrap().kvs[0].value, "old");
    let expected = source.hash_kv(&cluster.endpoint(0), revision).await.unwrap().hash;
    for member in [1, 2] {
        connect(&cluster, member, "copy").await.get("key", None).await.unwrap();
        assert_eq!(copy.hash_kv(&cluster.endpoint(member), revision).await.unwrap().hash, expected);
    }
    assert_eq!(copy.leases().await.unwrap(), [lease]);
    assert_eq!(copy.get("key", None).await.unwrap().kvs[0].lease, lease);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_point_in_time_is_restored_beside_its_source_and_starts_a_timeline() {
    let Some((cluster, cli)) = start(ClusterSpec::new(1)).await else { return };
    let url = format!("file://{}", cluster.dir().join("archive").display());
    let window_ends = || -> Vec<i64> {
        let list = cli.quorate.run(&["backup", "list", &url, "-w", "json"]).unwrap_or_default();
        let list: serde_json::Value = serde_json::from_str(&list).unwrap_or_default();
        let timelines = list["timelines"].as_array().into_iter().flatten();
        let mut ends: Vec<_> = timelines.filter_map(|it| it["windows"][0]["end"]["revision"].as_i64()).collect();
        ends.sort_unstable();
        ends
    };
    cli.run(&format!("keyspace create a --backup-url {url}"));
    eventually("a base", async || window_ends() == [1]).await;
    cli.run("--keyspace a put key good");
    cli.run("--keyspace a put key bad");
    eventually("the archived writes", async || window_ends() == [3]).await;

    cli.fails(&format!("keyspace restore b {url} --to-revision 9"), "outside the restorable window");
    let bump = "--bump-revision 3153599999998 --mark-compacted";
    let restored = cli.run(&format!("keyspace restore b {url} --to-revision 2 --backup-url {url} {bump}"));
    assert_eq!(restored, "Keyspace b restored at revision 3153600000000 (keys: 1)\n");
    assert_eq!(cli.run("--keyspace b get key"), "key\ngood\n");
    cli.fails("--keyspace b get key --rev 2", "compacted");
    cli.run("--keyspace b put key better");
    eventually("a second timeline", async || window_ends() == [3, 3_153_600_000_001]).await;
    cli.run(&format!("backup verify {url}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authentication_is_kept_or_turned_on() {
    let Some((cluster, cli)) = start(ClusterSpec::new(1).flag("--bcrypt-cost=4")).await else { return };
    for line in ["put key value", "user add root:secret", "user grant-role root root", "user add app:app"] {
        cli.run(line);
    }
    let file = save(&cluster, &cli, "");
    cli.run("auth enable");

    let app = ConnectOptions::new().user("app", "app").timeout(WAIT_TIMEOUT);
    let snapshot = std::fs::read(&file).unwrap();
    let app = Client::connect(cluster.endpoints(), app).await.unwrap();
    let error = app.keyspace_restore("a", RestoreOptions::new(), snapshot.as_slice()).await.unwrap_err();
    assert!(error.is_permission_denied(), "{error:?}");

    let restored = cli.json(&format!("--user root:secret keyspace restore a {file}"));
    let password = restored["root_password"].as_str().unwrap();
    cli.fails("--keyspace a get key", "user name is empty");
    cli.fails("--keyspace a --user root:secret get key", "authentication failed");
    assert_eq!(cli.run(&format!("--keyspace a --user root:{password} user list")), "app\nroot\n");
    let tenant = ConnectOptions::new().keyspace("a").user("root", password).timeout(WAIT_TIMEOUT);
    let tenant = Client::connect(cluster.endpoints(), tenant).await.unwrap();
    let error = tenant.keyspace_restore("b", RestoreOptions::new(), snapshot.as_slice()).await.unwrap_err();
    assert!(error.is_permission_denied(), "{error:?}");

    let file = save(&cluster, &cli, "--user root:secret");
    assert!(cli.json(&format!("--user root:secret keyspace restore b {file}"))["root_password"].is_null());
    cli.fails("--keyspace b get key", "user name is empty");
    assert_eq!(cli.run("--keyspace b --user root:secret get key"), "key\nvalue\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_input_leaves_no_keyspace_and_no_files() {
    let Some((cluster, cli)) = start(ClusterSpec::new(1)).await else { return };
    let good = large_snapshot(&cluster, &cli).await;
    let mut flipped = good.clone();
    flipped[good.len() / 2] ^= 1;
    let file = cluster.dir().join("input").display().to_string();
    for (content, arguments, expected) in [
        (&flipped[..], "a", "the backup is invalid: at offset"),
        (&flipped[..], "a --skip-hash-check", "does not match"),
        (&good[..good.len() / 2], "a", "truncated"),
        (&good[..good.len() / 2], "a --skip-hash-check", "the backup is invalid"),
        (b"", "a", "not a snapshot"),
        (b"some text", "a", "not a snapshot"),
        (&good, "a --quota 1MiB", "exceeds the keyspace's quota"),
        (&good.repeat(20), "a --quota 1MiB", "exceeds the keyspace's quota"),
        (&good, "a --bump-revision=9223372036854775807 --mark-compacted", "overflows"),
        (&good, "a --to-revision 2", "continuous backup"),
        (&good, "default", "already exists"),
        (&good, "A", "keyspace name"),
    ] {
        std::fs::write(&file, content).unwrap();
        cli.fails(&format!("keyspace restore {arguments} {file}"), expected);
        assert_eq!(keyspace_files(&cluster, 0), [] as [PathBuf; 0], "{arguments}: {expected}");
    }
    assert_eq!(cli.json("keyspace list")["keyspaces"].as_array().unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_upload_is_deleted() {
    // The third member keeps the quorum, so that the receiver's death is the only fault.
    let Some((mut cluster, cli)) = start_in_zones(&["us", "eu", "us"]).await else { return };
    let snapshot = large_snapshot(&cluster, &cli).await;
    let admin = connect(&cluster, 0, "default").await;

    let upload = begin(&cluster, &admin, "eu", 1, &snapshot).await;
    assert!(!has_secret(&keyspace_files(&cluster, 1)), "the upload is stored encrypted");
    drop(upload);
    eventually("the upload to be deleted", async || keyspace_files(&cluster, 1).is_empty()).await;

    let upload = begin(&cluster, &admin, "eu", 1, &snapshot).await;
    cluster.kill9(1);
    let error = upload.finish().await.unwrap_err();
    assert_matches!(&error, Error::Rejected { message, .. } if message.contains("m1"));
    cluster.restart(1);
    cluster.wait_serving().await;
    assert_eq!(keyspace_files(&cluster, 1), [] as [PathBuf; 0]);
    assert_eq!(admin.keyspace_list().await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_encrypted_snapshot_stays_encrypted_on_an_encrypted_member() {
    let keys = tempfile::tempdir().unwrap();
    let key = |name: &str, byte: u8| {
        std::fs::write(keys.path().join(name), [byte; 32]).unwrap();
        format!("--encryption-key-file={}", keys.path().join(name).display())
    };
    let member_key = key("member", 1);
    let file_key = key("file", 2);
    let Some((mut cluster, cli)) = start(ClusterSpec::new(1).quorate_flag(&member_key)).await else { return };
    let admin = connect(&cluster, 0, "default").await;
    admin.put("key", SECRET.repeat(20_000), None).await.unwrap();
    let file = save(&cluster, &cli, &file_key);

    cli.fails(&format!("keyspace restore copy {file}"), "cannot read the snapshot");
    let encrypted = std::fs::read(&file).unwrap();
    let error = admin.keyspace_restore("copy", RestoreOptions::new(), encrypted.as_slice()).await.unwrap_err();
    assert!(error.to_string().contains("is encrypted"), "{error:?}");
    cli.run(&format!("keyspace restore copy {file} {file_key}"));
    assert!(!has_secret(&keyspace_files(&cluster, 0)));

    cluster.crash_all();
    cluster.wait_serving().await;
    assert!(connect(&cluster, 0, "copy").await.get("key", None).await.unwrap().kvs[0].value.starts_with(SECRET));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_restore_of_one_file_reuses_no_revision_or_term() {
    let Some((cluster, cli)) = start(ClusterSpec::new(1)).await else { return };
    let file = cluster.dir().join("twice.db").display().to_string();
    cli.run(&format!("snapshot save {file}"));
    let mut seen = 0;
    let mut seen_term = 0;
    for name in ["first", "second"] {
        cli.run(&format!("keyspace restore {name} {file}"));
        let header = &cli.json(&format!("--keyspace {name} put key value"))["header"];
        let [written, term] = ["revision", "raft_term"].map(|field| header[field].as_i64().unwrap());
        assert!(written - 1 > seen, "{name} starts at {}, after {seen}", written - 1);
        // In a cluster that was rebuilt with the same flags, the second would have the cluster ID of the first.
        assert!(term > seen_term, "{name} is in term {term}, after {seen_term}");
        (seen, seen_term) = (written, term);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rust_client_advances_the_revision_of_each_restore() {
    let Some((cluster, cli)) = start(ClusterSpec::new(1)).await else { return };
    let snapshot = std::fs::read(save(&cluster, &cli, "")).unwrap();
    let admin = connect(&cluster, 0, "default").await;
    let restore = async |name, options| {
        admin.keyspace_restore(name, options, snapshot.as_slice()).await.unwrap().keyspace.unwrap().revision
    };
    let kept = restore("kept", RestoreOptions::new().bump_revision(0)).await;
    let first = restore("first", RestoreOptions::new()).await;
    let second = restore("second", RestoreOptions::new()).await;
    assert!(kept == 1 && kept < first && first < second, "{kept}, {first}, {second}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keyspaces_own_backup_brings_back_its_zones() {
    let zones = ["us", "eu"].map(String::from).into();
    let Some((cluster, cli)) = start(ClusterSpec { zones, ..ClusterSpec::new(2) }).await else { return };
    let archive = cluster.dir().join("archive");
    let url = format!("file://{}", archive.display());
    cli.run(&format!("keyspace create a --zones eu --replicas 1 --backup-url {url}"));
    eventually("a base", async || cli.quorate.run(&["backup", "verify", &url])).await;

    let settings = &cli.json(&format!("keyspace restore b {url}"))["settings"];
    assert_eq!((&settings["zones"], &settings["replicas"]), (&json!(["eu"]), &json!(1)));
    assert_eq!(keyspace_files(&cluster, 0), [] as [PathBuf; 0]);

    let record = files_under(&archive).into_iter().find(|path| path.parent().unwrap().ends_with("placement"));
    std::fs::write(record.unwrap(), "damaged").unwrap();
    cli.fails(&format!("keyspace restore c {url}"), "give them with --zones");
    assert_eq!(cli.json(&format!("keyspace restore c {url} --zones="))["settings"]["zones"], json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_gets_the_zones_that_its_name_last_had() {
    let Some((cluster, cli)) = start(ClusterSpec::new(1).flag("--zone=eu")).await else { return };
    cli.run("keyspace create a --zones eu");
    let file = save(&cluster, &cli, "--keyspace a");
    cli.run("keyspace delete a --purge --yes");
    assert_eq!(cli.json(&format!("keyspace restore a {file}"))["settings"]["zones"], json!(["eu"]));
}

const FIXTURE: &str = "zones-1";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_format_of_recorded_zones_is_read() {
    let Some(quorate) = Quorate::find() else { return };
    let prepare = |cluster: &Cluster, member: usize| old_data::unpack(FIXTURE, &cluster.data_dir(member));
    let spec = old_data::spec(FIXTURE, Engines::Redb).flag("--zone=eu");
    let Some(cluster) = Cluster::start_on(spec, prepare).await else { return };
    let cli = Cli { quorate, endpoint: cluster.endpoint(0) };
    let archive = format!("file://{}/archive", cluster.data_dir(0).display());
    let file = save(&cluster, &cli, "--keyspace default");
    for arguments in [format!("copy {archive}"), format!("gone {file}")] {
        assert_eq!(cli.json(&format!("keyspace restore {arguments}"))["settings"]["zones"], json!(["eu"]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes the fixture if it is missing"]
async fn write_the_fixture() {
    let fixture = old_data::file(FIXTURE, "tar.gz");
    if fixture.exists() {
        return;
    }
    let Some((mut cluster, cli)) = start(old_data::spec(FIXTURE, Engines::Redb).flag("--zone=eu")).await else {
        return;
    };
    let dir = cluster.data_dir(0).display().to_string();
    let url = format!("file://{dir}/archive");
    cli.run(&format!("keyspace create gone --zones eu --backup-url {url}"));
    eventually("a base", async || cli.quorate.run(&["backup", "verify", &url])).await;
    cli.run("keyspace delete gone --purge --yes");
    cluster.terminate(0).await;
    old_data::tar(&["-czSf", &fixture.to_string_lossy(), "--owner=0", "--group=0", "-C", &dir, "."]);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_keyspace_neither_serves_nor_expires_leases_until_a_quorum_has_its_data() {
        let Some((mut cluster, cli)) = start_in_zones(&["eu", "eu", "us"]).await else { return };
        let admin = connect(&cluster, 0, "default").await;
        // The first use of keyspaces needs all members.
        admin.keyspace_create("other", KeyspaceOptions::new().replicas(1), None).await.unwrap();
        let lease = admin.lease_grant(5).await.unwrap().id;
        let _keep_alive = admin.lease_keep_alive(lease).await.unwrap();
        admin.put("key", "value", PutOptions::new().lease(lease)).await.unwrap();
        let snapshot = std::fs::read(save(&cluster, &cli, "")).unwrap();
        let options = RestoreOptions::new().settings(KeyspaceOptions::new().replicas(2).zones(["eu"]));
        let mut upload = admin.begin_keyspace_restore("copy", options).await.unwrap();
        upload.write(&snapshot).await.unwrap();

        cluster.kill9(1);
        admin.get("key", None).await.unwrap();
        let restore = tokio::spawn(upload.finish());
        let has_leader = async || {
            admin.keyspace_status("copy").await.is_ok_and(|status| status.replicas.iter().any(|it| it.role == "leader"))
        };
        eventually("the first replica", has_leader).await;
        let later = admin.lease_grant(6).await.unwrap().id;
        eventually("a longer lease to expire", async || !admin.leases().await.unwrap().contains(&later)).await;
        let status = admin.keyspace_status("copy").await.unwrap();
        assert_eq!((status.state.as_str(), status.keys, restore.is_finished()), ("restoring", 1, false));
        assert!(status.problems[0].contains("cannot place 2 replicas"), "{status:?}");

        cluster.restart_with(1, &["--zone=eu"]);
        assert_eq!(restore.await.unwrap().unwrap().keyspace.unwrap().replicas.len(), 2);
        let copy = connect(&cluster, 0, "copy").await;
        eventually("the lease to expire", async || copy.get("key", None).await.unwrap().kvs.is_empty()).await;
    }
}
