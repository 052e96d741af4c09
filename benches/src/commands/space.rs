//! The disk space that pods and incompressible values take, with and without compression.

use std::path::PathBuf;

use anyhow::Result;
use clap::Parser;

use crate::api_server::{ApiServer, Encoding};
use crate::cluster::System;
use crate::figure::{self, Figure};
use crate::space::{Footprint, Versions, measure};

/// Measure disk space for each byte put, and CPU time for each value.
#[derive(Parser)]
pub struct Args {
    /// Server binary
    #[arg(long, env = "QUORATE_BIN", value_name = "PATH")]
    bin: PathBuf,
    /// Binary to compare with, such as etcd
    #[arg(long, value_name = "PATH")]
    peer: Option<PathBuf>,
    /// Instead of random values, measure the pods as this kube-apiserver stores them
    #[arg(long, value_name = "PATH")]
    kube_apiserver: Option<PathBuf>,
    /// Number of pods
    #[arg(long, default_value_t = 20_000)]
    pods: u64,
    /// Sizes of the random values
    #[arg(long, value_delimiter = ',', default_value = "1024,2100,10000,100000,1500000",
          value_parser = clap::value_parser!(u64).range(1..))]
    value_bytes: Vec<u64>,
    /// Total size of one version of the random values
    #[arg(long, default_value_t = 30_000_000)]
    random_bytes: u64,
    /// Leave out the member with --compression=false
    #[arg(long)]
    no_uncompressed: bool,
    /// Leave out the pods that have not passed through kube-apiserver
    #[arg(long)]
    no_generated: bool,
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(args: Args) -> Result<()> {
    let mut systems = vec![System::new(&args.bin, &[])];
    if !args.no_uncompressed {
        let uncompressed = System::new(&args.bin, &["--compression=false".into()]);
        systems.push(System { name: "quorate, off".into(), ..uncompressed });
    }
    systems.extend(args.peer.map(|peer| System::new(&peer, &[])));
    systems.iter().for_each(|system| println!("{}: {}", system.name, system.version()));
    if !args.no_generated {
        compare(&systems, "pods", &Versions::pods(args.pods)).await?;
    }
    if let Some(binary) = args.kube_apiserver {
        for encoding in [Encoding::Protobuf, Encoding::CustomResource] {
            let dir = tempfile::tempdir()?;
            let server = ApiServer::start(&binary, &systems[0], dir.path()).await?;
            let versions = server.stored_pods(args.pods, encoding).await?;
            drop(server);
            compare(&systems, &format!("pods, {encoding:?}"), &versions).await?;
        }
        return Ok(());
    }
    for bytes in args.value_bytes {
        let versions = Versions::random(args.random_bytes.div_ceil(bytes), bytes as usize);
        compare(&systems, &format!("{bytes} random bytes"), &versions).await?;
    }
    Ok(())
}

async fn compare(systems: &[System], values: &str, versions: &Versions) -> Result<()> {
    for system in systems {
        // The system's temporary directory may be in memory.
        let dir = tempfile::tempdir_in(std::env::current_dir()?)?;
        let Footprint { with_history, compacted, written, put_cpu, get_cpu } =
            measure(system, versions, dir.path()).await?;
        let figures = [
            Figure::new("with history", with_history, ""),
            Figure::new("compacted", compacted, ""),
            Figure::new("written", written, ""),
            Figure::micros("CPU per put", put_cpu),
            Figure::micros("CPU per get", get_cpu),
        ];
        figure::report(&system.name, values, &figures)?;
    }
    Ok(())
}
