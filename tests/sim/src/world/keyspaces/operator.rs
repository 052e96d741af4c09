//! Creates, updates and deletes keyspaces, drains members, and surveys the result.

use super::health::Revisions;
use super::layout::{BUSY, Layout, RESTRICTED, SCRATCH};
use crate::client::Rpc;
use crate::random::Random;
use crate::workers::Stop;
use futures::future::join_all;
use parking_lot::Mutex;
use quorate_core::MemberId;
use quorate_node::{KeyspaceError, KeyspaceSettings, KeyspaceStatus, Node, ReplicaStatus};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The operator continues after this long, so that its requests overlap.
pub const TIMEOUT: Duration = Duration::from_secs(3);

const SURVEY_INTERVAL: Duration = Duration::from_millis(700);

/// What the operator knows about the keyspaces.
#[derive(Default)]
pub struct Survey {
    /// The named keyspaces, at the last survey that succeeded.
    pub statuses: Vec<KeyspaceStatus>,
    /// The start of the last survey in which every keyspace could have lost a replica.
    pub intact_at: Duration,
    /// The start of the last survey in which every keyspace had a leader.
    pub available_at: Duration,
    revisions: Revisions,
    /// The statuses that were healthy although they should not have been.
    pub false_health: Vec<String>,
    /// The first and the last survey since which all keyspaces are healthy and no replica has moved.
    pub stable: Option<(Duration, Duration)>,
    /// The cluster IDs of the scratch keyspaces that were seen, and of those seen before an acknowledged deletion.
    seen: BTreeSet<u64>,
    pub deleted: BTreeSet<u64>,
    /// The members that were ever sent a drain. One without a response may still take effect after its cancellation.
    drained: BTreeSet<MemberId>,
}

pub struct Operator {
    pub rpc: Rpc,
    pub layout: Layout,
    pub random: Random,
    pub stop: Stop,
    pub survey: Arc<Mutex<Survey>>,
    pub log: Arc<Mutex<Vec<String>>>,
    /// With autopilot, the number of voters that it maintains.
    pub voters: Option<usize>,
}

#[derive(Clone)]
enum Request {
    Create(&'static str, KeyspaceSettings),
    Update(&'static str, KeyspaceSettings),
    DeleteScratch,
    Drain(MemberId, bool),
}

impl Request {
    async fn execute(self, node: Node) -> Result<(), KeyspaceError> {
        match self {
            Request::Create(name, settings) => node.create_keyspace(name, settings, None).await.map(drop),
            Request::Update(name, settings) => node.update_keyspace(name, settings).await.map(drop),
            Request::DeleteScratch => node.delete_keyspace(SCRATCH).await,
            Request::Drain(member, is_draining) => node.set_draining(member, is_draining).await.map(drop),
        }
    }

    fn describe(&self) -> String {
        let placement = |settings: &KeyspaceSettings| {
            format!("{} replicas in {:?}", settings.replicas(), settings.zones.clone().unwrap_or_default().names)
        };
        match self {
            Request::Create(name, settings) => format!("create {name} with {}", placement(settings)),
            Request::Update(name, settings) => format!("update {name} to {}", placement(settings)),
            Request::DeleteScratch => format!("delete {SCRATCH}"),
            Request::Drain(member, is_draining) => format!("set draining of {:x} to {is_draining}", member.get()),
        }
    }
}

fn is_intact(status: &KeyspaceStatus) -> bool {
    let has_role = |replica: &ReplicaStatus, roles: [&str; 2]| roles.contains(&replica.role.as_str());
    let voters = status.replicas.iter().filter(|it| !it.is_leaving && has_role(it, ["leader", "follower"]));
    voters.count() >= 3
        && !["creating", "unavailable"].contains(&status.state.as_str())
        && !status.replicas.iter().any(|it| has_role(it, ["failed", "unreachable"]))
}

/// Each keyspace's ID, and the members and roles of its replicas.
fn placement(statuses: &[KeyspaceStatus]) -> Vec<(u64, u64, &str)> {
    let replicas = statuses.iter().flat_map(|status| status.replicas.iter().map(move |replica| (status, replica)));
    replicas.map(|(status, replica)| (status.cluster_id, replica.member_id, replica.role.as_str())).collect()
}

impl Operator {
    fn any_machine(&mut self) -> usize {
        self.random.below(self.layout.machines as u64) as usize
    }

    async fn send(&mut self, request: Request) -> Option<Result<(), KeyspaceError>> {
        let machine = self.any_machine();
        let description = request.describe();
        let outcome = self.rpc.call_member(machine, move |node| request.execute(node)).await;
        self.log.lock().push(format!("{description} via m{machine}: {outcome:?}"));
        outcome
    }

    /// Retries until the keyspace exists.
    pub async fn create(mut self, name: &'static str) {
        loop {
            tokio::time::sleep(self.random.millis(100, 1500)).await;
            let settings = self.layout.draw_settings(name, &mut self.random);
            match self.send(Request::Create(name, settings)).await {
                Some(Ok(()) | Err(KeyspaceError::Exists(_))) => return,
                Some(Err(KeyspaceError::Placement(_))) => self.cancel_drains().await,
                Some(Err(_)) | None => {}
            }
        }
    }

    async fn cancel_drains(&mut self) {
        let drained = self.survey.lock().drained.clone();
        let machine = self.any_machine();
        let cancel = move |node: Node| {
            join_all(drained.into_iter().map(move |it| Request::Drain(it, false).execute(node.clone())))
        };
        let outcomes = self.rpc.call_member(machine, cancel).await;
        self.log.lock().push(format!("cancel all drains via m{machine}: {outcomes:?}"));
    }

    /// Sends random requests until the faults end.
    pub async fn run(mut self) {
        loop {
            tokio::time::sleep(self.random.millis(100, 1500)).await;
            if self.stop.is_set() {
                return;
            }
            let Some(request) = self.draw() else { continue };
            if let Request::Drain(member, _) = request {
                // A replica moves only if another member may take it.
                if self.random.chance(800) {
                    self.cancel_drains().await;
                }
                self.survey.lock().drained.insert(member);
            }
            let deletes = matches!(request, Request::DeleteScratch);
            let seen = self.survey.lock().seen.clone();
            if self.send(request).await == Some(Ok(())) && deletes {
                self.survey.lock().deleted.extend(seen);
            }
        }
    }

    fn draw(&mut self) -> Option<Request> {
        Some(match self.random.below(10) {
            0..3 => {
                let name = *self.random.pick(&[BUSY, BUSY, RESTRICTED, SCRATCH]);
                Request::Update(name, self.layout.draw_settings(name, &mut self.random))
            }
            3..6 if self.survey.lock().statuses.iter().any(|status| status.name == SCRATCH) => Request::DeleteScratch,
            3..6 => Request::Create(SCRATCH, self.layout.draw_settings(SCRATCH, &mut self.random)),
            _ => {
                let holders = Rpc { keyspace: BUSY, ..self.rpc.clone() }.replicas();
                let machine =
                    *holders.get(self.random.below(self.layout.machines as u64) as usize % holders.len().max(1))?;
                Request::Drain(self.rpc.handles[machine].node()?.member_id(), true)
            }
        })
    }

    /// Keeps the survey current. Once the faults have ended, also cancels the drains that prevent a placement or a
    /// promotion.
    pub async fn survey(mut self) {
        loop {
            tokio::time::sleep(SURVEY_INTERVAL).await;
            let machine = self.any_machine();
            let started = self.rpc.clock.world_now();
            let Some(Ok(mut all)) = self.rpc.call_member(machine, |node| async move { node.keyspaces().await }).await
            else {
                continue;
            };
            let named = all.split_off(1);
            let is_blocked = named.iter().flat_map(|it| &it.problems).any(|it| it.starts_with("cannot place"))
                || all[0].problems.iter().any(|it| it.contains("--cluster-size") || it.contains("cancel the drain"));
            self.record(started, &all[0], named);
            if is_blocked && self.stop.is_set() {
                self.cancel_drains().await;
            }
        }
    }

    /// Without a leader of the default keyspace, the list may be outdated.
    fn record(&self, started: Duration, default: &KeyspaceStatus, statuses: Vec<KeyspaceStatus>) {
        let mut survey = self.survey.lock();
        let false_health: Vec<_> =
            statuses.iter().chain([default]).filter_map(|it| survey.revisions.check(started, it)).collect();
        survey.false_health.extend(false_health);
        let has_leader = default.state != "unavailable";
        if has_leader && statuses.iter().all(|status| status.state != "unavailable") {
            survey.available_at = started;
        }
        // Autopilot has settled once exactly its voters store the default keyspace.
        let is_settled = |voters| default.state == "healthy" && default.replicas.len() == voters && is_intact(default);
        let has_voters = has_leader && self.voters.is_none_or(is_settled);
        if has_voters && statuses.iter().all(is_intact) {
            survey.intact_at = started;
        }
        let is_healthy = has_voters && statuses.iter().all(|status| status.state == "healthy");
        let since = survey.stable.filter(|_| placement(&survey.statuses) == placement(&statuses));
        survey.stable = is_healthy.then_some((since.map_or(started, |(since, _)| since), started));
        survey.seen.extend(statuses.iter().filter(|status| status.name == SCRATCH).map(|status| status.cluster_id));
        survey.statuses = statuses;
    }
}
