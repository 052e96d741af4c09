//! Patroni in etcd3 mode, which uses the JSON gateway.
//!
//! The first test drives Patroni's own classes, with TLS and auth. The second runs two Patroni nodes with PostgreSQL.
//! It takes about a minute and needs PostgreSQL, so it is ignored by default: `cargo xtask test patroni:: --run-ignored
//! all`.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use quorate_testkit::free_port;
use quorate_testkit::wait::{accept_if, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::programs::Program;
use quorate_tests::quorate::Quorate;
use quorate_tests::secure::SecureCluster;
use quorate_tests::tools::{Python, script, skip};

use crate::keyspace_cli::Cli;

fn addresses(cluster: &Cluster) -> Vec<String> {
    cluster.endpoints().iter().map(|url| url.replace("http://", "")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_patroni_leader_survives_a_store_failover() {
    let Some(python) = Python::with("patroni") else { return };
    // A failover must end within Patroni's `retry_timeout`.
    let mut cluster = SecureCluster::with_users_and_flags(&["--election-timeout=1000"]).await;
    let mut command = python.command(&script("patroni_dcs.py"));
    command.args((0..cluster.len()).map(|member| cluster.client_address(member)));
    let mut program = Program::start_on(&cluster, command);
    program.expect_line("kill");
    let leader = cluster.wait_leader().await;
    cluster.kill9(leader);
    program.send_line("killed");
    program.finish();
}

/// PostgreSQL and Patroni run as this user, because they do not run as root.
const USER: &str = "postgres";

/// The system Python, because that user may have no access to the one in `PATH`.
const PYTHON: &str = "/usr/bin/python3";

/// A Patroni process and its PostgreSQL, both killed on drop.
struct Node {
    name: &'static str,
    rest: String,
    process: Child,
    data: PathBuf,
    bin: PathBuf,
}

impl Node {
    fn start(python: &Python, bin: &Path, dir: &Path, name: &'static str, hosts: &[String]) -> Node {
        let [rest, sql] = [(); 2].map(|()| free_port().expect("a port"));
        let data = dir.join(name);
        let config = dir.join(format!("{name}.yml"));
        let text = format!(
            "scope: test\nname: {name}\nrestapi:\n  listen: 127.0.0.1:{rest}\n  connect_address: 127.0.0.1:{rest}\n\
             etcd3:\n  hosts: [{hosts}]\n\
             bootstrap:\n  dcs: {{ttl: 20, loop_wait: 1, retry_timeout: 6}}\n  initdb: [{{encoding: UTF8}}]\n\
             postgresql:\n  listen: 127.0.0.1:{sql}\n  connect_address: 127.0.0.1:{sql}\n  data_dir: {data}\n  \
             bin_dir: {bin}\n  pg_hba: [local all all trust, host all all 127.0.0.1/32 trust, host replication all \
             127.0.0.1/32 trust]\n  parameters: {{unix_socket_directories: {dir}, fsync: 'off'}}\n  \
             authentication: {{superuser: {{username: {USER}}}, replication: {{username: replicator}}}}\n",
            hosts = hosts.iter().map(|host| format!("'{host}'")).collect::<Vec<_>>().join(", "),
            data = data.display(),
            bin = bin.display(),
            dir = dir.display(),
        );
        std::fs::write(&config, text).expect("write the configuration");
        let log = File::create(dir.join(format!("{name}.log"))).expect("the log");
        let mut command = as_user(PYTHON);
        command
            .env("PYTHONPATH", python.packages())
            .env("HOME", dir)
            .args(["-m", "patroni"])
            .arg(&config)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("the log"))
            .stderr(log)
            // A separate process group lets `kill` reach its children.
            .process_group(0);
        let process = command.spawn().expect("patroni");
        Node { name, rest: format!("127.0.0.1:{rest}"), process, data, bin: bin.to_owned() }
    }

    /// Returns `primary` or `replica`, or an empty string if PostgreSQL is not running.
    async fn role(&self) -> String {
        let body = get(&self.rest, "/patroni").await.unwrap_or_default();
        let value = |name: &str| {
            let start = body.find(&format!("\"{name}\": \"")).map(|at| at + name.len() + 5);
            start.and_then(|start| body[start..].split('"').next()).unwrap_or_default().to_owned()
        };
        if value("state") == "running" || value("state") == "streaming" { value("role") } else { String::new() }
    }

    fn kill(&mut self) {
        let group = format!("-{}", self.process.id());
        // The process may already have exited.
        let _ = Command::new("kill").args(["-9", "--", &group]).status();
        let _ = self.process.wait();
        let mut stop = as_user(&self.bin.join("pg_ctl").display().to_string());
        let _ = stop.args(["-m", "immediate", "-w", "stop", "-D"]).arg(&self.data).stderr(Stdio::null()).status();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

fn as_user(program: &str) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--reuid", USER, "--regid", USER, "--clear-groups", program]).current_dir("/").stdout(Stdio::null());
    command
}

/// Returns the body of a plain HTTP GET.
async fn get(address: &str, path: &str) -> Option<String> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let request = async {
        let mut stream = tokio::net::TcpStream::connect(address).await.ok()?;
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.ok()?;
        response.split_once("\r\n\r\n").map(|(_, body)| body.to_owned())
    };
    tokio::time::timeout(Duration::from_secs(5), request).await.ok()?
}

/// Waits until a node has a role.
async fn wait_role(node: &Node, wanted: &str) {
    eventually(&format!("{} to become {wanted}", node.name), async || {
        accept_if(node.role().await, |role| role == wanted)
    })
    .await;
}

async fn assert_stays_primary(node: &Node) {
    let until = Instant::now() + Duration::from_secs(15);
    while Instant::now() < until {
        assert_eq!(node.role().await, "primary");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// The `bin` directory of the newest installed PostgreSQL.
fn postgres() -> Option<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").ok()?;
    let bins = versions.filter_map(|entry| Some(entry.ok()?.path().join("bin")));
    bins.filter(|bin| bin.join("initdb").is_file()).max()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes a minute, and needs PostgreSQL"]
async fn two_nodes_with_postgresql_elect_keep_and_change_their_leader() {
    let Some(python) = Python::with("patroni") else { return };
    let Some(bin) = postgres() else { return skip("PostgreSQL (Debian postgresql)") };
    let mut probe = as_user(PYTHON);
    probe.env("PYTHONPATH", python.packages()).args(["-c", "import patroni, psycopg2"]);
    if !probe.status().is_ok_and(|status| status.success()) {
        return skip("root, the user postgres, and a build directory that this user may read");
    }
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).with_fast_elections()).await else { return };
    // Use `/tmp`, because the other user may have no access to the build directory.
    let dir = tempfile::Builder::new().prefix("patroni-").tempdir_in("/tmp").expect("a directory");
    let owned = Command::new("chown").args([USER, &dir.path().display().to_string()]).status();
    assert!(owned.expect("chown").success());
    let hosts = addresses(&cluster);

    let mut one = Node::start(&python, &bin, dir.path(), "one", &hosts);
    wait_role(&one, "primary").await;
    let two = Node::start(&python, &bin, dir.path(), "two", &hosts);
    wait_role(&two, "replica").await;
    let patroni_leader = async |cluster: &Cluster| {
        let (_, kv) = cluster.client(cluster.running()[0]).get("/service/test/leader", false).await.expect("a read");
        kv.map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
    };
    assert_eq!(patroni_leader(&cluster).await.as_deref(), Some("one"));

    // A store failover does not change the PostgreSQL primary.
    let leader = cluster.wait_leader().await;
    cluster.kill9(leader);
    cluster.wait_leader().await;
    assert_stays_primary(&one).await;
    assert_eq!(patroni_leader(&cluster).await.as_deref(), Some("one"));
    cluster.restart(leader);
    cluster.wait_member_serving(leader).await;

    let written = cluster.client(0).put("/service/note", "kept").await.expect("a write");

    // Kill the primary and its Patroni. The replica takes over when the lease expires.
    one.kill();
    wait_role(&two, "primary").await;
    assert_eq!(patroni_leader(&cluster).await.as_deref(), Some("two"));

    // A revert to before that failover brings back a plain key, and leaves the new primary alone.
    let Some(quorate) = Quorate::find().filter(|_| cluster.is_quorate()) else { return };
    let cli = Cli { quorate, endpoint: cluster.endpoint(0) };
    cli.run("del /service/note");
    cli.partly_fails(&format!("revert /service/ --yes --to-revision {written}"), "the revert is incomplete");
    assert_eq!(cli.run("get /service/note --print-value-only"), "kept\n");
    assert_eq!(patroni_leader(&cluster).await.as_deref(), Some("two"));
    assert_stays_primary(&two).await;
}
