//! Measures the memory and CPU cost of one watcher, lease, renewal and audited request.
//!
//! The manual's sizing estimates come from this program. They are approximate and depend on the machine.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;

use crate::cluster::System;
use crate::costs::{Amounts, measure};

/// Measure the memory and CPU cost of watchers, leases and the audit log.
#[derive(Parser)]
pub struct Args {
    /// Server binary [default: `quorate` in this program's directory]
    #[arg(long, env = "QUORATE_BIN", value_name = "PATH")]
    bin: Option<PathBuf>,
    /// Directory for server data and logs, which are kept [default: a new subdirectory of the current directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Number of idle watchers
    #[arg(long, default_value_t = 10_000)]
    watchers: usize,
    /// Number of leases
    #[arg(long, default_value_t = 100_000)]
    leases: usize,
    /// Number of puts in each of three rounds, with and without the audit log
    #[arg(long, default_value_t = 50_000)]
    puts: usize,
    /// Duration of each idle CPU measurement in seconds
    #[arg(long, default_value_t = 10.0)]
    idle_seconds: f64,
}

pub fn run(args: Args) -> Result<()> {
    let sibling = || Some(std::env::current_exe().ok()?.parent()?.join("quorate"));
    let binary = args.bin.or_else(sibling).context("server binary not found; pass --bin")?;
    let system = System::new(&binary, &[]);
    println!("{} ({})", system.version(), binary.display());
    let dir = args.dir.unwrap_or_else(|| PathBuf::from(format!("quorate-costs-{}", std::process::id())));
    std::fs::create_dir_all(&dir).with_context(|| dir.display().to_string())?;
    let idle = Duration::from_secs_f64(args.idle_seconds);
    let amounts = Amounts { watchers: args.watchers, leases: args.leases, puts: args.puts, idle };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(measure(&system, amounts, &dir))
}
