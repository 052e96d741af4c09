//! CoreDNS with its etcd plugin: a cluster of three with TLS and users is where its names are.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use quorate_tests::network::free_port;
use quorate_tests::secure::SecureCluster;
use quorate_tests::tools::of_conda;

/// How long an answer may take to be the one that is expected: CoreDNS starts, and the store gets a new leader.
const PATIENCE: Duration = Duration::from_secs(30);

/// A running CoreDNS. Dropped, it ends.
struct CoreDns {
    process: Child,
    address: SocketAddr,
}

impl CoreDns {
    fn start(binary: &Path, cluster: &SecureCluster) -> CoreDns {
        let port = free_port().expect("a port");
        let corefile = cluster.dir().join("Corefile");
        let text = format!(
            "example.org:{port} {{\n bind 127.0.0.1\n errors\n etcd {{\n  path /skydns\n  endpoint {}\n  tls {} {} {}\n  credentials root secret\n }}\n}}\n",
            cluster.endpoints().join(" "),
            cluster.file("client.pem"),
            cluster.file("client.key"),
            cluster.file("ca.pem"),
        );
        std::fs::write(&corefile, text).expect("a file");
        let process = Command::new(binary).arg("-conf").arg(corefile).stdin(Stdio::null()).spawn().expect("a CoreDNS");
        CoreDns { process, address: ([127, 0, 0, 1], port).into() }
    }

    /// Asks for the addresses of a name until they are what is expected.
    fn expect(&self, name: &str, addresses: &[Ipv4Addr]) {
        let start = Instant::now();
        loop {
            let answer = self.addresses(name);
            if answer.as_deref() == Some(addresses) {
                return;
            }
            assert!(start.elapsed() < PATIENCE, "{name}: {answer:?}, not {addresses:?}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// The addresses of a name in order, `None` where there is no good answer within a second.
    fn addresses(&self, name: &str) -> Option<Vec<Ipv4Addr>> {
        // RFC 1035, 4.1: an identifier, the flags, and how many questions, answers, authorities and others there are.
        let mut question = vec![0x51, 0x07, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.') {
            question.push(u8::try_from(label.len()).expect("a label has at most 63 bytes"));
            question.extend(label.as_bytes());
        }
        // The root, then type A and class IN.
        question.extend([0, 0, 1, 0, 1]);
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
        socket.set_read_timeout(Some(Duration::from_secs(1))).expect("a time-out");
        socket.send_to(&question, self.address).ok()?;
        let mut answer = [0; 512];
        let length = socket.recv(&mut answer).ok()?;
        // What went wrong is in the low bits of the second byte of flags; 3 says that there is no such name.
        let code = answer[3] & 0xf;
        if code != 0 && code != 3 {
            return None;
        }
        // The records after the question: a name in two bytes, type, class, time to live and length in ten, an address in four.
        let count = usize::from(answer[7]);
        let records = answer[question.len()..length].chunks_exact(16).take(count);
        let mut found: Vec<_> =
            records.map(|record| Ipv4Addr::new(record[12], record[13], record[14], record[15])).collect();
        found.sort();
        Some(found)
    }
}

impl Drop for CoreDns {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn coredns_answers_what_the_store_holds() {
    let Some(binary) = of_conda("coredns") else { return };
    let mut cluster = SecureCluster::with_users().await;
    let client = cluster.connect(cluster.endpoints(), Some(("root", "secret"))).await;
    let [one, two] = [1, 2].map(|last| Ipv4Addr::new(10, 0, 0, last));
    client.put("/skydns/org/example/web/a", r#"{"host":"10.0.0.1","ttl":60}"#, None).await.expect("a record");

    let dns = CoreDns::start(&binary, &cluster);
    dns.expect("web.example.org", &[one]);
    dns.expect("nobody.example.org", &[]);

    client.put("/skydns/org/example/web/b", r#"{"host":"10.0.0.2","ttl":60}"#, None).await.expect("a record");
    dns.expect("web.example.org", &[one, two]);

    let leader = cluster.wait_leader().await;
    cluster.kill9(leader);
    client.with_timeout(PATIENCE).delete("/skydns/org/example/web/a", None).await.expect("deleted");
    dns.expect("web.example.org", &[two]);
}
