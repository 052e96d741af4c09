//! `quorate-backup-bench`: measures the lag of a continuous backup under load, and the time and memory of a restore.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Parser;
use quorate_benches::command::measure;
use quorate_benches::connection::Connection;
use quorate_benches::data::ValuePool;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::quorate_v1::diagnostics_client::DiagnosticsClient;
use quorate_proto::quorate_v1::{BackupReport, MemberReportRequest};
use quorate_testkit::{Member, Process, Server, Signal, scratch_dir};

const CLIENTS: u64 = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Fill one member that has a file:// backup, then restore it from the log and from a base. Needs free space for seven
/// times the data.
#[derive(Parser)]
#[command(version)]
struct Args {
    /// The `quorate` binary
    #[arg(env = "QUORATE_BIN")]
    bin: PathBuf,
    /// Size of all values, in MB
    #[arg(long, default_value_t = 5000)]
    megabytes: u64,
    /// Size of one value
    #[arg(long, default_value_t = 4096)]
    value_bytes: usize,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args = Args::parse();
    let dir = scratch_dir()?;
    let binary = std::fs::canonicalize(&args.bin)?;
    let member = Member::new(dir.path(), "m0")?;
    let url = format!("file://{}/archive", dir.path().display());
    let start = |base_interval: &str| {
        let mut command = Server::at(&binary).command();
        command.args(member.flags()).args(["--backup-url", &url, "--backup-base-interval", base_interval]);
        Process::start(command, member.log_path())
    };

    let server = start("24h")?;
    let first_base = wait_for_base(member.client.port(), 0).await;
    let keys = args.megabytes * 1_000_000 / args.value_bytes as u64;
    let began = Instant::now();
    let mut lag_millis = 0;
    let mut fill = std::pin::pin!(fill(member.client.port(), keys, args.value_bytes));
    while tokio::time::timeout(POLL_INTERVAL, &mut fill).await.ok().transpose()?.is_none() {
        lag_millis = lag_millis.max(report(member.client.port()).await?.lag_millis);
    }
    let rate = keys as f64 / began.elapsed().as_secs_f64();
    println!("{keys} puts at {rate:.0} a second; the oldest write not archived was {lag_millis} ms old");
    stop(server);
    restore(&binary, dir.path(), &url, "log")?;

    let server = start("1s")?;
    wait_for_base(member.client.port(), first_base).await;
    stop(server);
    restore(&binary, dir.path(), &url, "base")
}

async fn fill(port: u16, keys: u64, value_bytes: usize) -> Result<()> {
    let connection = Connection::open(port).await?;
    let values = &ValuePool::random(value_bytes);
    let clients = (0..CLIENTS).map(|first| {
        let mut kv = connection.kv();
        async move {
            for number in (first..keys).step_by(CLIENTS as usize) {
                // Multiplying by an odd number scatters the keys.
                let key = format!("/data/{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15)).into();
                kv.put(PutRequest { key, value: values.get(number), ..PutRequest::default() }).await?;
            }
            anyhow::Ok(())
        }
    });
    futures::future::try_join_all(clients).await.map(drop)
}

async fn report(port: u16) -> Result<BackupReport> {
    let connection = Connection::open(port).await?;
    let mut diagnostics = DiagnosticsClient::with_origin(connection.clone(), connection.origin());
    diagnostics.member_report(MemberReportRequest::default()).await?.into_inner().backup.context("no backup report")
}

/// Waits for a base that is newer than `after`, and returns its time.
async fn wait_for_base(port: u16, after: i64) -> i64 {
    loop {
        match report(port).await {
            Ok(report) if report.last_base > after => return report.last_base,
            Ok(_) | Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

fn stop(server: Process) {
    server.signal(Signal::TERM);
    server.wait_exit();
}

fn restore(binary: &Path, dir: &Path, url: &str, source: &str) -> Result<()> {
    let (elapsed, peak_kib) = measure(binary, dir, &format!("backup restore {url} --data-dir restored"))?;
    println!("restore from the {source}: {:.1} s, {} MiB peak", elapsed.as_secs_f64(), peak_kib >> 10);
    Ok(std::fs::remove_dir_all(dir.join("restored"))?)
}
