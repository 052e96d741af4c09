//! Measures how deleting and compacting many keys affects another client, and what memory and disk remain afterwards.
//!
//! ```sh
//! cargo run --release -p quorate-node --example bulk_delete -- keys=500000 members=3
//! ```
//!
//! | Argument | Meaning |
//! |---|---|
//! | `keys=N` | Keys of 60 bytes with 256-byte values, written in scattered order |
//! | `members=N` | Members, all in this process. CPU time and memory are their total |
//! | `engine=sled` | The storage engine |
//! | `delete=lease` | Attach the keys to a lease and revoke it |
//! | `history=compacted` | Compact once before the delete, as a long-running cluster would have |
//! | `idle=SECONDS` | How long to observe the members after the compaction |

use quorate_core::LeaseId;
use quorate_node::kv::{DeleteOptions, Op, PutOptions, Txn};
use quorate_node::{EngineKind, Keyspace, Node};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::error::Error;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const PREFIX: &str = "/registry/pods/";
const PUTS_PER_TXN: u64 = 128;
const LOADERS: u64 = 8;
/// The other client's delay between puts.
const PUT_INTERVAL: Duration = Duration::from_millis(5);
/// How long the other client continues after an operation returns, because write-back follows the response.
const AFTERMATH: Duration = Duration::from_secs(3);

/// As in the `quorate` binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type Outcome<T> = Result<T, Box<dyn Error>>;

#[tokio::main]
async fn main() -> Outcome<()> {
    std::thread::spawn(|| {
        loop {
            std::thread::sleep(Duration::from_secs(5));
            mimalloc::collect(false);
        }
    });
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: BTreeMap<&str, &str> = arguments.iter().filter_map(|argument| argument.split_once('=')).collect();
    let number = |name: &str, default: u64| arguments.get(name).map_or(Ok(default), |value| value.parse());
    let engine = EngineKind::from_name(arguments.get("engine").unwrap_or(&"redb")).ok_or("unknown engine")?;
    let dir = tempfile::tempdir()?;
    let nodes = start(dir.path(), engine, number("members", 1)?).await?;
    let db = nodes[0].keyspace();
    let report = |label: &str| {
        let status = nodes[0].status();
        println!(
            "  {label}: {} MB resident; engine {} MB, {} MB in use; data directory {} MB",
            resident_bytes() / 1_000_000,
            status.db_size_bytes / 1_000_000,
            status.db_size_in_use_bytes / 1_000_000,
            disk_bytes(&dir.path().join("0")) / 1_000_000,
        );
    };
    report("empty");

    let lease = match arguments.get("delete") {
        Some(&"lease") => db.lease_grant(LeaseId::NONE, 3600).await?.body.0,
        _ => LeaseId::NONE,
    };
    beside_puts("load", &db, load(&db, number("keys", 100_000)?, lease)).await?;
    if arguments.get("history") == Some(&"compacted") {
        beside_puts("first compaction", &db, compact(&db)).await?;
    }
    report("loaded");
    beside_puts("delete", &db, delete(&db, lease)).await?;
    report("deleted");
    beside_puts("compaction", &db, compact(&db)).await?;
    report("compacted");
    for _ in 0..number("idle", 0)?.div_ceil(AFTERMATH.as_secs()) {
        beside_puts("idle", &db, async { Ok(()) }).await?;
        report("later");
    }
    futures::future::join_all(nodes.iter().map(Node::shutdown)).await;
    Ok(())
}

async fn start(dir: &Path, engine: EngineKind, members: u64) -> Outcome<Vec<Node>> {
    let mut cluster = Vec::new();
    for member in 0..members {
        cluster.push((member.to_string(), format!("http://127.0.0.1:{}", quorate_testkit::free_port()?)));
    }
    let nodes = cluster.iter().map(|(name, url)| {
        Node::builder(dir.join(name)).name(name).engine(engine).peer_url(url).initial_cluster(cluster.clone()).open()
    });
    Ok(futures::future::try_join_all(nodes).await?)
}

async fn load(db: &Keyspace, keys: u64, lease: LeaseId) -> Outcome<()> {
    let put = move |number: u64| {
        let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let key = format!("{PREFIX}namespace-{:03}/deployment-abc-{state:016x}", number % 100);
        let value = (0..32).flat_map(|_| {
            state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            state.to_be_bytes()
        });
        Op::put(key, value.collect::<Vec<u8>>(), PutOptions::new().lease(lease))
    };
    let loaders = (0..LOADERS).map(|loader| async move {
        for first in (loader * PUTS_PER_TXN..keys).step_by((LOADERS * PUTS_PER_TXN) as usize) {
            db.txn(Txn::new().then((first..keys.min(first + PUTS_PER_TXN)).map(put))).await?;
        }
        Outcome::Ok(())
    });
    futures::future::try_join_all(loaders).await.map(drop)
}

async fn delete(db: &Keyspace, lease: LeaseId) -> Outcome<()> {
    if lease.is_some() {
        db.lease_revoke(lease).await?;
    } else {
        db.delete_with(PREFIX, DeleteOptions::new().prefix()).await?;
    }
    Ok(())
}

async fn compact(db: &Keyspace) -> Outcome<()> {
    db.compact(db.header().revision, true).await?;
    Ok(())
}

/// Runs `work` while another client writes, and prints its duration and that client's slowest put.
async fn beside_puts(label: &str, db: &Keyspace, work: impl Future<Output = Outcome<()>>) -> Outcome<()> {
    let began = Instant::now();
    let cpu_before = cpu_seconds();
    let is_done = Cell::new(false);
    let work = async {
        let outcome = work.await;
        let took = began.elapsed();
        sleep(AFTERMATH).await;
        is_done.set(true);
        outcome.map(|()| took)
    };
    let puts = async {
        let mut slowest = Duration::ZERO;
        let mut failed = 0;
        while !is_done.get() {
            let sent = Instant::now();
            failed += u32::from(db.put("other", "value").await.is_err());
            slowest = slowest.max(sent.elapsed());
            sleep(PUT_INTERVAL).await;
        }
        (slowest, failed)
    };
    let (took, (slowest, failed)) = tokio::join!(work, puts);
    println!(
        "{label}: {:.2} s, {:.1} s CPU; slowest other put {} ms, {failed} failed",
        took?.as_secs_f64(),
        cpu_seconds() - cpu_before,
        slowest.as_millis(),
    );
    Ok(())
}

fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap_or_default();
    line.trim_end_matches("kB").trim().parse::<u64>().unwrap_or(0) * 1024
}

/// CPU time used so far by all threads.
fn cpu_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let ticks: u64 = after_name.split_whitespace().skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
    ticks as f64 / 100.0
}

/// The disk space allocated to the files under `path`.
fn disk_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.blocks() * 512),
    }
}
