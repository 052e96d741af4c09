//! Measures named keyspaces on a cluster on loopback.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Parser, Subcommand};
use quorate_testkit::scratch_dir;

use crate::cluster::System;
use crate::figure::{self, Figure, QUORATE};
use crate::fleet::Fleet;
use crate::floods::Flood;
use crate::{overload, spread};

/// Measure named keyspaces.
#[derive(Parser)]
pub struct Args {
    /// The `quorate` binary
    #[arg(long, env = "QUORATE_BIN")]
    bin: PathBuf,
    /// Duration of each measurement
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    #[command(subcommand)]
    measurement: Measurement,
}

#[derive(Subcommand)]
enum Measurement {
    /// Memory, CPU, threads and WAL size with idle keyspaces, and CPU with five writes a second in each
    Idle { keyspaces: usize, members: usize },
    /// Puts per second on 3 and on 9 members that have the same share of a core; needs root
    Scale {
        #[arg(default_value_t = 12)]
        cpu_percent: u32,
        #[arg(default_value_t = 32)]
        clients_per_keyspace: usize,
    },
    /// How soon all keyspaces serve after a burst, kills and a lack of CPU
    Overload { keyspaces: usize },
    /// The cost of a steady rate of puts in one keyspace and spread over many, and then three times what those can take
    Spread {
        keyspaces: usize,
        #[arg(default_value_t = 500)]
        puts_per_second: u32,
    },
    /// A quiet keyspace's latency beside one that has no rate limit
    Flood { kind: Flood },
    /// A quiet keyspace's latency beside one that is over its rate limit
    Neighbour {
        #[arg(default_value_t = 500)]
        rate_limit: u32,
        #[arg(default_value_t = 32)]
        clients: usize,
    },
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(args: Args) -> Result<()> {
    let system = System::new(&args.bin, &[]);
    let dir = scratch_dir()?;
    let length = Duration::from_secs(args.seconds);
    let start = async |members: usize| Fleet::start(&system, &dir.path().join(members.to_string()), members).await;
    match args.measurement {
        Measurement::Idle { keyspaces, members } => start(members).await?.measure_idle(keyspaces, length).await,
        Measurement::Scale { cpu_percent, clients_per_keyspace } => {
            let three = start(3).await?.measure_writes(clients_per_keyspace, cpu_percent, length).await?;
            let nine = start(9).await?.measure_writes(clients_per_keyspace, cpu_percent, length).await?;
            figure::report(QUORATE, "9 members / 3", &[Figure::new("throughput", nine / three, "")])
        }
        Measurement::Overload { keyspaces } => overload::measure(start(3).await?, keyspaces).await,
        Measurement::Spread { keyspaces, puts_per_second } => {
            spread::measure(&start(3).await?, keyspaces, puts_per_second.into(), length).await
        }
        Measurement::Flood { kind } => kind.measure(&start(3).await?, length).await,
        Measurement::Neighbour { rate_limit, clients } => {
            start(3).await?.measure_neighbour(clients, rate_limit, length).await
        }
    }
}
