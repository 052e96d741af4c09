//! Measures the speed and memory of `quorate import` and `quorate export` on three members.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Parser;
use quorate_testkit::scratch_dir;

use crate::cluster::{Cluster, System};
use crate::figure::{self, Figure, QUORATE};
use crate::timed_command::measure;

const FORMATS: [&str; 3] = ["csv", "mongodb", "dynamodb"];

/// Measure the speed and memory of import and export.
#[derive(Parser)]
pub struct Args {
    /// The `quorate` binary
    #[arg(env = "QUORATE_BIN")]
    bin: PathBuf,
    /// Records per file
    #[arg(default_value_t = 500_000)]
    records: u64,
    /// Formats of the input
    #[arg(long, value_delimiter = ',', default_values = FORMATS, value_parser = FORMATS)]
    formats: Vec<String>,
}

pub fn run(args: Args) -> Result<()> {
    let binary = fs::canonicalize(&args.bin)?;
    for format in &args.formats {
        let dir = scratch_dir()?;
        write_input(&dir.path().join("input"), format, args.records)?;
        let cluster = Cluster::start(&System::new(&binary, &[]), dir.path())?;
        let endpoints: Vec<String> = cluster.client_ports().iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let run = |line: &str| measure(&binary, dir.path(), &format!("{line} --endpoints {}", endpoints.join(",")));
        run("get ready --command-timeout 60s")?;
        let import = format!("import input --format {format} --key id --prefix users/");
        for (label, line) in [("import", &*import), ("import again", &import), ("export", "export --output export")] {
            let (elapsed, peak_kib) = run(line)?;
            let rate = args.records as f64 / elapsed.as_secs_f64();
            let figures = [
                Figure::time("duration", elapsed),
                Figure::new("throughput", rate, "records/s"),
                Figure::size("peak RSS", peak_kib << 10),
            ];
            figure::report(QUORATE, &format!("{format} {label}"), &figures)?;
        }
    }
    Ok(())
}

/// Writes records with about 250 bytes of value, in scattered key order.
fn write_input(path: &Path, format: &str, records: u64) -> Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    let text = "lorem ipsum ".repeat(16);
    if format == "csv" {
        writeln!(file, "id,n,text")?;
    }
    for n in 0..records {
        // Multiplying by an odd number permutes the 64-bit integers.
        let id = format!("{:024x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        match format {
            "csv" => writeln!(file, "{id},{n},{text}"),
            "mongodb" => writeln!(file, r#"{{"id":{{"$oid":"{id}"}},"n":{n},"text":"{text}"}}"#),
            _ => writeln!(file, r#"{{"Item":{{"id":{{"S":"{id}"}},"n":{{"N":"{n}"}},"text":{{"S":"{text}"}}}}}}"#),
        }?;
    }
    Ok(file.flush()?)
}
