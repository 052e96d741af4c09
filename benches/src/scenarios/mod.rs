//! Measures large data sets: how costs grow with the number of keys, and whether bulk work stalls other clients.
//!
//! The systems run one at a time. Each scenario gets a loaded cluster and returns named figures. A request that is slow
//! or times out is a figure; a wrong response or a member that exits fails the scenario, and the others still run.

mod bulk;
mod cold;
pub(crate) mod files;
mod fixture;
mod floor;
mod lists;
mod probe;
mod recovery;
mod requests;
mod results;
mod soak;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::runtime::Runtime;

pub use self::fixture::Options;
use self::fixture::{Fixture, Setup};
pub use self::results::{Results, align};
use crate::cluster::{MEMBERS, Network, System};
use crate::figure::{self, Figure};

/// The limit for loading the data, and for each scenario that has no fixed duration. Only a hang reaches it.
const TIMEOUT: Duration = Duration::from_secs(3600);

/// A group of measurements. They run in this order, so that neighbours can share a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Scenario {
    /// Memory and disk after loading
    Memory,
    /// Restart after SIGKILL
    Restart,
    /// A new member catching up
    CatchUp,
    /// Saving a snapshot to a file and restoring it; Quorate only
    Restore,
    /// Uncached gets, and small reads beside an uncached list on the same connection
    Cold,
    /// 1,000 readers on one connection, and on 16
    Multiplex,
    /// One page, a count and the last key, also at an older revision under writes; listing everything
    Lists,
    /// Physical compaction of deleted keys beside a writer; memory and disk afterwards
    Compaction,
    /// A lone put, against one fsync plus the network round trips
    Floor,
    /// Transactions of 8 puts
    Txn,
    /// Gets, conditional updates, events, lists and watches
    Kubernetes,
    /// Deleting every key beside a writer
    Delete,
    /// Revoking a lease that holds every key, beside a writer
    Revoke,
    /// Puts and gets, to compare with `tls`
    Plain,
    /// Puts and gets with TLS and auth
    Tls,
    /// Puts, gets and the floor with a delay between members
    Wan,
    /// The Kubernetes mix at a fixed rate for a long time; whether memory stays level
    Soak,
}

impl Scenario {
    /// The name on the command line and in reports.
    pub fn name(self) -> String {
        clap::ValueEnum::to_possible_value(&self).map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    fn setup(self, options: &Options) -> Setup {
        use Scenario::*;
        let cluster = Setup { members: MEMBERS, network: Network::Plain, leased: false };
        match self {
            Memory | Restart | CatchUp | Restore | Cold | Multiplex | Lists | Compaction => {
                Setup { members: 1, ..cluster }
            }
            Floor | Txn | Kubernetes | Delete | Plain | Soak => cluster,
            Revoke => Setup { leased: true, ..cluster },
            Tls => Setup { network: Network::Tls, ..cluster },
            Wan => Setup { network: Network::Delayed(options.peer_round_trip), ..cluster },
        }
    }

    /// Whether the results would depend on how much history the earlier scenarios wrote, or on keys they deleted.
    fn needs_new_cluster(self) -> bool {
        matches!(self, Scenario::Compaction | Scenario::Delete | Scenario::Plain | Scenario::Soak)
    }

    fn measure(self, runtime: &Runtime, fixture: &mut Fixture) -> Result<Vec<Figure>> {
        // The load generator has its own threads and runtimes, so scenarios that use it must run outside this one.
        match self {
            Scenario::Memory => block_on(runtime, recovery::memory(fixture)),
            Scenario::Restart => block_on(runtime, recovery::restart(fixture)),
            Scenario::CatchUp => block_on(runtime, recovery::catch_up(fixture)),
            Scenario::Restore => recovery::restore(fixture),
            Scenario::Cold => block_on(runtime, cold::measure(fixture)),
            Scenario::Multiplex => requests::multiplex(fixture),
            Scenario::Lists => block_on(runtime, lists::measure(fixture)),
            Scenario::Compaction => block_on(runtime, bulk::compaction(fixture)),
            Scenario::Floor => block_on(runtime, floor::measure(fixture)),
            Scenario::Txn => requests::txn(fixture),
            Scenario::Kubernetes => requests::kubernetes(fixture),
            Scenario::Delete | Scenario::Revoke => block_on(runtime, bulk::removal(fixture)),
            Scenario::Plain => requests::puts_and_gets(fixture),
            Scenario::Tls => {
                block_on(runtime, fixture.enable_auth())?;
                requests::puts_and_gets(fixture)
            }
            Scenario::Wan => {
                let floor =
                    if fixture.options.wan_floor { block_on(runtime, floor::measure(fixture))? } else { Vec::new() };
                let leader = block_on(runtime, fixture.connect_to_leader())?;
                Ok([floor, requests::between_zones(fixture, &leader)?].concat())
            }
            Scenario::Soak => soak::measure(runtime, fixture),
        }
    }
}

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The system under evaluation and, optionally, its peer.
    pub systems: Vec<System>,
    /// The scenarios, in the order of their declaration.
    pub scenarios: Vec<Scenario>,
    /// The numbers of keys, ascending.
    pub sizes: Vec<u64>,
    /// How often each scenario runs at each size on each system.
    pub rounds: usize,
    /// The settings that all scenarios share.
    pub options: Options,
}

/// Runs the plan with data and logs under `dir`. Calls `progress` with one line per scenario, size and system.
pub fn run(plan: &Plan, dir: &Path, mut progress: impl FnMut(&str)) -> Results {
    let mut results = Results::default();
    let share = |a: &Scenario, b: &Scenario| a.setup(&plan.options) == b.setup(&plan.options) && !b.needs_new_cluster();
    for round in 1..=plan.rounds {
        for &keys in &plan.sizes {
            for group in plan.scenarios.chunk_by(share) {
                let mut systems: Vec<_> = plan.systems.iter().enumerate().collect();
                // Alternate the order, because the second system runs on a machine that the first has warmed up.
                if round % 2 == 0 {
                    systems.reverse();
                }
                for (index, system) in systems {
                    let mut fixture = None;
                    for &scenario in group {
                        let label = format!("{} with {keys} keys on {}", scenario.name(), system.name);
                        let dir = dir.join(format!("{}-{keys}-{}-{round}", scenario.name(), system.name));
                        let start = Fixture::start(system, dir, scenario.setup(&plan.options), keys, &plan.options);
                        let subject = format!("{}, {keys} keys", scenario.name());
                        let record =
                            |figures: Vec<Figure>| figure::record(&system.name, &subject, &figures).map(|()| figures);
                        match run_one(scenario, &mut fixture, start).and_then(record) {
                            Ok(figures) => {
                                let shown: Vec<_> = figures.iter().map(Figure::to_string).collect();
                                progress(&format!("round {round}/{}  {label}: {}", plan.rounds, shown.join("; ")));
                                results.add(scenario, keys, index, figures);
                            }
                            Err(error) => {
                                let failure = format!("{label}: {error:#}");
                                progress(&failure);
                                results.failures.push(failure);
                            }
                        }
                    }
                }
            }
        }
    }
    results
}

/// Runs a scenario on the `shared` fixture, or on the one from `start` if there is none. A failure discards it.
fn run_one(
    scenario: Scenario,
    shared: &mut Option<Fixture>,
    start: impl Future<Output = Result<Fixture>>,
) -> Result<Vec<Figure>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut fixture = shared.take().map_or_else(|| block_on(&runtime, start), Ok)?;
    let figures = scenario.measure(&runtime, &mut fixture);
    // The log of a member that exited explains more than the client's error does.
    fixture.cluster.check_alive()?;
    *shared = figures.is_ok().then_some(fixture);
    figures
}

fn block_on<T>(runtime: &Runtime, work: impl Future<Output = Result<T>>) -> Result<T> {
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, work).await.context("not finished after an hour")? })
}
