//! Runs the same load against two systems and prints a comparison.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::{Parser, ValueEnum};

use crate::chart;
use crate::cluster::System;
use crate::data::{Data, Layout};
use crate::report;
use crate::rounds::{self, Plan, Point};
use crate::scenarios::{self, Scenario};
use crate::streams::STAMP_BYTES;
use crate::workload::Workload;

#[derive(Parser)]
pub struct Args {
    /// Server binary to evaluate [default: `quorate` in this program's directory]
    #[arg(long, visible_alias = "quorate", env = "QUORATE_BIN", value_name = "PATH")]
    a_bin: Option<PathBuf>,
    /// Baseline server binary [default: the etcd from `cargo xtask install-tools`, or from PATH]
    #[arg(long, visible_alias = "etcd", env = "ETCD_BIN", value_name = "PATH")]
    b_bin: Option<PathBuf>,
    /// Extra argument for the servers under evaluation; may be repeated
    #[arg(long, value_name = "ARG", allow_hyphen_values = true)]
    a_arg: Vec<String>,
    /// Extra argument for the baseline servers; may be repeated
    #[arg(long, value_name = "ARG", allow_hyphen_values = true)]
    b_arg: Vec<String>,
    /// Directory for server data and logs [default: a temporary subdirectory of the current directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Workloads: any of put, get, get-serializable, watch, lease, txn [default: all but txn; none with --scenarios]
    #[arg(long, value_delimiter = ',')]
    workloads: Vec<String>,
    /// Scenarios to run at each of --sizes
    #[arg(long, value_delimiter = ',')]
    scenarios: Vec<Scenario>,
    /// Run the default workloads, and every scenario except soak
    #[arg(long)]
    all: bool,
    /// Numbers of 60-byte keys for the scenarios
    #[arg(long, value_delimiter = ',', default_value = "100000,1000000")]
    sizes: Vec<u64>,
    /// Run the scenarios only on the server under evaluation
    #[arg(long, conflicts_with_all = ["all", "workloads"], requires = "scenarios")]
    no_peer: bool,
    /// Number of times that each scenario runs at each size on each system
    #[arg(long, default_value_t = 1)]
    scenario_rounds: usize,
    /// Idle time in seconds before a scenario reads memory and disk usage
    #[arg(long, default_value_t = 10.0)]
    settle: f64,
    /// Round-trip time between members in the wan scenario, in milliseconds
    #[arg(long, default_value_t = 10)]
    peer_rtt_ms: u64,
    /// Leave the floor out of the wan scenario
    #[arg(long)]
    no_wan_floor: bool,
    /// Duration of the soak scenario in minutes, for each size and system
    #[arg(long, default_value_t = 60.0)]
    soak_minutes: f64,
    /// Client counts for puts and gets [default: 1,16,64,256,1000 for puts, 1,64,1000 for gets]
    #[arg(long, value_delimiter = ',')]
    clients: Vec<usize>,
    /// Send this many requests per second (open loop) instead of running a closed loop [default for soak: 1000]
    #[arg(long)]
    rate: Option<f64>,
    /// Number of HTTP/2 connections; 0 uses one per client, at least 3 and at most 100
    #[arg(long, default_value_t = 0)]
    conns: usize,
    /// Number of load generator threads
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Number of distinct keys for the workloads
    #[arg(long, default_value_t = 10_000)]
    keys: u64,
    /// Value size in bytes
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Load pods of about 10 KB for the scenarios, instead of random values
    #[arg(long)]
    pods: bool,
    /// Load short keys in their order for the scenarios, instead of scattered ones
    #[arg(long)]
    ordered: bool,
    /// Number of watchers in the watch workload
    #[arg(long, default_value_t = 100)]
    watchers: usize,
    /// Puts per second in the rate-limited watch workload
    #[arg(long, default_value_t = 500.0)]
    watch_rate: f64,
    /// Number of times that each configuration runs on each system
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Duration of each measurement in seconds
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Warm-up before each measurement in seconds
    #[arg(long, default_value_t = 1.0)]
    warm_up: f64,
    /// Run a smoke test: one short round of a few configurations, with at most 1,000 keys
    #[arg(long)]
    quick: bool,
    /// Write all measurements as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write the workloads' ratios as an SVG chart
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

pub fn run(args: Args) -> Result<()> {
    validate(&args)?;
    let systems = systems(&args)?;
    let plan = plan(&args, &systems)?;
    let scenario_plan = scenario_plan(&args, &systems);
    if args.svg.is_some() && plan.is_none() {
        bail!("--svg draws the workloads; add --workloads or --all");
    }
    let dir = Workspace::new(args.dir.as_deref())?;
    for system in &systems {
        println!("{}: {} ({})", system.name, system.version(), system.binary.display());
    }
    let mut json = report::header(&systems);
    if let Some(plan) = &plan {
        let outcomes = rounds::run(plan, &dir.path, |line| println!("{line}"))?;
        println!("\n{}", report::table(plan, &outcomes));
        json = report::json(plan, &outcomes);
        if let Some(path) = &args.svg {
            let title = format!("{} / {}: three members on loopback", plan.systems[0].name, plan.systems[1].name);
            std::fs::write(path, chart::svg(&title, &outcomes)).with_context(|| path.display().to_string())?;
        }
    }
    let mut failures = Vec::new();
    if !scenario_plan.scenarios.is_empty() {
        let results = scenarios::run(&scenario_plan, &dir.path, |line| println!("{line}"));
        println!("\n{}", results.table(&scenario_plan));
        json["scenarios"] = results.json(&scenario_plan);
        failures = results.failures;
    }
    if let Some(path) = &args.json {
        let text = serde_json::to_string_pretty(&json)?;
        std::fs::write(path, text + "\n").with_context(|| path.display().to_string())?;
    }
    if !failures.is_empty() {
        bail!("some scenarios did not complete:\n{}", failures.join("\n"));
    }
    Ok(())
}

fn validate(args: &Args) -> Result<()> {
    if args.value_bytes < STAMP_BYTES {
        bail!("--value-bytes must be at least {STAMP_BYTES}: each value starts with a timestamp");
    }
    if args.keys == 0 || args.sizes.contains(&0) || args.rate.is_some_and(|rate| rate <= 0.0) || args.watch_rate <= 0.0
    {
        bail!("--keys, --sizes, --rate and --watch-rate must be positive");
    }
    let durations = [args.seconds, args.warm_up, args.settle, args.soak_minutes * 60.0];
    if durations.iter().any(|seconds| Duration::try_from_secs_f64(*seconds).is_err()) {
        bail!("--seconds, --warm-up, --settle and --soak-minutes must be finite and not negative");
    }
    Ok(())
}

/// The system under evaluation and, unless `--no-peer` is set, the baseline.
fn systems(args: &Args) -> Result<Vec<System>> {
    let mut a = System::new(&args.a_bin.clone().map_or_else(find_quorate, Ok)?, &args.a_arg);
    if args.no_peer {
        return Ok(vec![a]);
    }
    let mut b = System::new(&args.b_bin.clone().map_or_else(find_etcd, Ok)?, &args.b_arg);
    if a.name == b.name {
        a.name.push_str("-a");
        b.name.push_str("-b");
    }
    Ok(vec![a, b])
}

impl Args {
    fn duration(&self, seconds: f64, quick_seconds: f64) -> Duration {
        Duration::from_secs_f64(if self.quick { quick_seconds } else { seconds })
    }
}

/// The plan for the workloads, or `None` if only scenarios run.
fn plan(args: &Args, systems: &[System]) -> Result<Option<Plan>> {
    let mut workloads: Vec<&str> = args.workloads.iter().map(String::as_str).collect();
    if workloads.is_empty() && (args.all || args.scenarios.is_empty()) {
        workloads = vec!["put", "get", "get-serializable", "watch", "lease"];
    }
    let ([a, b], false) = (systems, workloads.is_empty()) else { return Ok(None) };
    let mut points = Vec::new();
    for workload in workloads {
        points.extend(points_of(workload, args)?);
    }
    let keys = if args.quick { args.keys.min(500) } else { args.keys };
    Ok(Some(Plan {
        systems: [a.clone(), b.clone()],
        points,
        rounds: if args.quick { 1 } else { args.rounds.max(1) },
        data: Data { keys, value_bytes: args.value_bytes, layout: Layout::Short },
        connections: args.conns,
        threads: args.threads,
        warm_up: args.duration(args.warm_up, 0.1),
        measure: args.duration(args.seconds, 0.4),
    }))
}

fn scenario_plan(args: &Args, systems: &[System]) -> scenarios::Plan {
    let selected = |scenario: &Scenario| args.scenarios.contains(scenario) || args.all && *scenario != Scenario::Soak;
    let sizes: BTreeSet<u64> = args.sizes.iter().map(|&keys| if args.quick { keys.min(1000) } else { keys }).collect();
    scenarios::Plan {
        systems: systems.to_vec(),
        scenarios: Scenario::value_variants().iter().copied().filter(selected).collect(),
        sizes: sizes.into_iter().collect(),
        rounds: args.scenario_rounds.max(1),
        options: scenarios::Options {
            value_bytes: args.value_bytes,
            pods: args.pods,
            layout: if args.ordered { Layout::Short } else { Layout::Kubernetes },
            max_clients: if args.quick { 8 } else { usize::MAX },
            threads: args.threads,
            warm_up: args.duration(args.warm_up, 0.0),
            measure: args.duration(args.seconds, 0.1),
            settle: args.duration(args.settle, 0.0),
            peer_round_trip: Duration::from_millis(args.peer_rtt_ms),
            wan_floor: !args.no_wan_floor,
            soak: args.duration(args.soak_minutes * 60.0, 0.4),
            soak_rate: args.rate.unwrap_or(1000.0),
        },
    }
}

fn points_of(workload: &str, args: &Args) -> Result<Vec<Point>> {
    let (workload, clients): (_, &[usize]) = match workload {
        "put" => (Workload::Put, &[1, 16, 64, 256, 1000]),
        "get" => (Workload::GetLinearizable, &[1, 64, 1000]),
        "get-serializable" => (Workload::GetSerializable, &[1, 64, 1000]),
        "txn" => (Workload::Txn, &[64]),
        "watch" => {
            let workload = Workload::Watch { watchers: args.watchers };
            // The fixed rate compares latency, and the closed loop compares event throughput.
            let paced = Point { workload, clients: 64, rate: Some(args.watch_rate) };
            return Ok(vec![paced, Point { workload, clients: 16, rate: None }]);
        }
        "lease" => return Ok(vec![Point { workload: Workload::KeepAlive, clients: 100, rate: args.rate }]),
        other => bail!("unknown workload `{other}`"),
    };
    let clients = match (args.clients.as_slice(), args.quick) {
        ([], true) => &[64],
        ([], false) => clients,
        (given, _) => given,
    };
    Ok(clients.iter().map(|&clients| Point { workload, clients, rate: args.rate }).collect())
}

fn find_quorate() -> Result<PathBuf> {
    let path = std::env::current_exe()?.with_file_name("quorate");
    if !path.is_file() {
        bail!("`quorate` not found in this program's directory; build it with the same profile, or pass --quorate");
    }
    Ok(path)
}

/// Returns the etcd installed by `cargo xtask install-tools`, or else the one in `PATH`.
pub fn find_etcd() -> Result<PathBuf> {
    let found = quorate_testkit::recent_etcd("etcd").or_else(|| quorate_testkit::in_path("etcd"));
    found.context("etcd not found; run `cargo xtask install-tools`, or pass --etcd")
}

/// The directory for server data and logs. It is removed on drop unless the user chose it.
struct Workspace {
    path: PathBuf,
    remove: bool,
}

impl Workspace {
    fn new(given: Option<&Path>) -> Result<Workspace> {
        let (path, remove) = match given {
            Some(path) => (path.to_owned(), false),
            // Avoid the system's temporary directory, which may be a tmpfs where fsync is free.
            None => (std::env::current_dir()?.join(format!("quorate-bench-{}", std::process::id())), true),
        };
        std::fs::create_dir_all(&path).with_context(|| path.display().to_string())?;
        Ok(Workspace { path, remove })
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        if self.remove {
            // A failed cleanup does not affect the results.
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}
