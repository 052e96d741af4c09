//! Measures the disk space and the CPU time that one member needs for each byte and each value that it stores.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quorate_proto::etcdserverpb::{CompactionRequest, DefragmentRequest, RangeRequest};
use rand::Rng;

use crate::cluster::{Cluster, Network, System};
use crate::connection::{Connection, wait_until_serving};
use crate::data::{Data, Layout, put_all};
use crate::pods::pod;
use crate::scenarios::files::allocated_bytes;

/// Each key is created, and updated twice.
pub(crate) const VERSIONS: u32 = 3;
/// A transaction has ten puts, or fewer if they would exceed a megabyte.
const PUTS_PER_TXN: usize = 10;
const TXN_BYTES_MAX: usize = 1 << 20;
/// Long enough for both systems to flush.
const SETTLE_TIME: Duration = Duration::from_secs(6);
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The keys and values of each version, oldest first.
pub struct Versions(pub(crate) Vec<Vec<(Bytes, Bytes)>>);

impl Versions {
    /// This many [pods](crate::pods).
    pub fn pods(count: u64) -> Self {
        Self((0..VERSIONS).map(|updates| (0..count).map(|number| pod(number, updates)).collect()).collect())
    }

    /// Values that do not compress.
    pub fn random(count: u64, value_bytes: usize) -> Self {
        let data = Data { keys: count, value_bytes, layout: Layout::Kubernetes };
        let pair = |number| {
            let mut value = vec![0; value_bytes];
            rand::rng().fill_bytes(&mut value);
            (data.key(number), value.into())
        };
        Self((0..VERSIONS).map(|_| (0..count).map(pair).collect()).collect())
    }
}

/// Sizes are multiples of the keys and values.
#[derive(Debug)]
pub struct Footprint {
    /// The files other than the WAL, with all versions.
    pub with_history: f64,
    /// The same after compaction and defragmentation, relative to the last version.
    pub compacted: f64,
    /// What was written to the disk for all versions, with the WAL.
    pub written: f64,
    /// Server CPU time for each value that was put.
    pub put_cpu: Duration,
    /// Server CPU time for the first get of a key after a restart.
    pub get_cpu: Duration,
}

/// Runs one member in `dir`.
pub async fn measure(system: &System, Versions(versions): &Versions, dir: &Path) -> Result<Footprint> {
    let last = versions.last().filter(|last| !last.is_empty()).context("there are no values")?;
    let bytes = |pairs: &Vec<(Bytes, Bytes)>| pairs.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
    let put_bytes = versions.iter().map(bytes).sum::<usize>() as f64;
    let mut cluster = Cluster::start_with(system, dir, 1, Network::Plain)?;
    let connection = connect(&cluster).await?;
    tokio::time::sleep(SETTLE_TIME).await;

    let cpu_before = cluster.cpu_time()?;
    let written_before = written_bytes(&cluster)?;
    let puts_per_txn = (TXN_BYTES_MAX * last.len() / bytes(last)).clamp(1, PUTS_PER_TXN);
    let mut revision = 0;
    for pairs in versions.iter().flat_map(|pairs| pairs.chunks(puts_per_txn)) {
        let response = connection.kv().txn(put_all(pairs.iter().cloned(), 0)).await?.into_inner();
        revision = response.header.context("no header")?.revision;
    }
    tokio::time::sleep(SETTLE_TIME).await;
    let put_cpu = cluster.cpu_time()?.since(cpu_before) / (last.len() as u32 * VERSIONS);
    let written = (written_bytes(&cluster)? - written_before) as f64 / put_bytes;
    let with_history = engine_bytes(&cluster)? / put_bytes;

    connection.kv().compact(CompactionRequest { revision, physical: true }).await?;
    connection.maintenance().defragment(DefragmentRequest {}).await?;
    let compacted = engine_bytes(&cluster)? / bytes(last) as f64;

    cluster.restart();
    let get_cpu = get_cpu(&cluster, last.clone()).await?;
    Ok(Footprint { with_history, compacted, written, put_cpu, get_cpu })
}

async fn get_cpu(cluster: &Cluster, mut pairs: Vec<(Bytes, Bytes)>) -> Result<Duration> {
    // The order of the keys is unrelated to the order in which they were written.
    pairs.sort();
    let connection = connect(cluster).await?;
    let cpu_before = cluster.cpu_time()?;
    for (key, value) in &pairs {
        let request = RangeRequest { key: key.clone(), serializable: true, ..RangeRequest::default() };
        let found = connection.kv().range(request).await?.into_inner().kvs;
        ensure!(found.first().is_some_and(|kv| kv.value == value), "{key:?} has the wrong value");
    }
    Ok(cluster.cpu_time()?.since(cpu_before) / pairs.len() as u32)
}

async fn connect(cluster: &Cluster) -> Result<Connection> {
    wait_until_serving(cluster, START_TIMEOUT).await?;
    Connection::open(cluster.client_ports()[0]).await
}

fn engine_bytes(cluster: &Cluster) -> Result<f64> {
    let engines = ["engine.redb", "engine.sled", "member/snap/db"];
    let sizes = engines.iter().map(|name| allocated_bytes(&cluster.data_dirs()[0].join(name)));
    Ok(sizes.sum::<std::io::Result<u64>>()? as f64)
}

fn written_bytes(cluster: &Cluster) -> Result<u64> {
    let counters = std::fs::read_to_string(format!("/proc/{}/io", cluster.pids().next().context("no member")?))?;
    let written = counters.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    Ok(written.context("/proc/PID/io has no write_bytes")?.parse()?)
}
