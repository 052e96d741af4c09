//! `check perf` and `check datascale`: load tests, with etcdctl's workloads, limits and messages.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use quorate_client::{Client, Endpoint, GetOptions};
use quorate_proto::etcdserverpb::{CompactionRequest, DefragmentRequest, DeleteRangeRequest};
use tokio::task::JoinSet;

use crate::context::Context;
use crate::error::{CliError, Exit, describe};
use crate::member_choice;
use crate::output::print_line;
use crate::output::progress::{Progress, Unit};
use crate::signals::Signals;

const KEY_BYTES: usize = 256;
const VALUE_BYTES: usize = 1024;
/// The check fails unless throughput exceeds this fraction of the target.
const THROUGHPUT_RATIO_MIN: f64 = 0.9;
const SLOWEST_SECONDS_MAX: f64 = 0.5;
const DEVIATION_SECONDS_MAX: f64 = 0.1;

/// Arguments of `check perf`.
#[derive(Debug, Clone, Args)]
pub struct PerfArgs {
    /// Prefix of the test keys; no existing key may have it
    #[arg(long, default_value = "/etcdctl-check-perf/")]
    prefix: String,
    #[command(flatten)]
    common: CommonArgs,
}

/// Arguments of `check datascale`.
#[derive(Debug, Clone, Args)]
pub struct DatascaleArgs {
    /// Prefix of the test keys; no existing key may have it
    #[arg(long, default_value = "/etcdctl-check-datascale/")]
    prefix: String,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Clone, Args)]
struct CommonArgs {
    /// Workload size
    #[arg(long, default_value = "s")]
    load: Load,
    /// Compact to the latest revision after the test
    #[arg(long)]
    auto_compact: bool,
    /// Defragment the endpoints after the test
    #[arg(long)]
    auto_defrag: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Load {
    #[value(name = "s", alias = "small")]
    Small,
    #[value(name = "m", alias = "medium")]
    Medium,
    #[value(name = "l", alias = "large")]
    Large,
    #[value(name = "xl", alias = "xLarge")]
    ExtraLarge,
}

#[derive(Clone, Copy)]
struct Workload {
    clients: u64,
    /// Total across all clients.
    writes: u64,
    /// Target rate across all clients, or `None` for unthrottled.
    per_second: Option<u64>,
    /// No write starts after this time, even if the cluster has been too slow for all of them.
    duration_max: Duration,
}

const PERF_SECONDS: u64 = 60;

impl Load {
    fn perf(self) -> Workload {
        let (per_second, clients) = match self {
            Load::Small => (150, 50),
            Load::Medium => (1000, 200),
            Load::Large => (8000, 500),
            Load::ExtraLarge => (15_000, 1000),
        };
        let duration_max = Duration::from_secs(PERF_SECONDS);
        Workload { clients, writes: per_second * PERF_SECONDS, per_second: Some(per_second), duration_max }
    }

    fn datascale(self) -> Workload {
        let (writes, clients) = match self {
            Load::Small => (10_000, 50),
            Load::Medium => (100_000, 200),
            Load::Large => (1_000_000, 500),
            Load::ExtraLarge => (3_000_000, 1000),
        };
        Workload { clients, writes, per_second: None, duration_max: Duration::MAX }
    }
}

/// Latencies and errors of a load test.
#[derive(Default)]
struct LoadReport {
    latency_seconds: Vec<f64>,
    errors: Vec<String>,
    elapsed: Duration,
    is_interrupted: bool,
}

impl LoadReport {
    /// Runs `clean_up` until the next signal, and fails if the test was interrupted. Otherwise returns how `clean_up`
    /// ended, because the results hold even if it failed.
    async fn finish(
        &self,
        prefix: &str,
        clean_up: impl Future<Output = Result<(), CliError>>,
        signals: &mut Signals,
    ) -> Result<Result<(), CliError>, CliError> {
        let interrupted = |outcome: &str| Err(CliError::new(Exit::Interrupted, format!("interrupted: {outcome}")));
        let cleaned = tokio::select! {
            cleaned = clean_up => cleaned,
            () = signals.next() => return interrupted(&leftovers(prefix)),
        };
        if self.is_interrupted { cleaned.and(interrupted("the test keys are deleted")) } else { Ok(cleaned) }
    }

    fn per_second(&self) -> f64 {
        self.latency_seconds.len() as f64 / self.elapsed.as_secs_f64().max(f64::EPSILON)
    }

    fn slowest(&self) -> f64 {
        self.latency_seconds.iter().copied().fold(0.0, f64::max)
    }

    fn deviation(&self) -> f64 {
        let count = self.latency_seconds.len().max(1) as f64;
        let mean = self.latency_seconds.iter().sum::<f64>() / count;
        (self.latency_seconds.iter().map(|latency| (latency - mean).powi(2)).sum::<f64>() / count).sqrt()
    }

    /// One line per distinct error, with its count.
    fn error_lines(&self) -> Vec<String> {
        let mut kinds: Vec<&String> = self.errors.iter().collect();
        kinds.sort_unstable();
        kinds.dedup();
        let count = |kind: &String| self.errors.iter().filter(|error| *error == kind).count();
        kinds.into_iter().map(|kind| format!("FAIL: ERROR({kind}) -> {}", count(kind))).collect()
    }
}

/// Runs `check perf`.
pub async fn perf(PerfArgs { prefix, common }: PerfArgs, context: &Context) -> Result<(), CliError> {
    let client = context.client().await?;
    require_empty_prefix(&client, &prefix).await?;
    let workload = common.load.perf();
    let mut signals = Signals::new()?;
    let report = write(&client, &prefix, workload, &mut signals).await;
    let cleaned = report.finish(&prefix, clean_up(&client, &prefix, &common, context), &mut signals).await?;
    let mut passed = report.errors.is_empty();
    if !passed {
        print_line("FAIL: too many errors")?;
        for error in report.error_lines() {
            print_line(error)?;
        }
    }
    let per_second = report.per_second();
    let slowest = report.slowest();
    let deviation = report.deviation();
    let target = workload.per_second.unwrap_or_default() as f64;
    let checks = [
        (
            per_second / target > THROUGHPUT_RATIO_MIN,
            "Throughput is",
            "Throughput too low:",
            format!("{per_second:.0} writes/s"),
        ),
        (
            slowest <= SLOWEST_SECONDS_MAX,
            "Slowest request took",
            "Slowest request took too long:",
            format!("{slowest:.6}s"),
        ),
        (deviation <= DEVIATION_SECONDS_MAX, "Stddev is", "Stddev too high:", format!("{deviation:.6}s")),
    ];
    for (is_ok, good, bad, value) in checks {
        passed &= is_ok;
        print_line(if is_ok { format!("PASS: {good} {value}") } else { format!("FAIL: {bad} {value}") })?;
    }
    cleaned?;
    print_line(if passed { "PASS" } else { "FAIL" })?;
    if passed { Ok(()) } else { Err(CliError::silent(Exit::Error)) }
}

/// Runs `check datascale`.
pub async fn datascale(DatascaleArgs { prefix, common }: DatascaleArgs, context: &Context) -> Result<(), CliError> {
    let client = context.client().await?;
    require_empty_prefix(&client, &prefix).await?;
    // As in etcdctl, the first of `--endpoints` is measured. A context's first member may be down.
    let measured =
        if context.has_listed_endpoints() { client.clone() } else { member_choice::up_to_date(&client).await? };
    let endpoint = measured.endpoints().into_iter().next().unwrap_or_default();
    let workload = common.load.datascale();
    let before = resident_bytes(&client, &endpoint).await?;
    print_line(format_args!(
        "Start data scale check for work load [{} key-value pairs, {VALUE_BYTES} bytes per key-value, \
         {} concurrent clients].",
        workload.writes, workload.clients
    ))?;
    let mut signals = Signals::new()?;
    let report = write(&client, &prefix, workload, &mut signals).await;
    let after = resident_bytes(&client, &endpoint).await;
    let cleaned = report.finish(&prefix, clean_up(&client, &prefix, &common, context), &mut signals).await?;
    if !report.errors.is_empty() {
        print_line("FAIL: too many errors")?;
        for error in report.error_lines() {
            print_line(error)?;
        }
        return cleaned.and(Err(CliError::silent(Exit::Error)));
    }
    let used = after?.saturating_sub(before) as f64 / f64::from(1 << 20);
    print_line(format_args!("PASS: Approximate system memory used : {used:.2} MB."))?;
    cleaned
}

fn leftovers(prefix: &str) -> String {
    format!("test keys may remain under {prefix:?}")
}

/// The test deletes its prefix afterwards, so the prefix must not hold existing keys.
async fn require_empty_prefix(client: &Client, prefix: &str) -> Result<(), CliError> {
    let found = client.get(prefix, GetOptions::new().prefix().limit(1)).await?;
    if found.kvs.is_empty() {
        return Ok(());
    }
    let message = format!("prefix {prefix:?} has keys. Delete with `quorate del --prefix {prefix}` first");
    Err(CliError::new(Exit::InvalidInput, message))
}

/// Derives a pseudo-random key from `number`.
fn key(prefix: &str, number: u64) -> Vec<u8> {
    let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mut key = prefix.as_bytes().to_vec();
    while key.len() < prefix.len() + KEY_BYTES {
        state = (state ^ (state >> 31)).wrapping_mul(0x94d0_49bb_1331_11eb).wrapping_add(number);
        key.push(b'a' + u8::try_from(state % 26).unwrap_or_default());
    }
    key
}

async fn write(client: &Client, prefix: &str, workload: Workload, signals: &mut Signals) -> LoadReport {
    let client = client.clone();
    let prefix = prefix.to_owned();
    let put = move |number| {
        let client = client.clone();
        let key = key(&prefix, number);
        async move { client.put(key, vec![b'v'; VALUE_BYTES], None).await.map(drop).map_err(|error| describe(&error)) }
    };
    run(workload, put, signals).await
}

/// Calls `put` with the number of each write.
async fn run<F>(
    workload: Workload,
    put: impl Fn(u64) -> F + Clone + Send + 'static,
    signals: &mut Signals,
) -> LoadReport
where
    F: Future<Output = Result<(), String>> + Send,
{
    let next = Arc::new(AtomicU64::new(0));
    let start = Instant::now();
    let mut clients = JoinSet::new();
    for _ in 0..workload.clients {
        let put = put.clone();
        let next = Arc::clone(&next);
        clients.spawn(async move {
            let mut report = LoadReport::default();
            loop {
                let number = next.fetch_add(1, Relaxed);
                if number >= workload.writes || start.elapsed() >= workload.duration_max {
                    return report;
                }
                if let Some(per_second) = workload.per_second {
                    let due = start + Duration::from_secs_f64(number as f64 / per_second as f64);
                    tokio::time::sleep_until(due.into()).await;
                }
                let sent = Instant::now();
                match put(number).await {
                    Ok(()) => report.latency_seconds.push(sent.elapsed().as_secs_f64()),
                    Err(error) => report.errors.push(error),
                }
            }
        });
    }
    let progress = Progress::new("writing", Unit::Writes);
    let mut total = LoadReport::default();
    let mut tick = tokio::time::interval(Duration::from_secs(1));
    loop {
        tokio::select! {
            done = clients.join_next() => match done {
                Some(Ok(report)) => {
                    total.latency_seconds.extend(report.latency_seconds);
                    total.errors.extend(report.errors);
                }
                Some(Err(error)) => total.errors.push(error.to_string()),
                None => break,
            },
            // The writes in flight must end first, or they could land after the clean-up.
            () = signals.next(), if !total.is_interrupted => {
                total.is_interrupted = true;
                next.store(workload.writes, Relaxed);
            }
            _ = tick.tick() => progress.update(next.load(Relaxed).min(workload.writes), workload.writes),
        }
    }
    progress.clear();
    total.elapsed = start.elapsed();
    total
}

async fn clean_up(client: &Client, prefix: &str, common: &CommonArgs, context: &Context) -> Result<(), CliError> {
    let end = GetOptions::new().prefix();
    let found = client.get(prefix, end.limit(1)).await?;
    if found.kvs.is_empty() {
        return Ok(());
    }
    let client = context.long_running_client(client).await?;
    let mut range_end = prefix.as_bytes().to_vec();
    // UTF-8 never contains 0xff, so this cannot overflow.
    if let Some(last) = range_end.last_mut() {
        *last += 1;
    }
    let delete = DeleteRangeRequest { key: prefix.to_owned().into(), range_end: range_end.into(), prev_kv: false };
    let deleted = client.kv().delete_range(delete).await;
    let deleted = deleted.map_err(|error| CliError::failed(format!("{}: {}", leftovers(prefix), describe(&error))))?;
    if common.auto_compact {
        let revision = deleted.header.map_or(0, |header| header.revision);
        let compact = CompactionRequest { revision, physical: true };
        client.kv().compact(compact).await?;
        print_line(format_args!("Compacted with revision {revision}"))?;
    }
    if common.auto_defrag {
        for endpoint in context.endpoints().await? {
            let pinned = client.at(&endpoint).map_err(CliError::usage)?;
            pinned.maintenance().defragment(DefragmentRequest {}).await?;
            print_line(format_args!("Defragmented {endpoint:?}"))?;
        }
    }
    Ok(())
}

/// Reads the endpoint's resident memory from its metrics.
async fn resident_bytes(client: &Client, endpoint: &str) -> Result<u64, CliError> {
    const NAME: &str = "process_resident_memory_bytes ";
    let failed =
        |reason: String| CliError::failed(format!("FAIL: Could not read process_resident_memory_bytes ({reason})"));
    let text = match Endpoint::parse_client(endpoint, true) {
        Ok(plain @ Endpoint::Tcp { tls: false, .. }) => {
            plain_metrics(&plain).map_err(|error| failed(error.to_string()))?
        }
        _ => async { client.at(endpoint)?.metrics().await }.await.map_err(|error| failed(error.to_string()))?,
    };
    let value =
        text.lines().find_map(|line| line.strip_prefix(NAME)).and_then(|value| value.trim().parse::<f64>().ok());
    value.map(|bytes| bytes as u64).ok_or_else(|| failed("it is not in /metrics".into()))
}

/// Fetches metrics over HTTP/1.1, because etcd treats all plaintext HTTP/2 traffic as gRPC.
fn plain_metrics(endpoint: &Endpoint) -> io::Result<String> {
    let mut stream = TcpStream::connect(&*endpoint.resolve_blocking()?)?;
    let address = endpoint.authority();
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    stream.write_all(format!("GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").as_bytes())?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_distinct_and_have_a_fixed_length() {
        let keys: std::collections::HashSet<_> = (0..1000).map(|number| key("/p/", number)).collect();
        assert_eq!(keys.len(), 1000);
        assert!(keys.iter().all(|key| key.len() == 3 + KEY_BYTES && key.starts_with(b"/p/")));
    }

    #[tokio::test]
    async fn perf_stops_in_time_on_a_slow_cluster_and_datascale_writes_everything() {
        const LATENCY: Duration = Duration::from_millis(10);
        let mut signals = Signals::new().unwrap();
        let slow_put = |_| async {
            tokio::time::sleep(LATENCY).await;
            Ok(())
        };
        let perf = Load::Large.perf();
        assert_eq!(perf.duration_max, Duration::from_mins(1));
        let perf = Workload { clients: 1, writes: 50, duration_max: 5 * LATENCY, ..perf };
        assert!(run(perf, slow_put, &mut signals).await.latency_seconds.len() <= 5);
        let datascale = Workload { clients: 1, writes: 50, ..Load::Large.datascale() };
        assert_eq!(run(datascale, slow_put, &mut signals).await.latency_seconds.len(), 50);
    }

    #[test]
    fn report_statistics() {
        let report = LoadReport {
            is_interrupted: false,
            latency_seconds: vec![0.1, 0.3],
            errors: vec!["b".into(), "a".into(), "b".into()],
            elapsed: Duration::from_secs(2),
        };
        assert_eq!((report.per_second(), report.slowest()), (1.0, 0.3));
        assert!((report.deviation() - 0.1).abs() < 1e-9);
        assert_eq!(report.error_lines(), ["FAIL: ERROR(a) -> 1", "FAIL: ERROR(b) -> 2"]);
    }
}
