//! Asks the members for their [reports](super::report).

use super::report::ReplicaReporter;
use super::{Survey, Surveyed};
use crate::cluster::membership;
use crate::common::error::Error;
use crate::common::ids::{KeyspaceId, Recipient};
use crate::keyspace::Group;
use crate::peer::fleet_call::{decode, encode};
use futures::future::join_all;
use quorate_core::MemberId;
use quorate_proto::fleet_v1 as pb;
use quorate_proto::fleet_v1::request::Kind;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Surveyor {
    pub cluster: Arc<Group>,
    pub reporter: Arc<ReplicaReporter>,
    /// [`Survey::is_newer_than_0_4`] of the latest survey.
    was_newer_than_0_4: AtomicBool,
}

impl Surveyor {
    pub fn new(cluster: Arc<Group>, reporter: Arc<ReplicaReporter>) -> Self {
        Self { cluster, reporter, was_newer_than_0_4: AtomicBool::new(false) }
    }

    /// [`Survey::is_newer_than_0_4`], without waiting for a member that is down if the latest survey can tell.
    pub async fn is_newer_than_0_4(&self) -> Result<bool, Error> {
        Ok(self.was_newer_than_0_4.load(Ordering::Relaxed) || self.survey_members().await?.is_newer_than_0_4())
    }

    /// Queries all members concurrently about the keyspace with this ID, or about all.
    pub async fn survey(&self, keyspace: Option<u32>) -> Result<Survey, Error> {
        let queries = membership::members(&self.cluster)?.into_iter().map(async |member| {
            let id = member.id.get();
            (id, Surveyed::new(member, self.fetch_report(id, keyspace).await))
        });
        let survey = Survey { members: join_all(queries).await.into_iter().collect() };
        self.was_newer_than_0_4.store(survey.is_newer_than_0_4(), Ordering::Relaxed);
        if keyspace.is_none() {
            let reports = survey.members.values().flat_map(|member| &member.replicas).flat_map(BTreeMap::values);
            *self.cluster.working_replicas.lock() =
                reports.filter(|it| it.failure.is_empty()).map(|it| it.id).collect();
        }
        Ok(survey)
    }

    /// Asks for the reports of silent members along [`routes`](Survey::routes_to_leader), so that one broken link is not
    /// taken for an outage.
    pub async fn complete(&self, survey: &mut Survey, routes: BTreeSet<(u64, u64)>, keyspace_id: Option<u32>) {
        let mut queries = Vec::new();
        for (member_id, relay) in routes {
            queries.push(async move {
                Some((member_id, self.fetch_through(relay, pb::RelayReport { member_id, keyspace_id }).await?))
            });
        }
        for (member_id, report) in join_all(queries).await.into_iter().flatten() {
            if let Some(surveyed) = survey.members.get_mut(&member_id) {
                *surveyed = Surveyed { is_relayed: true, ..Surveyed::new(surveyed.member.clone(), Some(report)) };
            }
        }
    }

    /// Uses a dedicated connection, because the relay may wait for its whole timeout.
    async fn fetch_through(&self, relay: u64, request: pb::RelayReport) -> Option<pb::MemberReport> {
        let relay = MemberId::new(relay);
        if relay == self.cluster.state.member {
            return None;
        }
        let peers = self.cluster.peers();
        let urls = peers.urls(relay);
        let request = encode(Kind::RelayReport(request));
        let response = peers.call_once(relay, &urls, Recipient::DEFAULT, request, REPORT_TIMEOUT, 2 * REPORT_TIMEOUT);
        decode(response.await).ok()?.report
    }

    /// Finds out which members are up, and their zones.
    pub async fn survey_members(&self) -> Result<Survey, Error> {
        self.survey(Some(KeyspaceId::DEFAULT.get())).await
    }

    /// `None` if the member does not respond.
    pub async fn fetch_report(&self, member: u64, keyspace_id: Option<u32>) -> Option<pb::MemberReport> {
        if member == self.cluster.state.member.get() {
            return self.reporter.report(keyspace_id).ok();
        }
        let request = encode(Kind::Report(pb::ReportRequest { keyspace_id }));
        decode(self.cluster.peers().call(MemberId::new(member), Recipient::DEFAULT, request, REPORT_TIMEOUT).await)
            .ok()?
            .report
    }
}
