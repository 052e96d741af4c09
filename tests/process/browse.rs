//! `ls`, `history`, `diff`, `du`, `put --ttl` and the cluster overview, through the CLI and the Rust client.

use std::time::Duration;

use quorate_client::{BrowseOptions, Client, ConnectOptions, DeleteOptions, Op, PutOptions, Txn};
use quorate_proto::etcdserverpb::LeaseLeasesRequest;
use quorate_proto::quorate_v1::{ClusterOverviewRequest, ClusterOverviewResponse};
use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::manual::mask_times;
use quorate_tests::quorate::Quorate;
use serde_json::{Value, json};

struct Site {
    cluster: Cluster,
    quorate: Quorate,
    client: Client,
}

impl Site {
    async fn start(spec: ClusterSpec) -> Option<Site> {
        let quorate = Quorate::find()?;
        let cluster = Cluster::start(spec).await?;
        let client = Client::connect([cluster.endpoint(0)], ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.unwrap();
        Some(Site { cluster, quorate, client })
    }

    /// Returns the exit code, and standard output followed by standard error.
    fn output(&self, line: &str) -> (i32, String) {
        let mut command = self.quorate.command();
        command.args(["--endpoints", &self.cluster.endpoint(0), "--command-timeout=60s"]).args(line.split(' '));
        let output = command.output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        let (code, output) = self.output(line);
        assert_eq!(code, 0, "{line}: {output}");
        mask_times(&output)
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} -w json"))).unwrap()
    }

    #[track_caller]
    fn fails(&self, line: &str, expected: &str) {
        let (code, output) = self.output(line);
        assert!(code != 0 && output.contains(expected), "{line}: {code} {output}");
    }

    async fn put_all(&self, pairs: &[(&str, &str)]) {
        for (key, value) in pairs {
            self.client.put(*key, *value, None).await.unwrap();
        }
    }

    async fn overview_when(&self, holds: impl Fn(&ClusterOverviewResponse) -> bool) -> ClusterOverviewResponse {
        eventually("a matching overview", async || {
            accept_if(self.client.overview().cluster_overview(ClusterOverviewRequest::default()).await.unwrap(), &holds)
        })
        .await
    }
}

#[tokio::test]
async fn ls_and_du_show_one_level() {
    let Some(site) = Site::start(ClusterSpec::new(1)).await else { return };
    assert_eq!(site.run("ls"), "");
    site.put_all(&[("app/db/host", "h"), ("app/db/port", "1"), ("app/name", "x"), ("app/z/big", &"v".repeat(991))])
        .await;
    site.put_all(&[("apple", ""), ("line\nbreak", ""), ("user:1:name", ""), ("user:2:name", "")]).await;

    assert_eq!(site.run("ls"), "app/\napple\n\"line\\nbreak\"\nuser:1:name\nuser:2:name\n");
    assert_eq!(site.run("ls app"), "app/\napple\n");
    assert_eq!(site.run("ls app/"), "app/db/\napp/name\napp/z/\n");
    assert_eq!(site.run("ls app/ --rev 3 --consistency s"), "app/db/\n");
    assert_eq!(site.run("ls user: --separator :"), "user:1:\nuser:2:\n");
    let name = json!({ "key": "YXBwL25hbWU=", "is_prefix": false, "mod_revision": 4, "version": 1, "lease": 0 });
    let entries = json!([{ "key": "YXBwL2RiLw==", "is_prefix": true }, name]);
    assert_eq!(site.json("ls app/ --limit 2"), json!({ "revision": 9, "entries": entries, "more": true }));
    assert!(site.run("ls app/ -w table").contains("| app/name |    key |       1 |            4 |"));

    let expected = "      KEYS      SIZE  PREFIX\n         1    1.0 kB  app/z/\n         2      24 B  app/db/\n         \
                    1       9 B  (keys on this level)\n         4    1.0 kB  total\n";
    assert_eq!(site.run("du app/"), expected);
    let prefixes = json!([{ "prefix": "YXBwL2RiLw==", "keys": 2, "bytes": 24 }]);
    let expected = json!({ "revision": 9, "keys": 4, "bytes": 1033, "prefixes": prefixes, "more": true });
    assert_eq!(site.json("du app/ --sort-by keys --limit 1"), expected);

    site.fails("ls --rev 99", "required revision is a future revision");
    site.fails("du -w fields", "--write-out must be simple, json or table");
}

#[tokio::test]
async fn history_and_diff_follow_changes_until_compaction() {
    let Some(site) = Site::start(ClusterSpec::new(1)).await else { return };
    site.put_all(&[("a/k", "1"), ("a/same", "s"), ("a/gone", "g"), ("a/k", "two\nlines"), ("a/same", "other")]).await;
    for line in ["del a/k", "put a/k 3", "put a/same s", "del a/gone", "put a/new n", "put a/brief b", "del a/brief"] {
        site.run(line);
    }
    assert_eq!(
        site.run("history a/k"),
        "8\tPUT\t3\tTIME\n7\tDELETE\t\tTIME\n5\tPUT\t\"two\\nlines\"\tTIME\n2\tPUT\t1\tTIME\n"
    );
    assert_eq!(site.run("history a/k --rev 7 --limit 1"), "7\tDELETE\t\tTIME\n");
    assert_eq!(site.json("history a/k")["versions"][0]["kv"]["value"], "Mw==");
    assert_eq!(site.run("history missing"), "");

    assert_eq!(site.run("diff a/ --from-rev 4"), "- a/gone = g\n~ a/k = 1 -> 3\n+ a/new = n\n");
    assert_eq!(site.run("diff a/ --from-rev 4 --to-rev 7 --keys-only"), "- a/k\n~ a/same\n");
    assert_eq!(site.json("diff a/n --from-rev 1")["changes"][0]["type"], "added");
    site.fails("diff a/ --from-rev 5 --to-rev 4", "--from-rev 5 is after --to-rev 4");
    site.fails("diff a/ --from-rev 99", "future revision");

    site.run("compaction 6");
    assert_eq!(
        site.run("history a/same"),
        "9\tPUT\ts\tTIME\n6\tPUT\tother\tTIME\nOlder versions have been compacted.\n"
    );
    site.fails("diff a/ --from-rev 4", "required revision has been compacted");
    // The last page holds a version from before the compaction.
    let mut revisions = Vec::new();
    let mut next = Some(BrowseOptions::new().limit(1));
    while let Some(options) = next {
        let page = site.client.history("a/k", options).await.unwrap();
        revisions.extend(page.items.iter().map(|version| (version.revision, version.kv.is_some())));
        next = page.next;
    }
    assert_eq!(revisions, [(8, true), (7, false), (5, true)]);
}

#[tokio::test]
async fn history_continues_after_a_revision_that_wrote_the_key_twice() {
    let Some(site) = Site::start(ClusterSpec::new(1)).await else { return };
    site.put_all(&[("k", "1")]).await;
    // As in etcd, an open-ended delete does not count as a duplicate of a put.
    let twice = [Op::put("k", "2", None), Op::delete("k", DeleteOptions::new().from_key())];
    site.client.txn(Txn::new().then(twice)).await.unwrap();
    assert_eq!(site.run("history k"), "3\tDELETE\t\tTIME\n2\tPUT\t1\tTIME\n");
    assert_eq!(site.json("history k --limit 1")["more"], true);
}

#[tokio::test]
async fn all_pages_come_from_one_revision() {
    let Some(site) = Site::start(ClusterSpec::new(1)).await else { return };
    for batch in 0..25 {
        let puts = (0..100).map(|index| Op::put(format!("d/{batch:02}{index:02}/k"), "v", None));
        site.client.txn(Txn::new().then(puts.collect::<Vec<_>>())).await.unwrap();
    }
    assert_eq!(site.run("ls d/").lines().count(), 2500);
    assert_eq!(site.run("ls d/ --limit 1001").lines().count(), 1001);
    assert_eq!(site.run("diff d/ --from-rev 1").lines().count(), 2500);
    assert_eq!(site.json("du d/")["keys"], 2500);

    let first = site.client.list("d/", BrowseOptions::new().limit(5000)).await.unwrap();
    site.client.delete("d/", DeleteOptions::new().prefix()).await.unwrap();
    let second = site.client.list("d/", first.next).await.unwrap();
    assert_eq!((first.items.len(), second.items.len(), &second.items[0].key[..]), (1000, 1000, &b"d/1000/"[..]));
}

#[tokio::test]
async fn a_put_with_a_ttl_expires_and_a_rejected_one_leaves_no_lease() {
    let Some(site) = Site::start(ClusterSpec::new(1)).await else { return };
    site.fails("put k v --ttl 0s", "expected a positive duration");
    site.fails("put k v --ttl soon", "expected a positive duration");
    site.fails("put k v --ttl 30s --lease 7", "cannot be used with");
    site.fails("put k v --ttl 99999999999", "too large lease TTL");
    site.fails("put missing --ignore-value --ttl 1h", "key not found");
    let hour = Duration::from_hours(1);
    assert!(site.client.put_with_ttl("", "v", hour, None).await.is_err());
    assert!(site.client.put_with_ttl("k", "v", Duration::ZERO, None).await.is_err());
    assert_eq!(site.client.lease().lease_leases(LeaseLeasesRequest {}).await.unwrap().leases, []);

    assert_eq!(site.run("put k old --ttl 1h30m"), "OK\n");
    let lease = site.client.get("k", None).await.unwrap().kvs[0].lease;
    assert!(site.run(&format!("lease timetolive {lease:x}")).contains("granted with TTL(5400s)"));
    let written = site.client.put_with_ttl("k", "new", hour, PutOptions::new().prev_kv()).await.unwrap();
    assert_eq!((written.ttl_seconds, written.put.prev_kv.unwrap().lease), (3600, lease));
    assert_eq!(site.client.get("k", None).await.unwrap().kvs[0].lease, written.lease);

    let mut watch = site.client.watch("brief", None).await.unwrap();
    site.run("put brief v --ttl 2");
    let mut events = 0;
    while events < 2 {
        events += tokio::time::timeout(WAIT_TIMEOUT, watch.next()).await.unwrap().unwrap().unwrap().events.len();
    }
    assert_eq!(site.run("get brief"), "");
}

#[tokio::test]
async fn every_command_needs_permission_for_its_keys() {
    let Some(site) = Site::start(ClusterSpec::new(1)).await else { return };
    site.put_all(&[("app/k", "v"), ("secret/k", "v")]).await;
    let setup = "role add app;role grant-permission app readwrite app/ --prefix;user add ann:pw;user grant-role ann app;\
                 user add root:pw;user grant-role root root;auth enable";
    setup.split(';').for_each(|line| drop(site.run(line)));
    for command in ["ls PREFIX", "du PREFIX", "diff PREFIX --from-rev 1", "history PREFIXk", "put PREFIXk v --ttl 1h"] {
        site.fails(&command.replace("PREFIX", "app/"), "user name is empty");
        site.fails(&format!("--user ann:pw {}", command.replace("PREFIX", "secret/")), "permission denied");
        site.fails(&format!("--user ann:pw {}", command.replace("PREFIX", "app")), "permission denied");
        assert_ne!(site.run(&format!("--user ann:pw {}", command.replace("PREFIX", "app/"))), "");
    }
    assert!(site.run("--user root:pw lease list").starts_with("found 1 leases"));
    let anonymous = site.client.overview().cluster_overview(ClusterOverviewRequest::default()).await;
    assert!(anonymous.unwrap_err().to_string().contains("user name is empty"));
}

#[tokio::test]
async fn one_member_reports_on_all_of_them_even_without_a_quorum() {
    let Some(mut site) = Site::start(ClusterSpec::new(3).quorate_flag("--zone=east")).await else { return };
    let other = Client::connect([site.cluster.endpoint(2)], ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.unwrap();
    other.put("k", "v", None).await.unwrap();
    let is_complete =
        |it: &ClusterOverviewResponse| it.members.iter().all(|m| m.report.is_some() && m.client_urls.len() == 1);
    let overview = site.overview_when(|overview| overview.has_quorum && is_complete(overview)).await;
    let reports: Vec<_> = overview.members.iter().flat_map(|member| &member.report).collect();
    assert_eq!(reports.iter().map(|report| report.zone.as_str()).collect::<Vec<_>>(), ["east"; 3]);
    assert!(!reports[2].writes.is_empty(), "{reports:?}");
    assert_eq!(site.run("ls"), "k\n");

    site.cluster.kill9(1);
    site.cluster.kill9(2);
    let overview = site.overview_when(|overview| !overview.has_quorum).await;
    assert_eq!(overview.members.iter().map(|member| member.is_up).collect::<Vec<_>>(), [true, false, false]);
    assert_eq!(overview.severity, "CRITICAL");
    assert_eq!(overview.findings[0].message, "no quorum: 1 of 3 voters up, 2 needed");
    assert_eq!(site.run("ls --consistency s"), "k\n");
}
