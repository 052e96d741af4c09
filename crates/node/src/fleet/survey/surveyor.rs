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
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Surveyor {
    pub cluster: Arc<Group>,
    pub reporter: Arc<ReplicaReporter>,
}

impl Surveyor {
    /// Queries all members concurrently about the keyspace with this ID, or about all.
    pub async fn survey(&self, keyspace: Option<u32>) -> Result<Survey, Error> {
        let queries = membership::members(&self.cluster)?.into_iter().map(async |member| {
            let id = member.id.get();
            (id, Surveyed::new(member, self.fetch_report(id, keyspace).await))
        });
        let survey = Survey { members: join_all(queries).await.into_iter().collect() };
        if keyspace.is_none() {
            let reports = survey.members.values().flat_map(|member| &member.replicas).flat_map(BTreeMap::values);
            *self.cluster.working_replicas.lock() =
                reports.filter(|it| it.failure.is_empty()).map(|it| it.id).collect();
        }
        Ok(survey)
    }

    /// Finds out which members are up, and their zones.
    pub async fn survey_members(&self) -> Result<Survey, Error> {
        self.survey(Some(KeyspaceId::DEFAULT.get())).await
    }

    /// `None` if the member does not respond, or runs a version without keyspaces.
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
