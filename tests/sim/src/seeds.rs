//! Runs many seeds, each in its own process, and sums up their results.

use crate::{Arguments, sabotage, shrink};
use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use quorate_sim::{Mode, Reduction, coverage};
use std::collections::BTreeMap;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

/// `--mix` runs up to this many seeds to reach every rare path, so that a slow machine gives the same verdict.
const SEARCH_SEEDS_MAX: u64 = 200;

/// Maximum number of failing seeds to shrink per run. When many fail, a few examples are enough.
const SHRINKS_MAX: usize = 3;

/// Simulated files are allocated and freed constantly. Retaining that memory in huge pages saves about 10% of the run
/// time.
const MALLOC_TUNABLES: &str = "glibc.malloc.trim_threshold=1073741824:glibc.malloc.mmap_threshold=33554432:\
                               glibc.malloc.top_pad=16777216:glibc.malloc.tcache_count=1000:glibc.malloc.hugetlb=1";

#[derive(Default)]
struct Totals {
    started: u64,
    failed: Vec<u64>,
    simulated_seconds: f64,
    /// How many seeds have taken each rare path.
    paths: BTreeMap<String, u64>,
}

impl Totals {
    fn missed_paths(&self) -> Vec<&'static str> {
        coverage::REQUIRED.iter().copied().filter(|path| !self.paths.contains_key(*path)).collect()
    }
}

pub fn run(arguments: &Arguments) -> ExitCode {
    let begin = Instant::now();
    let totals = Mutex::new(Totals::default());
    let next_seed = || {
        let mut totals = totals.lock();
        let has_time = begin.elapsed() < Duration::from_secs(60) * arguments.minutes;
        let is_searching = arguments.mix && totals.started < SEARCH_SEEDS_MAX && !totals.missed_paths().is_empty();
        let continues = totals.started < arguments.seeds || has_time || is_searching;
        continues.then_some(arguments.seed + totals.started).inspect(|_| totals.started += 1)
    };
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs.max(1) {
            scope.spawn(|| {
                std::iter::from_fn(next_seed).for_each(|seed| record_seed(seed, &arguments.for_seed(seed), &totals))
            });
        }
    });
    let missed = if arguments.mix { totals.lock().missed_paths() } else { Vec::new() };
    let Totals { started, failed, simulated_seconds, paths } = totals.into_inner();
    let took = begin.elapsed().as_secs_f64();
    println!("seeds that reached each rare path: {paths:?}");
    if !missed.is_empty() {
        println!("error: no seed reached {missed:?}");
    }
    println!(
        "{started} seeds from {}: {} failed {failed:?}; {simulated_seconds:.0} s simulated in {took:.0} s, \
         {:.0} times real time",
        arguments.seed,
        failed.len(),
        simulated_seconds / took
    );
    if failed.is_empty() && missed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn record_seed(seed: u64, arguments: &Arguments, totals: &Mutex<Totals>) {
    let outcome = run_seed(seed, arguments);
    let mut totals = totals.lock();
    match outcome {
        Ok((seconds, paths)) => {
            totals.simulated_seconds += seconds;
            paths.into_iter().for_each(|path| *totals.paths.entry(path).or_default() += 1);
        }
        Err(error) => {
            totals.failed.push(seed);
            // A careless operator follows no plan that could be shrunk.
            let may_shrink = !arguments.no_shrink && !arguments.careless && totals.failed.len() <= SHRINKS_MAX;
            drop(totals);
            println!("{}", describe_failure(seed, arguments, &error, may_shrink));
        }
    }
}

/// Returns the simulated time in seconds, and the rare paths that the seed took.
fn run_seed(seed: u64, arguments: &Arguments) -> Result<(f64, Vec<String>)> {
    let fixed: Vec<String> = fixed_args(arguments).into_iter().chain(arguments.reduction().to_args()).collect();
    let first = run_process(seed, &fixed)?;
    if arguments.twice {
        let second = run_process(seed, &fixed)?;
        if field(&first, "hash") != field(&second, "hash") {
            bail!("two runs differ:\n{first}\n{second}");
        }
    }
    let seconds = field(&first, "simulated").and_then(|text| text.parse().ok());
    let paths = first.lines().find_map(|line| line.strip_prefix("reached: "));
    let paths = paths.map(|paths| paths.split_terminator("; ").map(str::to_owned).collect());
    seconds.zip(paths).context("the run printed no report")
}

/// Formats a failure with the command to replay it, and shrinks it if `may_shrink` is set.
fn describe_failure(seed: u64, arguments: &Arguments, error: &anyhow::Error, may_shrink: bool) -> String {
    let fixed = fixed_args(arguments);
    let requested = arguments.reduction().to_args();
    let command = |reduction: &[String]| {
        let args: String = fixed.iter().chain(reduction).map(|arg| format!(" {arg}")).collect();
        format!("cargo xtask sim{} --seed {seed}{args}", sabotage::BUILD)
    };
    let mut text = format!("seed {seed}: {error:#}\nreplay: {} --verbose\n", command(&requested));
    let rule = violated_rule(&format!("{error:#}"));
    if !may_shrink || rule.is_none() {
        return text;
    }
    let args = |reduction: &Reduction| fixed.iter().cloned().chain(reduction.to_args()).collect::<Vec<_>>();
    let fails = |reduction: &Reduction| {
        run_process(seed, &args(reduction)).is_err_and(|error| violated_rule(&error.to_string()) == rule)
    };
    let plan = arguments.plan(seed);
    let reduction = shrink::shrink(&plan, fails);
    let mut timeline_args = args(&reduction);
    timeline_args.push("--story".to_owned());
    // This run is expected to fail. Its error contains the timeline.
    if let Err(error) = run_process(seed, &timeline_args) {
        text.push_str(&format!("seed {seed} shrunk, violating the same rule: {error:#}\n"));
    }
    text.push_str(&format!("replay shrunk: {} --verbose\n", command(&reduction.to_args())));
    text.push_str("use --calls instead of --verbose to print every call\n");
    text
}

/// The rule of the first violation, `assertion` if the process aborted, or `None` for a determinism failure.
fn violated_rule(text: &str) -> Option<String> {
    let first = text.lines().find_map(|line| line.strip_prefix("violation: "));
    match first {
        Some(line) => line.split_once(':').map(|(rule, _)| rule.to_owned()),
        None => (!text.starts_with("two runs differ")).then(|| "assertion".to_owned()),
    }
}

/// The arguments that shrinking does not change.
fn fixed_args(arguments: &Arguments) -> Vec<String> {
    let mode = match arguments.mode() {
        Mode::Fast => None,
        Mode::Full => Some(["--mode".to_owned(), "full".to_owned()]),
    };
    let bug = arguments.bug.iter().map(|bug| ["--bug".to_owned(), bug.clone()]);
    let kind = arguments.keyspaces.then_some("--keyspaces").or(arguments.careless.then_some("--careless"));
    mode.into_iter().chain(bug).flatten().chain(kind.map(str::to_owned)).collect()
}

fn run_process(seed: u64, arguments: &[String]) -> Result<String> {
    let mut command = Command::new(std::env::current_exe()?);
    command.env("GLIBC_TUNABLES", MALLOC_TUNABLES).args(["--here", "--seed", &seed.to_string()]);
    let output = command.args(arguments).output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        let tail: Vec<&str> = errors.lines().rev().take(20).collect();
        bail!("{}\n{text}{}", output.status, tail.into_iter().rev().collect::<Vec<_>>().join("\n"));
    }
    Ok(text)
}

fn field<'a>(report: &'a str, name: &str) -> Option<&'a str> {
    let mut words = report.lines().last()?.split_whitespace();
    words.find(|word| *word == name)?;
    words.next()
}
