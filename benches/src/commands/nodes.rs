//! The largest Kubernetes cluster whose load a store sustains, and what compaction costs it.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Parser, value_parser};

use crate::cluster::{Cluster, Network, System};
use crate::connection::wait_until_serving;
use crate::control_plane::{ControlPlane, writes_per_second};
use crate::figure::{self, Figure};

/// The search ends when the bounds are within this factor of each other.
const PRECISION: f64 = 1.2;
const NODES_MIN: u64 = 100;

/// Find the largest number of nodes with a write p99 under 100 ms.
#[derive(Parser)]
pub struct Args {
    /// Server binaries, such as quorate and etcd
    #[arg(required = true)]
    bins: Vec<PathBuf>,
    /// Number of members
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(1..))]
    members: u8,
    /// Number of stored pods
    #[arg(long, default_value_t = 20_000, value_parser = value_parser!(u64).range(1000..))]
    pods: u64,
    /// Numbers of nodes. A search begins with the first
    #[arg(long, default_value = "5000", value_delimiter = ',', value_parser = value_parser!(u64).range(NODES_MIN..))]
    nodes: Vec<u64>,
    /// Length of each trial, and so the time between compactions
    #[arg(long, default_value_t = 300)]
    seconds: u64,
    /// Run only one trial for each of --nodes
    #[arg(long)]
    no_search: bool,
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(args: Args) -> Result<()> {
    let length = Duration::from_secs(args.seconds);
    for bin in &args.bins {
        let system = System::new(bin, &[]).with_large_quota();
        println!("{}", system.version());
        // The system's temporary directory may be in memory.
        let dir = tempfile::tempdir_in(std::env::current_dir()?)?;
        let cluster = Cluster::start_with(&system, dir.path(), args.members.into(), Network::Plain)?;
        wait_until_serving(&cluster, Duration::from_secs(60)).await?;
        let plane = ControlPlane::start(&cluster, args.pods).await?;
        // The store is still writing the pods to its disk.
        plane.run(args.nodes[0], length.min(Duration::from_secs(6))).await?;
        if args.no_search {
            for &nodes in &args.nodes {
                trial(&system, &cluster, &plane, nodes, length).await?;
            }
            continue;
        }
        let nodes = search(&system, &cluster, &plane, args.nodes[0], length).await?;
        let writes = Figure::new("writes sustained", writes_per_second(nodes), "ops/s");
        figure::report(&system.name, "search", &[Figure::count("nodes sustained", nodes), writes])?;

        plane.compact_to(plane.revision()).await?;
        let alone = plane.saturate(length).await?;
        let ((), compacting) = tokio::try_join!(plane.compact_to(plane.revision()), plane.saturate(length))?;
        let figures = [Figure::new("alone", alone, "ops/s"), Figure::new("while compacting", compacting, "ops/s")];
        figure::report(&system.name, "saturating writes", &figures)?;
    }
    Ok(())
}

/// Reports one period, and returns whether the store kept up.
async fn trial(system: &System, cluster: &Cluster, plane: &ControlPlane, nodes: u64, length: Duration) -> Result<bool> {
    let cpu_before = cluster.cpu_time()?;
    let period = plane.run(nodes, length).await?;
    let cpu = cluster.cpu_time()?.since(cpu_before);
    let figures = [
        Figure::time("write p50", period.write_p50),
        Figure::time("write p99", period.write_p99),
        Figure::time("watch lag", period.watch_lag),
        Figure::count("errors", period.failed_calls),
        Figure::new("CPU", cpu.div_duration_f64(length), "cores"),
        Figure::time("CPU per write", cpu / period.writes),
        Figure::size("peak RSS", cluster.peak_rss_bytes()?),
    ];
    figure::report(&system.name, &format!("{nodes} nodes"), &figures)?;
    Ok(period.is_sustained())
}

/// Doubles the nodes until a trial fails, and then bisects.
async fn search(
    system: &System,
    cluster: &Cluster,
    plane: &ControlPlane,
    mut nodes: u64,
    length: Duration,
) -> Result<u64> {
    let mut sustained = 0;
    let mut failed = u64::MAX;
    while nodes >= NODES_MIN && failed as f64 > sustained as f64 * PRECISION {
        if trial(system, cluster, plane, nodes, length).await? {
            sustained = nodes;
        } else {
            failed = nodes;
        }
        nodes = sustained.midpoint(failed).min(2 * nodes);
    }
    Ok(sustained)
}
