//! `quorate recover` with an encrypted archive as a source.

use quorate_testkit::wait::{accept_if, eventually};

use super::keyspaces::{read, write};
use super::timelines::copy_directory;
use super::*;

impl Archive {
    async fn start_encrypted(&self, members: usize) -> Cluster {
        Cluster::start(self.spec(members).with_fast_elections().flag(&self.key_flag())).await.unwrap()
    }

    /// Writes to the keyspaces, and waits until the archive has that.
    async fn write_all(&self, cluster: &Cluster, keyspaces: &[&str], value: &str) {
        for keyspace in keyspaces {
            let revision = write(cluster, keyspace, value).await;
            if *keyspace == "default" {
                self.wait_for(revision).await;
            } else {
                self.wait_for_keyspace(keyspace, revision).await;
            }
        }
    }

    /// Makes the first write of an empty cluster, and leaves the earlier ones in force.
    pub(super) async fn write_despite_earlier_clusters(&self, cluster: &Cluster, value: &str) {
        let ids: Vec<_> = self.timelines().iter().map(|timeline| timeline["id"].as_str().unwrap().to_owned()).collect();
        ids.iter().for_each(|id| drop(self.run("retire", &["--timeline", id]).unwrap()));
        put(cluster, "k", value).await;
        ids.iter().for_each(|id| std::fs::remove_dir_all(self.path().join(id).join("default/retired")).unwrap());
    }

    /// Runs a command against the running members, and returns whether it succeeded and all that it printed.
    fn attempt(&self, cluster: &Cluster, words: &[&str]) -> (bool, String) {
        let endpoints: Vec<_> = cluster.running().into_iter().map(|member| cluster.endpoint(member)).collect();
        let endpoint = format!("--endpoints={}", endpoints.join(","));
        let output =
            self.quorate.output(&[words, &[&endpoint, "--command-timeout=60s", "--dial-timeout=60s"]].concat());
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    #[track_caller]
    fn recover(&self, cluster: &Cluster, flags: &[&str], succeeds: bool, expected: &str) -> String {
        let (has_succeeded, text) = self.attempt(cluster, &[&["recover"], flags].concat());
        assert!(has_succeeded == succeeds && text.contains(expected), "{text}");
        text
    }

    async fn wait_for_plan(&self, cluster: &Cluster) {
        eventually("a plan", async || {
            let (has_succeeded, text) = self.attempt(cluster, &["recover", "--dry-run"]);
            println!("{text}");
            has_succeeded && text.contains("Keyspace default")
        })
        .await;
    }
}

pub(super) async fn lose_all_volumes(cluster: &mut Cluster) {
    let members = cluster.running();
    for member in &members {
        cluster.kill9(*member);
        std::fs::remove_dir_all(cluster.data_dir(*member)).unwrap();
    }
    members.into_iter().for_each(|member| cluster.restart(member));
    wait_until_withheld(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_asks_before_it_replaces_keys_or_chooses_between_clusters() {
    let Some(archive) = Archive::new() else { return };
    let mut cluster = archive.start_encrypted(1).await;
    let from = format!("--from={}", archive.url());
    archive.write_all(&cluster, &["default"], "first").await;
    let first = archive.timelines()[0]["id"].as_str().unwrap().to_owned();
    lose_all_volumes(&mut cluster).await;
    archive.write_despite_earlier_clusters(&cluster, "second").await;
    archive.write_all(&cluster, &["default"], "second").await;
    archive.recover(&cluster, &["--yes", &from], false, "the default keyspace is not empty");
    lose_all_volumes(&mut cluster).await;
    archive.write_despite_earlier_clusters(&cluster, "third").await;
    let listing = archive.recover(&cluster, &["--yes", &from], false, "with --keep TIMELINE");
    assert!(listing.contains(&first), "{listing}");

    archive.recover(&cluster, &["--yes", &from, "--keep", &first], true, "Keyspace default recovered");
    assert_eq!(read(&cluster, "default").await, "first");
    let cli = archive.cli(&cluster);
    cli.run(&format!("trash restore {} third", cli.json("trash list")["entries"][0]["id"].as_str().unwrap()));
    assert_eq!(read(&cluster, "third").await, "third");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_restore_does_not_take_the_empty_cluster_that_recovered_a_lost_one() {
        let Some(archive) = Archive::new() else { return };
        let mut cluster = archive.start_encrypted(1).await;
        archive.write_all(&cluster, &["default"], "first").await;
        let first = archive.timelines()[0]["id"].clone();
        lose_all_volumes(&mut cluster).await;
        let has_window = |timeline: &Value| timeline["id"] != first && timeline["windows"][0].is_object();
        let empty = eventually("its base", async || archive.timelines().into_iter().find(has_window)).await;
        archive.recover(&cluster, &["--yes", "--from", &archive.url()], true, "Keyspace default recovered");
        archive.write_all(&cluster, &["default"], "second").await;

        let id = empty["id"].as_str().unwrap();
        let time = empty["windows"][0]["end"]["time"].as_str().unwrap();
        let key = archive.key_flag();
        let report = archive.restore_report(&[&key]);
        assert!(!report.contains(id), "{report}");
        let error = archive.rejected_restore(&[&key, "--to-time", time]);
        assert!(error.contains("the cluster was empty"), "{error}");
        archive.restore_report(&[&key, "--to-time", time, "--timeline", id]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_snapshot_of_an_empty_replacement_fails_without_a_command_timeout() {
        let Some(archive) = Archive::new() else { return };
        let mut cluster = archive.start_encrypted(1).await;
        archive.write_all(&cluster, &["default"], "first").await;
        lose_all_volumes(&mut cluster).await;
        let mut save = Quorate::find().unwrap().command();
        save.args(["--endpoints", &cluster.endpoint(0), "snapshot", "save", "--allow-plaintext"]);
        save.arg(cluster.dir().join("empty.db"));
        // A busy machine can also miss the default dial timeout.
        let mut stderr = || String::from_utf8(save.output().unwrap().stderr).unwrap();
        eventually("the refusal", async || accept_if(stderr(), |error| error.contains(LOST))).await;
        assert!(!cluster.dir().join("empty.db").exists());
    }

    /// Patroni rejects a cluster whose term has fallen under the same ID.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_second_restore_into_a_rebuilt_cluster_continues_in_a_later_term() {
        const ALL: [&str; 2] = ["default", "named"];
        let Some(archive) = Archive::new() else { return };
        let mut cluster = archive.start_encrypted(1).await;
        let cli = archive.cli(&cluster);
        cli.run("keyspace create named");
        let header = |keyspace| cli.json(&format!("--keyspace {keyspace} get k"))["header"].clone();
        let cluster_id = header("default")["cluster_id"].as_u64().unwrap();
        let terms = || ALL.map(|keyspace| header(keyspace)["raft_term"].as_u64().unwrap());
        for _ in 0..2 {
            archive.write_all(&cluster, &ALL, "archived").await;
            let before = terms();
            lose_all_volumes(&mut cluster).await;
            archive.recover(&cluster, &["--yes", "--from", &archive.url()], true, "Keyspace named recovered");
            let after = terms();
            assert_eq!(header("default")["cluster_id"], cluster_id);
            assert!(after[0] > before[0] && after[1] > before[1], "{before:?} became {after:?}");
        }
    }

    /// The keyspaces have other leaders than the default one, which alone learns of the new timeline at once.
    #[tokio::test(flavor = "multi_thread")]
    async fn the_timeline_from_before_a_recovery_gets_no_write_from_after_it() {
        let Some(archive) = Archive::new() else { return };
        let mut cluster = archive.start_encrypted(4).await;
        let cli = archive.cli(&cluster);
        let mut names = vec!["a", "b", "c", "d"];
        names.iter().for_each(|name| drop(cli.run(&format!("keyspace create {name} --replicas 1"))));
        archive.write_all(&cluster, &names, "old").await;
        let holder = |name: &str| cli.json(&format!("keyspace status {name}")).to_string();
        names.retain(|name| ["\"m0\"", "\"m1\""].iter().any(|survivor| holder(name).contains(survivor)));
        [2, 3].into_iter().for_each(|member| cluster.kill9(member));
        archive.wait_for_plan(&cluster).await;
        archive.recover(&cluster, &["--yes"], true, "Keyspace default recovered");
        // A survivor must have heard of the recovery.
        for survivor in cluster.running() {
            eventually("the recovered data", async || {
                cluster.client(survivor).get("k", true).await.is_ok_and(|(revision, _)| revision > 1)
            })
            .await;
        }
        eventually("the new timeline", async || archive.timelines().len() == 2).await;
        archive.write_all(&cluster, &names, "new").await;
        let earlier = archive.timelines().remove(0);
        let windows = earlier["keyspaces"]
            .as_array()
            .unwrap()
            .iter()
            .flat_map(|keyspace| keyspace["windows"].as_array().unwrap());
        let ends: Vec<_> = windows.map(|window| window["end"]["revision"].as_i64().unwrap()).collect();
        assert_eq!(ends, [2; 4], "{earlier}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_stale_survivor_gets_the_archived_writes_and_the_others_follow_it() {
        const ALL: [&str; 3] = ["default", "wide", "single"];
        let Some(archive) = Archive::new() else { return };
        let mut cluster = archive.start_encrypted(3).await;
        let cli = archive.cli(&cluster);
        cli.run("keyspace create wide");
        cli.run("keyspace create single --replicas 1");
        archive.write_all(&cluster, &ALL, "old").await;
        archive.recover(&cluster, &["--yes"], true, "nothing to recover");
        let status = cli.json("keyspace status single").to_string();
        let survivor = (0..3).find(|member| !status.contains(&format!("\"m{member}\""))).unwrap();
        let cli = crate::keyspace_cli::Cli { endpoint: cluster.endpoint(survivor), ..cli };
        cli.run("--keyspace wide get k");
        cluster.terminate(survivor).await;
        archive.write_all(&cluster, &ALL, "archived").await;
        let lost = cluster.running();
        lost.iter().for_each(|member| cluster.kill9(*member));
        cluster.restart(survivor);
        archive.wait_for_plan(&cluster).await;

        let output = archive.recover(&cluster, &["--yes"], true, "Keyspace single recovered");
        for keyspace in ALL {
            assert!(output.contains(&format!("Keyspace {keyspace} gets the data of the backup")), "{output}");
            assert_eq!(read(&cluster, keyspace).await, "archived", "{output}");
        }
        archive.write_all(&cluster, &ALL, "new").await;
        cluster.kill9(survivor);
        (0..3).for_each(|member| cluster.restart(member));
        for member in lost {
            let endpoint = format!("--endpoints={}", cluster.endpoint(member));
            for keyspace in ALL {
                let get = ["get", "k", "--consistency=s", "--keyspace", keyspace, &endpoint];
                eventually("a member to follow", async || {
                    archive.quorate.run(&get).ok().filter(|found| found == "k\nnew\n")
                })
                .await;
            }
        }
        assert_eq!(cli.run("trash list"), "The trash is empty\n");
        archive.run("verify", &[&archive.key_flag()]).unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_stale_survivor_neither_hides_a_new_keyspace_nor_revives_a_deleted_one() {
        let Some(archive) = Archive::new() else { return };
        let mut cluster = archive.start_encrypted(3).await;
        let cli = archive.cli(&cluster);
        cli.run("keyspace create gone");
        archive.write_all(&cluster, &["default", "gone"], "old").await;
        let survivor = crate::keyspace_cli::Cli { endpoint: cluster.endpoint(2), ..archive.cli(&cluster) };
        survivor.run("--keyspace gone get k");
        cluster.terminate(2).await;
        cli.run("keyspace delete gone --purge --yes");
        cli.run("keyspace create late --replicas 2");
        archive.write_all(&cluster, &["default", "late"], "archived").await;
        (0..2).for_each(|member| cluster.kill9(member));
        cluster.restart(2);
        eventually("a plan", async || archive.attempt(&cluster, &["recover", "--dry-run"]).1.contains("gone")).await;

        let output = archive.recover(&cluster, &["--yes"], false, "Keyspace default recovered");
        let refusal = "cannot recover keyspace gone: the backup shows that it was deleted";
        assert!(output.contains(refusal), "{output}");
        assert!(!output.contains("Keyspace gone recovered"), "{output}");
        eventually("the new timeline's catalog", async || {
            archive.timelines().get(1).is_some_and(|timeline| timeline["keyspaces"][0]["name"] == "gone")
        })
        .await;
        archive.recover(&cluster, &["--yes"], false, refusal);
        survivor.run("keyspace delete gone --purge --yes");
        let (_, advice) = output.split_once("`quorate keyspace restore late URL").expect(&output);
        let (flags, _) = advice.split_once('`').unwrap();
        let url = archive.url();
        let key = archive.key_flag();
        let words: Vec<_> =
            ["keyspace", "restore", "late", &url, &key].into_iter().chain(flags.split_whitespace()).collect();
        let (has_succeeded, text) = archive.attempt(&cluster, &words);
        assert!(has_succeeded, "{text}");
        assert_eq!(read(&cluster, "late").await, "archived");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_catalog_only_survivor_gets_the_default_keyspace_from_the_archive() {
        let Some(archive) = Archive::new() else { return };
        let join = |peers: &[String], _: &[String]| vec![format!("--join={}", peers[0]), "--cluster-size=1".to_owned()];
        let mut cluster = Cluster::start_with_discovery(archive.spec(1).flag(&archive.key_flag()), join).await.unwrap();
        archive.cli(&cluster).run("keyspace create a");
        let learner = cluster.prepare_member();
        cluster.restart(learner);
        cluster.wait_member_serving(learner).await;
        archive.write_all(&cluster, &["default", "a"], "archived").await;
        cluster.kill9(0);
        archive.wait_for_plan(&cluster).await;
        archive.recover(&cluster, &["--yes"], true, "Keyspace default gets the data of the backup");
        for keyspace in ["default", "a"] {
            assert_eq!(read(&cluster, keyspace).await, "archived");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_survivor_keeps_its_data_if_the_archive_is_missing_or_has_another_history() {
        let Some(archive) = Archive::new() else { return };
        let mut cluster = archive.start_encrypted(2).await;
        archive.write_all(&cluster, &["default"], "shared").await;
        let aside = |name: &str| archive.dir.path().join(name);
        let places = [(cluster.data_dir(0), "0"), (cluster.data_dir(1), "1"), (archive.path(), "archive")];
        let replace = |from: &Path, to: &Path| {
            std::fs::remove_dir_all(to).unwrap();
            copy_directory(from, to);
        };
        (0..2).for_each(|member| cluster.kill9(member));
        places.iter().for_each(|(place, name)| copy_directory(place, &aside(name)));
        (0..2).for_each(|member| cluster.restart(member));
        put(&cluster, "k", "original").await;
        cluster.terminate(0).await;
        cluster.kill9(1);
        copy_directory(&cluster.data_dir(0), &aside("survivor"));

        // Copies of the machines get further than the originals, whose last write has not reached this archive.
        places.iter().for_each(|(place, name)| replace(&aside(name), place));
        for _ in 0..3 {
            (0..2).for_each(|member| cluster.restart(member));
            archive.write_all(&cluster, &["default"], "copy").await;
            (0..2).for_each(|member| cluster.kill9(member));
        }
        replace(&aside("survivor"), &cluster.data_dir(0));
        cluster.restart(0);
        archive.wait_for_plan(&cluster).await;
        std::fs::rename(archive.path(), aside("unmounted")).unwrap();
        archive.recover(&cluster, &["--dry-run"], true, "may have later writes, but cannot be read");
        copy_directory(&aside("unmounted"), &archive.path());
        archive.recover(&cluster, &["--yes"], true, "Keyspace default recovered");
        assert_eq!(read(&cluster, "default").await, "original");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn empty_members_get_back_all_keyspaces_with_their_users_and_settings() {
        const WARNING: &str = "holds an earlier cluster";
        const ALL: [&str; 3] = ["default", "a", "locked"];
        let Some(archive) = Archive::new() else { return };
        let mut cluster = archive.start_encrypted(3).await;
        let cli = archive.cli(&cluster);
        let password = archive.dir.path().join("password");
        std::fs::write(&password, "pw").unwrap();
        cli.run("keyspace create a --quota 64MiB");
        cli.run(&format!("keyspace create locked --root-password-file {}", password.display()));
        cli.run("user add app:secret");
        archive.write_all(&cluster, &ALL, "archived").await;
        let from = ["--yes", "--from", &archive.url()];
        archive.recover(&cluster, &from, false, "holds no earlier cluster");
        lose_all_volumes(&mut cluster).await;
        eventually("the warning", async || archive.attempt(&cluster, &["check", "health"]).1.contains(WARNING)).await;
        let elsewhere = format!("{}-other", archive.url());
        archive.recover(&cluster, &["--yes", "--from", &elsewhere], false, "only from their own --backup-url");

        // The second run does only what the first could not.
        archive.retire_first();
        cluster.wait_serving().await;
        cli.run("keyspace create a");
        let earlier = archive.path().join(archive.timelines()[0]["id"].as_str().unwrap());
        std::fs::remove_dir_all(earlier.join("default/retired")).unwrap();
        archive.recover(&cluster, &from, false, "a keyspace with this name exists");
        assert_eq!(read(&cluster, "default").await, "archived");
        assert!(write(&cluster, "default", "since").await > 1_000_000_000);
        cli.run("keyspace delete a --purge --yes");
        archive.recover(&cluster, &from, true, "Keyspace a recovered");
        archive.recover(&cluster, &from, true, "nothing to recover: every keyspace of that backup");
        for (keyspace, value) in ALL.into_iter().zip(["since", "archived", "archived"]) {
            assert_eq!(read(&cluster, keyspace).await, value);
        }
        assert_eq!(cli.run("user list"), "app\n");
        cli.fails("--keyspace locked get k", "user name is empty");
        assert!(cli.json("keyspace status a").to_string().contains("67108864"));
        eventually("the end of the warning", async || {
            let (_, health) = archive.attempt(&cluster, &["check", "health"]);
            health.contains("backup_lag") && !health.contains(WARNING)
        })
        .await;
        assert_eq!(cli.run("trash list"), "The trash is empty\n");
        archive.write_all(&cluster, &ALL, "new").await;
        cluster.assert_replicas_equal().await;
        archive.restore_report(&[&archive.key_flag()]);
    }
}
