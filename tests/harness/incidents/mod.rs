//! `cargo xtask incidents`: runs real applications through incidents on etcd and on Quorate, and counts their harm.
//!
//! Each run has a new cluster and new applications, so no result depends on an earlier one. `docs/concepts/INCIDENTS.md`
//! describes the method.

mod applications;
mod harm;
mod list;
mod operations;
pub mod report;
pub mod results;
mod rust_client;
mod scene;
mod traffic;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use quorate_testkit::wait::{accept_if, eventually, try_eventually};
use tokio::time::{Instant, sleep, sleep_until};

pub use self::applications::Application;
use self::applications::Running;
use self::harm::now_ms;
pub use self::harm::{Harm, Kind};
use self::list::FAULT;
pub use self::list::{INCIDENTS, Incident};
use self::scene::Scene;
pub use self::scene::Target;

/// The time before and after an incident, in which late harm can show.
const CALM: Duration = Duration::from_secs(4);

/// Runs `applications` through an incident together, and returns the harm to each. The logs are copied to `logs`.
///
/// Reports a skip and returns `None` if this machine lacks a tool or a permission.
///
/// # Panics
/// If the cluster or an application does not start, or the cluster cannot be repaired.
pub async fn run(
    incident: &Incident,
    target: Target,
    applications: &[Application],
    logs: Option<&Path>,
) -> Option<BTreeMap<Application, Harm>> {
    let mut scene = Scene::start(target, incident.equipment).await?;
    let mut running = Vec::new();
    for application in applications {
        running.push(application.start(&scene)?);
    }
    eventually("the applications to start", async || all_work(&running, 0)).await;
    sleep(CALM).await;

    let start = Instant::now();
    let start_ms = now_ms();
    (incident.cause)(&mut scene).await;
    scene.repair().await;
    // A short incident can still cost a lease, which shows only when that expires.
    sleep_until(start + FAULT).await;
    sleep(CALM).await;
    let calm_ms = now_ms();
    let has_recovered = try_eventually("the applications", async || all_work(&running, calm_ms)).await.is_ok();
    let end_ms = now_ms();

    let mut outcome = BTreeMap::new();
    for program in &running {
        let log = program.log();
        if program.application == Application::Burst && !Application::Burst.log_path(scene.cluster.dir()).exists() {
            continue;
        }
        let mut harm = harm::count(&log, start_ms, end_ms);
        if !has_recovered {
            harm.counts.insert(Kind::StuckTask, program.waiting_tasks(calm_ms) as u64);
        }
        outcome.insert(program.application, harm);
    }
    if let Some(logs) = logs {
        copy_logs(scene.cluster.dir(), logs).expect("a copy of the logs");
        let times = format!("began at {start_ms}\nwas over at {calm_ms}\nwas counted until {end_ms}\n");
        std::fs::write(logs.join("incident.log"), times).expect("a file");
    }
    Some(outcome)
}

/// Checks that every task has worked since `since_ms`, or else returns how many have not.
fn all_work(running: &[Running], since_ms: u64) -> Result<(), Vec<(Application, usize)>> {
    let waiting = running.iter().map(|program| (program.application, program.waiting_tasks(since_ms)));
    accept_if(waiting.filter(|(_, count)| *count > 0).collect(), Vec::is_empty).map(drop)
}

fn copy_logs(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|extension| extension == "log") {
            std::fs::copy(entry.path(), to.join(entry.file_name()))?;
        }
    }
    Ok(())
}
