//! The binary behind `cargo xtask chaos`.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use quorate_tests::chaos::count::{Count, Crash};
use quorate_tests::chaos::fault::Fault;
use quorate_tests::chaos::{self, Options, count};
use quorate_tests::engines::Engines;

/// Injects faults into clusters of real processes and checks the client histories.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask chaos")]
struct Args {
    /// Seed of the fault schedule.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Duration of the run in minutes.
    #[arg(long, default_value_t = 10.0)]
    minutes: f64,
    /// Duration of the run in hours.
    #[arg(long, conflicts_with = "minutes")]
    hours: Option<f64>,
    /// Comma-separated faults to inject. Default: all that this machine supports.
    #[arg(long, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Cluster size. Default: derived from the seed.
    #[arg(long, value_parser = ["1", "3", "5"])]
    members: Option<String>,
    /// Storage engine: redb, sled or mixed. Default: derived from the seed.
    #[arg(long)]
    engine: Option<Engines>,
    /// Add N named keyspaces on five members in three zones, and move their replicas during the faults. The first eight
    /// have workloads. Any more add the fault `overload`.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=4000), conflicts_with = "members")]
    keyspaces: Option<u16>,
    /// Turn on TLS, authentication, autopilot, encryption and backup, with two named keyspaces unless --keyspaces is
    /// set.
    #[arg(long, conflicts_with_all = ["members", "count_kills", "count_power_cuts"])]
    production: bool,
    /// With the features of --production, have an operator force and recover at the wrong moments, while old machines
    /// and clones return.
    #[arg(long, conflicts_with_all = ["members", "keyspaces", "faults", "engine", "memory_limit", "unsafe_no_fsync"])]
    #[arg(conflicts_with_all = ["count_kills", "count_power_cuts"])]
    careless: bool,
    /// Limit each member to this much memory, and add the fault `oversized`.
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(256..=512))]
    #[arg(conflicts_with_all = ["count_kills", "count_power_cuts"])]
    memory_limit: Option<u32>,
    /// Run only N process kills, and verify every acknowledged write after each.
    #[arg(long, value_name = "N", conflicts_with_all = ["count_power_cuts", "minutes", "hours", "faults", "keyspaces"])]
    count_kills: Option<usize>,
    /// Run only N power cuts, and verify every acknowledged write after each.
    #[arg(long, value_name = "N", conflicts_with_all = ["minutes", "hours", "faults", "keyspaces"])]
    count_power_cuts: Option<usize>,
    /// Disable fsync so that power cuts lose acknowledged writes. The run must then fail, which tests the checker.
    #[arg(long)]
    unsafe_no_fsync: bool,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let runtime = match tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("error: {error}");
            return ExitCode::FAILURE;
        }
    };
    match runtime.block_on(run(args)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(args: Args) -> anyhow::Result<()> {
    let members = args.members.map(|members| members.parse()).transpose()?;
    let flags = if args.unsafe_no_fsync { vec!["--unsafe-no-fsync".to_owned()] } else { Vec::new() };
    let counted = match (args.count_kills, args.count_power_cuts) {
        (Some(target), _) => Some((Crash::Kill, target)),
        (None, Some(target)) => Some((Crash::PowerCut, target)),
        (None, None) => None,
    };
    if let Some((crash, target)) = counted {
        let engines = args.engine.unwrap_or(Engines::Redb);
        let members = members.unwrap_or(1);
        return count::run(&Count { crash, target, members, engines, seed: args.seed, flags }).await;
    }
    let faults = if args.faults.is_empty() { Fault::all().collect() } else { args.faults };
    let length = Duration::try_from_secs_f64(args.hours.map_or(args.minutes * 60.0, |hours| hours * 3600.0))?;
    if args.careless {
        return chaos::careless::run(args.seed, length).await;
    }
    let keyspaces = args.keyspaces.map_or(if args.production { 2 } else { 0 }, usize::from);
    let Args { seed, engine: engines, production, memory_limit: memory_mib, .. } = args;
    chaos::run(&Options { seed, length, faults, members, engines, keyspaces, production, memory_mib, flags }).await
}
