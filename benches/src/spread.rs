//! Measures puts that are spread over many keyspaces, at a steady rate and beyond what the cluster can carry.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use futures::{StreamExt, stream};
use hdrhistogram::Histogram;
use quorate_proto::etcdserverpb::PutRequest;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Code;

use crate::connection::Connection;
use crate::cpu_limit::CpuLimit;
use crate::figure::{self, Figure, QUORATE};
use crate::fleet::{CREATIONS_MAX, Fleet, SETTLE};

const VALUE: Bytes = Bytes::from_static(&[7; 500]);
/// The calls in flight with which the best throughput is looked for. Larger batches raise it, and with 100 keyspaces the
/// last is about the most that a member never rejects.
const CLIENT_COUNTS: [usize; 3] = [256, 1024, 3072];
const OPEN_CALLS_MAX: usize = 50_000;
/// Each member's share of a core during the overload. Otherwise, the members would leave this program too little CPU to
/// send more than they can carry.
const OVERLOAD_CPU_PERCENT: u32 = 25;

struct Outcome {
    /// Counts the puts that succeeded before the end of the measurement.
    per_second: f64,
    /// Latencies in milliseconds.
    accepted: Histogram<u64>,
    rejected: Histogram<u64>,
    /// Other errors, such as timeouts.
    failed: u64,
    cpu: Duration,
    /// The terms in the responses, each with the position of its keyspace.
    terms: BTreeSet<(usize, u64)>,
}

/// Prints the cost of `rate` puts a second in one keyspace and in `count`, and then how those take an overload.
/// Needs root.
pub async fn measure(fleet: &Fleet, count: usize, rate: f64, length: Duration) -> Result<()> {
    fleet.create_many(count, CREATIONS_MAX).await?;
    sleep(SETTLE).await;
    let leaders = fleet.leaders().await?;
    for used in [1, count] {
        let Outcome { accepted, rejected, failed, cpu, .. } =
            offer(fleet, &leaders[..used], Some(rate), OPEN_CALLS_MAX, length).await?;
        let figures = [
            Figure::new("CPU", cpu.as_micros() as f64 / accepted.len() as f64, "µs"),
            latency("p99", &accepted, 0.99),
            Figure::count("errors", rejected.len() + failed),
        ];
        figure::report(QUORATE, &format!("{rate} puts/s over {used} keyspaces"), &figures)?;
    }
    let limits = fleet.cluster.pids().map(|pid| CpuLimit::new(pid, OVERLOAD_CPU_PERCENT));
    let _limits = limits.collect::<Result<Vec<_>>>()?;
    let mut best = 0.0_f64;
    for clients in CLIENT_COUNTS {
        best = best.max(offer(fleet, &leaders, None, clients, length).await?.per_second);
    }
    let overload = offer(fleet, &leaders, Some(best * 3.0), OPEN_CALLS_MAX, length).await?;
    let keyspaces: BTreeSet<_> = overload.terms.iter().map(|(keyspace, _)| keyspace).collect();
    let subject = format!("{OVERLOAD_CPU_PERCENT}% of a core for each member");
    figure::report(QUORATE, &subject, &[Figure::new("best throughput", best, "ops/s")])?;
    let figures = [
        Figure::new("throughput", overload.per_second / best * 100.0, "% of the best"),
        latency("accepted p50", &overload.accepted, 0.5),
        latency("accepted p99", &overload.accepted, 0.99),
        Figure::count("rejected", overload.rejected.len()),
        latency("rejected p50", &overload.rejected, 0.5),
        latency("rejected p99", &overload.rejected, 0.99),
        Figure::count("errors", overload.failed),
        Figure::count("new terms", (overload.terms.len() - keyspaces.len()) as u64),
    ];
    figure::report(QUORATE, "three times that load", &figures)
}

fn latency(name: &str, millis: &Histogram<u64>, quantile: f64) -> Figure {
    Figure::new(name, millis.value_at_quantile(quantile) as f64, "ms")
}

/// Sends puts to the keyspaces in turn. Without a `rate`, each of `calls_max` clients sends one after the other.
async fn offer(
    fleet: &Fleet,
    keyspaces: &[Connection],
    rate: Option<f64>,
    calls_max: usize,
    length: Duration,
) -> Result<Outcome> {
    let before = fleet.cluster.cpu_time()?;
    let began = Instant::now();
    let schedule = stream::iter(0_u32..).then(|number| async move {
        let Some(rate) = rate else { return (number as usize, Instant::now()) };
        let due = began + Duration::from_secs_f64(f64::from(number) / rate);
        if due > Instant::now() {
            sleep_until(due).await;
        }
        (number as usize, due)
    });
    let calls = schedule.take_while(|_| std::future::ready(began.elapsed() < length)).map(|(number, due)| {
        let position = number % keyspaces.len();
        let key = format!("key-{}", rand::random_range(0..10_000)).into();
        let mut kv = keyspaces[position].kv();
        let put = PutRequest { key, value: VALUE, ..PutRequest::default() };
        // Within tokio's budget for one task, thousands of responses would take quadratic time to collect.
        tokio::task::unconstrained(async move { (position, due, kv.put(put).await) })
    });
    let mut calls = std::pin::pin!(calls.buffer_unordered(calls_max));
    let mut accepted = Histogram::new(2)?;
    let mut rejected = Histogram::new(2)?;
    let mut errors = BTreeMap::<_, u64>::new();
    let mut terms = BTreeSet::new();
    let mut in_time = 0_u32;
    while let Some((position, due, response)) = calls.next().await {
        let millis = due.elapsed().as_millis() as u64;
        match response {
            Ok(response) => {
                accepted += millis;
                in_time += u32::from(began.elapsed() < length);
                terms.insert((position, response.into_inner().header.unwrap_or_default().raft_term));
            }
            Err(status) if status.code() == Code::ResourceExhausted => rejected += millis,
            Err(status) => *errors.entry(status.message().to_owned()).or_default() += 1,
        }
    }
    let cpu = fleet.cluster.cpu_time()?.since(before);
    for (error, count) in &errors {
        eprintln!("{count} puts failed: {error}");
    }
    let failed = errors.values().sum();
    Ok(Outcome { per_second: f64::from(in_time) / length.as_secs_f64(), accepted, rejected, failed, cpu, terms })
}
