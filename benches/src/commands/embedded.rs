//! Compares one caller's gets and durable puts: on raw engines, on an embedded node, and through the client.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use hdrhistogram::Histogram;
use quorate_client::store::Db;
use quorate_client::{Client, ConnectOptions};
use quorate_node::{EngineKind, Node};
use quorate_testkit::{Process, Server, free_address};
use redb::{ReadableDatabase, ReadableTable, TableDefinition};

use crate::figure::{self, Figure, QUORATE};

const VALUE: [u8; 256] = [7; 256];

/// Compare an embedded node with its storage engines, and with the client on loopback
#[derive(Parser)]
pub struct Args {
    /// The `quorate` binary
    bin: PathBuf,
    /// Keys to write and then read
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    /// Repeat the puts, and then the gets, for at least this long
    #[arg(long, default_value_t = 0)]
    seconds: u64,
    /// Leave out sled
    #[arg(long)]
    no_sled: bool,
}

/// Each operation visits every key, and starts over until `length` has passed.
struct Round {
    keys: Vec<String>,
    length: Duration,
}

/// Reports the p50 and the p99 of each operation. `get` returns whether it found the key.
async fn measure(
    name: &str,
    round: &Round,
    put: impl AsyncFn(&str) -> Result<()>,
    get: impl AsyncFn(&str) -> Result<bool>,
) -> Result<()> {
    let puts = percentiles("put", round, put).await?;
    let checked_get = async |key: &str| {
        ensure!(get(key).await?, "{name} has lost {key}");
        Ok(())
    };
    let gets = percentiles("get", round, checked_get).await?;
    figure::report(QUORATE, name, &[puts, gets].concat())
}

async fn percentiles(name: &str, round: &Round, operation: impl AsyncFn(&str) -> Result<()>) -> Result<[Figure; 2]> {
    let mut nanos = Histogram::<u64>::new(3)?;
    let start = Instant::now();
    while nanos.is_empty() || start.elapsed() < round.length {
        for key in &round.keys {
            let began = Instant::now();
            operation(key).await?;
            nanos.record(began.elapsed().as_nanos() as u64)?;
        }
    }
    let time = |percent: f64| Duration::from_nanos(nanos.value_at_percentile(percent));
    Ok([50.0, 99.0].map(|percent: f64| Figure::micros(format!("{name} p{percent}"), time(percent))))
}

async fn raw_redb(dir: &Path, round: &Round) -> Result<()> {
    const TABLE: TableDefinition<&str, &[u8]> = TableDefinition::new("keys");
    let db = redb::Database::create(dir.join("raw.redb"))?;
    let put = async |key: &str| {
        let txn = db.begin_write()?;
        txn.open_table(TABLE)?.insert(key, &VALUE[..])?;
        Ok(txn.commit()?)
    };
    measure("Raw redb", round, put, async |key| Ok(db.begin_read()?.open_table(TABLE)?.get(key)?.is_some())).await
}

async fn raw_sled(dir: &Path, round: &Round) -> Result<()> {
    let db = sled::open(dir.join("raw.sled"))?;
    let put = async |key: &str| {
        db.insert(key, &VALUE[..])?;
        Ok(db.flush().map(drop)?)
    };
    measure("Raw sled", round, put, async |key| Ok(db.get(key)?.is_some())).await
}

async fn store(name: &str, db: &Db, round: &Round) -> Result<()> {
    let put = async |key: &str| Ok(db.put(key, VALUE).await.map(drop)?);
    measure(name, round, put, async |key| Ok(db.get(key).await?.is_some())).await
}

async fn remote(bin: &Path, dir: &Path, round: &Round) -> Result<()> {
    let url = format!("http://{}", free_address());
    let mut command = Server::at(bin).command();
    command.arg("--data-dir").arg(dir.join("server")).arg("--listen-peer-urls=http://127.0.0.1:0");
    command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
    let _server = Process::start(command, dir.join("server.log"))?;
    let client = Client::connect([url], ConnectOptions::new()).await?;
    client.with_timeout(Duration::from_secs(30)).get("ready", None).await?;
    store("Client on loopback, redb", &client.db(), round).await
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(args: Args) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let keys: Vec<String> = (0..args.keys).map(|_| format!("{:024x}", rand::random::<u64>())).collect();
    let round = Round { keys, length: Duration::from_secs(args.seconds) };
    raw_redb(dir.path(), &round).await?;
    let mut engines = vec![EngineKind::Redb];
    if !args.no_sled {
        raw_sled(dir.path(), &round).await?;
        engines.push(EngineKind::Sled);
    }
    for engine in engines {
        let node = Node::builder(dir.path().join(engine.name())).engine(engine).open().await?;
        store(&format!("Embedded, {}", engine.name()), &node.db(), &round).await?;
        node.shutdown().await;
    }
    remote(&args.bin, dir.path(), &round).await?;
    let mut opens = Vec::new();
    for _ in 0..21 {
        let began = Instant::now();
        let _node = Node::temporary().await?;
        opens.push(began.elapsed());
    }
    opens.sort_unstable();
    figure::report(QUORATE, "Temporary node", &[Figure::time("open p50", opens[opens.len() / 2])])
}
