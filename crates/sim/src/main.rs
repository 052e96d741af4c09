//! `quorate-sim`: runs simulation seeds. See `quorate-sim --help`.

mod sabotage;
mod shrink;

use anyhow::{Context, Result, bail};
use clap::Parser;
use quorate_sim::{Mode, Plan, Reduction, Report, World, determinism, timeline};
use std::process::{Command, ExitCode};
use std::time::Instant;

/// How clients reach the members.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum ModeName {
    /// Call the nodes directly.
    Fast,
    /// Use the client library over gRPC.
    Full,
}

impl Arguments {
    fn reduction(&self) -> Reduction {
        Reduction {
            without: self.without.clone(),
            clients_max: self.clients_max,
            members: self.members,
            length_ms: self.length_ms,
        }
    }

    fn plan(&self, seed: u64) -> Plan {
        if self.has_keyspaces() { Plan::for_keyspaces(seed, self.mode()) } else { Plan::new(seed, self.mode()) }
    }

    fn has_keyspaces(&self) -> bool {
        self.keyspaces || self.bug.as_deref().map(sabotage::simulation_for) == Some("keyspaces")
    }

    fn mode(&self) -> Mode {
        match self.mode {
            Some(ModeName::Fast) => Mode::Fast,
            Some(ModeName::Full) => Mode::Full,
            None if self.bug.as_deref().map(sabotage::simulation_for) == Some("full") => Mode::Full,
            None => Mode::Fast,
        }
    }
}

/// Run simulated clusters under seeded faults and check the client histories.
#[derive(Parser)]
struct Arguments {
    /// How clients reach the members. Defaults to `fast`, or to `full` if --bug requires it.
    #[arg(long, value_enum)]
    mode: Option<ModeName>,
    /// Run the clients in named keyspaces, which are created, moved and deleted under the faults. Seeds also draw
    /// autopilot, encryption, a continuous backup and incidents.
    #[arg(long)]
    keyspaces: bool,
    /// First seed to run.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of consecutive seeds to run.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Number of seeds to run in parallel.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Run each seed twice and compare the trace hashes.
    #[arg(long)]
    twice: bool,
    /// Print events as they happen.
    #[arg(long)]
    verbose: bool,
    /// Print the timeline at the end, with every call and its outcome.
    #[arg(long)]
    calls: bool,
    /// Skip the faults with these indexes in the plan.
    #[arg(long, value_delimiter = ',')]
    without: Vec<usize>,
    /// Maximum number of clients of each kind.
    #[arg(long)]
    clients_max: Option<usize>,
    /// Keep only this many voters. Drops the learner and the faults on dropped members.
    #[arg(long)]
    members: Option<usize>,
    /// Maximum duration of faults and load, in milliseconds.
    #[arg(long)]
    length_ms: Option<u64>,
    /// Do not shrink a failing seed to fewer faults, clients and members and a shorter run.
    #[arg(long)]
    no_shrink: bool,
    /// Inject this bug. Requires a build from `cargo xtask sabotage`.
    #[arg(long)]
    bug: Option<String>,
    /// List the injectable bugs with their component and description.
    #[arg(long)]
    list_bugs: bool,
    /// Run a single seed in this process.
    #[arg(long, hide = true)]
    here: bool,
    /// Like --here, and print the timeline with the calls that the violations mention.
    #[arg(long, hide = true)]
    story: bool,
}

/// Maximum number of failing seeds to shrink per run. When many fail, a few examples are enough.
const SHRINKS_MAX: usize = 3;

/// Simulated files are allocated and freed constantly. Retaining that memory in huge pages saves about 10% of the run
/// time.
const MALLOC_TUNABLES: &str = "glibc.malloc.trim_threshold=1073741824:glibc.malloc.mmap_threshold=33554432:\
                               glibc.malloc.top_pad=16777216:glibc.malloc.tcache_count=1000:glibc.malloc.hugetlb=1";

/// A long timeline is cut to this many lines from its start and from its end.
const TIMELINE_HEAD: usize = 60;
const TIMELINE_TAIL: usize = 140;

fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    if arguments.list_bugs {
        sabotage::list();
        return Ok(ExitCode::SUCCESS);
    }
    if arguments.here || arguments.verbose || arguments.calls || arguments.story {
        return run_in_process(&arguments);
    }
    run_seeds(&arguments)
}

fn run_in_process(arguments: &Arguments) -> Result<ExitCode> {
    // Abort on panic, as the production binary does.
    let report_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report_panic(panic);
        std::process::abort();
    }));
    if arguments.verbose && std::env::var_os("RUST_LOG").is_some() {
        // Optional node logs, such as RUST_LOG=quorate_node=debug. The subscriber consumes random numbers, so set it up
        // on another thread before seeding. Otherwise logging would change the history.
        let logging = std::thread::spawn(|| {
            let filter = tracing_subscriber::EnvFilter::from_default_env();
            tracing_subscriber::fmt().with_env_filter(filter).without_time().with_writer(std::io::stdout).init();
        });
        logging.join().map_err(|_| anyhow::anyhow!("failed to initialize logging"))?;
    }
    sabotage::arm(arguments.seed, arguments.bug.as_deref())?;
    determinism::seed_process(arguments.seed);
    let plan = arguments.plan(arguments.seed);
    let reduction = arguments.reduction();
    if arguments.verbose || arguments.calls || arguments.story {
        print_plan(&plan, &reduction);
    }
    let plan = plan.reduced(&reduction);
    let mut world = if arguments.has_keyspaces() { World::with_keyspaces(plan) } else { World::new(plan) };
    world.verbose = arguments.verbose;
    let report = world.run();
    if arguments.calls {
        timeline::merged(&report.timeline, &report.call_lines).iter().for_each(|line| println!("{line}"));
    } else if arguments.story {
        print_timeline(&timeline::merged(
            &report.timeline,
            &timeline::mentioned_in(&report.call_lines, &report.violations),
        ));
    }
    print_report(arguments.seed, &report);
    Ok(if report.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn print_plan(plan: &Plan, reduction: &Reduction) {
    for (index, (at, fault)) in plan.faults.iter().enumerate().filter(|(index, _)| !reduction.without.contains(index)) {
        println!("fault {index} at {:.3} s: {fault:?}", at.as_secs_f64());
    }
    let Plan { members, learners, length, load, autopilot, encryption, backup, incidents, .. } =
        plan.clone().reduced(reduction);
    println!("autopilot {autopilot:?}, encryption {encryption:?}, backup {backup:?}, incidents {incidents:?}");
    println!("{members} members, {learners} learners, for {:.1} s\n{load:?}", length.as_secs_f64());
}

fn print_timeline(lines: &[String]) {
    let omitted = lines.len().saturating_sub(TIMELINE_HEAD + TIMELINE_TAIL);
    for (index, line) in lines.iter().enumerate() {
        if omitted == 0 || index < TIMELINE_HEAD || index >= TIMELINE_HEAD + omitted {
            println!("{}", truncated(line, 250));
        } else if index == TIMELINE_HEAD {
            println!("          ... {omitted} more lines");
        }
    }
}

/// Truncates `text`, since values and lists can be long.
fn truncated(text: &str, characters: usize) -> &str {
    text.char_indices().nth(characters).map_or(text, |(end, _)| &text[..end])
}

fn print_report(seed: u64, report: &Report) {
    for violation in report.violations.iter().take(20) {
        println!("violation: {}", truncated(violation, 2000));
    }
    let (calls, answered) = report.calls;
    println!(
        "seed {seed} hash {:016x} calls {calls} answered {answered} holds {} revision {} \
         simulated {:.1} s violations {}",
        report.hash,
        report.holds,
        report.revision,
        report.simulated.as_secs_f64(),
        report.violations.len()
    );
}

/// Runs each seed in its own process.
fn run_seeds(arguments: &Arguments) -> Result<ExitCode> {
    let begin = Instant::now();
    let next = std::sync::atomic::AtomicU64::new(arguments.seed);
    let end = arguments.seed + arguments.seeds;
    let failed = std::sync::Mutex::new(Vec::new());
    let simulated = std::sync::Mutex::new(0.0);
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
                    if seed >= end {
                        return;
                    }
                    match run_seed(seed, arguments) {
                        Ok(seconds) => *simulated.lock().unwrap_or_else(|e| e.into_inner()) += seconds,
                        Err(error) => {
                            let failures = {
                                let mut failed = failed.lock().unwrap_or_else(|e| e.into_inner());
                                failed.push(seed);
                                failed.len()
                            };
                            let may_shrink = !arguments.no_shrink && failures <= SHRINKS_MAX;
                            println!("{}", describe_failure(seed, arguments, &error, may_shrink));
                        }
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap_or_else(|e| e.into_inner());
    let simulated = simulated.into_inner().unwrap_or_else(|e| e.into_inner());
    let took = begin.elapsed().as_secs_f64();
    println!(
        "{} seeds from {}: {} failed {failed:?}; {simulated:.0} s simulated in {took:.0} s, {:.0} times real time",
        arguments.seeds,
        arguments.seed,
        failed.len(),
        simulated / took
    );
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs a seed in a child process. Returns the simulated time in seconds.
fn run_seed(seed: u64, arguments: &Arguments) -> Result<f64> {
    let fixed: Vec<String> = fixed_args(arguments).into_iter().chain(arguments.reduction().to_args()).collect();
    let first = run_process(seed, &fixed)?;
    if arguments.twice {
        let second = run_process(seed, &fixed)?;
        if field(&first, "hash") != field(&second, "hash") {
            bail!("two runs differ:\n{first}\n{second}");
        }
    }
    field(&first, "simulated").and_then(|text| text.parse().ok()).context("the run printed no report")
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
    mode.into_iter().chain(bug).flatten().chain(arguments.keyspaces.then(|| "--keyspaces".to_owned())).collect()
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
    text.lines().last().map(str::to_owned).context("the run printed nothing")
}

fn field<'a>(report: &'a str, name: &str) -> Option<&'a str> {
    let mut words = report.split_whitespace();
    words.find(|word| *word == name)?;
    words.next()
}
