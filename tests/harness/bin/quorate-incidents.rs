//! The binary behind `cargo xtask incidents`.

use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};
use clap::builder::PossibleValuesParser;
use clap::{Parser, ValueEnum};
use quorate_tests::incidents::report::Report;
use quorate_tests::incidents::results::{Measurement, Results};
use quorate_tests::incidents::sick_member::{Table, failed_share};
use quorate_tests::incidents::{self, Application, INCIDENTS, Incident, Outcome, Target};
use quorate_tests::tools::{program, target_dir};

const PAGE: &str = "../docs/concepts/INCIDENTS.md";
const README: &str = "../README.md";

/// Runs applications through incidents on etcd and on Quorate, and prints tables of what they suffered.
///
/// The tables also show the results of earlier runs, which are kept with their logs in target/incidents.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask incidents")]
struct Args {
    /// The incidents to run. Default: all.
    #[arg(value_parser = PossibleValuesParser::new(INCIDENTS.iter().map(|incident| incident.name)))]
    incidents: Vec<String>,
    /// Run only the incidents in which one member is sick.
    #[arg(long)]
    sick_member: bool,
    /// Turn on mutual TLS and authentication. This implies --sick-member, and keeps its results apart.
    #[arg(long, conflicts_with = "publish")]
    secure: bool,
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
    /// Also write the results into the manual and the README. Their other rows stay as they are.
    #[arg(long)]
    publish: bool,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let results = Results(target_dir().join(if args.secure { "incidents/secure" } else { "incidents" }));
    let report = Report { results: &results, has_pauses: !args.no_pauses };
    let problems = if args.render { Vec::new() } else { run_all(&args, &report) };
    println!("\n{}", report.tables());
    for table in Table::ALL {
        println!("### One sick member: {}\n\n{}", table.name(), table.render(&results, ""));
    }
    if args.publish {
        rewrite(README, |page| Table::Summary.insert_into(&results, &page))?;
        rewrite(PAGE, |page| {
            Table::ALL
                .into_iter()
                .try_fold(report.insert_into(&page)?, |page, table| table.insert_into(&results, &page))
        })?;
    }
    ensure!(problems.is_empty(), "some runs have failed:\n{}", problems.join("\n"));
    Ok(())
}

fn rewrite(page: &str, change: impl FnOnce(String) -> Result<String>) -> Result<()> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(page);
    Ok(std::fs::write(&path, change(std::fs::read_to_string(&path)?)?)?)
}

/// Does the selected runs, and describes those that failed.
fn run_all(args: &Args, report: &Report<'_>) -> Vec<String> {
    let applications = or_all(&args.applications);
    let is_done = |incident, target| {
        let mut expected = applications
            .iter()
            .filter(|application| !application.is_part_of_incident() && application.can_run(incident, args.secure));
        args.resume && expected.all(|&application| report.results.load(incident, target, application).is_some())
    };
    let mut runs = Vec::new();
    let is_sick_member_only = args.sick_member || args.secure;
    for incident in INCIDENTS.iter().filter(|incident| incident.is_sick_member() || !is_sick_member_only) {
        if args.incidents.is_empty() || args.incidents.iter().any(|name| name == incident.name) {
            let targets = incident.targets.iter().filter(|target| or_all(&args.targets).contains(target));
            runs.extend(targets.filter(|&&target| !is_done(incident, target)).map(|&target| (incident, target)));
        }
    }

    let queue = Mutex::new(runs.into_iter());
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let work = || {
        let failures = std::iter::from_fn(next).filter_map(|(incident, target)| {
            let error = run_one(incident, target, args, report).err()?;
            let problem = format!("{} on {}: {error:#}", incident.name, target.name());
            eprintln!("{problem}");
            Some(problem)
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

fn run_one(incident: &Incident, target: Target, args: &Args, report: &Report<'_>) -> Result<()> {
    let applications = or_all(&args.applications);
    let start = Instant::now();
    let server = version(target)?;
    // An earlier result must not stand in for a run that fails.
    applications.iter().for_each(|&application| report.results.remove(incident, target, application));
    let logs = report.results.run_dir(incident, target);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    // The harness panics as a test would, and keeps the cluster's directory.
    let run = || runtime.block_on(incidents::run(incident, target, args.secure, applications, Some(&logs)));
    let outcome = std::thread::scope(|scope| scope.spawn(run).join()).map_err(|_| anyhow!("the run panicked"))?;

    let Outcome { harm, new_leader_ms, violations, misdiagnosis } = outcome.context("this machine cannot run it")?;
    // A wrong result leaves no figures to publish.
    ensure!(violations.is_empty(), "{} violations, beginning with: {}", violations.len(), violations[0]);

    let mut summary = Vec::new();
    for (application, harm) in harm {
        let steady = harm.calls.map(|calls| format!("; {} of the steady calls", failed_share(calls)));
        summary.push(format!("{}: {}{}", application.name(), report.describe(&harm), steady.unwrap_or_default()));
        report.results.save(
            incident,
            target,
            application,
            &Measurement { server: server.clone(), harm, new_leader_ms },
        )?;
    }
    eprintln!("{} on {}, in {} s: {}", incident.name, target.name(), start.elapsed().as_secs(), summary.join(" | "));
    misdiagnosis.map_or(Ok(()), |problem| Err(anyhow!(problem)))
}

fn version(target: Target) -> Result<String> {
    let output = program(target.server().context("no server")?.binary()).arg("--version").output()?;
    Ok(String::from_utf8(output.stdout)?.lines().next().unwrap_or_default().replace(" Version:", ""))
}
