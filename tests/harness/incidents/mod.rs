//! `cargo xtask incidents`: runs real applications through incidents on etcd and on Quorate, and counts their harm.
//!
//! Each run has a new cluster and new applications, so no result depends on an earlier one. `docs/concepts/INCIDENTS.md`
//! describes the method.

mod applications;
mod calls;
mod faults;
mod harm;
mod list;
mod markdown;
mod operations;
mod quiet_watches;
pub mod report;
pub mod results;
mod rust_client;
mod scene;
pub mod sick_member;
mod traffic;
mod witness;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually, try_eventually};
use tokio::time::{Instant, sleep, sleep_until};

pub use self::applications::Application;
use self::applications::Running;
pub use self::calls::CallStats;
use self::calls::FinalRead;
use self::faults::FAULT;
pub use self::harm::{Harm, Kind};
use self::harm::{now_ms, now_us};
pub use self::list::{INCIDENTS, Incident};
pub use self::scene::Target;
use self::scene::{REPLICAS, Scene};
use self::witness::Witness;

/// The time before and after an incident, in which late harm can show.
const CALM: Duration = Duration::from_secs(4);

/// The result of one run.
#[derive(Debug)]
pub struct Outcome {
    /// What each application has suffered.
    pub harm: BTreeMap<Application, Harm>,
    /// How long after the start of a member's fault another member led, if one did.
    pub new_leader_ms: Option<u64>,
    /// The calls that were not linearizable, and the writes that were lost or applied twice.
    pub violations: Vec<String>,
    /// How the first finding of `check health` has failed to name the cause.
    pub misdiagnosis: Option<String>,
}

/// Runs those of `applications` that [can run](Application::can_run) through an incident together. The logs are copied
/// to `logs`. `is_secure` turns on mutual TLS and authentication, and suits only the incidents of a sick member.
///
/// Reports a skip and returns `None` if this machine lacks a tool or a permission.
///
/// # Panics
/// If the cluster or an application does not start, or the cluster cannot be repaired.
pub async fn run(
    incident: &Incident,
    target: Target,
    is_secure: bool,
    applications: &[Application],
    logs: Option<&Path>,
) -> Option<Outcome> {
    let mut scene = Scene::start(target, incident.equipment, is_secure).await?;
    let mut running = Vec::new();
    for application in applications.iter().filter(|application| application.can_run(incident, is_secure)) {
        running.push(application.start(&scene, incident.is_sick_member())?);
    }
    eventually("the applications to start", async || all_work(&running, 0)).await;
    sleep(CALM).await;

    if let Some(role) = incident.victim {
        scene.victim = Some(scene.member_in(role).await);
    }
    let mut witness = Witness::new(&scene, incident).await;
    let start = Instant::now();
    let start_ms = now_ms();
    tokio::select! {
        () = (incident.cause)(&mut scene) => {}
        never = witness.observe() => match never {},
    }
    let fault_end_ms = now_ms();
    scene.repair().await;
    // A short incident can still cost a lease, which shows only when that expires.
    sleep_until(start + FAULT).await;
    sleep(CALM).await;
    let calm_ms = now_ms();
    let has_recovered = try_eventually("the applications", async || all_work(&running, calm_ms)).await.is_ok();
    let end_ms = now_ms();

    let final_read = FinalRead::send(&scene.client(REPLICAS[0], WAIT_TIMEOUT)).await;
    let mut harm = BTreeMap::new();
    let mut history = Vec::new();
    for program in running.iter().filter(|program| program.application.log_path(scene.cluster.dir()).exists()) {
        let log = program.log();
        let calls = calls::parse(&log, Duration::from_micros(now_us()));
        let mut suffered = harm::count(&log, start_ms, end_ms);
        suffered.calls = calls::summarize(&calls, Duration::from_millis(start_ms), Duration::from_millis(fault_end_ms));
        if !has_recovered {
            suffered.counts.insert(Kind::StuckTask, program.waiting_tasks(calm_ms) as u64);
        }
        harm.insert(program.application, suffered);
        history.extend(calls);
    }
    if let Some(logs) = logs {
        copy_logs(scene.cluster.dir(), logs).expect("a copy of the logs");
        let victim = scene.victim.map(|victim| format!("happened to m{victim}\n")).unwrap_or_default();
        let times = format!("began at {start_ms}\nended at {fault_end_ms}\nwas counted until {end_ms}\n");
        std::fs::write(logs.join("incident.log"), victim + &times).expect("a file");
    }
    let violations = final_read.violations(history);
    Some(Outcome { harm, new_leader_ms: witness.new_leader_ms(), violations, misdiagnosis: witness.misdiagnosis() })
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
