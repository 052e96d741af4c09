//! Executes a fault plan against a cluster and measures the recovery time after each fault.

use std::process::Child;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use quorate_proto::etcdserverpb::{
    DefragmentRequest, Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    SnapshotRequest,
};
use quorate_testkit::wait::{WAIT_TIMEOUT, try_eventually};
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::fault::Fault;
use super::keyspaces::{Crowd, Operator};
use super::plan::{Step, Victim};
use super::resources::Pids;
use super::timeline::Timeline;
use super::workload::dedicated_endpoint;
use super::{bursts, overload, probes};
use crate::client::{Client, Target};
use crate::cluster::Cluster;
use crate::syncs;

/// Every member must serve requests within this time after a fault ends. An unoptimized build's speed says nothing
/// about the product, so there only a hang is a violation.
pub const RECOVERY_MAX: Duration = if cfg!(debug_assertions) { WAIT_TIMEOUT } else { Duration::from_secs(10) };
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(50);
const SYNC_DELAY: Duration = Duration::from_millis(300);

/// Injects the faults of a plan into a cluster.
#[derive(Debug)]
pub struct FaultInjector {
    /// The cluster under test.
    pub cluster: Cluster,
    /// Whether the cluster manages its own membership.
    pub has_autopilot: bool,
    /// The memory limit of each member.
    pub memory_mib: Option<u32>,
    /// The planned cluster size, excluding a temporary learner.
    members: usize,
    /// The keyspaces that have a workload, starting with the default.
    targets: Vec<Target>,
    /// `None` without named keyspaces.
    operator: Option<Operator>,
    timeline: Arc<Timeline>,
    pids: Pids,
    recoveries: Vec<Duration>,
}

impl FaultInjector {
    /// Creates an injector. All members of `default` must be running.
    pub fn new(
        cluster: Cluster,
        default: Target,
        operator: Option<Operator>,
        timeline: Arc<Timeline>,
    ) -> FaultInjector {
        let members = default.endpoints.len();
        let targets = [default].into_iter().chain(operator.iter().flat_map(Operator::targets)).collect();
        let (pids, recoveries) = Default::default();
        let injector = FaultInjector {
            cluster,
            has_autopilot: false,
            memory_mib: None,
            members,
            targets,
            operator,
            timeline,
            pids,
            recoveries,
        };
        injector.update_pids();
        injector
    }

    /// Returns the members' process IDs, which are updated on every restart.
    pub fn pids(&self) -> Pids {
        self.pids.clone()
    }

    /// The keyspaces that must recover from every fault, starting with the default.
    pub fn targets(&self) -> &[Target] {
        &self.targets
    }

    /// The operator of the named keyspaces, if there are any.
    pub fn operator(&self) -> Option<&Operator> {
        self.operator.as_ref()
    }

    fn crowd(&self) -> Crowd {
        self.operator.as_ref().map(Operator::crowd).unwrap_or_default()
    }

    /// The keyspace whose leader the step targets, and which gets its bursts and maintenance.
    fn target(&self, step: &Step) -> &Target {
        // The division decouples this choice from the others that the variant makes.
        &self.targets[step.variant / 60 % self.targets.len()]
    }

    /// How long each recovery took.
    pub fn recoveries(&self) -> &[Duration] {
        &self.recoveries
    }

    fn update_pids(&self) {
        let now = self.cluster.running().into_iter().map(|member| (member, self.cluster.pid(member))).collect();
        *self.pids.lock().unwrap_or_else(PoisonError::into_inner) = now;
    }

    /// Executes one step and waits for the cluster to recover.
    ///
    /// # Errors
    /// When the fault cannot be injected or the cluster does not recover.
    pub async fn step(&mut self, step: &Step) -> Result<()> {
        tokio::time::sleep(step.quiet).await;
        let victims = self.victims(step).await;
        let names: Vec<String> = victims.iter().map(|victim| format!("m{victim}")).collect();
        let with = if step.maintenance { ", with maintenance" } else { "" };
        let hold = step.hold;
        let pending = match (&self.operator, step.operation) {
            (Some(operator), Some(operation)) => Some(operator.begin(operation, step.variant).await?),
            (None, _) | (_, None) => None,
        };
        self.timeline.for_keyspace(self.target(step).keyspace.as_deref()).log(&format!(
            "{} of {} ({}) for {hold:?}{with}",
            step.fault.name(),
            step.victim,
            names.join(" ")
        ));
        let maintenance = (step.maintenance || step.fault == Fault::Maintenance).then(|| {
            let clients = self.target(step).clients(Duration::from_secs(5));
            tokio::spawn(run_maintenance(clients, step.variant))
        });
        self.inject(step, &victims).await?;
        if let Some(maintenance) = maintenance {
            let summary = maintenance.await.context("maintenance panicked")?;
            self.timeline.log(&summary);
        }
        let took = self.recover(step.fault).await?;
        self.timeline.log(&format!("  recovered within {:.2} s", took.as_secs_f64()));
        if let Some(operator) = &self.operator {
            if let Some(pending) = pending {
                operator.complete(pending).await?;
            }
            operator.check_zones(&self.cluster)?;
        }
        Ok(())
    }

    async fn victims(&self, step: &Step) -> Vec<usize> {
        let fallback = step.variant % self.members;
        match step.victim {
            Victim::All => (0..self.members).collect(),
            Victim::Member(member) => vec![member % self.members],
            // The temporary learner may briefly lead after its promotion.
            Victim::Leader => {
                let leader = match (&self.operator, &self.target(step).keyspace) {
                    (Some(operator), Some(keyspace)) => operator.leader(keyspace).await,
                    (None, _) | (_, None) => self.cluster.leader().await,
                };
                vec![leader.filter(|leader| *leader < self.members).unwrap_or(fallback)]
            }
        }
    }

    fn others(&self, member: usize) -> Vec<usize> {
        (0..self.members).filter(|other| *other != member).collect()
    }

    async fn inject(&mut self, step: &Step, victims: &[usize]) -> Result<()> {
        let Some(&victim) = victims.first() else { bail!("the fault has no target") };
        match step.fault {
            Fault::Kill => {
                victims.iter().for_each(|&member| self.cluster.kill9(member));
                tokio::time::sleep(step.hold).await;
                victims.iter().for_each(|&member| self.cluster.restart(member));
            }
            Fault::Pause => {
                victims.iter().for_each(|&member| self.cluster.stop(member));
                tokio::time::sleep(step.hold).await;
                victims.iter().for_each(|&member| self.cluster.cont(member));
            }
            Fault::Starve => {
                // Starving is hardest on a member whose keyspaces are all awake.
                let mut writes = JoinSet::new();
                writes.spawn(self.crowd().write(self.recoveries.len()));
                for _ in 0..step.hold.as_secs() {
                    victims.iter().for_each(|&member| self.cluster.stop(member));
                    tokio::time::sleep(Duration::from_millis(900)).await;
                    victims.iter().for_each(|&member| self.cluster.cont(member));
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
            Fault::Isolate | Fault::OneWay | Fault::Chain | Fault::Split => self.cut(step, victim).await?,
            Fault::SlowLink => self.shape(victims, "tbf rate 2mbit burst 16kb latency 200ms", step.hold).await?,
            Fault::LossyLink => {
                let links = self.cluster.links();
                victims.iter().try_for_each(|&member| links.add_packet_loss(member))?;
                tokio::time::sleep(step.hold).await;
                victims.iter().try_for_each(|&member| links.remove_packet_loss(member))?;
            }
            Fault::JumbledLink => {
                let links = self.cluster.links();
                victims.iter().try_for_each(|&member| links.add_reordering(member))?;
                tokio::time::sleep(step.hold).await;
                victims.iter().try_for_each(|&member| links.remove_reordering(member))?;
            }
            Fault::DelayedLink => {
                self.cluster.set_peer_delay(Duration::from_millis([10, 20, 50, 100][step.variant % 4]));
                tokio::time::sleep(step.hold).await;
                self.cluster.reset_peer_delay();
            }
            Fault::Unkind(obstacle) => {
                let took = obstacle.run(&self.cluster, &self.targets, victim, step.hold).await?;
                self.timeline.log(&format!("  served despite it within {:.2} s", took.as_secs_f64()));
            }
            Fault::Burst => {
                self.cluster.set_peer_delay(Duration::from_millis([0, 10, 20][step.variant % 3]));
                self.burst(step, victim).await?;
                self.cluster.reset_peer_delay();
            }
            Fault::Oversized => {
                let limit_mib = self.memory_mib.context("this fault needs a memory limit")?;
                if let Err(error) = crate::oversized::run(self.target(step), victim, limit_mib / 2).await {
                    self.timeline.violation(format!("oversized requests at m{victim} failed: {error:#}"));
                }
            }
            Fault::Overload => {
                match overload::run(&[self.crowd().targets, self.targets.clone()].concat(), step.hold).await {
                    Ok(summary) => self.timeline.log(&format!("  {summary}")),
                    Err(error) => self.timeline.violation(format!("the overload failed: {error:#}")),
                }
            }
            Fault::ClockJump => {
                let to = ["+3600", "-3600", "+7", "-7", "+86400"][step.variant % 5];
                self.set_clocks(victims, to, step.hold).await;
            }
            Fault::ClockDrift => {
                let to = ["+0 x1.2", "+0 x0.8", "+0 x3"][step.variant % 3];
                self.set_clocks(victims, to, step.hold).await;
            }
            Fault::DiskFull => {
                victims.iter().for_each(|&member| self.cluster.fill_disk(member));
                tokio::time::sleep(step.hold).await;
                victims.iter().for_each(|&member| self.cluster.free_disk_space(member));
            }
            Fault::SyncError => self.fail_syncs(victim, step.hold).await?,
            Fault::SlowDisk => self.delay_syncs(victims, step.hold).await?,
            Fault::PowerCut => {
                victims.iter().for_each(|&member| self.cluster.cut_power(member));
                tokio::time::sleep(step.hold).await;
                for &member in victims {
                    self.cluster.restore_power(member);
                    self.cluster.restart(member);
                }
            }
            Fault::Learner => self.learner(step).await?,
            Fault::Replace if self.has_autopilot => self.lose_disk(step, victim).await?,
            Fault::Replace => self.replace(step, victim).await?,
            Fault::RollingRestart => self.rolling_restart().await?,
            Fault::Maintenance => tokio::time::sleep(step.hold).await,
        }
        Ok(())
    }

    async fn cut(&self, step: &Step, victim: usize) -> Result<()> {
        let others = self.others(victim);
        let links = self.cluster.links();
        let majorities = match &self.operator {
            Some(operator) => operator.odd_placements().await?,
            None => Vec::new(),
        };
        match step.fault {
            Fault::Chain => links.split(&[victim], &others[..1])?,
            Fault::Split => {
                let all: Vec<usize> = [victim].into_iter().chain(others).collect();
                let (minority, majority) = all.split_at(all.len() / 2);
                match step.variant % 3 {
                    0 if all.len() == 5 => (0..5).try_for_each(|at| links.split(&[all[at]], &[all[(at + 2) % 5]]))?,
                    1 => links.split(minority, &majority[1..])?,
                    _ => links.split(minority, majority)?,
                }
            }
            Fault::OneWay => {
                for &other in &others {
                    let (from, to) = if step.variant.is_multiple_of(2) { (victim, other) } else { (other, victim) };
                    links.cut(from, to)?;
                }
            }
            // `Fault::Isolate`.
            _ => links.split(&[victim], &others)?,
        }
        let deadline = Instant::now() + RECOVERY_MAX;
        tokio::time::sleep(step.hold).await;
        // Each of these partitions leaves at least one member connected to a majority.
        let violation = || format!("no member accepted a write within {RECOVERY_MAX:?} of the partition");
        if !probes::accepts_writes_by(&self.targets[0], deadline).await {
            self.timeline.violation(violation());
        }
        if let Some(operator) = &self.operator {
            for placement in majorities {
                let target = self.targets[0].named(&placement.keyspace);
                // A move passes through an even number of voters, which a partition can split in half.
                if !probes::accepts_writes_by(&target, deadline).await && operator.is_unchanged(&placement).await {
                    self.timeline.for_keyspace(Some(&placement.keyspace)).violation(violation());
                }
            }
        }
        links.heal()
    }

    async fn burst(&self, step: &Step, victim: usize) -> Result<()> {
        let endpoint = dedicated_endpoint(&self.cluster, self.target(step), victim);
        let keyspace = self.target(step).keyspace.as_deref();
        let before = match self.operator.as_ref().zip(keyspace) {
            Some((operator, keyspace)) => Some((operator, operator.placement(keyspace).await?)),
            None => None,
        };
        let Err(error) = bursts::run(&endpoint, keyspace, step.hold).await else { return Ok(()) };
        // The moves of an earlier step may still be under way, and a replica's streams end when it leaves its member.
        let is_unavailable = error.downcast_ref::<Status>().is_some_and(|status| status.code() == Code::Unavailable);
        if is_unavailable
            && let Some((operator, placement)) = before
            && !operator.is_unchanged(&placement).await
        {
            self.timeline.log(&format!("  a move ended the burst: {error:#}"));
        } else {
            self.timeline.violation(format!("a burst at m{victim} failed: {error:#}"));
        }
        Ok(())
    }

    async fn shape(&self, victims: &[usize], qdisc: &str, hold: Duration) -> Result<()> {
        for &member in victims {
            self.cluster.links().shape(member, qdisc)?;
        }
        tokio::time::sleep(hold).await;
        for &member in victims {
            self.cluster.links().unshape(member)?;
        }
        Ok(())
    }

    async fn set_clocks(&self, victims: &[usize], to: &str, hold: Duration) {
        victims.iter().for_each(|&member| self.cluster.set_clock(member, to));
        tokio::time::sleep(hold).await;
        victims.iter().for_each(|&member| self.cluster.set_clock(member, "+0"));
    }

    async fn fail_syncs(&mut self, victim: usize, hold: Duration) -> Result<()> {
        let mut strace = syncs::fail(self.cluster.pid(victim))?;
        // The load writes continuously, so an fsync follows as soon as there is a leader.
        let exit_status = tokio::time::timeout(RECOVERY_MAX, self.cluster.wait_exit(victim)).await.ok();
        match exit_status {
            None => {
                syncs::end(&mut strace)?;
                self.timeline
                    .violation(format!("m{victim} is still running {RECOVERY_MAX:?} after fsync started failing"));
            }
            Some(status) => {
                strace.wait()?;
                self.timeline.log(&format!("  m{victim} exited: {status}"));
                if status.success() {
                    self.timeline.violation(format!("m{victim} exited with status 0 after an fsync failure"));
                }
            }
        }
        tokio::time::sleep(hold / 2).await;
        Ok(())
    }

    async fn delay_syncs(&self, victims: &[usize], hold: Duration) -> Result<()> {
        let straces: Result<Vec<Child>> =
            victims.iter().map(|&member| syncs::delay(self.cluster.pid(member), SYNC_DELAY)).collect();
        let mut straces = straces?;
        tokio::time::sleep(hold).await;
        straces.iter_mut().try_for_each(syncs::end)
    }

    async fn rolling_restart(&mut self) -> Result<()> {
        for member in 0..self.members {
            self.cluster.terminate(member).await;
            self.cluster.restart(member);
            self.update_pids();
            self.cluster.wait_member_serving(member).await;
        }
        Ok(())
    }

    /// Adds a learner, promotes it and removes it.
    async fn learner(&mut self, step: &Step) -> Result<()> {
        let learner = self.members;
        self.cluster.rejoin(learner, &(0..learner).collect::<Vec<_>>());
        self.add(learner, true).await?;
        self.cluster.restart(learner);
        self.inject_leader_fault(step).await;
        self.promote(learner).await?;
        self.timeline.log(&format!("  m{learner} was promoted"));
        tokio::time::sleep(step.hold).await;
        self.remove(learner, true).await
    }

    /// Removes a member and adds it again with an empty data directory and a new ID.
    async fn replace(&mut self, step: &Step, victim: usize) -> Result<()> {
        self.remove(victim, step.variant.is_multiple_of(2)).await?;
        self.cluster.rejoin(victim, &self.others(victim));
        self.add(victim, false).await?;
        self.inject_leader_fault(step).await;
        self.cluster.restart(victim);
        tokio::time::sleep(step.hold).await;
        Ok(())
    }

    /// Restarts a member with an empty disk, and waits until autopilot has replaced its old identity.
    async fn lose_disk(&mut self, step: &Step, victim: usize) -> Result<()> {
        if let Some(operator) = &self.operator {
            operator.prepare_removal(victim, false).await?;
        }
        let lost = self.cluster.member_id(victim, victim).await?;
        self.cluster.kill9(victim);
        self.cluster.rejoin(victim, &self.others(victim));
        self.cluster.restart(victim);
        self.inject_leader_fault(step).await;
        let url = self.cluster.peer_url(victim);
        self.change_membership("autopilot to replace the member", async |_, members| {
            let is_replaced = members.iter().all(|member| member.id != lost);
            Ok(is_replaced && find(members, &url).is_some_and(|member| !member.is_learner))
        })
        .await
    }

    async fn inject_leader_fault(&mut self, step: &Step) {
        let Some(fault) = step.leader_fault else { return };
        let Some(leader) = self.cluster.leader().await.filter(|leader| *leader < self.members) else { return };
        self.timeline.log(&format!("  and {} of m{leader}, the leader", fault.name()));
        if fault == Fault::Pause {
            self.cluster.stop(leader);
            tokio::time::sleep(step.hold * 2).await;
            self.cluster.cont(leader);
        } else {
            self.cluster.kill9(leader);
            self.cluster.restart(leader);
            self.update_pids();
        }
    }

    async fn add(&self, member: usize, is_learner: bool) -> Result<()> {
        let url = self.cluster.peer_url(member);
        self.change_membership("the member to be added", async |client, members| {
            if find(members, &url).is_some() {
                return Ok(true);
            }
            let request = MemberAddRequest { peer_urls: vec![url.clone()], is_learner };
            client.with_deadline(client.cluster().member_add(request)).await.map(|_| false)
        })
        .await
    }

    async fn promote(&self, member: usize) -> Result<()> {
        let url = self.cluster.peer_url(member);
        self.change_membership("the learner to be promoted", async |client, members| match find(members, &url) {
            Some(found) if !found.is_learner => Ok(true),
            Some(found) => client
                .with_deadline(client.cluster().member_promote(MemberPromoteRequest { id: found.id }))
                .await
                .map(|_| false),
            None => Err(Status::unavailable("not a member yet")),
        })
        .await
    }

    /// Without `drain`, the member's replicas of named keyspaces must be rebuilt from the others.
    async fn remove(&mut self, member: usize, drain: bool) -> Result<()> {
        if let Some(operator) = &self.operator {
            operator.prepare_removal(member, drain).await?;
        }
        let url = self.cluster.peer_url(member);
        self.change_membership("the member to be removed", async |client, members| match find(members, &url) {
            None => Ok(true),
            Some(found) => client
                .with_deadline(client.cluster().member_remove(MemberRemoveRequest { id: found.id }))
                .await
                .map(|_| false),
        })
        .await?;
        try_eventually(&format!("the removed m{member} to exit"), async || self.cluster.try_exit(member)).await?;
        self.update_pids();
        Ok(())
    }

    /// Fetches the member list from each member in rotation and passes it to `step`, until `step` returns true.
    async fn change_membership(
        &self,
        goal: &str,
        step: impl AsyncFn(&Client, &[Member]) -> Result<bool, Status>,
    ) -> Result<()> {
        let mut attempts = 0;
        try_eventually(goal, async || {
            // A member that is cut off holds the request, so move on to the next one.
            let client = self.targets[0].client(attempts % self.members, Duration::from_secs(5));
            attempts += 1;
            let list =
                client.with_deadline(client.cluster().member_list(MemberListRequest { linearizable: true })).await?;
            if !step(&client, &list.members).await? {
                bail!("the members are {:?}", list.members);
            }
            Ok(())
        })
        .await
    }

    /// Restarts members that have exited. An exit is a violation unless `fault` permits it.
    fn restart_exited(&mut self, fault: Fault) -> Result<()> {
        for member in 0..self.members {
            if let Some(status) = self.cluster.try_exit(member) {
                self.timeline.log(&format!("  m{member} exited: {status}"));
                if !fault.may_end_process() {
                    self.timeline.violation(format!("m{member} exited unexpectedly: {status}"));
                }
            }
            if !self.cluster.is_running(member) {
                self.cluster.restart(member);
            }
        }
        self.update_pids();
        Ok(())
    }

    /// Waits until every member serves a linearizable read and a write in every keyspace. A member may exit shortly
    /// after the fault ends, so this keeps checking for exited members.
    async fn recover(&mut self, fault: Fault) -> Result<Duration> {
        let start = Instant::now();
        self.restart_exited(fault)?;
        let members = 0..self.members;
        let probes: Vec<_> =
            self.targets.iter().flat_map(|target| members.clone().map(|member| (target.clone(), member))).collect();
        // One at a time, the probes of many keyspaces would measure their own latency instead of the recovery.
        let concurrency = if self.operator.is_some() { probes.len() } else { 1 };
        for batch in probes.chunks(concurrency) {
            let mut running: JoinSet<_> =
                batch.iter().cloned().map(|(target, member)| probes::wait_serving(target, member)).collect();
            running.spawn(self.crowd().write(self.recoveries.len()));
            while !running.is_empty() {
                match tokio::time::timeout(EXIT_CHECK_INTERVAL, running.join_next()).await {
                    Ok(None) => {}
                    Ok(Some(outcome)) => outcome?.with_context(|| format!("no recovery within {WAIT_TIMEOUT:?}"))?,
                    Err(_) => self.restart_exited(fault)?,
                }
            }
        }
        let took = start.elapsed();
        if took > RECOVERY_MAX {
            self.timeline.violation(format!("recovery took {took:?}, over the limit of {RECOVERY_MAX:?}"));
        }
        self.recoveries.push(took);
        Ok(took)
    }
}

fn find<'a>(members: &'a [Member], url: &String) -> Option<&'a Member> {
    members.iter().find(|member| member.peer_urls.contains(url))
}

/// Defragments one member, downloads a snapshot from another, and returns a summary. Both may fail during a fault.
async fn run_maintenance(clients: Vec<Client>, variant: usize) -> String {
    let one = &clients[variant % clients.len()];
    let other = &clients[variant / 7 % clients.len()];
    let defragmented = match one.with_deadline(one.maintenance().defragment(DefragmentRequest {})).await {
        Ok(_) => "done".to_owned(),
        Err(status) => status.message().to_owned(),
    };
    let downloaded = match tokio::time::timeout(Duration::from_secs(10), download_snapshot(other)).await {
        Ok(Ok(length)) => format!("{length} bytes"),
        Ok(Err(status)) => status.message().to_owned(),
        Err(_) => "timed out".to_owned(),
    };
    format!("  defragmentation: {defragmented}; snapshot: {downloaded}")
}

async fn download_snapshot(client: &Client) -> Result<usize, Status> {
    let mut blocks = client.maintenance().snapshot(SnapshotRequest {}).await?.into_inner();
    let mut length = 0;
    while let Some(block) = blocks.message().await? {
        length += block.blob.len();
    }
    Ok(length)
}
