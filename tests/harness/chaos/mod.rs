//! `cargo xtask chaos`: fault injection against real processes, with consistency checks.
//!
//! A run is a sequence of episodes, each with a new cluster and a [`plan`] generated from a seed. While [`injector`]
//! executes the plan, [`crate::load`] and a Python client ([`python`]) contend for a few keys. [`watchers`] follow
//! those keys, [`leases`] are granted and expire, compaction trails the watchers, and [`resources`] are sampled. With
//! named [`keyspaces`], each has its own clients and is checked separately. An episode passes if:
//!
//! - the combined client history, with every acknowledged write, is linearizable (`quorate-checker`);
//! - all watchers saw the same events, including every acknowledged write at its revision;
//! - no lease expired early or late, and all members have the same data at the same revision;
//! - all members served within ten seconds after each fault, and no process exited unexpectedly;
//! - memory and file descriptors stayed within their limits.
//!
//! The `production` profile turns on every feature, and adds checks of its own.
//!
//! [`count`] is a separate durability test that repeats kills or power cuts, and [`careless`] one of recoveries.

mod bursts;
pub mod careless;
pub mod count;
pub mod fault;
pub mod injector;
pub mod keyspaces;
pub mod leases;
mod overload;
pub mod plan;
mod probes;
pub mod production;
pub mod python;
pub mod resources;
pub mod timeline;
pub mod unkind;
pub mod watchers;
mod workload;

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use fault::Fault;
use injector::FaultInjector;
use keyspaces::{Layout, Operator};
use plan::Plan;
use resources::Resources;
use timeline::Timeline;
use workload::{Intensity, Workload};

use crate::client::Target;
use crate::cluster::{Cluster, ClusterSpec};
use crate::engines::Engines;

/// Limits an episode so that its history fits in memory.
const EPISODE_MAX: Duration = Duration::from_mins(20);
/// The one-way delay between the members of a distant cluster, outside of faults.
const DISTANT_PEER_DELAY: Duration = Duration::from_millis(10);
/// At their default sizes the caches and the WAL keep growing for a whole episode, which would mimic or mask a leak.
const SMALL_CACHE_FLAGS: [&str; 3] =
    ["--engine-cache-bytes=2097152", "--record-cache-bytes=1048576", "--wal-keep-bytes=2097152"];

/// Options of a chaos run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The seed of the first episode. It is incremented for each later one.
    pub seed: u64,
    /// The total duration of all episodes.
    pub length: Duration,
    /// The faults to inject.
    pub faults: Vec<Fault>,
    /// The cluster size. `None` derives it from the seed.
    pub members: Option<usize>,
    /// The storage engines. `None` derives them from the seed.
    pub engines: Option<Engines>,
    /// The number of named keyspaces. Unless it is 0, the cluster has [`keyspaces::MEMBERS`] members. With more
    /// than [`keyspaces::WORKLOADS_MAX`], the faults include [`Fault::Overload`].
    pub keyspaces: usize,
    /// Whether TLS, authentication, autopilot, encryption and backup are on. This needs named keyspaces.
    pub production: bool,
    /// The memory limit of each member. With one, the faults include [`Fault::Oversized`].
    pub memory_mib: Option<u32>,
    /// Extra flags for every member.
    pub flags: Vec<String>,
}

impl Options {
    /// Returns the arguments that reproduce one episode.
    fn arguments(&self, seed: u64, length: Duration) -> String {
        let mut text = format!("--seed {seed} --minutes {:.2}", length.as_secs_f64() / 60.0);
        if self.faults.len() < Fault::all().count() {
            let names: Vec<&str> = self.faults.iter().map(|fault| fault.name()).collect();
            let _ = write!(text, " --faults {}", names.join(","));
        }
        if let Some(members) = self.members {
            let _ = write!(text, " --members {members}");
        }
        if let Some(engines) = self.engines {
            let _ = write!(text, " --engine {}", engines.name());
        }
        if self.keyspaces > 0 {
            let _ = write!(text, " --keyspaces {}", self.keyspaces);
        }
        if self.production {
            text.push_str(" --production");
        }
        if let Some(mib) = self.memory_mib {
            let _ = write!(text, " --memory-limit {mib}");
        }
        for flag in &self.flags {
            let _ = write!(text, " {flag}");
        }
        text
    }
}

/// Runs all episodes.
///
/// # Errors
/// When an episode fails. The error lists the violations, the data directory and the command to reproduce it.
pub async fn run(options: &Options) -> Result<()> {
    let mut kinds = available(&options.faults)?;
    // Autopilot owns the membership, and would undo this fault's promotion.
    kinds.retain(|&kind| !options.production || kind != Fault::Learner);
    if options.memory_mib.is_some() && !kinds.contains(&Fault::Oversized) {
        kinds.push(Fault::Oversized);
    }
    if options.keyspaces > keyspaces::WORKLOADS_MAX && !kinds.contains(&Fault::Overload) {
        kinds.push(Fault::Overload);
    }
    ensure!(!kinds.is_empty(), "this machine supports none of the selected faults");
    let mut remaining = options.length;
    for seed in options.seed.. {
        let length = remaining.min(EPISODE_MAX);
        let repro_command = format!("cargo xtask chaos {}", options.arguments(seed, length));
        println!("\n=== {repro_command}");
        let layout = (options.keyspaces > 0).then(|| Layout::new(options.keyspaces));
        let members = if layout.is_some() { Some(keyspaces::MEMBERS) } else { options.members };
        let mut plan = Plan::generate(seed, length, &kinds, members, options.engines);
        if layout.is_some() {
            plan.add_operations();
        }
        episode(seed, plan, layout, &kinds, options).await.with_context(|| format!("to reproduce: {repro_command}"))?;
        remaining -= length;
        if remaining.is_zero() {
            break;
        }
    }
    Ok(())
}

/// Returns the faults that this machine supports and reports the others as skipped.
fn available(faults: &[Fault]) -> Result<Vec<Fault>> {
    let scratch = crate::tools::scratch_dir()?;
    let mut kinds = Vec::new();
    for &fault in faults {
        match fault.missing_requirement(scratch.path()) {
            None => kinds.push(fault),
            Some(missing_requirement) => {
                crate::tools::skip(&format!("{} for the fault {}", missing_requirement.needs, fault.name()))
            }
        }
    }
    Ok(kinds)
}

async fn episode(seed: u64, plan: Plan, layout: Option<Layout>, kinds: &[Fault], options: &Options) -> Result<()> {
    let mut spec = ClusterSpec::new(plan.members).on(plan.engines);
    // On a busy machine, five unoptimized members with every feature on would hold one election after another.
    spec.has_stable_leader = options.production && cfg!(debug_assertions);
    spec.flags.clone_from(&options.flags);
    if !seed.is_multiple_of(2) && options.flags.is_empty() && !plan.is_leak_check {
        // The amount of data between two compression dictionaries follows this size.
        spec = spec.quorate_flag("--write-buffer-bytes=131072");
    }
    if let Some(layout) = &layout {
        layout.configure(&mut spec);
    }
    let memory_mib = options.memory_mib;
    if let Some(mib) = memory_mib {
        spec = spec.with_memory_limit(mib);
    }
    if plan.is_leak_check {
        spec = SMALL_CACHE_FLAGS.iter().fold(spec, |spec, flag| spec.quorate_flag(flag));
    }
    if kinds.iter().any(|kind| kind.needs_namespaces()) {
        spec = spec.in_namespaces();
    }
    if kinds.iter().any(|kind| kind.needs_relays()) {
        // A fault is too short for the members to measure its delay and adapt to it.
        let is_distant = options.seed.is_multiple_of(4);
        spec = spec.with_peer_delay(if is_distant { DISTANT_PEER_DELAY } else { Duration::ZERO });
    }
    spec.peer_names = kinds.iter().any(|kind| kind.needs_names());
    if kinds.iter().any(|kind| kind.needs_disks()) {
        spec = spec.on_disks();
    }
    if kinds.iter().any(|kind| kind.needs_clocks()) {
        spec = spec.with_clocks();
    }
    let timeline = Arc::new(Timeline::start());
    let is_production = options.production;
    let cluster = if is_production { production::start(spec).await? } else { Cluster::start(spec).await };
    let Some(mut cluster) = cluster else { bail!("cannot start a cluster on this machine") };
    if plan.members > 1 && kinds.contains(&Fault::Learner) {
        cluster.prepare_member();
    }
    let dir = cluster.dir().to_owned();
    timeline.log(&format!(
        "started {} members on {}; {} faults planned",
        plan.members,
        plan.engines.name(),
        plan.steps.len()
    ));
    // A separate task turns a harness panic into an ordinary failure. It is local because the cluster stays on this
    // thread.
    let tasks = tokio::task::LocalSet::new();
    let task = tasks.spawn_local({
        let timeline = timeline.clone();
        async move {
            let default = Target::new(&cluster.endpoints()[..plan.members]);
            let operator = layout.map(|layout| Operator::new(layout, &default, timeline.clone()));
            let mut injector = FaultInjector::new(cluster, default, operator, timeline.clone());
            injector.has_autopilot = is_production;
            injector.memory_mib = memory_mib;
            let outcome = drive(seed, &plan, is_production, &mut injector, &timeline).await;
            if outcome.is_err() || !timeline.violations().is_empty() {
                injector.cluster.keep();
            }
            outcome
        }
    });
    let error = match tasks.run_until(task).await {
        Ok(Ok(())) => None,
        Ok(Err(error)) => Some(format!("{error:#}")),
        Err(panic) => Some(format!("{panic}")),
    };
    let mut failures = timeline.violations();
    failures.extend(error);
    if failures.is_empty() {
        return Ok(());
    }
    // The timeline was already printed. Keep a copy next to the data.
    let _ = std::fs::write(dir.join("timeline.txt"), timeline.text());
    let description = failures.iter().take(20).map(String::as_str).collect::<Vec<_>>().join("\n  ");
    bail!(
        "{} failures; timeline, history, data and logs are kept in {}:\n  {description}",
        failures.len(),
        dir.display()
    )
}

/// Runs the plan and the workloads concurrently, then checks the results.
async fn drive(
    seed: u64,
    plan: &Plan,
    is_production: bool,
    injector: &mut FaultInjector,
    timeline: &Arc<Timeline>,
) -> Result<()> {
    if let Some(operator) = injector.operator() {
        operator.create_keyspaces().await?;
    }
    let resources = Resources::start(injector.pids(), timeline);
    let intensity = Intensity::new(injector.targets().len(), plan.members);
    let start = |(target, seed)| Workload::start(seed, intensity, target, &injector.cluster, timeline);
    let workloads: Vec<Workload> = injector.targets().iter().zip(seed..).map(start).collect();

    for step in &plan.steps {
        injector.step(step).await?;
    }

    // Let the workloads finish on a healthy cluster.
    if let Some(operator) = injector.operator() {
        operator.settle().await?;
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let finishing = workloads.into_iter().map(Workload::finish);
    for observations in futures::future::join_all(finishing).await {
        observations?.check();
    }
    injector.cluster.assert_replicas_equal().await;
    if let Some(operator) = injector.operator() {
        operator.crowd().check(injector.recoveries().len()).await?;
        operator.check_replicas(&injector.cluster).await?;
        if is_production {
            production::check(&injector.cluster, &operator.unrestricted_targets(), timeline).await?;
        } else {
            operator.check_values(&injector.cluster)?;
        }
    }
    // Give the members time to close the clients' connections.
    tokio::time::sleep(Duration::from_secs(2)).await;
    resources.finish();
    summary(injector, timeline);
    Ok(())
}

fn summary(injector: &FaultInjector, timeline: &Timeline) {
    let mut took = injector.recoveries().to_vec();
    took.sort();
    let median = took.get(took.len() / 2).copied().unwrap_or_default();
    let max = took.last().copied().unwrap_or_default();
    timeline.log(&format!(
        "{} faults, recovery median {:.2} s, max {:.2} s; {} violations",
        took.len(),
        median.as_secs_f64(),
        max.as_secs_f64(),
        timeline.violations().len()
    ));
}
