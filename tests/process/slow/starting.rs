//! Health probes during startup. The metrics listeners respond as soon as they are open and switch to the running
//! member without a gap. Quorate only: etcd opens them after it has started.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_testkit::wait::eventually;
use quorate_testkit::{Process, Server, free_address};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engines::{Engines, corrupt_redb};
use quorate_tests::http::{self, Response};
use quorate_tests::tools::scratch_dir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const UNAVAILABLE: &str = "HTTP/1.1 503 Service Unavailable";
const OK: &str = "HTTP/1.1 200 OK";

async fn get(address: &str, path: &str) -> Response {
    http::request(address, &format!("GET {path}")).await.unwrap_or_else(|error| panic!("{path}: {error:#}"))
}

/// Waits until the body of `path` contains `text`.
async fn wait_for(address: &str, path: &str, text: &str) {
    eventually(&format!("{text:?} from {path}"), async || match http::request(address, &format!("GET {path}")).await {
        Ok(response) if response.body.contains(text) => Ok(()),
        response => Err(response),
    })
    .await;
}

/// Checks every probe endpoint of a member that is still starting because of `reason`.
async fn assert_starting(address: &str, reason: &str) {
    let health = get(address, "/health").await;
    assert_eq!(health.status, UNAVAILABLE);
    assert_eq!(health.body, format!("{{\"health\":\"false\",\"reason\":\"{reason}\"}}\n"));
    let ready = get(address, "/readyz").await;
    assert_eq!((ready.status.as_str(), ready.body), (UNAVAILABLE, format!("[-]started failed: {reason}\n\n")));
    let check = get(address, "/livez/serializable_read").await;
    assert_eq!(
        (check.status.as_str(), check.body),
        (UNAVAILABLE, format!("[-]serializable_read failed: {reason}\n\n"))
    );
    let alive = get(address, "/livez?verbose").await;
    assert_eq!((alive.status.as_str(), alive.body), (OK, format!("[+]process ok: {reason}\nok\n")));
    assert_eq!(get(address, "/livez").await.body, "ok\n");
    let version = get(address, "/version").await;
    assert!(version.status == OK && version.body.contains(r#""etcdcluster":"not_decided""#), "{version:?}");
    let metrics = get(address, "/metrics").await;
    assert_eq!(metrics.status, OK);
    for line in ["quorate_starting 1", "process_resident_memory_bytes ", "process_start_time_seconds "] {
        assert!(metrics.body.lines().any(|metric| metric.starts_with(line)), "{line}: {}", metrics.body);
    }
    assert_eq!(get(address, "/nothing").await.status, "HTTP/1.1 404 Not Found");
    assert_eq!(get(address, "/debug/vars").await.status, UNAVAILABLE);
    assert_eq!(
        http::request(address, "POST /health").await.expect("a response").status,
        "HTTP/1.1 405 Method Not Allowed"
    );
}

/// Probes every 2 ms and panics if a probe gets no response.
struct Prober {
    task: tokio::task::JoinHandle<()>,
    stop: Arc<AtomicBool>,
}

impl Prober {
    fn start(address: String) -> Prober {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let task = tokio::spawn(async move {
            while !stopped.load(Ordering::Relaxed) {
                assert_eq!(get(&address, "/livez").await.status, OK);
                let ready = get(&address, "/readyz").await;
                assert!([OK, UNAVAILABLE].contains(&ready.status.as_str()), "{ready:?}");
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        });
        Prober { task, stop }
    }

    async fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.expect("every probe got a response");
    }
}

/// An HTTP keep-alive connection.
struct PersistentConnection(TcpStream);

impl PersistentConnection {
    async fn open(address: &str) -> PersistentConnection {
        PersistentConnection(TcpStream::connect(address).await.expect("a connection"))
    }

    /// Returns the status line. A response is complete when its body ends with a newline.
    async fn get(&mut self, path: &str) -> String {
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n");
        self.0.write_all(request.as_bytes()).await.expect("the connection is open");
        let mut response = Vec::new();
        while !response.windows(4).any(|end| end == b"\r\n\r\n")
            || !response.ends_with(b"\n")
            || response.ends_with(b"\r\n\r\n")
        {
            assert_ne!(self.0.read_buf(&mut response).await.expect("a response"), 0, "the connection closed");
        }
        String::from_utf8_lossy(&response).lines().next().unwrap_or_default().to_owned()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probes_report_a_rebuild_and_switch_over_without_a_gap() {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(Engines::Redb)).await else { return };
    if !cluster.is_quorate() {
        return;
    }
    cluster.client(0).put("a", "1").await.expect("a put");
    cluster.assert_replicas_equal().await;
    for member in 0..3 {
        cluster.terminate(member).await;
    }
    corrupt_redb(&cluster.data_dir(2));
    let metrics = free_address();
    cluster.restart_with(2, &[&format!("--listen-metrics-urls=http://{metrics}")]);
    // With the other members down, the rebuild waits indefinitely.
    wait_for(&metrics, "/health", "rebuilding from the others").await;
    assert_starting(&metrics, "rebuilding from the others").await;
    assert_starting(&cluster.member(2).client.address, "rebuilding from the others").await;
    let status = cluster.client(2).status().await.expect_err("it has no state to report");
    assert!(status.message().contains("rebuilding from the others"), "{status}");
    assert_eq!(cluster.client(2).put("a", "2").await.expect_err("no write").message(), "etcdserver: no leader");
    let mut persistent = PersistentConnection::open(&metrics).await;
    assert_eq!(persistent.get("/readyz").await, UNAVAILABLE);
    let mut silent = PersistentConnection::open(&metrics).await;
    let prober = Prober::start(metrics.clone());
    cluster.restart(0);
    cluster.restart(1);
    wait_for(&metrics, "/readyz?verbose", "[+]linearizable_read ok").await;
    prober.stop().await;
    assert_eq!(persistent.get("/readyz").await, OK, "an existing connection is served by the member");
    assert_eq!(silent.get("/readyz").await, OK, "an unused connection is served by the member");
    let ready = get(&metrics, "/metrics").await.body;
    assert!(ready.lines().any(|line| line == "quorate_starting 0") && ready.contains("etcd_server_has_leader 1"));
    assert!(cluster.log(2).contains("this member has rebuilt its state from the others"));
    assert_eq!(cluster.client(2).get("a", true).await.expect("a read").1.expect("the key").value, "1");
}

/// Starts a member whose only peer does not exist. Returns it with its metrics address.
fn start_alone(server: &Server, dir: &Path, state: &str) -> (Process, String) {
    let peer = free_address();
    let other = free_address();
    let metrics = free_address();
    let mut command = server.command();
    command
        .args(["--name=m0", &format!("--data-dir={}", dir.join(state).display())])
        .args([&format!("--initial-cluster=m0=http://{peer},m1=http://{other}"), "--initial-cluster-state", state])
        .args([&format!("--listen-peer-urls=http://{peer}"), &format!("--initial-advertise-peer-urls=http://{peer}")])
        .args(["--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:1"])
        .arg(format!("--listen-metrics-urls=http://{metrics}"));
    (Process::start(command, dir.join(format!("{state}.log"))).expect("the member starts"), metrics)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_waits_for_peers_is_live_but_not_ready() {
    let server = Server::find().expect("a server binary");
    if !server.is_quorate() {
        return;
    }
    let dir = scratch_dir().expect("a directory");
    // A joining member must first get its ID from a peer.
    let (joining, metrics) = start_alone(&server, dir.path(), "existing");
    wait_for(&metrics, "/health", "starting: asking the other members").await;
    assert_starting(&metrics, "starting: asking the other members").await;
    drop(joining);
    // A founding member finishes startup and then waits for a quorum.
    let (_first, metrics) = start_alone(&server, dir.path(), "new");
    wait_for(&metrics, "/health", "RAFT NO LEADER").await;
    assert_eq!(get(&metrics, "/health").await.status, UNAVAILABLE);
    let alive = get(&metrics, "/livez?verbose").await;
    assert_eq!((alive.status.as_str(), alive.body.as_str()), (OK, "[+]serializable_read ok\nok\n"));
    assert_eq!(get(&metrics, "/readyz").await.status, UNAVAILABLE);
}
