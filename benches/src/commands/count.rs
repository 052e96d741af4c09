//! Counts instructions and allocations per request with callgrind.
//!
//! Wall time on a shared machine cannot resolve a change of 10%. These counts can, but they leave out the kernel.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_testkit::scratch_dir;

use crate::cluster::{Cluster, System};
use crate::connection::{Connection, wait_until_serving};
use crate::data::ValuePool;
use crate::figure::{self, Figure};

const KEYS: u64 = 500;

/// Count instructions and allocations per request, summed over three members. Needs valgrind.
#[derive(Parser)]
pub struct Args {
    /// The `quorate` binaries to compare, with their symbols
    #[arg(required = true)]
    binaries: Vec<PathBuf>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Counts {
    instructions: u64,
    allocations: u64,
}

impl Counts {
    /// Adds a callgrind profile whose names are not compressed.
    fn add(&mut self, profile: &str) -> Result<()> {
        let is_allocator = |name: &str| name.trim_start_matches('_').starts_with("mi_");
        let mut caller = "";
        let mut callee = "";
        for line in profile.lines() {
            match line.split_once(['=', ':']) {
                Some(("fn", name)) => caller = name,
                Some(("cfn", name)) => callee = name,
                Some(("calls", calls)) if is_allocator(callee) && callee.contains("alloc") && !is_allocator(caller) => {
                    self.allocations += calls.split(' ').next().unwrap_or_default().parse::<u64>()?;
                }
                Some(("totals", instructions)) => self.instructions += instructions.trim().parse::<u64>()?,
                Some(_) | None => {}
            }
        }
        Ok(())
    }
}

fn under_callgrind(binary: &Path, dir: &Path) -> System {
    let server = System::new(binary, &["--heartbeat-interval=1000".into(), "--election-timeout=10000".into()]);
    let mut args = ["--tool=callgrind", "--compress-strings=no", "--fair-sched=yes"].map(String::from).to_vec();
    args.push(format!("--callgrind-out-file={}/%p", dir.display()));
    args.push(server.binary.display().to_string());
    args.extend(server.args);
    System { binary: "valgrind".into(), args, name: server.name }
}

/// Sends a command to each member's callgrind.
fn control(cluster: &Cluster, command: &str) -> Result<()> {
    for pid in cluster.pids() {
        let output = Command::new("vgdb").arg(format!("--pid={pid}")).arg(command).output().context("vgdb")?;
        ensure!(output.status.success(), "vgdb {command}: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

async fn send(connections: &[Connection], kind: &str, clients: usize, requests: u64) -> Result<()> {
    let values = ValuePool::random(256);
    let calls = (0..requests).zip(connections.iter().cycle()).map(async |(number, connection)| {
        let key = format!("bench/{:018}", number % KEYS).into();
        if kind == "put" {
            connection.kv().put(PutRequest { key, value: values.get(number), ..Default::default() }).await.map(drop)
        } else {
            connection.kv().range(RangeRequest { key, ..Default::default() }).await.map(drop)
        }
    });
    Ok(stream::iter(calls).buffer_unordered(clients).try_collect().await?)
}

async fn measure(binary: &Path) -> Result<()> {
    let scratch = scratch_dir()?;
    let dir = std::path::absolute(scratch.path())?;
    let cluster = Cluster::start(&under_callgrind(binary, &dir), &dir)?;
    wait_until_serving(&cluster, Duration::from_secs(300)).await?;
    let connections = cluster.client_ports().iter().map(|port| Connection::open(*port));
    let connections = futures::future::try_join_all(connections).await?;
    send(&connections, "put", 64, KEYS).await?;
    let points = [("get", 1, 600), ("get", 64, 6000), ("put", 1, 600), ("put", 64, 6000)];
    for (dump, (kind, clients, requests)) in (1..).zip(points) {
        control(&cluster, "zero")?;
        send(&connections, kind, clients, requests).await?;
        control(&cluster, "dump")?;
        let mut counts = Counts::default();
        for pid in cluster.pids() {
            counts.add(&std::fs::read_to_string(dir.join(format!("{pid}.{dump}")))?)?;
        }
        ensure!(counts.allocations > 0, "the profile names no allocator; is the binary stripped?");
        let [instructions, allocations] = [counts.instructions, counts.allocations].map(|total| total / requests);
        let figures = [Figure::count("instructions", instructions), Figure::count("allocations", allocations)];
        figure::report(&binary.to_string_lossy(), &format!("{kind}, {clients} clients"), &figures)?;
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(args: Args) -> Result<()> {
    for binary in args.binaries {
        measure(&binary).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_calls_into_the_allocator_are_allocations() {
        let profile = "fn=a::b\ncfn=mi_malloc_aligned\ncalls=7 0\ncfn=mi_free\ncalls=7 0\n\
                       fn=mi_malloc_aligned\ncfn=_mi_malloc_generic\ncalls=2 0\ntotals: 900\n";
        let mut counts = Counts::default();
        counts.add(profile).unwrap();
        assert_eq!(counts, Counts { instructions: 900, allocations: 7 });
    }
}
