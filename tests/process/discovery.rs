//! Discovery of members and endpoints through SRV records, with a small DNS server.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_testkit::wait::eventually_blocking;
use quorate_testkit::{Process, free_address};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::dns::{NXDOMAIN, Question};
use quorate_tests::quorate::Quorate;
use quorate_tests::secure::SecureCluster;
use quorate_tests::tools::{Etcdctl, program, skip};

/// Serves SRV records over UDP and TCP until dropped.
struct Dns {
    address: String,
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Dns {
    /// `zone` maps each service name to its ports on localhost.
    fn start(zone: Vec<(&'static str, Vec<u16>)>) -> Dns {
        let address = free_address();
        let socket = UdpSocket::bind(&address).expect("a UDP port");
        let listener = TcpListener::bind(&address).expect("a TCP port");
        listener.set_nonblocking(true).expect("a non-blocking listener");
        socket.set_read_timeout(Some(Duration::from_millis(50))).expect("a timeout");
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            let mut query = [0; 512];
            while !stopped.load(Ordering::Relaxed) {
                if let Ok((length, from)) = socket.recv_from(&mut query) {
                    let _ = socket.send_to(&reply(&query[..length], &zone, 512), from);
                }
                if let Ok((stream, _)) = listener.accept() {
                    let _ = serve_tcp(stream, &zone);
                }
            }
        });
        Dns { address, stop, thread: Some(thread) }
    }
}

impl Drop for Dns {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.thread.take().expect("the thread").join();
    }
}

fn serve_tcp(mut stream: TcpStream, zone: &[(&str, Vec<u16>)]) -> std::io::Result<()> {
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut query = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut query)?;
    let response = reply(&query, zone, u16::MAX.into());
    stream.write_all(&[&(response.len() as u16).to_be_bytes()[..], &response].concat())
}

fn reply(query: &[u8], zone: &[(&str, Vec<u16>)], bytes_max: usize) -> Vec<u8> {
    let question = Question::parse(query).expect("a query");
    let Some((_, ports)) = zone.iter().find(|(service, _)| question.name == format!("{service}.cluster.test.")) else {
        return question.reply(NXDOMAIN, &[]);
    };
    // The priority, the weight, the port and the target.
    let record = |port: &u16| [&[0; 4][..], &port.to_be_bytes(), b"\x09localhost\0"].concat();
    let mut reply = question.reply(0, &ports.iter().map(record).collect::<Vec<_>>());
    if reply.len() > bytes_max {
        // No records, and the "truncated" flag.
        reply = question.reply(0, &[]);
        reply[2] |= 0x02;
    }
    reply
}

fn port(url: &str) -> u16 {
    url.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).expect("a port")
}

/// Runs a server that must fail to start, and returns its error. Other tests may hold the default ports.
fn start_failing(quorate: &Quorate, flags: &[&str]) -> String {
    let urls = ["listen-client", "advertise-client", "listen-peer"]
        .map(|name| format!("--{name}-urls=http://{}", free_address()));
    quorate.run_failing(&[&["server", &urls[0], &urls[1], &urls[2]], flags].concat()).1
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstraps_and_connects_through_srv_records() {
    let Some(quorate) = Quorate::find() else { return };
    let mut servers = Vec::new();
    let cluster = Cluster::start_with_discovery(ClusterSpec::new(3), |peers, clients| {
        let zone = vec![
            ("_etcd-server-blue._tcp", peers.iter().map(|url: &String| port(url)).collect()),
            ("_etcd-client-blue._tcp", clients.iter().map(|url: &String| port(url)).collect()),
        ];
        servers.push(Dns::start(zone));
        let server = format!("--discovery-srv-server={}", servers[0].address);
        vec!["--discovery-srv=cluster.test".to_owned(), "--discovery-srv-name=blue".to_owned(), server]
    })
    .await;
    let Some(cluster) = cluster else { return };
    let dns = servers.first().expect("a DNS server");
    let discovery =
        ["--discovery-srv=cluster.test", "--discovery-srv-name=blue", "--discovery-srv-server", &dns.address];

    quorate.run(&[&discovery[..], &["put", "found", "by name"]].concat()).expect("a put");
    assert_eq!(quorate.run(&[&discovery[..], &["get", "found"]].concat()).expect("a get"), "found\nby name\n");
    let list = quorate.run(&[&discovery[..], &["member", "list"]].concat()).expect("a list");
    for member in 0..3 {
        // Each member publishes its name, and all agree on the peer URLs.
        assert!(
            list.contains(&format!(", started, m{member}, http://localhost:{}", port(&cluster.peer_url(member)))),
            "{list}"
        );
    }
    for etcdctl in Etcdctl::all() {
        let read = etcdctl.with_endpoints(&cluster.endpoints()).run(&["get", "found"]).expect("etcdctl");
        assert_eq!(read, "found\nby name\n");
    }
    cluster.assert_replicas_equal().await;

    let unknown_domain = ["--discovery-srv=nobody.test", "--discovery-srv-server", &dns.address, "get", "found"];
    let (code, output) = quorate.run_failing(&unknown_domain);
    assert_eq!(code, Some(128), "{output}");
    assert!(output.contains("dns lookup errors") && output.contains("no such host"), "{output}");
    let fallback = format!("--endpoints={}", free_address());
    let strict =
        [&discovery[..], &[&fallback, "--insecure-discovery=false", "--command-timeout=1s", "get", "found"]].concat();
    assert!(quorate.run_failing(&strict).1.contains("ignoring discovered insecure endpoint"));
}

/// v3 discovery: the members of a new cluster register in an existing one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstraps_through_a_discovery_cluster() {
    let Some(quorate) = Quorate::find() else { return };
    let Some(other) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let registry_endpoint = format!("--endpoints={}", other.endpoint(0));
    let registry = format!("--discovery-endpoints={}", other.endpoint(0));
    quorate.run(&[&registry_endpoint, "put", "/_etcd/registry/blue/_config/size", "3"]).expect("a put");
    let discovery = |_: &[String], _: &[String]| vec!["--discovery-token=blue".to_owned(), registry.clone()];
    let Some(cluster) = Cluster::start_with_discovery(ClusterSpec::new(3), discovery).await else { return };
    let list = quorate.run(&[&format!("--endpoints={}", cluster.endpoint(0)), "member", "list"]).expect("a list");
    let written =
        quorate.run(&[&registry_endpoint, "get", "--prefix", "--print-value-only", "/_etcd/registry/blue/members"]);
    let written = written.expect("a get");
    for member in 0..3 {
        let url = cluster.peer_url(member);
        assert!(list.contains(&format!(", started, m{member}, {url}")), "{list}");
        assert!(written.contains(&format!("m{member}={url}\n")), "{written}");
    }

    let dir = quorate_tests::tools::scratch_dir().expect("a directory");
    let data_dir = format!("--data-dir={}", dir.path().join("data").display());
    for (token, expected) in [
        ("--discovery-token=blue", "--discovery-token=blue: discovery: cluster is full"),
        (
            "--discovery-token=red",
            "discovery: size key not found: put the number of members at /_etcd/registry/red/_config/size",
        ),
        ("--discovery-token=", "both --discovery-token and --discovery-endpoints must be set"),
    ] {
        let output = start_failing(&quorate, &["--name=late", &data_dir, &registry, token]);
        assert!(output.contains(expected), "{output}");
    }
}

/// TLS service records are queried first and yield https URLs.
#[test]
fn bootstraps_and_connects_through_srv_records_with_tls() {
    let Some(quorate) = Quorate::find() else { return };
    let mut cluster = SecureCluster::new(3, "https");
    let ports = |address: &dyn Fn(usize) -> String| (0..3).map(|member| port(&address(member))).collect::<Vec<_>>();
    let zone = vec![
        ("_etcd-server-ssl._tcp", ports(&|member| cluster.peer_url(member))),
        ("_etcd-client-ssl._tcp", ports(&|member| cluster.endpoint(member))),
    ];
    let dns = Dns::start(zone);
    // As in etcd, peer certificates must also cover the discovery domain.
    let hosts = ["127.0.0.1", "localhost", "cluster.test"];
    cluster.write(&cluster.ca.issue("client", &[]), "client");
    let server = format!("--discovery-srv-server={}", dns.address);
    for member in 0..3 {
        let name = format!("member{member}");
        cluster.write(&cluster.ca.issue(&name, &hosts), &name);
        let discovery = vec!["--discovery-srv=cluster.test".to_owned(), server.clone()];
        let flags = [cluster.client_flags(&name), cluster.peer_flags(&name), discovery].concat();
        cluster.set_flags(member, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    }
    cluster.omit_initial_cluster();
    cluster.spawn_all();

    let [ca, cert, key] = ["ca.pem", "client.pem", "client.key"].map(|file| cluster.file(file));
    let tls = ["--cacert", &ca, "--cert", &cert, "--key", &key];
    let discovery = ["--discovery-srv=cluster.test", "--discovery-srv-server", &dns.address];
    let run = |args: &[&str]| quorate.run(&[&discovery[..], &tls[..], args].concat());
    // A member publishes its name after it has started.
    eventually_blocking("all members to start", || {
        run(&["member", "list"]).is_ok_and(|list| list.matches(", started, ").count() == 3)
    });
    eventually_blocking("a write", || run(&["put", "found", "by name"]).is_ok());
    assert_eq!(run(&["get", "found"]).expect("a get"), "found\nby name\n");
    let list = run(&["member", "list"]).expect("a list");
    for member in 0..3 {
        let expected = format!(", started, m{member}, https://localhost:{}", port(&cluster.peer_url(member)));
        assert!(list.contains(&expected), "{list}");
    }
    // A client that does not trust the CA fails, although the records resolve.
    let (_, output) = quorate.run_failing(&[&discovery[..], &["--command-timeout=2s", "get", "found"]].concat());
    assert!(output.contains("certificate"), "{output}");
}

#[test]
fn a_member_without_an_srv_record_fails_to_start() {
    let Some(quorate) = Quorate::find() else { return };
    let dns = Dns::start(vec![("_etcd-server._tcp", vec![1])]);
    let dir = quorate_tests::tools::scratch_dir().expect("a directory");
    let data_dir = format!("--data-dir={}", dir.path().join("data").display());
    let server = format!("--discovery-srv-server={}", dns.address);
    for (flags, expected) in [
        (vec!["--discovery-srv=cluster.test"], "cannot find local etcd member \"default\" in SRV records"),
        (vec!["--discovery-srv=nobody.test"], "error querying DNS SRV records for _etcd-server lookup"),
        (
            vec!["--discovery-srv=cluster.test", "--initial-cluster=default=http://localhost:2380"],
            "multiple discovery or bootstrap flags are set",
        ),
    ] {
        let output = start_failing(&quorate, &[vec![data_dir.as_str(), &server], flags.clone()].concat());
        assert!(output.contains(expected), "{flags:?}: {output}");
    }
}

/// Runs the CLI with its own `/etc/resolv.conf`. The response is too large for UDP.
#[test]
fn short_domains_are_completed_from_the_search_list() {
    let Some(quorate) = Quorate::find() else { return };
    let dir = quorate_tests::tools::scratch_dir().expect("a directory");
    let config = dir.path().join("resolv.conf");
    std::fs::write(&config, "search other.example test\noptions ndots:5 edns0\n").expect("a file");
    let isolated = || {
        let mut command = program("unshare".as_ref());
        command.args(["-rm", "sh", "-c", r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#]).arg(&config);
        command
    };
    if !isolated().arg("true").output().is_ok_and(|output| output.status.success()) {
        return skip("mount namespaces (unshare -rm)");
    }
    let dns = Dns::start(vec![("_etcd-client._tcp", (1..=40).collect())]);
    for (domain, records) in [("cluster", 40), ("cluster.test", 40), ("cluster.test.", 40), ("cluster.", 0)] {
        // Secure discovery lists plaintext endpoints without dialling them; the lone --key then ends the command.
        let args =
            ["-d", domain, "--discovery-srv-server", &dns.address, "--insecure-discovery=false", "--key=x", "get", "k"];
        let output = isolated().arg(quorate.binary()).args(args).output().expect("quorate");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(stderr.matches("http://localhost:").count(), records, "{domain}: {stderr}");
        assert_eq!(stderr.contains("no such host"), records == 0, "{domain}: {stderr}");
    }
}

/// The only name in a member's certificate, and whether it is the discovery domain.
const CERTIFIED_NAMES: [(&str, bool); 2] = [("cluster.test", true), ("localhost", false)];

#[test]
fn secure_discovery_requires_a_certificate_for_the_domain() {
    let Some(quorate) = Quorate::find() else { return };
    for (name, is_domain) in CERTIFIED_NAMES {
        let mut cluster = SecureCluster::new(1, "http");
        cluster.write(&cluster.ca.issue("member", &[name]), "member");
        let [ca, cert, key] = ["ca.pem", "member.pem", "member.key"].map(|file| cluster.file(file));
        cluster.set_flags(0, &["--cert-file", &cert, "--key-file", &key]);
        cluster.spawn_all();
        cluster.wait_healthy(0);
        let dns = Dns::start(vec![("_etcd-client-ssl._tcp", vec![port(&cluster.endpoint(0))])]);
        let discovery = ["--discovery-srv=cluster.test", "--discovery-srv-server", &dns.address, "--cacert", &ca];
        let get = |flags: &[&str], succeeds: bool| {
            let timeout = if succeeds { "--command-timeout=30s" } else { "--command-timeout=1s" };
            let outcome = quorate.run(&[flags, &[timeout, "get", "k"]].concat());
            assert_eq!(outcome.is_ok(), succeeds, "{name} {flags:?}: {outcome:?}");
        };
        get(&[&discovery[..], &["--insecure-discovery=false"]].concat(), is_domain);
        get(&discovery, !is_domain);

        let start = |args: &[&str]| {
            let address = free_address();
            let mut command = quorate.command();
            command.args(args).args(discovery).args(["--listen-addr", &address]);
            (Process::start(command, cluster.dir().join(format!("{}.log", args[0]))).expect("a proxy"), address)
        };
        let (gateway, _) = start(&["gateway", "start", "--trusted-ca-file", &ca]);
        let verdict = || {
            let log = gateway.log();
            let line = log
                .lines()
                .find(|line| line.contains("ready to proxy") || line.contains("does not match the host name"));
            line.map(|line| line.contains("ready to proxy"))
        };
        gateway.wait_until("a verdict", || verdict().is_some());
        assert_eq!(verdict(), Some(is_domain), "{name}");

        let (proxy, address) = start(&["grpc-proxy", "start"]);
        proxy.wait_until("the gRPC proxy", || TcpStream::connect(&address).is_ok());
        get(&["--endpoints", &address], is_domain);
    }
}

#[test]
fn peers_without_their_own_ca_require_a_certificate_for_the_domain() {
    if Quorate::find().is_none() {
        return;
    }
    for (name, is_domain) in CERTIFIED_NAMES {
        let mut cluster = SecureCluster::new(2, "https");
        cluster.write(&cluster.ca.issue("member", &[name]), "member");
        let [cert, key] = ["member.pem", "member.key"].map(|file| cluster.file(file));
        let dns =
            Dns::start(vec![("_etcd-server-ssl._tcp", (0..2).map(|member| port(&cluster.peer_url(member))).collect())]);
        let discovery = ["--discovery-srv=cluster.test", "--discovery-srv-server", &dns.address];
        let flags = [&discovery[..], &["--auto-tls", "--peer-cert-file", &cert, "--peer-key-file", &key]].concat();
        (0..2).for_each(|member| cluster.set_flags(member, &flags));
        cluster.omit_initial_cluster();
        cluster.trust_ca_system_wide();
        cluster.spawn_all();
        if is_domain {
            cluster.wait_healthy(0);
        } else {
            eventually_blocking("a rejected peer", || {
                (0..2).any(|member| cluster.log(member).contains("refused_by_peer"))
            });
        }
    }
}
