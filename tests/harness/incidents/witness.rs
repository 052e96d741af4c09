//! What an operator sees during an incident: the first finding of `check health`, and when another member leads.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use futures::future::OptionFuture;
use quorate_testkit::wait::eventually;
use serde_json::Value;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::harm::{Log, now_ms};
use super::list::Incident;
use super::scene::{REPLICAS, Scene, Target};
use crate::client::Client;
use crate::pki;
use crate::tools::program;

const LEADER_POLL: Duration = Duration::from_millis(100);
const FIRST_CHECK: Duration = Duration::from_secs(6);
const CHECK_PAUSE: Duration = Duration::from_secs(2);

/// Observes one incident. It holds no reference to the scene, which the incident changes meanwhile.
#[derive(Debug)]
pub(super) struct Witness {
    leadership: Option<Leadership>,
    health: Option<Health>,
}

impl Witness {
    /// Call it just before the incident, once the victim is chosen.
    pub(super) async fn new(scene: &Scene, incident: &Incident) -> Witness {
        Witness { leadership: Leadership::new(scene).await, health: Health::new(scene, incident) }
    }

    /// Observes until it is dropped.
    pub(super) async fn observe(&mut self) -> ! {
        let leadership = OptionFuture::from(self.leadership.as_mut().map(Leadership::wait_for_change));
        let health = OptionFuture::from(self.health.as_mut().map(Health::keep_checking));
        tokio::join!(leadership, health);
        std::future::pending().await
    }

    /// How long it took until a healthy member knew of another leader.
    pub(super) fn new_leader_ms(&self) -> Option<u64> {
        self.leadership.as_ref()?.changed_after.map(|time| time.as_millis() as u64)
    }

    /// Says what is wrong with the last check that was completed, if anything.
    pub(super) fn misdiagnosis(&self) -> Option<String> {
        let Health { phrase, victim, first_finding, .. } = self.health.as_ref()?;
        let Some(message) = first_finding else { return Some("no health check was completed".to_owned()) };
        let mut words = message.split(|character: char| !character.is_alphanumeric());
        let names_victim = victim.as_ref().is_none_or(|victim| words.any(|word| word == victim));
        let subject = victim.as_deref().unwrap_or("the cluster");
        (!names_victim || !message.contains(phrase))
            .then(|| format!("the first finding should say {phrase:?} of {subject}, but is: {message}"))
    }
}

#[derive(Debug)]
struct Leadership {
    /// Of a replica other than the victim.
    client: Client,
    first_leader_id: u64,
    changed_after: Option<Duration>,
}

impl Leadership {
    async fn new(scene: &Scene) -> Option<Leadership> {
        let victim = scene.victim?;
        let client = scene.client(REPLICAS.into_iter().find(|member| *member != victim)?, Duration::from_secs(1));
        let leader_id = async || client.status().await.ok().map(|status| status.leader).filter(|id| *id != 0);
        let first_leader_id = eventually("the leader's ID", leader_id).await;
        Some(Leadership { client, first_leader_id, changed_after: None })
    }

    async fn wait_for_change(&mut self) {
        let start = Instant::now();
        while !self.client.status().await.is_ok_and(|status| ![0, self.first_leader_id].contains(&status.leader)) {
            sleep(LEADER_POLL).await;
        }
        self.changed_after = Some(start.elapsed());
    }
}

#[derive(Debug)]
struct Health {
    binary: PathBuf,
    endpoints: String,
    client_files: Option<[PathBuf; 3]>,
    log: Log,
    phrase: &'static str,
    victim: Option<String>,
    /// Of the last check. It is the summary if there was no finding.
    first_finding: Option<String>,
}

impl Health {
    fn new(scene: &Scene, incident: &Incident) -> Option<Health> {
        let is_hidden = incident.finding_needs_replica && scene.target == Target::NoReplica;
        let phrase = incident.finding.filter(|_| scene.target != Target::Etcd && !is_hidden)?;
        Some(Health {
            binary: scene.target.server()?.binary().to_owned(),
            endpoints: scene.cluster.endpoints().join(","),
            client_files: scene.is_secure.then(|| pki::client_files(scene.cluster.dir(), None)),
            log: Log::create(&scene.cluster.dir().join("health.log")),
            phrase,
            victim: scene.victim.map(|victim| scene.cluster.member(victim).name.clone()),
            first_finding: None,
        })
    }

    fn command(&self) -> Command {
        let mut command = program(&self.binary);
        command.args(["check", "health", "--cluster", "-w", "json", "--command-timeout=2s"]);
        // The default is longer than a fault lasts.
        command.args(["--warning-backup=5s", "--endpoints", &self.endpoints]);
        command.envs(
            ["QUORATE_CACERT", "QUORATE_CERT", "QUORATE_KEY"].into_iter().zip(self.client_files.iter().flatten()),
        );
        command
    }

    async fn keep_checking(&mut self) {
        sleep(FIRST_CHECK).await;
        loop {
            let mut command = self.command();
            let output = spawn_blocking(move || command.output()).await.expect("a thread").expect("quorate");
            let report: Value = serde_json::from_slice(&output.stdout).expect("a report in JSON");
            self.log.write_line(&format!("{} {report}", now_ms()));
            let first = report["findings"][0]["message"].as_str().or(report["summary"].as_str());
            self.first_finding = first.map(str::to_owned);
            sleep(CHECK_PAUSE).await;
        }
    }
}
