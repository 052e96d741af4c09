//! A long run of a large Kubernetes cluster's load, with TLS, encryption and a continuous backup.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::{Parser, value_parser};
use quorate_testkit::scratch_dir;

use crate::cluster::Cluster;
use crate::connection::wait_until_serving;
use crate::control_plane::ControlPlane;
use crate::figure::{self, QUORATE};
use crate::hour;

/// Run a control plane's load beside compactions, full lists, a killed leader and a replaced member.
#[derive(Parser)]
pub struct Args {
    /// The `quorate` binary
    #[arg(env = "QUORATE_BIN")]
    bin: PathBuf,
    /// Number of stored pods
    #[arg(long, default_value_t = 900_000, value_parser = value_parser!(u64).range(1000..))]
    pods: u64,
    /// Number of nodes. Each 1,000 make 120 writes a second
    #[arg(long, default_value_t = 30_000, value_parser = value_parser!(u64).range(100..))]
    nodes: u64,
    /// Length of the run, without loading the pods
    #[arg(long, default_value_t = 3600, value_parser = value_parser!(u64).range(12..))]
    seconds: u64,
    /// Write a chart to this SVG file
    #[arg(long)]
    chart: Option<PathBuf>,
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(args: Args) -> Result<()> {
    let dir = scratch_dir()?;
    let mut cluster = Cluster::start_protected(&args.bin, dir.path())?;
    wait_until_serving(&cluster, Duration::from_secs(60)).await?;
    let began = Instant::now();
    let plane = ControlPlane::start(&cluster, args.pods).await?;
    eprintln!("loaded {} pods in {:.0?}", args.pods, began.elapsed());

    let record = hour::run(&mut cluster, &plane, args.nodes, Duration::from_secs(args.seconds)).await?;
    figure::report(QUORATE, "long run", &record.figures())?;
    if let Some(path) = args.chart {
        std::fs::write(path, hour::svg(&record))?;
    }
    Ok(())
}
