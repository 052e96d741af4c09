//! Continuous backup to a `file://` archive, with real processes. `tests/deploy` covers the cloud stores.

mod audit;
mod faults;
mod keyspaces;
mod lost_volumes;
mod mounts;
mod recover;
mod restore;
mod stores;
mod timelines;

mod slow {
    mod bases;
    mod clock;
}

use std::path::{Path, PathBuf};

use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::mvccpb::KeyValue;
use quorate_testkit::wait::eventually;
use quorate_tests::client::bytes;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::http;
use quorate_tests::quorate::Quorate;
use serde_json::Value;

const LOST: &str = "this cluster is empty, and its backup holds an earlier one";

/// The revision of a restore at the start of 2026.
pub const REVISION_OF_2026: i64 = 3_153_600_000_000;

struct Archive {
    quorate: Quorate,
    dir: tempfile::TempDir,
}

impl Archive {
    fn new() -> Option<Archive> {
        Some(Archive { quorate: Quorate::find()?, dir: tempfile::tempdir().unwrap() })
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("my archive")
    }

    fn url(&self) -> String {
        format!("file://{}", self.path().display())
    }

    fn spec(&self, nodes: usize) -> ClusterSpec {
        ClusterSpec::new(nodes).flag(&format!("--backup-url={}", self.url()))
    }

    /// Runs `quorate backup COMMAND URL FLAGS`.
    fn run(&self, command: &str, flags: &[&str]) -> anyhow::Result<String> {
        self.quorate.run(&[&["backup", command, &self.url()], flags].concat())
    }

    /// Empty while there is no backup.
    fn timelines(&self) -> Vec<Value> {
        let Ok(listing) = self.run("list", &["-w", "json"]) else { return Vec::new() };
        serde_json::from_str::<Value>(&listing).unwrap()["timelines"].as_array().unwrap().clone()
    }

    /// The windows of all timelines.
    fn windows(&self) -> Vec<Value> {
        self.timelines().iter().flat_map(|timeline| timeline["windows"].as_array().unwrap().clone()).collect()
    }

    /// Waits until a window ends at `revision`, and returns the time at which it ends.
    async fn wait_for(&self, revision: i64) -> String {
        let window = || self.windows().into_iter().find(|window| window["end"]["revision"] == revision);
        eventually("the archive to catch up", async || window()).await["end"]["time"].as_str().unwrap().to_owned()
    }

    /// Lets a cluster serve that has started empty in place of the first one.
    fn retire_first(&self) {
        self.run("retire", &["--timeline", self.timelines()[0]["id"].as_str().unwrap()]).unwrap();
    }

    /// Starts a new cluster from the archive. It keeps the revision, so that its keys compare equal.
    async fn restore(&self, spec: ClusterSpec, flags: &[&str]) -> Cluster {
        let prepare = |cluster: &Cluster, member| {
            let identity = cluster.identity_flags(member);
            let all: Vec<_> = identity.iter().map(String::as_str).chain(flags.iter().copied()).collect();
            self.run("restore", &[&all[..], &["--bump-revision=0"]].concat()).unwrap();
        };
        Cluster::start_on(spec, prepare).await.unwrap()
    }

    /// Runs a restore that must fail and leave nothing behind, and returns its error.
    #[track_caller]
    fn rejected_restore(&self, flags: &[&str]) -> String {
        let parent = self.dir.path().join("new");
        let data_dir = format!("--data-dir={}/member", parent.display());
        let error = self.run("restore", &[&[data_dir.as_str()], flags].concat()).unwrap_err().to_string();
        assert!(!parent.exists(), "{error}");
        error
    }

    /// The objects of one kind, in order.
    fn objects(&self, kind: &str) -> Vec<PathBuf> {
        let entries = |dir: &Path| std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        let mut objects: Vec<_> =
            entries(&self.path()).flat_map(|dir| entries(&dir.join("default").join(kind))).collect();
        objects.retain(|object| !object.to_string_lossy().contains('#'));
        objects.sort();
        objects
    }
}

/// Writes through any running member, repeating the write while there is no leader. Returns its revision.
async fn put(cluster: &Cluster, key: &str, value: &str) -> i64 {
    eventually("a write", async || cluster.client(cluster.running()[0]).put(key, value).await).await
}

/// All keys at `revision`, or at the latest one for 0.
async fn keys(cluster: &Cluster, revision: i64) -> Vec<KeyValue> {
    let request = RangeRequest { key: bytes("\0"), range_end: bytes("\0"), revision, ..RangeRequest::default() };
    let mut kv = cluster.client(cluster.running()[0]).kv().max_decoding_message_size(usize::MAX);
    eventually("a read", async || kv.range(request.clone()).await).await.into_inner().kvs
}

/// Waits until `check health` prints `text`.
async fn wait_for_health(cluster: &Cluster, member: usize, text: &str) {
    let endpoint = format!("--endpoints={}", cluster.endpoint(member));
    let health = || Quorate::find().unwrap().output(&["check", "health", &endpoint]).stdout;
    eventually(text, async || String::from_utf8(health()).unwrap().contains(text)).await;
}

/// Waits until every member refuses reads, because the cluster is empty in place of an earlier one.
async fn wait_until_withheld(cluster: &Cluster) {
    for member in cluster.running() {
        let refusal = async || cluster.client(member).get("k", false).await.err();
        eventually("the refusal", async || refusal().await.filter(|status| status.message().contains(LOST))).await;
    }
}

async fn metric(cluster: &Cluster, member: usize, name: &str) -> f64 {
    let address = cluster.endpoint(member).replace("http://", "");
    let page = http::request(&address, "GET /metrics").await.unwrap().body;
    page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok()).expect(name)
}
