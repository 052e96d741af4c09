//! Applies [the rule for who serves a call](crate::condition::serving) to one replica.

use super::LocalKeyspace;
use crate::condition::serving::{Client, Demand, Need, Others, ReplicaState, Route, who_serves};
use crate::condition::{Contact, rank_targets};
use quorate_core::MemberId;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// The part of an election timeout for which a refusal waits for the other replicas, and for which their answer is reused.
const ANSWERS_PER_ELECTION: u32 = 4;

impl Demand {
    /// A new call of the embedding program.
    pub(in crate::api) fn embedded(need: Need) -> Self {
        Self { need, client: Client::Embedded, requires_leader: false, is_accepted: false }
    }
}

impl LocalKeyspace {
    /// Who serves a call, according to the replica's present state.
    pub fn route(&self, demand: Demand, others: Others) -> Route {
        let condition = self.group().condition();
        // As in etcd, such a call fails as soon as an election begins.
        let misses_leader = demand.requires_leader && !self.group().has_leader();
        let contact = if misses_leader { condition.contact.max(Contact::Leaderless) } else { condition.contact };
        let may_be_sent_away = demand.client == Client::Go && contact >= Contact::CutOff && others == Others::Declined;
        let others = if may_be_sent_away && self.group().is_quorum_gone() { Others::Gone } else { others };
        let route = who_serves(condition.replica_state(), contact, demand, others);
        // A replica that is out of service keeps every call that it would keep otherwise, so most calls skip this check.
        if route != Route::Here && (self.check_running().is_err() || self.reject_on_learner().is_err()) {
            return who_serves(ReplicaState::OutOfService, contact, demand, others);
        }
        route
    }

    /// Who serves a call on a keyspace of which this member has no replica, and that has found none for `waited`.
    pub fn route_without_replica(&self, demand: Demand, others: Others, waited: Duration) -> Route {
        let of_call = Contact::after(waited, self.running.config.election_timeout);
        let condition = self.running.group.condition();
        // An idle default keyspace stays in touch over a path that cannot carry a client's writes.
        let of_member = if condition.loses_entries() { Contact::CutOff } else { Contact::InTouch };
        who_serves(ReplicaState::Absent, condition.contact.max(of_member).max(of_call), demand, others)
    }

    /// The need of a renewal that waits at this replica.
    pub fn need_of_renewal(&self, is_overdue: bool) -> Need {
        Need::Renewal { is_overdue, is_electing: self.leader().is_none() }
    }

    /// Resolves when the calls that wait here should [reconsider](Self::reconsider). It never does while all is well.
    pub async fn wait_for_trouble(&self) {
        self.group().wait_for_trouble().await;
    }

    /// Who should serve a call that waits here. [`Route::Elsewhere`] means that another replica has just served a read.
    pub async fn reconsider(&self, demand: Demand) -> Route {
        let route = self.route(demand, Others::Untried);
        if route != Route::Elsewhere {
            return route;
        }
        let mut asked = pin!(self.is_served_elsewhere());
        let is_served = match timeout(self.answer_time(), &mut asked).await {
            Ok(is_served) => is_served,
            // The client has other members to try, and little time.
            Err(_elapsed) if matches!(self.route(demand, Others::Declined), Route::Refuse(_)) => false,
            Err(_elapsed) => asked.await,
        };
        self.route(demand, if is_served { Others::Untried } else { Others::Declined })
    }

    /// Resolves once a call of the embedding program, which began to wait here at `began`, should go to another replica.
    pub(in crate::api) async fn wait_until_displaced(&self, need: Need, began: Instant) {
        let is_renewal = matches!(need, Need::Renewal { .. });
        let overdue_at = began + self.running.config.election_timeout;
        loop {
            let now = Instant::now();
            let need = if is_renewal { self.need_of_renewal(now >= overdue_at) } else { need };
            let demand = Demand { is_accepted: true, ..Demand::embedded(need) };
            // Boxed so that it does not enlarge the future of every call.
            if self.route(demand, Others::Untried) == Route::Elsewhere
                && Box::pin(self.reconsider(demand)).await == Route::Elsewhere
            {
                return;
            }
            tokio::select! {
                biased;
                () = self.wait_for_trouble() => {}
                () = sleep_until(overdue_at.max(Instant::now() + self.answer_time())), if is_renewal => {}
            }
        }
    }

    /// The other members that should have a replica of the keyspace.
    pub fn other_replicas(&self) -> Vec<MemberId> {
        let state = &self.group().state;
        // If the catalog cannot name them, only this replica is left.
        let mut members = self.running.fleet.catalog.holders(state.keyspace_id).ok().flatten().unwrap_or_default();
        members.retain(|member| *member != state.member);
        members
    }

    /// Those of [`Self::other_replicas`] to which a call can be forwarded.
    pub fn reachable_replicas(&self) -> Vec<MemberId> {
        let others = self.other_replicas().into_iter();
        rank_targets(others.map(|member| (member, self.group().suitability_of(member))), false)
    }

    /// All calls that wait at this replica share one question to the others.
    async fn is_served_elsewhere(&self) -> bool {
        let ask = || {
            let keyspace = self.forwarding();
            let replicas = self.reachable_replicas();
            async move { keyspace.prefer_one_that_serves(replicas).await }
        };
        self.group().served_elsewhere.answer(self.answer_time(), ask).await
    }

    fn answer_time(&self) -> Duration {
        self.running.config.election_timeout / ANSWERS_PER_ELECTION
    }
}
