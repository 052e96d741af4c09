//! The main load that the published server is optimized for.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Parser, value_parser};
use quorate_testkit::scratch_dir;
use tokio::runtime::Runtime;

use crate::cluster::{Cluster, System};
use crate::connection::wait_until_serving;
use crate::control_plane::{ControlPlane, list_all_pods};
use crate::data::{Data, Layout, ValuePool};
use crate::load::{self, Load};
use crate::workload::Workload;

const WORKLOADS: [Workload; 6] = [
    Workload::Put,
    Workload::Txn,
    Workload::GetLinearizable,
    Workload::GetSerializable,
    Workload::KeepAlive,
    Workload::Watch { watchers: 20 },
];

/// Run every common request on an instrumented server, for profile-guided optimization.
#[derive(Parser)]
pub struct Args {
    /// The `quorate` binary
    #[arg(env = "QUORATE_BIN")]
    bin: PathBuf,
    /// Number of stored pods
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u64).range(1000..))]
    pods: u64,
    /// Length of each period of a control plane's load. The other loads are shorter
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
}

pub fn run(args: Args) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let dir = scratch_dir()?;
    train(&args, &runtime, Cluster::start(&System::new(&args.bin, &[]), &dir.path().join("plain"))?)?;
    train(&args, &runtime, Cluster::start_protected(&args.bin, &dir.path().join("protected"))?)
}

fn train(args: &Args, runtime: &Runtime, cluster: Cluster) -> Result<()> {
    let length = Duration::from_secs(args.seconds);
    let data = Data { keys: args.pods, value_bytes: 256, layout: Layout::Short };
    runtime.block_on(async {
        wait_until_serving(&cluster, Duration::from_secs(60)).await?;
        let plane = ControlPlane::start(&cluster, args.pods).await?;
        // At the lower rate most batches hold one write, which takes other paths.
        for nodes in [3000, 10_000] {
            plane.run(nodes, length).await?;
        }
        plane.compact_to(plane.revision()).await?;
        let connection = &plane.endpoints.connections()[0];
        list_all_pods(connection).await?;
        data.load(connection, &ValuePool::random(data.value_bytes), 0).await
    })?;
    for workload in WORKLOADS {
        for clients in [1, 64] {
            let load = Load {
                workload,
                data: data.clone(),
                clients,
                connections: cluster.client_ports().len(),
                threads: 1,
                rate: None,
                warm_up: Duration::ZERO,
                measure: length / 10,
            };
            let measured = load::run(&load, &cluster)?;
            ensure!(measured.errors == 0, "{}: {}", workload.name(), measured.first_error.unwrap_or_default());
        }
    }
    Ok(())
}
