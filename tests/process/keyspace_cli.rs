//! Keyspaces through the command line and the Rust client.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorate_client::{Client, ConnectOptions, Error, KeyspaceOptions};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::quorate::Quorate;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};

/// Runs commands against one endpoint.
pub struct Cli {
    pub quorate: Quorate,
    pub endpoint: String,
}

impl Cli {
    fn words<'a>(&'a self, line: &'a str) -> Vec<&'a str> {
        ["--command-timeout=60s", "--dial-timeout=60s", "--endpoints", &self.endpoint]
            .into_iter()
            .chain(line.split(' '))
            .collect()
    }

    pub fn run(&self, line: &str) -> String {
        self.quorate.run(&self.words(line)).unwrap()
    }

    /// Standard error of a command that succeeds.
    #[track_caller]
    pub fn notes(&self, line: &str) -> String {
        let output = self.quorate.command().args(self.words(line)).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    pub fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} -w json"))).unwrap()
    }

    /// Standard output of a command that does only a part of its job, and fails with `expected`.
    #[track_caller]
    pub fn partly_fails(&self, line: &str, expected: &str) -> String {
        let output = self.quorate.command().args(self.words(line)).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && error.contains(expected), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    pub fn fails(&self, line: &str, expected: &str) {
        let (_, error) = self.quorate.run_failing(&self.words(line));
        assert!(error.contains(expected), "{line}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keyspace_is_created_used_changed_and_deleted() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let cli = Cli { quorate, endpoint: cluster.endpoint(0) };

    assert_eq!(cli.run("keyspace create a --quota 64MiB --retention 1h"), "Keyspace a created\n");
    cli.fails("keyspace create a", "exists");
    cli.run("put key default");
    cli.run("--keyspace a put key named");
    assert_eq!(cli.run("get key --keyspace default"), "key\ndefault\n");
    let selected = cli.quorate.command().args(cli.words("get key")).env("QUORATE_KEYSPACE", "a").output().unwrap();
    assert_eq!(selected.stdout, b"key\nnamed\n");
    cli.fails("--keyspace b put key lost", "keyspace \"b\" does not exist");
    cli.fails("--keyspace b watch key", "keyspace \"b\" does not exist");

    cli.run("--keyspace a keyspace update a --weight 4 --rate-limit 5000 --retention-revisions 100");
    let settings = json!({
        "replicas": 1, "zones": [], "quota_bytes": 64 << 20, "requests_per_second": 5000, "retention_seconds": 0,
        "leader_zone": "", "weight": 4, "protect": false, "open": false,
        "retention_revisions": 100, "backup_url": "",
    });
    assert_eq!(cli.json("keyspace status a")["settings"], settings);
    let list = cli.run("keyspace list");
    assert_eq!(list.lines().map(|line| line.split(' ').next().unwrap()).collect::<Vec<_>>(), ["NAME", "default", "a"]);

    cli.fails("keyspace delete a", "--yes");
    assert_eq!(cli.run("--keyspace a get key"), "key\nnamed\n");
    cli.run("keyspace delete a --yes");
    cli.fails("--keyspace a get key", "does not exist");

    cli.run("user add root:secret");
    cli.run("user grant-role root root");
    cli.run("auth enable");
    let created = cli.json("--user root:secret keyspace create b");
    let password = created["root_password"].as_str().unwrap();
    cli.run(&format!("--keyspace b --user root:{password} put key value"));
    cli.fails("--keyspace b --user root:secret get key", "authentication failed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migrate_fills_a_keyspace_from_a_source_without_it() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let cli = Cli { quorate, endpoint: cluster.endpoint(0) };
    cli.run("put key value");
    cli.run("keyspace create target");
    cli.run(&format!("--keyspace target migrate --from {} --cutover", cli.endpoint));
    assert_eq!(cli.run("--keyspace target get key"), "key\nvalue\n");
}

type Dialed = Arc<Mutex<BTreeSet<String>>>;

/// A client of keyspace `a` that records what it dials. With `is_firewalled`, only `entry` ever responds.
async fn recording_client(entry: &str, is_firewalled: bool) -> (Client, Dialed) {
    let dialed = Dialed::default();
    let address = entry.trim_start_matches("http://").to_owned();
    let record = dialed.clone();
    let options = ConnectOptions::new().keyspace("a").timeout(WAIT_TIMEOUT).connect_timeout(WAIT_TIMEOUT * 10);
    let options = options.dialer(move |endpoint| {
        let target = endpoint.authority().to_string();
        record.lock().unwrap().insert(target.clone());
        let hangs = is_firewalled && target != address;
        async move { if hangs { std::future::pending().await } else { TcpStream::connect(target).await } }
    });
    (Client::connect([entry], options).await.unwrap(), dialed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_follows_a_drained_replica_and_falls_back_to_its_endpoint() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3)).await else { return };
    let admin = Client::connect(cluster.endpoints(), ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.unwrap();
    admin.keyspace_create("a", KeyspaceOptions::new().replicas(1), None).await.unwrap();
    let holder = async || {
        let replicas = admin.keyspace_status("a").await.unwrap().replicas;
        assert_eq!(replicas.len(), 1, "{replicas:?}");
        replicas[0].member_name.strip_prefix('m').unwrap().parse::<usize>().unwrap()
    };
    let first = holder().await;

    let (firewalled, dialed) = recording_client(&cluster.endpoint((first + 1) % 3), true).await;
    eventually("the client dials the replica", async || dialed.lock().unwrap().len() > 1).await;
    let mut watch = firewalled.watch("key", None).await.unwrap();
    firewalled.put("key", "before", None).await.unwrap();
    assert_eq!(watch.next().await.unwrap().unwrap().events[0].kv.value, "before");

    let cli = Cli { quorate, endpoint: cluster.endpoint(first) };
    cli.fails(&format!("member remove m{first}"), "Error: etcdserver: unhealthy cluster. The member holds replicas");
    assert_eq!(cli.json(&format!("member drain m{first}"))["state"], "drained");
    assert_ne!(holder().await, first);
    assert_eq!(firewalled.get("key", None).await.unwrap().kvs[0].value, "before");

    let (direct, dialed) = recording_client(&cluster.endpoint(first), false).await;
    eventually("the client dials the replica", async || dialed.lock().unwrap().len() > 1).await;
    cluster.kill9(first);
    assert_eq!(direct.get("key", None).await.unwrap().kvs[0].value, "before");
}

/// Responds to every call with an empty message, as a server that ignores the selection would, and records the paths.
async fn serve_without_keyspaces(listener: TcpListener, paths: Arc<Mutex<BTreeSet<String>>>) {
    while let Ok((socket, _)) = listener.accept().await {
        let paths = paths.clone();
        tokio::spawn(async move {
            let Ok(mut connection) = h2::server::handshake(socket).await else { return };
            while let Some(Ok((request, mut respond))) = connection.accept().await {
                paths.lock().unwrap().insert(request.uri().path().to_owned());
                tokio::spawn(async move {
                    let mut request = request.into_body();
                    while let Some(Ok(_)) = request.data().await {}
                    let mut body = respond.send_response(http::Response::new(()), false)?;
                    body.send_data(Bytes::from_static(&[0; 5]), false)?;
                    body.send_trailers(http::HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]))
                });
            }
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_goes_to_a_server_that_ignores_the_selection() {
    let Some(quorate) = Quorate::find() else { return };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let paths = Arc::default();
    let cli = Cli { quorate, endpoint: listener.local_addr().unwrap().to_string() };
    tokio::spawn(serve_without_keyspaces(listener, Arc::clone(&paths)));

    let options = ConnectOptions::new().keyspace("a").timeout(WAIT_TIMEOUT);
    let client = Client::connect([&cli.endpoint], options).await.unwrap();
    for error in [client.put("key", "value", None).await.unwrap_err(), client.watch("key", None).await.unwrap_err()] {
        assert_matches!(error, Error::Rejected { .. });
    }
    for (line, expected) in [
        ("--keyspace a put key value", "does not support keyspaces"),
        ("--keyspace a --user root:secret get key", "does not support keyspaces"),
        ("--keyspace a watch key", "does not support keyspaces"),
        ("--keyspace A get key", "invalid keyspace name"),
        ("--keyspace a member remove 1", "changes the whole cluster"),
        ("snapshot restore backup.db --keyspace a", "does not apply"),
        ("--keyspace a defrag --data-dir missing", "does not apply"),
    ] {
        cli.fails(line, expected);
    }
    assert_eq!(*paths.lock().unwrap(), BTreeSet::from(["/grpc.health.v1.Health/Check".to_owned()]));
    assert_eq!(cli.run("--keyspace default put key value"), "OK\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migrate_fills_the_default_keyspace_beside_tenants_only_if_it_is_named() {
    let Some(quorate) = Quorate::find() else { return };
    let spec = ClusterSpec { keyspace_listeners: vec!["tenant".into()], ..ClusterSpec::new(1) };
    let (Some(source), Some(target)) = tokio::join!(Cluster::start(ClusterSpec::new(1)), Cluster::start(spec)) else {
        return;
    };
    let mut cli = Cli { quorate, endpoint: source.endpoint(0) };
    cli.run("put key value");
    cli.run("user add root --no-password");
    cli.endpoint = target.endpoint(0);
    cli.run("keyspace create tenant");
    let migrate = format!("migrate --from {} --cutover", source.endpoint(0));
    cli.fails(&migrate, "--keyspace default if you mean that");
    cli.fails(&format!("{migrate} --keyspace="), "--keyspace default if you mean that");
    assert_eq!([cli.run("user list"), cli.run("get key")], ["", ""]);

    // A keyspace's own port names it too.
    cli.endpoint = target.keyspace_endpoint(0, "tenant");
    cli.run(&migrate);
    cli.endpoint = target.endpoint(0);
    cli.run(&format!("{migrate} --keyspace default"));
    assert_eq!([cli.run("get key"), cli.run("--keyspace tenant get key")], ["key\nvalue\n"; 2]);
}
