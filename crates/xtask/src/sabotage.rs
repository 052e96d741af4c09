//! `cargo xtask sabotage`: mutation testing of the simulation.
//!
//! Builds the simulation with the deliberate bugs in `tests/mutations`, and runs seeds against each bug until one
//! detects it. A seed counts only if it passes with no bug selected.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::mutation_table::Table;
use crate::mutations;
use crate::sim::{self, Variant};
use crate::step;

const USAGE: &str = "\
usage: cargo xtask sabotage [--bug NAME] [--seeds N] [--seed FIRST] [--sample K] [--day D]
                            [--jobs N] [--dev] [--program PATH]

  --bug NAME     run only this bug (may be repeated)
  --seeds N      give up on a bug after N seeds (100)
  --seed FIRST   start at this seed (1)
  --sample K     run K bugs, and fail if one that docs/contributing/MUTATIONS.md lists as found is missed
  --day D        select the sample for day D since 1970 (today)
  --jobs N       bugs to run in parallel (2)
  --dev          build without optimisation
  --program PATH use a simulation that was already built with the bugs";

const FOUND_PERCENT_MIN: usize = 95;

/// A seed that uses more CPU time has hung, which counts as detection. Real time would also count a busy machine.
const SEED_CPU_SECONDS_MAX: u32 = 180;
/// A seed that takes longer has a deadlock, which uses no CPU.
const SEED_TIMEOUT: Duration = Duration::from_secs(1800);
/// What the kernel sends at the limit on CPU time.
const SIGXCPU: i32 = 24;

struct Options {
    bugs: Vec<String>,
    seeds: u64,
    first_seed: u64,
    sample: Option<usize>,
    day: u64,
    jobs: usize,
    dev: bool,
    program: Option<PathBuf>,
}

/// A deliberate bug, as the simulation lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Bug {
    name: String,
    area: String,
    description: String,
    /// The simulation that reaches the bug: a mode, or `keyspaces`.
    mode: String,
}

/// The seed that found a bug.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Detection {
    seed: u64,
    /// The violated invariant, or `hang` or `assertion` if the run did not finish.
    invariant: String,
}

/// Runs the bugs that `args` select. A full run also rewrites the table in `docs/contributing/MUTATIONS.md`.
pub fn run(args: &[String]) -> Result<()> {
    let options = parse(args)?;
    let program = match &options.program {
        Some(program) => program.clone(),
        None => sim::build(&mutations::scratch_tree()?, options.dev, Variant::Mutated)?,
    };
    let all = list(&program)?;
    let previous = Table::read()?;
    let chosen = choose(&all, &options, &previous)?;
    let start = Instant::now();
    let baseline = Baseline::default();
    let detections = detect_all(&program, &chosen, &options, &previous, &baseline)?;
    let missed: Vec<&str> =
        chosen.iter().filter(|bug| !detections.contains_key(&bug.name)).map(|bug| bug.name.as_str()).collect();
    let elapsed_secs = start.elapsed().as_secs();
    println!("{} of {} bugs found in {elapsed_secs} s; not found: {missed:?}", detections.len(), chosen.len());
    baseline.check()?;
    if options.sample.is_some() || !options.bugs.is_empty() {
        let regressions: Vec<&&str> = missed.iter().filter(|name| !previous.is_missed(name)).collect();
        ensure!(regressions.is_empty(), "not found within {} seeds: {regressions:?}", options.seeds);
        return Ok(());
    }
    ensure!(options.first_seed == 1, "the table requires seeds that start at 1");
    previous.write(&table(&chosen, &detections, &options))?;
    ensure!(detections.len() * 100 >= chosen.len() * FOUND_PERCENT_MIN, "fewer than {FOUND_PERCENT_MIN} % were found");
    Ok(())
}

fn parse(args: &[String]) -> Result<Options> {
    let mut options = Options {
        bugs: Vec::new(),
        seeds: 100,
        first_seed: 1,
        sample: None,
        day: step::day(),
        jobs: 2,
        dev: false,
        program: None,
    };
    let mut rest = args.iter();
    while let Some(arg) = rest.next() {
        let mut value = || rest.next().with_context(|| format!("{arg} needs a value\n{USAGE}"));
        match arg.as_str() {
            "--bug" => options.bugs.push(value()?.clone()),
            "--seeds" => options.seeds = value()?.parse()?,
            "--seed" => options.first_seed = value()?.parse()?,
            "--sample" => options.sample = Some(value()?.parse()?),
            "--day" => options.day = value()?.parse()?,
            "--jobs" => options.jobs = value()?.parse()?,
            "--dev" => options.dev = true,
            "--program" => options.program = Some(value()?.into()),
            _ => bail!("unknown argument {arg}\n{USAGE}"),
        }
    }
    Ok(options)
}

fn list(program: &Path) -> Result<Vec<Bug>> {
    let output = Command::new(program).arg("--list-bugs").output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let bugs: Vec<Bug> = text.lines().filter_map(parse_bug).collect();
    ensure!(!bugs.is_empty(), "{} lists no bugs", program.display());
    Ok(bugs)
}

fn parse_bug(line: &str) -> Option<Bug> {
    let mut fields = line.split('\t').map(str::to_owned);
    Some(Bug { name: fields.next()?, area: fields.next()?, description: fields.next()?, mode: fields.next()? })
}

fn choose(all: &[Bug], options: &Options, previous: &Table) -> Result<Vec<Bug>> {
    for name in &options.bugs {
        ensure!(all.iter().any(|bug| bug.name == *name), "unknown bug `{name}`");
    }
    if !options.bugs.is_empty() {
        return Ok(all.iter().filter(|bug| options.bugs.contains(&bug.name)).cloned().collect());
    }
    let Some(count) = options.sample else { return Ok(all.to_vec()) };
    let all: Vec<&Bug> = all.iter().filter(|bug| !previous.is_missed(&bug.name)).collect();
    let chosen: Vec<Bug> = sample(all.len(), count, options.day).into_iter().map(|index| all[index].clone()).collect();
    let names: Vec<&str> = chosen.iter().map(|bug| bug.name.as_str()).collect();
    println!("sample for day {}: {names:?}", options.day);
    Ok(chosen)
}

/// Up to `count` evenly spread indexes below `all`. Consecutive days cover every index.
fn sample(all: usize, count: usize, day: u64) -> Vec<usize> {
    let count = count.clamp(1, all);
    let stride = all.div_ceil(count);
    let offset = (day % stride as u64) as usize;
    (0..count).map(|step| offset + step * stride).filter(|index| *index < all).collect()
}

/// Runs `bugs` in parallel and returns the detections by bug name.
fn detect_all(
    program: &Path,
    bugs: &[Bug],
    options: &Options,
    previous: &Table,
    baseline: &Baseline,
) -> Result<BTreeMap<String, Detection>> {
    let next = AtomicUsize::new(0);
    let detections = Mutex::new(BTreeMap::new());
    let failure = Mutex::new(None);
    std::thread::scope(|scope| {
        for _ in 0..options.jobs.max(1) {
            scope.spawn(|| {
                while let Some(bug) = bugs.get(next.fetch_add(1, Ordering::Relaxed)) {
                    match detect(program, bug, options, previous, baseline) {
                        Ok(Some(detection)) => {
                            println!("{}: seed {} ({})", bug.name, detection.seed, detection.invariant);
                            lock(&detections).insert(bug.name.clone(), detection);
                        }
                        Ok(None) => println!("{}: NOT FOUND in {} seeds", bug.name, options.seeds),
                        Err(error) => *lock(&failure) = Some(error),
                    }
                }
            });
        }
    });
    match lock(&failure).take() {
        Some(error) => Err(error),
        None => Ok(std::mem::take(&mut *lock(&detections))),
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
}

fn detect(
    program: &Path,
    bug: &Bug,
    options: &Options,
    previous: &Table,
    baseline: &Baseline,
) -> Result<Option<Detection>> {
    // A sample first tries the seed that detected the bug in the last full run.
    let previous_seed = if options.sample.is_some() { previous.seed(&bug.name) } else { None };
    for seed in previous_seed.into_iter().chain(options.first_seed..options.first_seed + options.seeds) {
        if let Some(invariant) = run_seed(program, &["--bug", &bug.name], seed)?
            && baseline.passes(program, &bug.mode, seed)?
        {
            return Ok(Some(Detection { seed, invariant }));
        }
    }
    Ok(None)
}

/// Caches the violation, if any, of each mode and seed with no bug selected. Such a violation is a real bug.
#[derive(Default)]
struct Baseline(Mutex<BTreeMap<(String, u64), Option<String>>>);

impl Baseline {
    fn passes(&self, program: &Path, mode: &str, seed: u64) -> Result<bool> {
        let key = (mode.to_owned(), seed);
        if let Some(cached) = lock(&self.0).get(&key) {
            return Ok(cached.is_none());
        }
        let invariant = run_seed(program, &mode_args(mode), seed)?;
        Ok(lock(&self.0).entry(key).or_insert(invariant).is_none())
    }

    fn check(&self) -> Result<()> {
        let failures: Vec<String> = lock(&self.0)
            .iter()
            .filter_map(|((mode, seed), invariant)| {
                let invariant = invariant.as_ref()?;
                let args = mode_args(mode).join(" ");
                Some(format!("{invariant}: cargo xtask sim --rare {args} --seed {seed} --verbose"))
            })
            .collect();
        ensure!(failures.is_empty(), "seeds that fail with no bug selected:\n{}", failures.join("\n"));
        Ok(())
    }
}

fn mode_args(mode: &str) -> Vec<&str> {
    if mode == "keyspaces" { vec!["--keyspaces"] } else { vec!["--mode", mode] }
}

/// Runs one seed and returns the invariant that it violates, if any.
fn run_seed(program: &Path, args: &[&str], seed: u64) -> Result<Option<String>> {
    let mut child = Command::new("prlimit")
        .args([&format!("--cpu={SEED_CPU_SECONDS_MAX}:"), "--core=0"])
        .arg(program)
        .args(["--here", "--seed", &seed.to_string()])
        .args(args)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let mut out = child.stdout.take().context("no standard output")?;
    let reader = std::thread::spawn(move || {
        let mut text = String::new();
        let read = std::io::Read::read_to_string(&mut out, &mut text);
        read.map(|_| text)
    });
    let start = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if start.elapsed() > SEED_TIMEOUT {
            child.kill()?;
            child.wait()?;
            return Ok(Some("hang".into()));
        }
        std::thread::sleep(Duration::from_millis(10));
    };
    let text = reader.join().map_err(|_| anyhow::anyhow!("the output reader panicked"))??;
    Ok(violated_invariant(status, &text))
}

fn violated_invariant(status: ExitStatus, text: &str) -> Option<String> {
    if status.success() {
        return None;
    }
    if status.signal() == Some(SIGXCPU) {
        return Some("hang".into());
    }
    let first = text.lines().find_map(|line| line.strip_prefix("violation: "));
    let invariant = first.and_then(|line| line.split_once(':')).map(|(invariant, _)| invariant.to_owned());
    // No violation was printed, so the process aborted.
    Some(invariant.unwrap_or_else(|| "assertion".into()))
}

fn table(bugs: &[Bug], detections: &BTreeMap<String, Detection>, options: &Options) -> String {
    let mut out = format!(
        "{} of {} bugs are detected within the first {} seeds.\n\n\
         | Bug | Area | Effect | Detected by | Seed |\n|---|---|---|---|---|\n",
        detections.len(),
        bugs.len(),
        options.seeds
    );
    for Bug { name, area, description, mode: _ } in bugs {
        let (invariant, seeds) = match detections.get(name) {
            Some(detection) => (detection.invariant.as_str(), detection.seed.to_string()),
            None => ("not found", format!("> {}", options.seeds)),
        };
        out.push_str(&format!("| `{name}` | {area} | {description} | {invariant} | {seeds} |\n"));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_days_sample_every_bug() {
        let all = 77;
        let count = 8;
        let mut seen: Vec<usize> = (0..10).flat_map(|day| sample(all, count, day)).collect();
        assert!(sample(all, count, 3).len() <= count);
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen.len(), all);
        assert_eq!(sample(3, 8, 5), [0, 1, 2]);
    }

    #[test]
    fn a_seed_that_fails_without_a_bug_is_not_a_detection_and_fails_the_run() {
        let baseline = Baseline::default();
        lock(&baseline.0).insert(("fast".into(), 3), None);
        assert!(baseline.check().is_ok());
        lock(&baseline.0).insert(("full".into(), 7), Some("ledger".into()));
        let no_program = Path::new("cached results need no program");
        assert!(baseline.passes(no_program, "fast", 3).unwrap());
        assert!(!baseline.passes(no_program, "full", 7).unwrap());
        let error = baseline.check().unwrap_err().to_string();
        assert!(error.contains("ledger: cargo xtask sim --rare --mode full --seed 7 --verbose"), "{error}");
    }
}
