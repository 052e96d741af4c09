//! A tour of the client: `cargo run -p quorate-client --example tour -- http://127.0.0.1:2379`.
//!
//! Without an endpoint, it starts the `quorate` binary from the same target directory.

use quorate_client::{
    Client, Compare, ConnectOptions, DeleteOptions, GetOptions, Op, OpResponse, PutOptions, Txn, WatchOptions,
};

use std::net::TcpListener;
use std::process::{Child, Command};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    let server = if endpoints.is_empty() { Some(Server::start()?) } else { None };
    endpoints.extend(server.iter().map(|server| server.endpoint.clone()));
    let client = Client::connect(endpoints, ConnectOptions::new()).await?;
    wait_until_ready(&client).await?;

    // Write and read.
    let written = client.put("tour/greeting", "hello", PutOptions::new().prev_kv()).await?;
    println!("put at revision {}, previous value: {:?}", written.revision, written.prev_kv.map(|kv| kv.value));
    let read = client.get("tour/", GetOptions::new().prefix()).await?;
    println!("{} keys at revision {}: {:?}", read.count, read.revision, read.kvs[0].value);

    // Watch from the revision after the read, so that no change is missed.
    let options = WatchOptions::new().prefix().start_revision(read.revision + 1);
    let mut watch = client.watch("tour/", options).await?;

    // Attach a key to a lease and keep the lease alive.
    let lease = client.lease_grant(5).await?;
    let keep_alive = client.lease_keep_alive(lease.id).await?;
    client.put("tour/worker", "here", PutOptions::new().lease(lease.id)).await?;
    println!("lease {:x} with a TTL of {} s is alive: {}", lease.id, lease.ttl_seconds, keep_alive.is_alive());

    // Claim a job if it has no owner. Only the first worker succeeds.
    for worker in ["ann", "bob"] {
        let txn = Txn::new()
            .when([Compare::missing("tour/job")])
            .then([Op::put("tour/job", worker, None)])
            .or_else([Op::get("tour/job", None)]);
        let response = client.txn(txn).await?;
        match &response.responses[..] {
            [OpResponse::Get(owner)] => println!("{worker} lost the job to {:?}", owner.kvs[0].value),
            _ => println!("{worker} claimed the job at revision {}", response.revision),
        }
    }

    // Revoking a lease deletes its keys.
    drop(keep_alive);
    client.lease_revoke(lease.id).await?;
    client.delete("tour/", DeleteOptions::new().prefix()).await?;
    let end = client.get("tour/", None).await?.revision;

    // The watch has received every change, in order.
    while let Some(batch) = watch.next().await {
        let batch = batch?;
        for event in &batch.events {
            println!("revision {}: {:?} {:?}", event.kv.mod_revision, event.kind, event.kv.key);
        }
        if batch.revision >= end {
            break;
        }
    }
    Ok(())
}

/// Waits until the server has elected a leader and serves reads.
async fn wait_until_ready(client: &Client) -> Result<(), quorate_client::Error> {
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(20);
    loop {
        match client.get("tour/", None).await {
            Err(error) if std::time::Instant::now() > deadline => return Err(error),
            Err(_) => tokio::time::sleep(std::time::Duration::from_millis(100)).await,
            Ok(_) => return Ok(()),
        }
    }
}

/// A server process that is killed on drop.
struct Server {
    endpoint: String,
    process: Child,
    _data: tempfile::TempDir,
}

impl Server {
    fn start() -> Result<Self, Box<dyn std::error::Error>> {
        let program = std::env::current_exe()?.with_file_name("").join("../quorate");
        let data = tempfile::tempdir()?;
        // Hold both ports at once, so that they differ.
        let client = TcpListener::bind("127.0.0.1:0")?;
        let peer = TcpListener::bind("127.0.0.1:0")?;
        let [client_url, peer_url] =
            [client.local_addr()?, peer.local_addr()?].map(|address| format!("http://{address}"));
        drop((client, peer));
        let process = Command::new(&program)
            .args(["server", "--name=tour", "--log-level=error"])
            .arg(format!("--data-dir={}", data.path().join("tour").display()))
            .args([format!("--listen-client-urls={client_url}"), format!("--advertise-client-urls={client_url}")])
            .args([format!("--listen-peer-urls={peer_url}"), format!("--initial-advertise-peer-urls={peer_url}")])
            .arg(format!("--initial-cluster=tour={peer_url}"))
            .spawn()
            .map_err(|error| format!("{}: {error}: build it first (cargo build -p quorate)", program.display()))?;
        Ok(Self { endpoint: client_url, process, _data: data })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
