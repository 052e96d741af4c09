//! The backup of a whole cluster, with its named keyspaces.

use std::time::{Duration, Instant};

use quorate_client::{Client, ConnectOptions, KeyspaceOptions};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};

use super::*;
use crate::keyspace_cli::Cli;
use crate::old_data::{file, tar};

impl Archive {
    pub(super) fn cli(&self, cluster: &Cluster) -> Cli {
        Cli { quorate: Quorate::find().unwrap(), endpoint: cluster.endpoint(cluster.running()[0]) }
    }

    /// Writes a key file, and returns the flag that names it.
    pub(super) fn key_flag(&self) -> String {
        let path = self.dir.path().join("key");
        std::fs::write(&path, "11".repeat(32)).unwrap();
        format!("--encryption-key-file={}", path.display())
    }

    /// The keyspace as the newest timeline lists it, or null.
    fn keyspace(&self, name: &str) -> Value {
        let keyspaces = self.timelines().pop().and_then(|it| it["keyspaces"].as_array().cloned()).unwrap_or_default();
        keyspaces.into_iter().rfind(|it| it["name"] == name).unwrap_or_default()
    }

    pub(super) async fn wait_for_keyspace(&self, name: &str, revision: i64) {
        let end = || Some(self.keyspace(name)["windows"].as_array()?.last()?["end"]["revision"].clone());
        eventually(name, async || end().filter(|end| *end == revision)).await;
    }

    /// Waits until the default keyspace's window has passed the present, and returns a time from there.
    async fn now(&self, cluster: &Cluster) -> String {
        self.wait_for(put(cluster, "clock", "tick").await).await
    }

    /// The shared objects of one kind in all timelines, in order.
    pub(super) fn shared(&self, kind: &str) -> Vec<PathBuf> {
        let entries = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
        let mut objects: Vec<_> =
            entries(&self.path()).flat_map(|it| entries(&it.join("keyspaces").join(kind))).collect();
        objects.retain(|object| !object.to_string_lossy().contains('#'));
        objects.sort();
        objects
    }

    /// Restores into a directory that is then dropped, and returns all that the command printed.
    pub(super) fn restore_report(&self, flags: &[&str]) -> String {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = format!("--data-dir={}", dir.path().display());
        let output = self.quorate.output(&[&["backup", "restore", &self.url(), &data_dir], flags].concat());
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success(), "{text}");
        text
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_keyspace_returns_with_the_write_just_before_its_deletion() {
    let Some(archive) = Archive::new() else { return };
    let cluster = Cluster::start(archive.spec(1)).await.unwrap();
    let cli = archive.cli(&cluster);
    cli.run("keyspace create gone --replicas 1");
    let client = connect(&cluster, "gone").await;
    archive.wait_for_keyspace("gone", client.put("first", "1", None).await.unwrap().revision).await;
    let last = client.put("last", "2", None).await.unwrap().revision;
    cli.run("keyspace delete gone --yes");
    archive.wait_for_keyspace("gone", last).await;
}

pub(super) async fn connect(cluster: &Cluster, keyspace: &str) -> Client {
    let options = ConnectOptions::new().keyspace(keyspace).direct(false).require_leader(false).timeout(WAIT_TIMEOUT);
    let options = if keyspace == "locked" { options.user("root", "pw") } else { options };
    let endpoint = cluster.endpoint(cluster.running()[0]);
    eventually("a connection", async || Client::connect([endpoint.clone()], options.clone()).await).await
}

pub(super) async fn write(cluster: &Cluster, keyspace: &str, value: &str) -> i64 {
    let client = connect(cluster, keyspace).await;
    eventually("a write", async || client.put("k", value, None).await).await.revision
}

pub(super) async fn read(cluster: &Cluster, keyspace: &str) -> String {
    let client = connect(cluster, keyspace).await;
    let found = eventually("a read", async || client.get("k", None).await).await;
    String::from_utf8(found.kvs[0].value.to_vec()).unwrap()
}

async fn names(cluster: &Cluster) -> Vec<String> {
    connect(cluster, "default").await.keyspace_list().await.unwrap().into_iter().map(|it| it.name).collect()
}

/// Moves all that a timeline holds of named keyspaces, except for the catalog.
fn move_keyspace_data(from: &Path, to: &Path) {
    std::fs::create_dir_all(to.join("keyspaces")).unwrap();
    for entry in std::fs::read_dir(from.join("keyspaces")).unwrap().map(Result::unwrap) {
        if entry.file_name() != "catalog" {
            std::fs::rename(entry.path(), to.join("keyspaces").join(entry.file_name())).unwrap();
        }
    }
}

/// What a command prints on both streams, whatever its exit code.
fn printed(cli: &Cli, line: &str) -> String {
    let args: Vec<_> =
        ["--command-timeout=60s", "--endpoints", &cli.endpoint].into_iter().chain(line.split(' ')).collect();
    let output = cli.quorate.output(&args);
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_the_key_uploads_nothing_and_health_says_so() {
    let Some(archive) = Archive::new() else { return };
    let mut cluster = Cluster::start(archive.spec(1)).await.unwrap();
    archive.now(&cluster).await;
    cluster.terminate(0).await;
    // The name is what tells a member that another one has encrypted the archive.
    let base = archive.objects("base").remove(0);
    std::fs::copy(&base, base.to_string_lossy().replace("-plain", "-0123456789abcdef")).unwrap();
    let own_objects = || [archive.objects("base"), archive.objects("log")];
    let before = own_objects();
    cluster.restart(0);
    cluster.wait_serving().await;
    put(&cluster, "k", "secret").await;
    wait_for_health(&cluster, 0, "cannot write the backup").await;
    connect(&cluster, "default").await.keyspace_create("a", KeyspaceOptions::new(), None).await.unwrap();
    write(&cluster, "a", "secret").await;
    let cli = archive.cli(&cluster);
    let health = || Some(printed(&cli, "check health")).filter(|it| it.contains("keyspace a has a failing backup"));
    assert!(eventually("the warning", async || health()).await.contains("this member has no key"));
    cluster.terminate(0).await;
    assert_eq!(["pack", "base", "catalog"].map(|kind| archive.shared(kind).len()), [0; 3]);
    assert_eq!(own_objects(), before);

    // An encrypted segment is enough, because the first encrypted base may take a long time.
    std::fs::remove_file(base.to_string_lossy().replace("-plain", "-0123456789abcdef")).unwrap();
    std::fs::write(archive.objects("log").pop().unwrap(), "QRTECRYP").unwrap();
    cluster.restart(0);
    wait_for_health(&cluster, 0, "this member has no key").await;
    cluster.terminate(0).await;
    assert_eq!(archive.objects("log"), before[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn health_warns_while_members_encrypt_the_backup_with_different_keys() {
    let Some(archive) = Archive::new() else { return };
    let mut cluster = Cluster::start(archive.spec(2).flag(&archive.key_flag())).await.unwrap();
    let cli = archive.cli(&cluster);
    let new_key = archive.dir.path().join("new-key");
    std::fs::write(&new_key, "22".repeat(32)).unwrap();
    let new_flag = format!("--encryption-key-file={}", new_key.display());
    let old_flag = archive.key_flag().replace("encryption-key-file", "encryption-old-key-file");

    cluster.terminate(0).await;
    cluster.restart_with(0, &[&new_flag, &old_flag]);
    cluster.wait_serving().await;
    let warns = |line| printed(&cli, line).contains("members encrypt the backup with different keys");
    assert!(warns("check health --cluster"));
    // Without --cluster, only the uploads show the other member's key.
    eventually("the warning", async || {
        printed(&cli, "move-leader m1");
        warns("check health")
    })
    .await;

    cluster.terminate(1).await;
    cluster.restart_with(1, &[&new_flag, &old_flag]);
    cluster.wait_serving().await;
    assert!(!warns("check health --cluster"));
}

const FIXTURE: &str = "backup-2";

#[tokio::test(flavor = "multi_thread")]
async fn format_2_is_restored_and_its_damage_is_named() {
    let Some(archive) = Archive::new() else { return };
    std::fs::create_dir(archive.path()).unwrap();
    tar(&["-xzf", &file(FIXTURE, "tar.gz").to_string_lossy(), "-C", &archive.path().to_string_lossy()]);
    let key = archive.key_flag();
    archive.run("verify", &[&key]).unwrap();
    let restored = archive.restore(ClusterSpec::new(1).flag(&key), &[&key, "--skip-keyspace=zoned"]).await;
    assert_eq!(names(&restored).await, ["default", "locked"]);
    assert_eq!(read(&restored, "locked").await, "second");
    let cli = archive.cli(&restored);
    let take =
        ["--endpoints", &cli.endpoint, "keyspace", "restore", "copy", &archive.url(), &key, "--from-keyspace=gone"];
    cli.quorate.run(&take).unwrap();
    assert_eq!(read(&restored, "copy").await, "first");
    let mistyped = ["--endpoints", &cli.endpoint, "keyspace", "restore", "gome", &archive.url(), &key];
    let (_, refusal) = cli.quorate.run_failing(&mistyped);
    assert!(refusal.contains("the backup has no keyspace \"gome\"; choose one with --from-keyspace"), "{refusal}");
    // Revision 3 of the default keyspace was written after "first", and before everything else.
    let report = archive.restore_report(&[&key, "--to-revision=2", "--skip-keyspace=zoned"]);
    assert!(report.contains("gone to revision 2\n") && report.contains("locked to revision 2\n"), "{report}");

    for object in ["pack", "base", "catalog", "head", "index"].into_iter().flat_map(|kind| archive.shared(kind)) {
        let original = std::fs::read(&object).unwrap();
        std::fs::write(&object, &original[..original.len() - 1]).unwrap();
        let is_table_only = object.to_string_lossy().ends_with(&format!("-{}", original.len()));
        // An index has a copy of that table.
        if !is_table_only {
            let error = archive.run("verify", &[&key]).unwrap_err().to_string();
            assert!(error.contains("is corrupt"), "{object:?}: {error}");
        }
        std::fs::write(&object, original).unwrap();
    }
    std::fs::remove_file(&archive.shared("base")[0]).unwrap();
    assert!(archive.run("verify", &[&key]).unwrap_err().to_string().contains("keyspace locked: "));
    assert!(archive.rejected_restore(&[&key]).contains("is missing; to restore the other keyspaces without it"));
    assert!(archive.restore_report(&[&key, "--skip-keyspace=locked,zoned"]).contains("locked is NOT restored"));
}

#[test]
fn a_restore_refuses_to_leave_out_a_zoned_keyspace_that_is_not_skipped() {
    let Some(archive) = Archive::new() else { return };
    std::fs::create_dir(archive.path()).unwrap();
    tar(&["-xzf", &file(FIXTURE, "tar.gz").to_string_lossy(), "-C", &archive.path().to_string_lossy()]);
    let key = archive.key_flag();
    for flags in [&[key.as_str()][..], &[&key, "--to-revision=2"], &[&key, "--skip-keyspace=locked"]] {
        let error = archive.rejected_restore(flags);
        assert!(error.contains("zoned would be dropped") && error.contains("add --skip-keyspace zoned"), "{error}");
    }
    assert!(archive.rejected_restore(&[&key, "--skip-keyspace=zoend"]).contains("has no named keyspace"));
    assert!(archive.restore_report(&[&key, "--skip-keyspace=*"]).contains("Replayed keyspace locked"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes the fixture if it is missing"]
async fn write_the_fixture() {
    let fixture = file(FIXTURE, "tar.gz");
    let Some(archive) = Archive::new().filter(|_| !fixture.exists()) else { return };
    let mut cluster = Cluster::start(archive.spec(1).flag(&archive.key_flag()).flag("--zone=here")).await.unwrap();
    let admin = connect(&cluster, "default").await;
    admin.keyspace_create("locked", KeyspaceOptions::new().quota_bytes(64 << 20), Some("pw")).await.unwrap();
    admin.keyspace_create("gone", KeyspaceOptions::new(), None).await.unwrap();
    admin.keyspace_create("zoned", KeyspaceOptions::new().zones(["here"]), None).await.unwrap();
    put(&cluster, "k", "first").await;
    for name in ["locked", "gone"] {
        archive.wait_for_keyspace(name, write(&cluster, name, "first").await).await;
    }
    archive.now(&cluster).await;
    admin.keyspace_delete("gone").await.unwrap();
    archive.wait_for_keyspace("locked", write(&cluster, "locked", "second").await).await;
    cluster.terminate(0).await;
    tar(&["-czf", &fixture.to_string_lossy(), "--owner=0", "--group=0", "-C", &archive.path().to_string_lossy(), "."]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_restore_of_several_members_reuses_no_revision_of_any_keyspace() {
    let Some(archive) = Archive::new() else { return };
    let mut cluster = Cluster::start(archive.spec(1)).await.unwrap();
    connect(&cluster, "default").await.keyspace_create("a", KeyspaceOptions::new().replicas(1), None).await.unwrap();
    archive.wait_for_keyspace("a", write(&cluster, "a", "original").await).await;
    archive.wait_for(write(&cluster, "default", "original").await).await;
    cluster.terminate(0).await;
    let prepare = |cluster: &Cluster, member| {
        let identity = cluster.identity_flags(member);
        archive.run("restore", &identity.iter().map(String::as_str).collect::<Vec<_>>()).unwrap();
    };
    let mut seen = [0, 0];
    for _ in 0..2 {
        let restored = Cluster::start_on(ClusterSpec::new(2).with_fast_elections(), prepare).await.unwrap();
        for (keyspace, seen) in ["default", "a"].into_iter().zip(&mut seen) {
            let revision = write(&restored, keyspace, "restored").await;
            assert!(revision > *seen, "{keyspace}: {revision} after {seen}");
            *seen = revision;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_of_several_restored_members_has_their_new_revisions() {
    let Some(archive) = Archive::new() else { return };
    let mut cluster = Cluster::start(archive.spec(1)).await.unwrap();
    connect(&cluster, "default").await.keyspace_create("a", KeyspaceOptions::new(), None).await.unwrap();
    archive.wait_for_keyspace("a", write(&cluster, "a", "original").await).await;
    cluster.terminate(0).await;
    let prepare = |cluster: &Cluster, member| {
        let identity = cluster.identity_flags(member);
        archive.run("restore", &identity.iter().map(String::as_str).collect::<Vec<_>>()).unwrap();
    };
    let next = Archive::new().unwrap();
    let restored = Cluster::start_on(next.spec(2).with_fast_elections(), prepare).await.unwrap();
    let written = [write(&restored, "default", "new").await, write(&restored, "a", "new").await];
    next.wait_for(written[0]).await;
    next.wait_for_keyspace("a", written[1]).await;
    let again = next.restore(ClusterSpec::new(1), &[]).await;
    assert_eq!([write(&again, "default", "x").await, write(&again, "a", "x").await], written.map(|last| last + 1));
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn every_keyspace_returns_with_its_data_users_and_settings() {
        let Some(archive) = Archive::new() else { return };
        let key = archive.key_flag();
        let mut cluster = Cluster::start(archive.spec(3).flag(&key).flag("--zone=here")).await.unwrap();
        let admin = connect(&cluster, "default").await;
        admin.keyspace_create("locked", KeyspaceOptions::new().quota_bytes(64 << 20), Some("pw")).await.unwrap();
        admin.keyspace_create("single", KeyspaceOptions::new().replicas(1), None).await.unwrap();
        admin.keyspace_create("zoned", KeyspaceOptions::new().zones(["here"]), None).await.unwrap();
        for name in ["locked", "single"] {
            archive.wait_for_keyspace(name, write(&cluster, name, "secret-early").await).await;
        }
        let cli = archive.cli(&cluster);
        eventually("the warning", async || printed(&cli, "check health").contains("keyspace zoned has no backup"))
            .await;
        let saved =
            printed(&cli, &format!("snapshot save {}/snapshot.db --allow-plaintext", archive.dir.path().display()));
        assert!(saved.contains("leaves out locked, single, zoned;"), "{saved}");
        let early = archive.now(&cluster).await;

        admin.keyspace_delete("single").await.unwrap();
        admin.keyspace_create("late", KeyspaceOptions::new(), None).await.unwrap();
        // The next leader continues the same window.
        let status = admin.keyspace_status("locked").await.unwrap();
        let leader = status.replicas.iter().position(|replica| replica.role == "leader").unwrap();
        write(&cluster, "locked", "secret-unarchived").await;
        cluster.kill9(leader);
        for name in ["locked", "late"] {
            archive.wait_for_keyspace(name, write(&cluster, name, "secret-late").await).await;
        }
        assert_eq!(archive.keyspace("locked")["windows"].as_array().unwrap().len(), 1);
        let cli = archive.cli(&cluster);
        cli.quorate
            .run(&["--endpoints", &cli.endpoint, "keyspace", "restore", "single", &archive.url(), &key, "--replicas=1"])
            .unwrap();
        assert_eq!(read(&cluster, "single").await, "secret-early");
        archive.wait_for_keyspace("single", write(&cluster, "single", "secret-again").await).await;
        for member in cluster.running() {
            cluster.terminate(member).await;
        }
        assert!(archive.run("verify", &[&key]).unwrap().contains("Keyspace locked"));
        for object in ["pack", "base", "catalog", "head", "index"].into_iter().flat_map(|kind| archive.shared(kind)) {
            assert!(!std::fs::read(&object).unwrap().windows(6).any(|bytes| bytes == b"secret"), "{object:?}");
        }

        let report = archive.restore_report(&[&key, "--to-time", &early, "--skip-keyspace=*"]);
        for expected in
            ["late is not restored: it was created", "zoned is NOT restored: it is limited", "2 more member(s)"]
        {
            assert!(report.contains(expected), "{report}");
        }
        let strict = [&key, "--to-time", &early];
        let error = archive.rejected_restore(&strict);
        assert!(error.contains("keyspace zoned would be dropped: it is limited") && !error.contains("late"), "{error}");
        let flags = [&strict[..], &["--skip-keyspace=zoned"]].concat();
        let restored = archive.restore(ClusterSpec::new(3).flag(&key), &flags).await;
        assert_eq!(names(&restored).await, ["default", "locked", "single"]);
        for name in ["locked", "single"] {
            assert_eq!(read(&restored, name).await, "secret-early");
            assert_eq!(write(&restored, name, "new").await, 3);
        }
        archive.cli(&restored).fails("--keyspace locked get k", "user name is empty");
        let status = connect(&restored, "default").await.keyspace_status("locked").await.unwrap();
        assert_eq!((status.replicas.len(), status.settings.unwrap().quota_bytes), (3, Some(64 << 20)));
        drop(restored);

        // On one member, with the revision bump.
        let prepare = |cluster: &Cluster, member| {
            let identity = cluster.identity_flags(member);
            let flags: Vec<_> =
                identity.iter().map(String::as_str).chain([key.as_str(), "--skip-keyspace=zoned"]).collect();
            archive.run("restore", &flags).unwrap();
        };
        let mut latest = Cluster::start_on(ClusterSpec::new(1).flag(&key), prepare).await.unwrap();
        assert_eq!(names(&latest).await, ["default", "late", "locked", "single"]);
        assert_eq!([read(&latest, "locked").await, read(&latest, "single").await], ["secret-late", "secret-again"]);
        assert!(write(&latest, "late", "new").await > REVISION_OF_2026);
        latest.kill9(0);
        latest.restart(0);
        assert_eq!(read(&latest, "late").await, "new");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn requests_do_not_grow_with_the_keyspaces_and_retention_frees_their_objects() {
        const KEYSPACES: usize = 12;
        let Some(archive) = Archive::new() else { return };
        let mut cluster = Cluster::start(archive.spec(1)).await.unwrap();
        let admin = connect(&cluster, "default").await;
        let mut clients = Vec::new();
        for number in 0..KEYSPACES {
            admin.keyspace_create(&format!("k{number}"), KeyspaceOptions::new(), None).await.unwrap();
            clients.push(connect(&cluster, &format!("k{number}")).await);
        }
        eventually("the first bases", async || archive.shared("base").len() == KEYSPACES).await;

        // A slow machine only makes fewer requests.
        let start = Instant::now();
        let before = metric(&cluster, 0, "quorate_backup_requests_total").await;
        let mut revision = 0;
        while start.elapsed() < Duration::from_secs(6) {
            for client in &clients {
                revision = client.put("k", "v", None).await.unwrap().revision;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        let requests = metric(&cluster, 0, "quorate_backup_requests_total").await - before;
        let seconds = start.elapsed().as_secs_f64();
        assert!(requests > 0.0 && requests < 2.5 * seconds + 16.0, "{requests} requests in {seconds} s");

        for number in 2..KEYSPACES {
            admin.keyspace_delete(&format!("k{number}")).await.unwrap();
        }
        cluster.terminate(0).await;
        let old_packs = archive.shared("pack");
        cluster.restart_with(0, &["--backup-retention=2s", "--backup-base-interval=1s"]);
        let has_expired = || archive.shared("base").len() == 2 && old_packs.iter().all(|pack| !pack.exists());
        eventually("retention", async || has_expired() && archive.keyspace("k2").is_null()).await;
        cluster.terminate(0).await;
        archive.run("verify", &[]).unwrap();
        let report = archive.restore_report(&[]);
        for name in ["k0", "k1"] {
            assert!(report.contains(&format!("keyspace {name} to revision {revision}\n")), "{report}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_forced_new_cluster_starts_a_timeline_with_every_keyspace() {
        let Some(archive) = Archive::new() else { return };
        let mut cluster = Cluster::start(archive.spec(1)).await.unwrap();
        connect(&cluster, "default").await.keyspace_create("a", KeyspaceOptions::new(), None).await.unwrap();
        let first = write(&cluster, "a", "1").await;
        archive.wait_for_keyspace("a", first).await;
        cluster.terminate(0).await;
        cluster.restart_with(0, &["--force-new-cluster", "--force-new-cluster-bump-amount=1000"]);
        archive.now(&cluster).await;
        assert_eq!(archive.timelines().len(), 2);
        // Until the member has noticed the new timeline, it archives the keyspace's writes in the earlier one.
        archive.wait_for_keyspace("a", first).await;
        archive.wait_for_keyspace("a", write(&cluster, "a", "2").await).await;
        cluster.terminate(0).await;
        archive.run("verify", &[]).unwrap();
        assert!(archive.restore_report(&[]).contains("keyspace a to revision 3\n"));

        let [earlier, newest] = [0, 1].map(|index| archive.timelines()[index]["id"].as_str().unwrap().to_owned());
        assert!(archive.restore_report(&[]).contains(&format!("as it was before, use --timeline {earlier}\n")));
        let [earlier, newest] = [earlier, newest].map(|id| archive.path().join(id));

        // A keyspace without a leader uploads nothing. It is then restored from the timeline before, and says so.
        let hidden = archive.dir.path().join("hidden");
        move_keyspace_data(&newest, &hidden);
        let report = archive.restore_report(&[]);
        assert!(report.contains("keyspace a to revision 2\n") && report.contains("keyspace a ends at"), "{report}");
        assert!(archive.run("verify", &[]).unwrap_err().to_string().contains("the base is missing"));
        move_keyspace_data(&hidden, &newest);

        // In a timeline that has ended, that is not damage.
        move_keyspace_data(&earlier, &hidden);
        archive.run("verify", &[]).unwrap();

        // What remains is an archive in format 1, whose base still names the keyspace.
        std::fs::remove_dir_all(newest.join("keyspaces")).unwrap();
        std::fs::remove_dir_all(newest.join("default/includes")).unwrap();
        let error = archive.rejected_restore(&[]);
        assert!(error.contains("keyspace a would be dropped: the archive has only the default"), "{error}");
        assert!(archive.restore_report(&["--skip-keyspace=a"]).contains("keyspace a is NOT restored"));
    }
}
