//! Measures the cost of one watcher, lease, renewal and audited request, from the difference in resident memory and CPU
//! time between a cluster with many of them and one with none.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::cluster::{Cluster, MEMBERS, System};
use crate::connection::{Connection, wait_until_serving};
use crate::figure::{self, Figure};
use crate::report::median;

/// Clients with many watchers multiplex them over streams.
const WATCHERS_PER_STREAM: usize = 100;
const STREAMS_PER_CONNECTION: usize = 20;
/// The number of requests in flight.
const CLIENTS: usize = 64;
/// The idle time before a measurement, which lets pending flushes and timers finish.
const SETTLE: Duration = Duration::from_secs(4);

/// The size of each measurement.
#[derive(Clone, Copy, Debug)]
pub struct Amounts {
    /// Idle watchers, all on one member.
    pub watchers: usize,
    /// The number of leases.
    pub leases: usize,
    /// Puts with and without the audit log, in each of three rounds.
    pub puts: usize,
    /// How long idle CPU usage is sampled.
    pub idle: Duration,
}

/// Runs all measurements, and reports each result as soon as it is available.
///
/// # Errors
/// If a cluster fails to start or rejects a request.
pub async fn measure(system: &System, amounts: Amounts, dir: &Path) -> Result<()> {
    watchers(system, amounts, &dir.join("watchers")).await?;
    leases(system, amounts, &dir.join("leases")).await?;
    audit(system, amounts, dir).await
}

/// A running cluster and each member's resident memory before any load.
struct MeasuredCluster {
    cluster: Cluster,
    baseline_bytes: [u64; MEMBERS],
}

impl MeasuredCluster {
    async fn start(system: &System, dir: &Path) -> Result<MeasuredCluster> {
        let cluster = Cluster::start(system, dir)?;
        wait_until_serving(&cluster, Duration::from_secs(60)).await?;
        let mut measured = MeasuredCluster { cluster, baseline_bytes: [0; MEMBERS] };
        tokio::time::sleep(SETTLE).await;
        measured.baseline_bytes = measured.resident()?;
        Ok(measured)
    }

    fn resident(&self) -> Result<[u64; MEMBERS]> {
        let mut bytes = [0; MEMBERS];
        for (member, bytes) in bytes.iter_mut().enumerate() {
            *bytes = self.cluster.rss_bytes(member)?;
        }
        Ok(bytes)
    }

    /// Returns a member's memory growth since the baseline, in bytes per item.
    fn bytes_per_item(&self, member: usize, count: usize) -> Result<f64> {
        Ok((self.cluster.rss_bytes(member)? as f64 - self.baseline_bytes[member] as f64) / count as f64)
    }

    /// Returns the total CPU usage of the idle members, as a fraction of one core.
    async fn idle_cpu(&self, time: Duration) -> Result<f64> {
        let before = self.cluster.cpu_time()?;
        tokio::time::sleep(time).await;
        Ok(self.cluster.cpu_time()?.since(before).as_secs_f64() / time.as_secs_f64())
    }

    fn port(&self) -> u16 {
        self.cluster.client_ports()[0]
    }
}

async fn watchers(system: &System, amounts: Amounts, dir: &Path) -> Result<()> {
    let measured = MeasuredCluster::start(system, dir).await?;
    let idle = measured.idle_cpu(amounts.idle).await?;
    figure::report(&system.name, "baseline", &[Figure::new("idle CPU", idle * 100.0, "% of a core")])?;
    let mut streams = Vec::new();
    let mut connection = Connection::open(measured.port()).await?;
    for number in 0..amounts.watchers.div_ceil(WATCHERS_PER_STREAM) {
        if number % STREAMS_PER_CONNECTION == 0 {
            connection = Connection::open(measured.port()).await?;
        }
        let first = number * WATCHERS_PER_STREAM;
        let count = WATCHERS_PER_STREAM.min(amounts.watchers - first);
        streams.push(idle_watchers(&connection, first, count).await?);
    }
    tokio::time::sleep(SETTLE).await;
    let bytes = measured.bytes_per_item(0, amounts.watchers)?;
    let busy = measured.idle_cpu(amounts.idle).await?;
    let figures = [Figure::new("memory each", bytes, "bytes"), Figure::new("idle CPU", busy * 100.0, "% of a core")];
    figure::report(&system.name, &format!("{} idle watchers", amounts.watchers), &figures)
}

/// Opens a stream with `count` watchers, each on its own key that is never written.
async fn idle_watchers(
    connection: &Connection,
    first: usize,
    count: usize,
) -> Result<(mpsc::Sender<WatchRequest>, Streaming<WatchResponse>)> {
    let (requests, receiver) = mpsc::channel(count);
    for number in first..first + count {
        let key = format!("idle/{number:08}").into();
        let create = WatchCreateRequest { key, ..WatchCreateRequest::default() };
        requests.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await?;
    }
    let mut client = WatchClient::with_origin(connection.clone(), connection.origin());
    let mut responses = client.watch(ReceiverStream::new(receiver)).await?.into_inner();
    for _ in 0..count {
        let response = responses.message().await?.context("the watch stream ended")?;
        if response.canceled {
            bail!("a watch was rejected: {}", response.cancel_reason);
        }
    }
    Ok((requests, responses))
}

async fn leases(system: &System, amounts: Amounts, dir: &Path) -> Result<()> {
    let measured = MeasuredCluster::start(system, dir).await?;
    let connection = Connection::open(measured.port()).await?;
    let before = measured.cluster.cpu_time()?;
    run_concurrently(amounts.leases, |number| {
        let mut client = LeaseClient::with_origin(connection.clone(), connection.origin());
        async move {
            client.lease_grant(LeaseGrantRequest { ttl: 3600, id: number as i64 + 1 }).await?;
            Ok(())
        }
    })
    .await?;
    let granting = measured.cluster.cpu_time()?.since(before);
    tokio::time::sleep(SETTLE).await;
    let mut bytes = [0.0; MEMBERS];
    for (member, bytes) in bytes.iter_mut().enumerate() {
        *bytes = measured.bytes_per_item(member, amounts.leases)?;
    }
    let idle = measured.idle_cpu(amounts.idle).await?;
    let before = measured.cluster.cpu_time()?;
    renew_all(&connection, amounts.leases).await?;
    let renewing = measured.cluster.cpu_time()?.since(before);
    let figures = [
        Figure::new("least memory each", bytes.iter().copied().fold(f64::INFINITY, f64::min), "bytes"),
        Figure::new("most memory each", bytes.iter().copied().fold(0.0, f64::max), "bytes"),
        Figure::new("CPU per grant", granting.as_secs_f64() * 1e6 / amounts.leases as f64, "µs"),
        Figure::new("CPU per renewal", renewing.as_secs_f64() * 1e6 / amounts.leases as f64, "µs"),
        Figure::new("idle CPU", idle * 100.0, "% of a core"),
    ];
    figure::report(&system.name, &format!("{} leases", amounts.leases), &figures)
}

/// Renews every lease once, over [`CLIENTS`] streams with one request in flight on each.
pub async fn renew_all(connection: &Connection, leases: usize) -> Result<()> {
    let streams = (0..CLIENTS.min(leases)).map(|stream| async move {
        let (requests, receiver) = mpsc::channel(1);
        let mut client = LeaseClient::with_origin(connection.clone(), connection.origin());
        requests.send(LeaseKeepAliveRequest { id: stream as i64 + 1 }).await?;
        let mut responses = client.lease_keep_alive(ReceiverStream::new(receiver)).await?.into_inner();
        for id in (stream..leases).step_by(CLIENTS).skip(1) {
            expect_renewal(&mut responses).await?;
            requests.send(LeaseKeepAliveRequest { id: id as i64 + 1 }).await?;
        }
        expect_renewal(&mut responses).await
    });
    futures::future::try_join_all(streams).await.map(drop)
}

async fn expect_renewal(responses: &mut Streaming<quorate_proto::etcdserverpb::LeaseKeepAliveResponse>) -> Result<()> {
    let response = responses.message().await?.context("the keep-alive stream ended")?;
    if response.ttl <= 0 { bail!("lease {} expired", response.id) } else { Ok(()) }
}

/// Measures the CPU time per put on two clusters alternately, one of them with the audit log enabled.
async fn audit(system: &System, amounts: Amounts, dir: &Path) -> Result<()> {
    const ROUNDS: usize = 3;
    let path = dir.join("audit.log");
    let mut with = system.clone();
    with.args.push(format!("--audit-log-path={}", path.display()));
    let clusters = [
        MeasuredCluster::start(system, &dir.join("without")).await?,
        // All members open the same file, but only the one that receives the requests writes to it.
        MeasuredCluster::start(&with, &dir.join("with")).await?,
    ];
    let mut micros = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for (measured, micros) in clusters.iter().zip(&mut micros) {
            let connection = Connection::open(measured.port()).await?;
            let before = measured.cluster.cpu_time()?;
            run_concurrently(amounts.puts, |number| {
                let mut kv = connection.kv();
                let key = format!("key/{:06}", number % 10_000).into();
                async move {
                    kv.put(PutRequest { key, value: vec![b'v'; 256].into(), ..PutRequest::default() }).await?;
                    Ok(())
                }
            })
            .await?;
            micros.push(measured.cluster.cpu_time()?.since(before).as_secs_f64() * 1e6 / amounts.puts as f64);
        }
    }
    let [without, with] = micros.map(|micros| median(micros).unwrap_or_default());
    let bytes = std::fs::metadata(&path).map_or(0, |file| file.len());
    let figures = [
        Figure::new("CPU", without, "µs"),
        Figure::new("CPU with the audit log", with, "µs"),
        Figure::new("audit record", bytes as f64 / (amounts.puts * ROUNDS) as f64, "bytes"),
    ];
    figure::report(&system.name, "put of 256 bytes", &figures)
}

/// Makes `count` calls, [`CLIENTS`] at a time.
async fn run_concurrently<F: Future<Output = Result<()>>>(count: usize, call: impl Fn(usize) -> F) -> Result<()> {
    use futures::{StreamExt as _, TryStreamExt as _};
    let calls = futures::stream::iter((0..count).map(call));
    calls.buffer_unordered(CLIENTS).try_collect::<Vec<()>>().await.map(drop)
}
