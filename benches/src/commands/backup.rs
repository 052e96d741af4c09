//! Measures the lag of a continuous backup under load, and the time and memory of a restore.

use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use quorate_proto::etcdserverpb::{CompactionRequest, PutRequest};
use quorate_proto::quorate_v1::diagnostics_client::DiagnosticsClient;
use quorate_proto::quorate_v1::{BackupReport, MemberReportRequest, MemberReportResponse};
use quorate_testkit::{Member, Process, Server, Signal, program, scratch_dir};

use crate::connection::Connection;
use crate::data::{Data, Layout, ValuePool};
use crate::figure::{self, Figure, QUORATE};
use crate::timed_command::measure;

const CLIENTS: u64 = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Kubernetes with 5,000 nodes writes about this much between two compactions.
const PUTS_PER_COMPACTION: u64 = 180_000;

/// Measure the lag of a backup, and restores from it.
///
/// Fill one member, give it a file:// backup, and restore it from the first base. Then overwrite its keys in rounds, and
/// restore the latest point after each. Needs free space for seven times the stored data.
#[derive(Parser)]
pub struct Args {
    /// The `quorate` binary
    #[arg(env = "QUORATE_BIN")]
    bin: PathBuf,
    /// Size of all values, in MB
    #[arg(long, default_value_t = 5000)]
    megabytes: u64,
    /// Size of one value
    #[arg(long, default_value_t = 4096)]
    value_bytes: usize,
    /// Write generated pods of about 10 KB instead of random values
    #[arg(long, conflicts_with = "value_bytes")]
    pods: bool,
    /// Rounds of overwrites
    #[arg(long, default_value_t = 4)]
    rounds: u64,
    /// Overwrites in each round, in MB. Default: an eighth of the values
    #[arg(long)]
    round_megabytes: Option<u64>,
}

struct Bench {
    binary: PathBuf,
    dir: PathBuf,
    url: String,
    member: Member,
    data: Data,
    values: ValuePool,
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(args: Args) -> Result<()> {
    let dir = scratch_dir()?;
    let values = if args.pods { ValuePool::pods(u64::MAX) } else { ValuePool::random(args.value_bytes) };
    let value_bytes = (0..1000).map(|number| values.get(number).len()).sum::<usize>() / 1000;
    let puts_of = |megabytes: u64| (megabytes * 1_000_000 / value_bytes as u64).max(1);
    let keys = puts_of(args.megabytes);
    let bench = Bench {
        binary: std::fs::canonicalize(&args.bin)?,
        dir: dir.path().to_owned(),
        url: format!("file://{}/archive", dir.path().display()),
        member: Member::new(dir.path(), "m0")?,
        data: Data { keys, value_bytes, layout: Layout::Kubernetes },
        values,
    };

    // With its whole log, the backup would begin with an empty base.
    let server = bench.start(&["--wal-keep-bytes=1048576"])?;
    while bench.member_report().await.is_err() {
        server.check_running()?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bench.data.load(&Connection::open(bench.member.client.port()).await?, &bench.values, 0).await?;
    stop(server);
    stop(bench.start_with_backup().await?);
    bench.restore("base")?;

    let puts = puts_of(args.round_megabytes.unwrap_or(args.megabytes / 8));
    for round in 0..args.rounds {
        let server = bench.start_with_backup().await?;
        bench.write_and_report(keys + round * puts..keys + (round + 1) * puts).await?;
        stop(server);
        bench.restore(&format!("round {}", round + 1))?;
    }
    Ok(())
}

impl Bench {
    fn start(&self, flags: &[&str]) -> Result<Process> {
        let mut command = Server::at(&self.binary).command();
        command.args(self.member.flags()).args(flags);
        Process::start(command, self.member.log_path())
    }

    /// Returns once the archive has a base.
    async fn start_with_backup(&self) -> Result<Process> {
        let server = self.start(&["--backup-url", &self.url])?;
        while !self.report().await.is_ok_and(|report| report.last_base > 0) {
            server.check_running()?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(server)
    }

    async fn write_and_report(&self, puts: Range<u64>) -> Result<()> {
        let began = Instant::now();
        let count = puts.end - puts.start;
        let mut lag_millis = 0;
        let mut write = std::pin::pin!(self.write(puts));
        while tokio::time::timeout(POLL_INTERVAL, &mut write).await.ok().transpose()?.is_none() {
            lag_millis = lag_millis.max(self.report().await?.lag_millis);
        }
        let rate = count as f64 / began.elapsed().as_secs_f64();
        let figures = [
            Figure::count("puts", count),
            Figure::new("throughput", rate, "ops/s"),
            Figure::new("oldest write not archived", lag_millis as f64, "ms"),
        ];
        figure::report(QUORATE, "overwrites", &figures)
    }

    /// Makes the puts with these numbers. Those beyond the number of keys overwrite.
    async fn write(&self, puts: Range<u64>) -> Result<()> {
        let connection = Connection::open(self.member.client.port()).await?;
        let clients = (0..CLIENTS).map(|client| {
            let mut kv = connection.kv();
            let numbers = (puts.start + client..puts.end).step_by(CLIENTS as usize);
            async move {
                for number in numbers {
                    let key = self.data.key(number % self.data.keys);
                    let value = self.values.get(number);
                    let header = kv.put(PutRequest { key, value, ..PutRequest::default() }).await?.into_inner().header;
                    if (number + 1).is_multiple_of(PUTS_PER_COMPACTION.min(self.data.keys).max(1000)) {
                        let revision = header.context("no header")?.revision;
                        kv.compact(CompactionRequest { revision, physical: false }).await?;
                    }
                }
                anyhow::Ok(())
            }
        });
        futures::future::try_join_all(clients).await.map(drop)
    }

    async fn report(&self) -> Result<BackupReport> {
        self.member_report().await?.backup.context("no backup report")
    }

    async fn member_report(&self) -> Result<MemberReportResponse> {
        let connection = Connection::open(self.member.client.port()).await?;
        let mut diagnostics = DiagnosticsClient::with_origin(connection.clone(), connection.origin());
        Ok(diagnostics.member_report(MemberReportRequest::default()).await?.into_inner())
    }

    fn restore(&self, what: &str) -> Result<()> {
        let list = program(&self.binary).args(["backup", "list", &self.url, "-w", "json"]).output()?;
        ensure!(list.status.success(), "backup list: {}", String::from_utf8_lossy(&list.stderr));
        let timelines: serde_json::Value = serde_json::from_slice(&list.stdout)?;
        let window = &timelines["timelines"][0]["windows"][0];
        let line = format!("backup restore {} --data-dir restored", self.url);
        let (elapsed, peak_kib) = measure(&self.binary, &self.dir, &line)?;
        let mut figures = vec![Figure::time("duration", elapsed), Figure::size("peak RSS", peak_kib << 10)];
        figures.extend(window["bases"].as_u64().map(|bases| Figure::count("bases", bases)));
        figures.extend(window["restore_seconds"].as_f64().map(|seconds| Figure::new("estimate", seconds, "s")));
        figure::report(QUORATE, &format!("restore of {what}"), &figures)?;
        Ok(std::fs::remove_dir_all(self.dir.join("restored"))?)
    }
}

fn stop(server: Process) {
    server.signal(Signal::TERM);
    server.wait_exit();
}
