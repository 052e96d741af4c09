//! The binary behind `cargo xtask incidents`.

use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};
use clap::builder::PossibleValuesParser;
use clap::{Parser, ValueEnum};
use quorate_tests::incidents::report::Report;
use quorate_tests::incidents::results::{Measurement, Results};
use quorate_tests::incidents::{self, Application, INCIDENTS, Incident, Target};
use quorate_tests::tools::{program, target_dir};

const PAGE: &str = "../docs/concepts/INCIDENTS.md";

/// Runs applications through incidents on etcd and on Quorate, and prints tables of what they suffered.
///
/// The tables also show the results of earlier runs, which are kept with their logs in target/incidents.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask incidents")]
struct Args {
    /// The incidents to run. Default: all.
    #[arg(value_parser = PossibleValuesParser::new(INCIDENTS.iter().map(|incident| incident.name)))]
    incidents: Vec<String>,
    /// Comma-separated applications to run. Default: all.
    #[arg(long, value_delimiter = ',')]
    applications: Vec<Application>,
    /// Comma-separated targets to run them on. Default: all.
    #[arg(long, value_delimiter = ',')]
    targets: Vec<Target>,
    /// How many clusters run at once. They compete for the CPU, above all in the bursts and floods.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    /// Skip the runs that have a saved result.
    #[arg(long)]
    resume: bool,
    /// Run nothing, and only print the saved results.
    #[arg(long, conflicts_with_all = ["incidents", "applications", "targets", "resume"])]
    render: bool,
    /// Leave the pauses out of the tables. Use this for a debug build or a busy machine.
    #[arg(long)]
    no_pauses: bool,
    /// Also write the results into the manual. Its other rows stay as they are.
    #[arg(long)]
    publish: bool,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let results = Results(target_dir().join("incidents"));
    let report = Report { results: &results, has_pauses: !args.no_pauses };
    let failures = if args.render { Vec::new() } else { run_all(&args, &report) };
    println!("\n{}", report.tables());
    ensure!(failures.is_empty(), "these runs have no result: {}", failures.join(", "));
    if args.publish {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE);
        std::fs::write(&path, report.insert_into(&std::fs::read_to_string(&path)?)?)?;
    }
    Ok(())
}

/// Does the selected runs, and returns the names of those that failed.
fn run_all(args: &Args, report: &Report<'_>) -> Vec<String> {
    let applications = or_all(&args.applications);
    let is_done = |incident, target| {
        // Most incidents have no burst, and so no result for its sender.
        let mut expected = applications.iter().filter(|application| **application != Application::Burst);
        args.resume && expected.all(|&application| report.results.load(incident, target, application).is_some())
    };
    let mut runs = Vec::new();
    for incident in INCIDENTS {
        if args.incidents.is_empty() || args.incidents.iter().any(|name| name == incident.name) {
            let targets = incident.targets.iter().filter(|target| or_all(&args.targets).contains(target));
            runs.extend(targets.filter(|&&target| !is_done(incident, target)).map(|&target| (incident, target)));
        }
    }

    let queue = Mutex::new(runs.into_iter());
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let work = || {
        let failures = std::iter::from_fn(next).filter_map(|(incident, target)| {
            let name = format!("{} on {}", incident.name, target.name());
            let error = run_one(incident, target, applications, report).err()?;
            eprintln!("{name}: {error:#}");
            Some(name)
        });
        failures.collect::<Vec<_>>()
    };
    std::thread::scope(|scope| {
        let jobs: Vec<_> = (0..args.jobs).map(|_| scope.spawn(work)).collect();
        jobs.into_iter().flat_map(|job| job.join().expect("a job does not panic")).collect()
    })
}

fn or_all<T: ValueEnum>(selected: &[T]) -> &[T] {
    if selected.is_empty() { T::value_variants() } else { selected }
}

fn run_one(incident: &Incident, target: Target, applications: &[Application], report: &Report<'_>) -> Result<()> {
    let start = Instant::now();
    let server = version(target)?;
    // An earlier result must not stand in for a run that fails.
    applications.iter().for_each(|&application| report.results.remove(incident, target, application));
    let logs = report.results.run_dir(incident, target);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    // The harness panics as a test would, and keeps the cluster's directory.
    let run = || runtime.block_on(incidents::run(incident, target, applications, Some(&logs)));
    let outcome = std::thread::scope(|scope| scope.spawn(run).join()).map_err(|_| anyhow!("the run panicked"))?;

    let mut summary = Vec::new();
    for (application, harm) in outcome.context("this machine cannot run it")? {
        summary.push(format!("{}: {}", application.name(), report.describe(&harm)));
        report.results.save(incident, target, application, &Measurement { server: server.clone(), harm })?;
    }
    eprintln!("{} on {}, in {} s: {}", incident.name, target.name(), start.elapsed().as_secs(), summary.join(" | "));
    Ok(())
}

fn version(target: Target) -> Result<String> {
    let output = program(target.server().context("no server")?.binary()).arg("--version").output()?;
    Ok(String::from_utf8(output.stdout)?.lines().next().unwrap_or_default().replace(" Version:", ""))
}
