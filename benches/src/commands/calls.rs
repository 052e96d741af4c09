//! Compares the calls of `Db` with the single calls that they replace, on three members.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use futures::future::try_join_all;
use quorate_client::{Client, ConnectOptions};
use quorate_testkit::scratch_dir;

use crate::cluster::{Cluster, System};
use crate::connection::wait_until_serving;
use crate::figure::{self, Figure, QUORATE};

const VALUE: [u8; 256] = [7; 256];
const KEYS: u64 = 10_000;

/// Measure settled puts, `get_many`, `put_many` and `add` beside single calls
#[derive(Parser)]
pub struct Args {
    /// The `quorate` binary
    bin: PathBuf,
    /// The length of each row
    #[arg(long, default_value_t = 10)]
    seconds: u64,
}

fn key(number: u64) -> String {
    format!("bench/{:018}", number % KEYS)
}

struct Bench {
    cluster: Cluster,
    length: Duration,
}

impl Bench {
    /// Reports the keys per second and the members' CPU time per key. Each `call` covers `keys_per_call` keys.
    async fn row(
        &self,
        name: &str,
        tasks: usize,
        keys_per_call: u64,
        call: impl AsyncFn(u64) -> Result<()>,
    ) -> Result<()> {
        let calls = AtomicU64::new(0);
        let cpu_before = self.cluster.cpu_time()?;
        let began = Instant::now();
        let task = async || {
            while began.elapsed() < self.length {
                call(calls.fetch_add(1, Relaxed)).await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..tasks).map(|_| task())).await?;
        let keys = (calls.load(Relaxed) * keys_per_call) as f64;
        let rate = Figure::count("keys per second", (keys / began.elapsed().as_secs_f64()) as u64);
        let cpu = Figure::micros("CPU per key", self.cluster.cpu_time()?.since(cpu_before).div_f64(keys.max(1.0)));
        figure::report(QUORATE, name, &[rate, cpu])
    }
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(args: Args) -> Result<()> {
    let scratch = scratch_dir()?;
    let cluster = Cluster::start(&System::new(&args.bin, &[]).with_large_quota(), scratch.path())?;
    wait_until_serving(&cluster, Duration::from_secs(60)).await?;
    let endpoints: Vec<_> = cluster.client_ports().iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let client = Client::connect(endpoints, ConnectOptions::new().timeout(Duration::from_secs(30))).await?;
    let db = client.db();
    let bench = Bench { cluster, length: Duration::from_secs(args.seconds) };
    let all_pairs = || (0..KEYS).map(|number| (key(number), VALUE));
    db.put_many(all_pairs()).await?;

    // Twice, so that the difference can be told from a drift of the machine.
    for round in 1..=2 {
        let plain = async |number| Ok(client.put(key(number), VALUE, None).await.map(drop)?);
        bench.row(&format!("plain put, 64 tasks, round {round}"), 64, 1, plain).await?;
        let settled = async |number| Ok(db.put(key(number), VALUE).await.map(drop)?);
        bench.row(&format!("settled put, 64 tasks, round {round}"), 64, 1, settled).await?;
    }
    bench.row("get, 64 tasks", 64, 1, async |number| Ok(db.get(key(number)).await.map(drop)?)).await?;
    let get_many = async |_| {
        ensure!(db.get_many((0..KEYS).map(key)).await?.iter().all(Option::is_some), "a key is missing");
        Ok(())
    };
    bench.row("get_many, 1 task", 1, KEYS, get_many).await?;
    bench.row("put of one key, 48 tasks", 48, 1, async |_| Ok(db.put("counter", "0").await.map(drop)?)).await?;
    bench.row("add to one key, 48 tasks", 48, 1, async |_| Ok(db.add("counter", 1).await.map(drop)?)).await?;
    // Last, because it leaves the members with the most to write back.
    bench.row("put_many, 1 task", 1, KEYS, async |_| Ok(db.put_many(all_pairs()).await.map(drop)?)).await
}
