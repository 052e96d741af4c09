//! CoreDNS with its etcd plugin, backed by a three-member cluster with TLS and auth.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually_blocking};
use quorate_testkit::{Process, free_port};
use quorate_tests::secure::SecureCluster;
use quorate_tests::tools::conda_program;

/// A running CoreDNS, killed on drop.
struct CoreDns {
    _process: Process,
    address: SocketAddr,
}

impl CoreDns {
    fn start(binary: &Path, cluster: &SecureCluster) -> CoreDns {
        let port = free_port().expect("a port");
        let corefile = cluster.dir().join("Corefile");
        let text = format!(
            "example.org:{port} {{\n bind 127.0.0.1\n errors\n etcd {{\n  path /skydns\n  endpoint {}\n  \
             tls {} {} {}\n  credentials root secret\n }}\n}}\n",
            cluster.endpoints().join(" "),
            cluster.file("client.pem"),
            cluster.file("client.key"),
            cluster.file("ca.pem"),
        );
        std::fs::write(&corefile, text).expect("a file");
        let mut command = Command::new(binary);
        command.arg("-conf").arg(corefile);
        let process = Process::start(command, cluster.dir().join("coredns.log")).expect("CoreDNS");
        CoreDns { _process: process, address: ([127, 0, 0, 1], port).into() }
    }

    /// Polls until `name` resolves to `addresses`.
    fn expect(&self, name: &str, addresses: &[Ipv4Addr]) {
        let matches = |response: &Option<Vec<Ipv4Addr>>| response.as_deref() == Some(addresses);
        eventually_blocking(&format!("{name} to resolve to {addresses:?}"), || {
            accept_if(self.addresses(name), matches)
        });
    }

    /// Returns the sorted addresses of `name`, or `None` without a valid response within a second.
    fn addresses(&self, name: &str) -> Option<Vec<Ipv4Addr>> {
        // The header (RFC 1035, 4.1): ID, flags, and the question, answer, authority and additional counts.
        let mut query = vec![0x51, 0x07, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.') {
            query.push(u8::try_from(label.len()).expect("a label has at most 63 bytes"));
            query.extend(label.as_bytes());
        }
        // The root, then type A and class IN.
        query.extend([0, 0, 1, 0, 1]);
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
        socket.set_read_timeout(Some(Duration::from_secs(1))).expect("a timeout");
        socket.send_to(&query, self.address).ok()?;
        let mut response = [0; 512];
        let length = socket.recv(&mut response).ok()?;
        // RCODE is in the low bits of the second flag byte. 3 is NXDOMAIN.
        let code = response[3] & 0xf;
        if code != 0 && code != 3 {
            return None;
        }
        // Each answer record has a name, ten bytes of type, class, TTL and length, and a four-byte address.
        let mut rest = &response[query.len()..length];
        let mut found = Vec::new();
        for _ in 0..response[7] {
            let record = &rest[name_length(rest)..];
            found.push(Ipv4Addr::new(record[10], record[11], record[12], record[13]));
            rest = &record[14..];
        }
        found.sort();
        Some(found)
    }
}

/// The encoded length of a record's name, which ends with an empty label or a compression pointer.
fn name_length(record: &[u8]) -> usize {
    let mut at = 0;
    loop {
        match record[at] {
            0 => return at + 1,
            0xc0.. => return at + 2,
            label => at += 1 + usize::from(label),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn coredns_serves_the_stored_records() {
    let Some(binary) = conda_program("coredns") else { return };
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
    let client = cluster.connect_to_survivor().await;
    client.with_timeout(WAIT_TIMEOUT).delete("/skydns/org/example/web/a", None).await.expect("deleted");
    dns.expect("web.example.org", &[two]);
}
