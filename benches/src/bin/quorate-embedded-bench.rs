//! Compares one caller's gets and durable puts: on raw engines, on an embedded node, and through the client.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use quorate_client::store::Db;
use quorate_client::{Client, ConnectOptions};
use quorate_node::{EngineKind, Node};
use quorate_testkit::{Process, Server, free_address};
use redb::{ReadableDatabase, TableDefinition};

const VALUE: [u8; 256] = [7; 256];

/// Compare an embedded node with its storage engines, and with the client on loopback
#[derive(Parser)]
struct Arguments {
    /// The `quorate` binary
    bin: PathBuf,
    /// Keys to write and then read
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
}

/// Prints a table row with the p50 and the p99 of each operation. `get` returns whether it found the key.
async fn measure(
    name: &str,
    keys: &[String],
    put: impl AsyncFn(&str) -> Result<()>,
    get: impl AsyncFn(&str) -> Result<bool>,
) -> Result<()> {
    let puts = percentiles(keys, put).await?;
    let checked_get = async |key: &str| {
        ensure!(get(key).await?, "{name} has lost {key}");
        Ok(())
    };
    println!("| {name} | {puts} | {} |", percentiles(keys, checked_get).await?);
    Ok(())
}

async fn percentiles(keys: &[String], operation: impl AsyncFn(&str) -> Result<()>) -> Result<String> {
    let mut times = Vec::new();
    for key in keys {
        let began = Instant::now();
        operation(key).await?;
        times.push(began.elapsed());
    }
    times.sort_unstable();
    let micros = |percent: usize| times[times.len() * percent / 100].as_secs_f64() * 1e6;
    Ok(format!("{:.1} | {:.1}", micros(50), micros(99)))
}

async fn raw_redb(dir: &Path, keys: &[String]) -> Result<()> {
    const TABLE: TableDefinition<&str, &[u8]> = TableDefinition::new("keys");
    let db = redb::Database::create(dir.join("raw.redb"))?;
    let put = async |key: &str| {
        let txn = db.begin_write()?;
        txn.open_table(TABLE)?.insert(key, &VALUE[..])?;
        Ok(txn.commit()?)
    };
    measure("Raw redb", keys, put, async |key| Ok(db.begin_read()?.open_table(TABLE)?.get(key)?.is_some())).await
}

async fn raw_sled(dir: &Path, keys: &[String]) -> Result<()> {
    let db = sled::open(dir.join("raw.sled"))?;
    let put = async |key: &str| {
        db.insert(key, &VALUE[..])?;
        Ok(db.flush().map(drop)?)
    };
    measure("Raw sled", keys, put, async |key| Ok(db.get(key)?.is_some())).await
}

async fn store(name: &str, db: &Db, keys: &[String]) -> Result<()> {
    let put = async |key: &str| Ok(db.put(key, VALUE).await.map(drop)?);
    measure(name, keys, put, async |key| Ok(db.get(key).await?.is_some())).await
}

async fn remote(bin: &Path, dir: &Path, keys: &[String]) -> Result<()> {
    let url = format!("http://{}", free_address());
    let mut command = Server::at(bin).command();
    command.arg("--data-dir").arg(dir.join("server")).arg("--listen-peer-urls=http://127.0.0.1:0");
    command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
    let _server = Process::start(command, dir.join("server.log"))?;
    let client = Client::connect([url], ConnectOptions::new()).await?;
    client.with_timeout(Duration::from_secs(30)).get("ready", None).await?;
    store("Client on loopback, redb", &client.db(), keys).await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let dir = tempfile::tempdir()?;
    let keys: Vec<String> = (0..arguments.keys).map(|_| format!("{:024x}", rand::random::<u64>())).collect();
    println!("| In µs | Put, p50 | p99 | Get, p50 | p99 |\n|---|---|---|---|---|");
    raw_redb(dir.path(), &keys).await?;
    raw_sled(dir.path(), &keys).await?;
    for engine in [EngineKind::Redb, EngineKind::Sled] {
        let node = Node::builder(dir.path().join(engine.name())).engine(engine).open().await?;
        store(&format!("Embedded, {}", engine.name()), &node.db(), &keys).await?;
        node.shutdown().await;
    }
    remote(&arguments.bin, dir.path(), &keys).await?;
    let mut opens = Vec::new();
    for _ in 0..21 {
        let began = Instant::now();
        let _node = Node::temporary().await?;
        opens.push(began.elapsed());
    }
    opens.sort_unstable();
    println!("\nA temporary node opens in a median of {:.1?}.", opens[opens.len() / 2]);
    Ok(())
}
