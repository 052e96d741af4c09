//! Reverts to a point that only the continuous backup has.

use quorate_testkit::wait::eventually;
use quorate_tests::cluster::ClusterSpec;
use quorate_tests::engines::Engines;
use quorate_tests::tools::scratch_dir;

use crate::keyspace_trash::{Site, text};
use crate::revert::{fill, now_text, start};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_keyspaces_root_reads_its_backup_and_never_that_of_an_earlier_namesake() {
    let logs = scratch_dir().unwrap();
    let audit = logs.path().join("audit.log");
    let Some(mut site) = Site::start(ClusterSpec::new(3).on(Engines::Mixed)).await else { return };
    site.cluster.terminate(0).await;
    site.cluster.restart_with(0, &[&format!("--audit-log-path={}", audit.display()), "--audit-log-reads=false"]);
    site.cluster.wait_serving().await;
    site.create("a", "secret").await;
    let time = now_text();
    let setup = "del k;compaction 4;user add app:pw;role add app;user grant-role app app;role grant-permission app readwrite k --prefix";
    for line in setup.split(';') {
        site.run_in("a", line);
    }
    let fails = |line: &str, expected: &str| {
        let said = text(site.output(Some("a"), line), false);
        assert!(said.contains(expected) && !said.contains("file://"), "{line}: {said}");
    };
    let revert = format!("revert k --to-time {time} --yes");
    fails(&format!("{revert} --user app:pw"), "only the keyspace's root may read its backup");
    fails(&format!("get k --rev {time} --user app:pw"), "only the keyspace's root may read its backup");
    fails("history k --prefix --from-backup --user app:pw", "only the keyspace's root may read its backup");
    fails("history z --prefix --user app:pw", "permission denied");
    assert_eq!(site.run_in("a", &format!("get k --rev {time}")), "k\nsecret\n");
    assert!(site.run_in("a", &revert).contains("back to 3, read from the backup"));
    assert_eq!(site.value("a"), "secret");
    fails("get k --rev 3", "required revision has been compacted");
    for parts in [["ArchiveDiff", "\"from_revision\":3", "\"root\""], ["ArchiveRead", "\"at_revision\":3", "\"range\""]]
    {
        let is_recorded = |line: &str| parts.iter().all(|part| line.contains(part));
        eventually("the audit line", async || std::fs::read_to_string(&audit).unwrap().lines().any(is_recorded)).await;
    }

    fails("revert first --to-revision 4 --yes --user app:pw", "permission denied");
    for line in ["put kz 1", "put z 1", "role grant-permission app read z --prefix"] {
        site.run_in("a", line);
    }
    fails("revert k z --to-revision 4 --yes --user app:pw", "permission denied; the revert must write \"z\"");
    assert_eq!(site.value("a"), "secret");
    let one_key = site.run_in("a", "revert --exact k --to-revision 2 --dry-run");
    assert!(one_key.contains("backup:\n  delete k\n0 to create, 0 to change, 1 to delete"), "{one_key}");
    let said = site.run_in("a", "revert k --to-revision 4 --yes --user app:pw");
    assert!(said.contains(" --keyspace=a --user=app --cacert=") && !said.contains(":pw"), "{said}");

    site.run("keyspace delete a --yes");
    site.create("a", "successor").await;
    fails(&revert, "the backup does not have it either");
    site.run_in("a", "del k");
    site.run_in("a", "compaction 4");
    site.run_in("a", "revert k --to-revision 3 --yes");
    assert_eq!(site.value("a"), "successor");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_authentication_the_backup_is_read_only_after_an_opt_in() {
    let archive = scratch_dir().unwrap();
    let url = format!("--backup-url=file://{}/cluster", archive.path().display());
    let Some((mut cluster, cli, db)) = start(ClusterSpec::new(1).quorate_flag(&url)).await else { return };
    let revision = fill(&db, 150, b"v").await;
    cli.run("del k/ --prefix");
    cli.run(&format!("compaction {}", revision + 1));
    let revert = format!("revert k/ --to-revision {revision} --yes");
    cli.fails(&revert, "--backup-revert-without-auth");

    cluster.terminate(0).await;
    cluster.restart_with(0, &["--backup-revert-without-auth", "--zone=eu"]);
    cluster.wait_serving().await;
    assert_eq!(cli.json(&revert)["created"], 1500);

    // The cluster's backup leaves this keyspace out.
    cli.run(&format!("keyspace create own --zones eu --backup-url file://{}/own", archive.path().display()));
    for line in ["put k 1", "put k 2", "del k", "compaction 4", "revert k --to-revision 2 --yes"] {
        cli.run(&format!("--keyspace own {line}"));
    }
    assert_eq!(cli.run("--keyspace own get k"), "k\n1\n");

    let timeline = std::fs::read_dir(archive.path().join("own")).unwrap().next().unwrap().unwrap().path();
    for base in std::fs::read_dir(timeline.join("default/base")).unwrap() {
        std::fs::write(base.unwrap().path(), [0; 100]).unwrap();
    }
    cli.fails("--keyspace own revert k --to-revision 3 --yes", "cannot read the backup; its log has the cause");
    assert_eq!(cli.run("--keyspace own get k"), "k\n1\n");

    let copies = || std::fs::read_dir(cluster.data_dir(0).join("keyspaces/uploads")).unwrap().count();
    eventually("the temporary copies to be deleted", async || copies() == 0).await;
}
