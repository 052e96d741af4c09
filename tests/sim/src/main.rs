//! `quorate-sim`: runs simulation seeds. See `quorate-sim --help`.

mod sabotage;
mod seeds;
mod shrink;

use anyhow::Result;
use clap::Parser;
use quorate_sim::{Mode, Plan, Reduction, Report, World, careless, coverage, determinism, timeline};
use std::process::ExitCode;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::prelude::*;

/// How clients reach the members.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum ModeName {
    /// Call the nodes directly.
    Fast,
    /// Use the client library over gRPC.
    Full,
}

impl Arguments {
    /// With `--mix`, selects the seed's simulation.
    fn for_seed(&self, seed: u64) -> Self {
        let mut arguments = self.clone();
        match self.mix.then_some(seed % 6) {
            None | Some(0) => {}
            Some(2) => arguments.mode = Some(ModeName::Full),
            Some(4) => arguments.keyspaces = true,
            Some(_) => arguments.careless = true,
        }
        arguments
    }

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
#[derive(Clone, Parser)]
struct Arguments {
    /// How clients reach the members. Defaults to `fast`, or to `full` if --bug requires it.
    #[arg(long, value_enum)]
    mode: Option<ModeName>,
    /// Run the clients in named keyspaces, which are created, moved and deleted under the faults. Seeds also draw
    /// autopilot, encryption, a continuous backup and incidents.
    #[arg(long)]
    keyspaces: bool,
    /// Have an operator force, recover and restore at the wrong moments, while old machines and clones return.
    #[arg(long, conflicts_with_all = ["mode", "keyspaces", "without", "clients_max", "members", "length_ms"])]
    careless: bool,
    /// Alternate between all the simulations, and fail if no seed reaches one of the rare paths.
    #[arg(long, conflicts_with_all = ["mode", "keyspaces", "careless"])]
    mix: bool,
    /// After --seeds, keep starting seeds until the run has taken this long.
    #[arg(long, default_value_t = 0)]
    minutes: u32,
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
        return run_in_process(&arguments.for_seed(arguments.seed));
    }
    Ok(seeds::run(&arguments))
}

fn run_in_process(arguments: &Arguments) -> Result<ExitCode> {
    // Abort on panic, as the production binary does.
    let report_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report_panic(panic);
        std::process::abort();
    }));
    // Optional node logs, such as RUST_LOG=quorate_node=debug. The subscriber consumes random numbers, so set it up
    // on another thread before seeding. Otherwise logging would change the history.
    let prints_logs = arguments.verbose && std::env::var_os("RUST_LOG").is_some();
    let logging = std::thread::spawn(move || {
        let filter = if prints_logs { EnvFilter::from_default_env() } else { EnvFilter::new("off") };
        let logs = tracing_subscriber::fmt::layer().without_time().with_filter(filter);
        tracing_subscriber::registry().with(coverage::layer()).with(logs).init();
    });
    logging.join().map_err(|_| anyhow::anyhow!("failed to initialize logging"))?;
    sabotage::arm(arguments.seed, arguments.bug.as_deref())?;
    determinism::seed_process(arguments.seed);
    let report =
        if arguments.careless { careless::run(arguments.seed, arguments.verbose) } else { run_world(arguments) };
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

fn run_world(arguments: &Arguments) -> Report {
    let plan = arguments.plan(arguments.seed);
    let reduction = arguments.reduction();
    if arguments.verbose || arguments.calls || arguments.story {
        print_plan(&plan, &reduction);
    }
    let plan = plan.reduced(&reduction);
    let mut world = if arguments.has_keyspaces() { World::with_keyspaces(plan) } else { World::new(plan) };
    world.verbose = arguments.verbose;
    world.run()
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
    println!("reached: {}", coverage::reached().join("; "));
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
