//! Deleted keyspaces: undelete, purge, expiry and protection, with TLS, authentication, encryption and the backup on.

use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_proto::quorate_v1::KeyspaceDeleteRequest;
use quorate_testkit::Server;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::chaos::production;
use quorate_tests::client::{Client, Target};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engines::Engines;
use quorate_tests::pki;
use quorate_tests::quorate::Quorate;
use quorate_tests::tools::skip;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::keyspace_cli::Cli;
use crate::old_data;

pub struct Site {
    quorate: Quorate,
    pub cluster: Cluster,
}

impl Site {
    pub async fn start(spec: ClusterSpec) -> Option<Self> {
        Some(Self { quorate: Quorate::find()?, cluster: production::start(spec).await.unwrap()? })
    }

    /// Runs a command on the first member, as the root of `keyspace` or of the cluster.
    pub fn output(&self, keyspace: Option<&str>, line: &str) -> Output {
        let mut command = production::as_root(&self.quorate, &self.cluster, 0);
        let [_, cert, key] = pki::client_files(self.cluster.dir(), keyspace);
        command.env("QUORATE_CERT", cert).env("QUORATE_KEY", key).current_dir(self.cluster.dir());
        command.args(keyspace.map(|name| format!("--keyspace={name}"))).arg("--command-timeout=90s");
        command.args(line.split(' ')).output().unwrap()
    }

    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        text(self.output(None, line), true)
    }

    #[track_caller]
    pub fn run_in(&self, keyspace: &str, line: &str) -> String {
        text(self.output(Some(keyspace), line), true)
    }

    #[track_caller]
    fn says(&self, line: &str, expected: &str) {
        let said = self.run(line);
        assert!(said.contains(expected), "{line}: {said}");
    }

    #[track_caller]
    fn fails(&self, line: &str, expected: &str) {
        let said = text(self.output(None, line), false);
        assert!(said.contains(expected), "{line}: {said}");
    }

    fn json(&self, line: &str) -> Value {
        let output = self.output(None, &format!("{line} -w json"));
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{line}: {output:?}"))
    }

    fn client(&self, keyspace: &str, member: usize) -> Client {
        Target::new(&self.cluster.endpoints()).named(keyspace).client(member, WAIT_TIMEOUT)
    }

    pub async fn create(&self, name: &str, value: &str) {
        production::create_keyspace(&self.quorate, &self.cluster, name).await.unwrap();
        self.run_in(name, &format!("put k {value}"));
    }

    pub fn value(&self, keyspace: &str) -> String {
        self.run_in(keyspace, "get k --print-value-only").trim().to_owned()
    }

    fn restore(&self, archive: &str, arguments: &str) {
        let url = format!("file://{}/{archive}", self.cluster.dir().display());
        self.run(&format!("keyspace restore {arguments} {url} --encryption-key-file=master.key"));
    }

    fn files(&self, member: usize, folder: &str) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.cluster.data_dir(member).join(folder)).into_iter().flatten();
        entries.map(|entry| entry.unwrap().path()).collect()
    }

    async fn wait_for_copies(&self, member: usize, count: usize) {
        eventually(&format!("{count} copies on member {member}"), async || {
            let files = self.files(member, "trash");
            let entries = files.iter().filter(|file| file.extension().is_some_and(|extension| extension == "entry"));
            entries.count() == count && files.len() == 2 * count
        })
        .await;
    }

    async fn restart(&mut self, member: usize) {
        self.cluster.restart(member);
        self.cluster.wait_member_serving(member).await;
    }
}

/// Standard output, followed by standard error.
#[track_caller]
pub fn text(output: Output, succeeds: bool) -> String {
    assert_eq!(output.status.success(), succeeds, "{output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Deletes a keyspace while a client of each member writes to it. Returns the output and the acknowledged keys.
async fn delete_under_load(site: &Site, name: &str) -> (String, Vec<String>) {
    let count = Arc::new(AtomicUsize::new(0));
    let mut writers = JoinSet::new();
    for member in 0..site.cluster.len() {
        let client = site.client(name, member);
        let count = count.clone();
        writers.spawn(async move {
            let mut acknowledged = Vec::new();
            loop {
                let key = format!("load/{member}/{}", acknowledged.len());
                if client.put(&key, "v").await.is_err() {
                    return acknowledged;
                }
                acknowledged.push(key);
                count.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    eventually("some writes", async || count.load(Ordering::Relaxed) >= 100).await;
    let said = site.run(&format!("keyspace delete {name} --yes"));
    (said, writers.join_all().await.concat())
}

fn missing_keys<'a>(site: &Site, keyspace: &str, keys: &'a [String]) -> Vec<&'a String> {
    let found = site.run_in(keyspace, "get load/ --prefix --keys-only");
    keys.iter().filter(|key| !found.lines().any(|line| line == *key)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undelete_brings_back_every_write_with_users_leases_history_and_settings() {
    const SECRET: &str = "b7Qx2-a-value-in-plaintext";
    let Some(mut site) = Site::start(ClusterSpec::new(3).on(Engines::Mixed)).await else { return };
    site.create("a", "old").await;
    let settings = site.json("keyspace update a --quota 1GiB --weight 3 --retention 9h")["settings"].clone();
    site.run_in("a", "user add alice --no-password");
    let granted = site.run_in("a", "lease grant 9000");
    let lease = granted.split(' ').nth(1).unwrap();
    site.run_in("a", &format!("put k {SECRET} --lease {lease}"));

    let (said, acknowledged) = delete_under_load(&site, "a").await;
    assert!(said.contains("kept for 24h"), "{said}");
    site.cluster.crash_all();
    site.cluster.wait_serving().await;
    for member in 0..3 {
        site.wait_for_copies(member, 1).await;
        let trash = site.cluster.data_dir(member).join("trash");
        let search = std::process::Command::new("grep").args(["-r", SECRET]).arg(trash).output().unwrap();
        assert_eq!(search.status.code(), Some(1), "{search:?}");
    }
    let health = site.json("check health").to_string();
    assert!(!health.contains("quorate trash"), "{health}");
    site.says("trash list", "deleted; expires in");

    site.says("keyspace undelete a", "Keyspace a undeleted");
    assert_eq!(missing_keys(&site, "a", &acknowledged), [""; 0]);
    assert_eq!(site.json("keyspace status a")["settings"], settings);
    assert_eq!(site.run_in("a", "user list"), "alice\nroot\n");
    assert_eq!(site.run_in("a", "get k --rev 3 --print-value-only"), "old\n");
    assert_eq!(site.value("a"), SECRET);
    site.run_in("a", &format!("lease revoke {lease}"));
    assert_eq!(site.value("a"), "");

    site.fails("keyspace undelete a --as again", "the trash has no keyspace");
    for member in 0..3 {
        site.wait_for_copies(member, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_format_of_a_deleted_keyspace_can_be_undeleted() {
    const FIXTURE: &str = "deleted-1";
    let Some(quorate) = Quorate::find() else { return };
    let prepare = |cluster: &Cluster, member: usize| old_data::unpack(FIXTURE, &cluster.data_dir(member));
    let Some(cluster) = Cluster::start_on(old_data::spec(FIXTURE, Engines::Redb), prepare).await else { return };
    let cli = Cli { quorate, endpoint: cluster.endpoint(0) };
    assert_eq!(cli.json("keyspace undelete gone")["settings"]["quota_bytes"], 1 << 30);
    assert_eq!(cli.run("--keyspace gone get k --print-value-only"), "kept\n");
    cli.fails("keyspace delete guarded --yes", "is protected");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_that_certificates_open_does_not_pass_to_another_keyspace() {
    let Some(site) = Site::start(ClusterSpec::new(1)).await else { return };
    site.create("a", "first").await;
    site.create("b", "second").await;
    site.run("keyspace delete a --purge --yes");
    site.run("keyspace delete b --yes");

    site.fails("keyspace create a", "--reuse-name");
    site.fails("keyspace undelete b --as a", "--reuse-name");
    let archive = format!("file://{}/archive --encryption-key-file=master.key", site.cluster.dir().display());
    let restore = format!("keyspace restore a {archive} --from-keyspace default");
    eventually("a refusal", async || text(site.output(None, &restore), false).contains("--reuse-name")).await;
    let declare = |name| {
        std::fs::write(site.cluster.dir().join("apply.yaml"), format!("keyspaces: [{{name: {name}}}]")).unwrap();
    };
    declare("a");
    site.fails("apply -f apply.yaml --dry-run", "--reuse-name");
    declare("c");
    site.run("apply -f apply.yaml --dry-run");
    site.run("keyspace undelete b --as a --reuse-name");
    assert_eq!(site.value("a"), "second");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of an earlier commit in QUORATE_OLD_BIN"]
async fn a_name_stays_reserved_under_the_old_leader_of_a_mixed_version_cluster() {
    let Some(old) = std::env::var_os("QUORATE_OLD_BIN") else {
        return skip("QUORATE_OLD_BIN, a build of an earlier commit");
    };
    let Some(mut site) = Site::start(ClusterSpec::new(3)).await else { return };
    site.create("a", "first").await;
    site.cluster.terminate(1).await;
    site.cluster.set_server(1, Server::at(old.as_ref()));
    site.restart(1).await;
    site.fails(&format!("keyspace update a --open --endpoints={}", site.cluster.endpoint(1)), "upgrade");
    site.run("keyspace delete a --yes");
    // The command needs the leader among its endpoints, and any member may lead.
    let move_leader = format!("move-leader m1 --endpoints={}", site.cluster.endpoints().join(","));
    let hand_over = async || site.output(None, &move_leader).status.success() && site.cluster.wait_leader().await == 1;
    eventually("the old member to lead", hand_over).await;

    site.fails("keyspace create a", "--reuse-name");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_stays_valid_when_its_keyspace_returns() {
    let Some(site) = Site::start(ClusterSpec::new(1)).await else { return };
    site.create("a", "kept").await;
    site.run_in("a", "snapshot save a.db --encryption-key-file=master.key");
    for comeback in ["keyspace undelete a", "keyspace restore a a.db --encryption-key-file=master.key"] {
        site.run("keyspace delete a --yes");
        site.run(comeback);
        assert_eq!(site.value("a"), "kept");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undelete_tells_why_a_member_cannot_use_its_trash() {
    let Some(site) = Site::start(ClusterSpec::new(1)).await else { return };
    site.create("a", "kept").await;
    let obstacle = site.cluster.data_dir(0).join("trash");
    std::fs::write(&obstacle, "").unwrap();
    site.run("keyspace delete a --yes");
    site.fails("keyspace undelete a", "member m0 cannot put its copy into the trash");

    std::fs::remove_file(obstacle).unwrap();
    site.wait_for_copies(0, 1).await;
    site.run("keyspace undelete a");
    assert_eq!(site.value("a"), "kept");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_undelete_works_with_the_trash_on_another_file_system() {
        let Some(mut site) = Site::start(ClusterSpec::new(3).on(Engines::Mixed)).await else { return };
        let device = |dir: &Path| dir.metadata().unwrap().dev();
        let mut others = ["/dev/shm", "/var/tmp"].into_iter().filter_map(|dir| tempfile::tempdir_in(dir).ok());
        let Some(other) = others.find(|dir| device(dir.path()) != device(site.cluster.dir())) else {
            return skip("a second file system");
        };
        for member in 0..3 {
            let trash = other.path().join(member.to_string());
            std::fs::create_dir(&trash).unwrap();
            symlink(trash, site.cluster.data_dir(member).join("trash")).unwrap();
        }
        site.create("a", "kept").await;
        let (_, acknowledged) = delete_under_load(&site, "a").await;
        site.cluster.crash_all();
        site.cluster.wait_serving().await;

        site.run("keyspace undelete a");
        assert_eq!(missing_keys(&site, "a", &acknowledged), [""; 0]);
        for member in 0..3 {
            site.wait_for_copies(member, 0).await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn without_a_trash_only_a_purge_erases_writes_that_the_backup_lacks() {
        let Some(site) = Site::start(ClusterSpec::new(1).quorate_flag("--trash-retention=0s")).await else { return };
        site.create("a", "1").await;
        site.run(&format!("keyspace update a --backup-url file://{}/master.key/below", site.cluster.dir().display()));
        site.fails("keyspace delete a --yes", "has not received its last writes");
        assert_eq!(site.value("a"), "1");
        site.run("keyspace delete a --yes --purge");

        site.create("b", "1").await;
        eventually("a complete backup", async || site.output(None, "keyspace delete b --yes").status.success()).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn backups_continue_after_an_undelete_and_have_the_last_writes_before_a_deletion() {
        let Some(site) = Site::start(ClusterSpec::new(3)).await else { return };
        site.create("a", "1").await;
        let own = site.cluster.dir().join("own");
        std::fs::create_dir(&own).unwrap();
        site.run(&format!("keyspace update a --quota 1GiB --backup-url file://{}", own.display()));
        site.run("keyspace delete a --yes");
        site.run("keyspace undelete a");

        // On a busy machine a deletion may give up on the backup. Only one that does not warn promises the last writes.
        let mut acknowledged = Vec::new();
        eventually("a deletion without a warning", async || {
            site.run_in("a", "del load/ --prefix");
            let (said, keys) = delete_under_load(&site, "a").await;
            acknowledged = keys;
            let has_warned = said.contains("may lack its last writes");
            if has_warned {
                println!("{said}");
                site.run("keyspace undelete a");
            }
            !has_warned
        })
        .await;
        site.restore("archive", "a");
        site.restore("own", "b");
        for name in ["a", "b"] {
            assert_eq!(missing_keys(&site, name, &acknowledged), [""; 0], "{name}");
        }
        assert_eq!(site.json("keyspace status a")["settings"]["quota_bytes"], 1 << 30);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_failing_backup_makes_a_deletion_warn_and_the_trash_still_has_the_writes() {
        let Some(site) = Site::start(ClusterSpec::new(1)).await else { return };
        site.create("a", "1").await;
        site.run(&format!("keyspace update a --backup-url file://{}/master.key/below", site.cluster.dir().display()));
        site.says("keyspace delete a --yes", "may lack its last writes");
        site.run("keyspace undelete a --backup-url=");
        assert_eq!(site.value("a"), "1");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_stale_copy_is_used_only_on_request_and_a_purge_reaches_a_member_that_was_down() {
        let Some(mut site) = Site::start(ClusterSpec::new(3)).await else { return };
        let names = ["a", "b", "c"];
        for name in names {
            site.create(name, "stale").await;
            site.client(name, 2).get("k", false).await.unwrap();
        }
        assert!(site.cluster.terminate(2).await.success());
        for name in names {
            site.run_in(name, "put k newest");
            site.run(&format!("keyspace delete {name} --yes"));
        }
        site.wait_for_copies(0, 3).await;
        site.wait_for_copies(1, 3).await;
        site.restart(2).await;
        site.wait_for_copies(2, 3).await;
        assert!(site.cluster.terminate(1).await.success());

        site.run("keyspace undelete a");
        assert_eq!(site.value("a"), "newest");

        let best = site.json("trash list")["deleted_keyspaces"][0]["copies"][0]["id"].clone();
        site.run(&format!("trash purge {} --yes", best.as_str().unwrap()));
        site.fails("keyspace undelete b", "found 1 of its 3 copies (no response from");
        site.says("keyspace undelete b --allow-data-loss", "acknowledged writes may be missing");
        assert_eq!(site.value("b"), "stale");
        assert!(site.json("keyspace status b")["revision"].as_i64().unwrap() > 1_000_000_000);

        site.says("keyspace delete c --purge --yes", "erased");
        site.fails("keyspace undelete c", "the trash has no keyspace");
        site.restart(1).await;
        for member in 0..3 {
            site.wait_for_copies(member, 0).await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn purging_everything_fails_while_a_member_is_down() {
        let Some(mut site) = Site::start(ClusterSpec::new(3)).await else { return };
        assert!(site.cluster.terminate(2).await.success());
        site.fails("trash purge --all --yes", "keep their trash");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn keyspaces_that_had_the_same_name_stay_apart() {
        let Some(site) = Site::start(ClusterSpec::new(1)).await else { return };
        for value in ["first", "second", "third"] {
            site.create("a", value).await;
            site.run("keyspace delete a --yes");
        }
        site.fails("keyspace delete a --yes", "does not exist");
        site.create("a", "fourth").await;
        site.fails("keyspace undelete a", "--as");
        site.fails("keyspace undelete a --as b --id 1234", "with ID");
        let first = site.json("trash list")["deleted_keyspaces"][0]["id"].clone();
        site.run(&format!("keyspace undelete a --as b --id {}", first.as_str().unwrap()));
        site.says("keyspace delete a --purge --yes", "still has an earlier keyspace");
        site.run("keyspace undelete a");
        assert_eq!([site.value("a"), site.value("b")], ["third", "first"]);

        site.says("trash purge --all --yes", "deleted keyspace a");
        site.wait_for_copies(0, 0).await;
        assert_eq!(site.value("a"), "third");
        site.fails("keyspace delete never --purge --yes", "does not exist");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_keyspace_over_its_quota_comes_back_from_the_trash_and_from_the_archive() {
        let Some(site) = Site::start(ClusterSpec::new(1)).await else { return };
        site.create("a", "1").await;
        let client = site.client("a", 0);
        for number in 0..4 {
            client.put(&format!("large/{number}"), &"v".repeat(500_000)).await.unwrap();
        }
        site.run("keyspace update a --quota 1MiB");
        site.run("keyspace delete a --yes");
        site.restore("archive", "b --from-keyspace a");
        site.run("keyspace undelete a");
        for name in ["a", "b"] {
            assert_eq!(site.value(name), "1");
            assert_eq!(site.json(&format!("keyspace status {name}"))["settings"]["quota_bytes"], 1 << 20);
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn only_one_of_two_concurrent_undeletes_succeeds() {
        let Some(site) = Site::start(ClusterSpec::new(1)).await else { return };
        site.create("a", "1").await;
        site.run("keyspace delete a --yes");
        let commands = ["b", "c"].map(|name| (production::as_root(&site.quorate, &site.cluster, 0), name));
        let threads = commands.map(|(mut command, name)| {
            command.args(["--command-timeout=90s", "keyspace", "undelete", "a", "--as", name]);
            std::thread::spawn(move || (command.output().unwrap(), name))
        });
        let mut outcomes = threads.map(|thread| thread.join().unwrap());
        outcomes.sort_by_key(|(output, _)| output.status.success());
        let [(refused, _), (_, winner)] = outcomes;
        let refusal = text(refused, false);
        assert!(refusal.contains("undeleted") || refusal.contains("the trash has no keyspace"), "{refusal}");
        assert_eq!(site.value(winner), "1");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_deleted_keyspace_expires() {
        let Some(site) = Site::start(ClusterSpec::new(1).quorate_flag("--trash-retention=2s")).await else { return };
        site.create("a", "1").await;
        assert_eq!(site.json("keyspace delete a --yes")["kept_seconds"], 2);
        eventually("the expiry", async || site.json("trash list")["deleted_keyspaces"] == json!([])).await;
        site.wait_for_copies(0, 0).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_deleted_keyspace_gives_way_before_the_disk_is_full() {
        let spec = ClusterSpec::new(1).on_disks_of(512).quorate_flag("--wal-segment-bytes=4194304");
        let Some(site) = Site::start(spec).await else { return };
        site.create("a", "1").await;
        site.run("keyspace delete a --yes");
        site.wait_for_copies(0, 1).await;
        // The reserve is 64 MiB.
        site.cluster.fill_disk_leaving(0, 80 << 20);
        site.wait_for_copies(0, 0).await;
        site.run("put k v");
        site.fails("keyspace undelete a --allow-data-loss", "found 0 of its 1 copies");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_deletion_that_could_not_be_undone_needs_purge() {
        let spec = ClusterSpec::new(1).on_disks_of(512).quorate_flag("--wal-segment-bytes=4194304");
        let Some(site) = Site::start(spec).await else { return };
        site.create("a", "1").await;
        site.create("probe", "1").await;
        site.run("keyspace delete probe --yes");
        site.wait_for_copies(0, 1).await;
        site.cluster.fill_disk_leaving(0, 80 << 20);
        // The member has noticed the shortage once it gives up this copy.
        site.wait_for_copies(0, 0).await;

        site.fails("keyspace delete a --yes", "keyspace delete a --purge");
        assert_eq!(site.value("a"), "1");
        site.run("keyspace delete a --yes --purge");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_late_deletion_spares_a_namesake_and_only_one_of_two_undeletes_succeeds() {
        let Some(site) = Site::start(ClusterSpec::new(1)).await else { return };
        site.create("a", "old").await;
        let mut request = KeyspaceDeleteRequest::default();
        request.name = "a".into();
        request.purge = Some(true);
        request.cluster_id = site.client("a", 0).get_prefix("k").await.unwrap().header.unwrap().cluster_id;
        site.run("keyspace delete a --yes");
        site.create("a", "new").await;
        let refusal = site.cluster.client(0).keyspaces().keyspace_delete(request).await.unwrap_err();
        assert!(refusal.message().contains("has taken the name"), "{refusal}");
        assert_eq!(site.value("a"), "new");

        let mut outputs = std::thread::scope(|scope| {
            let undeletes = ["keyspace undelete a --as b", "keyspace undelete a --as c"];
            undeletes.map(|line| scope.spawn(|| site.output(None, line))).map(|thread| thread.join().unwrap())
        });
        outputs.sort_by_key(|output| output.status.success());
        let [lost, won] = outputs;
        assert!(won.status.success(), "{won:?}");
        let said = text(lost, false);
        assert!(said.contains("undeleted") || said.contains("the trash has no keyspace"), "{said}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_protected_keyspace_cannot_be_deleted() {
        let Some(site) = Site::start(ClusterSpec::new(1)).await else { return };
        site.run("keyspace create --protect a");
        site.run("keyspace update a --weight 2");
        site.fails("keyspace delete a --yes", "is protected");
        for purge in [false, true] {
            let mut request = KeyspaceDeleteRequest::default();
            request.name = "a".into();
            request.purge = Some(purge);
            let refusal = site.cluster.client(0).keyspaces().keyspace_delete(request).await.unwrap_err();
            assert!(refusal.message().contains("is protected"), "{refusal}");
        }
        let declare = |keyspaces| {
            std::fs::write(site.cluster.dir().join("apply.yaml"), format!("keyspaces: [{keyspaces}]")).unwrap()
        };
        let prune = "apply -f apply.yaml --prune --delete-data a";
        declare("");
        site.fails(prune, "is protected");
        declare("{name: a, protect: false}");
        site.says("apply -f apply.yaml", "protect true -> false");
        declare("");
        site.run(prune);

        site.run("keyspace undelete a --protect");
        site.fails("keyspace delete a --purge --yes", "is protected");
        site.run("keyspace update a --protect=false");
        site.run("keyspace delete a --yes");
    }
}
