//! Plans and runs the recovery from a lost quorum or a split brain.

mod reports;

use std::time::Duration;

use futures::future::join_all;
use quorate_proto::etcdserverpb::{MemberListRequest, ResponseHeader, StatusRequest};
use quorate_proto::quorate_v1::{RecoverRequest, RecoverResponse};

use self::reports::{Comparison, Report};
use crate::{Client, Error};

/// How much longer than the client's timeout a member may take to ask its peers and the archive.
const PLANNING_WAIT: Duration = Duration::from_secs(60);

/// What a recovery would do. See [`Client::plan_recovery`].
#[derive(Debug, Clone)]
pub struct RecoveryPlan {
    witnesses: Vec<Witness>,
    /// The position of the witness that made the plan.
    coordinator: usize,
    request: RecoverRequest,
    details: RecoverResponse,
}

impl RecoveryPlan {
    /// What each keyspace keeps and may lose. It lists no keyspace if there is nothing to recover.
    pub fn details(&self) -> &RecoverResponse {
        &self.details
    }

    /// Whether a keyspace needs a recovery and has no obstacle, or a restore has yet to be completed.
    pub fn has_work(&self) -> bool {
        self.details.keyspaces.iter().any(|keyspace| keyspace.obstacle.is_empty())
            || !self.details.restored_timeline.is_empty()
    }

    /// Runs the recovery, and waits up to `timeout` for its result. Check each keyspace in the response: one whose
    /// `new_revision` is 0 does not serve.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the plan no longer applies or the caller may not recover. After
    /// [`Error::UnknownOutcome`], it is safe to plan and run a recovery again.
    pub async fn execute(mut self, timeout: Duration) -> Result<RecoverResponse, Error> {
        // A member that has stopped since the plan fails here, within the normal timeout.
        let coordinator = self.witnesses[self.coordinator].endpoint.clone();
        coordinator.maintenance().status(StatusRequest {}).await?;
        // The members that the coordinator cannot reach may have regained their quorum since.
        if self.witnesses.len() > 1 {
            join_all(self.witnesses.iter_mut().map(Witness::refresh)).await;
        }
        let reports: Vec<Report> = self.witnesses.into_iter().map(|witness| witness.report).collect();
        let comparison = Comparison::new(&reports, self.coordinator);
        comparison.check_forks(&self.request, &self.details)?;
        let mut request = self.request;
        request.dry_run = false;
        request.plan_id = self.details.plan_id;
        let mut result = coordinator.with_timeout(timeout).recovery().recover(request).await?;
        comparison.amend_members(&mut result);
        Ok(result)
    }
}

impl Client {
    /// Plans the recovery of every keyspace that has lost its quorum or has a split brain, and changes nothing. `keep`
    /// has a member or the ID of each side to keep of a split brain.
    ///
    /// Every endpoint is asked, because a member that is cut off would propose to recover a cluster whose majority is
    /// healthy. A keyspace that any endpoint serves is recovered only to end a split brain.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), quorate_client::Error> {
    /// use quorate_client::{Client, ConnectOptions};
    ///
    /// let client = Client::connect(["127.0.0.1:2379"], ConnectOptions::new().for_outages(true)).await?;
    /// let plan = client.plan_recovery(&[]).await?;
    /// if plan.has_work() {
    ///     println!("{:?}", plan.execute(std::time::Duration::from_secs(600)).await?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If no endpoint makes a plan, a member's rejection, or else [`Error::Unavailable`].
    pub async fn plan_recovery(&self, keep: &[String]) -> Result<RecoveryPlan, Error> {
        self.plan_recovery_from("", keep).await
    }

    /// As [`Client::plan_recovery`], but unless `backup_url` is empty, plans to restore an earlier cluster into this new
    /// one. The URL must be the members' own. `keep` may name one of its timelines.
    ///
    /// # Errors
    /// As [`Client::plan_recovery`].
    pub async fn plan_recovery_from(&self, backup_url: &str, keep: &[String]) -> Result<RecoveryPlan, Error> {
        let mut request = RecoverRequest::default();
        request.keep = keep.to_vec();
        backup_url.clone_into(&mut request.from_url);
        self.plan_recovery_with(request).await
    }

    /// As [`Client::plan_recovery`], with all options of the request. It is a dry run in any case.
    ///
    /// # Errors
    /// As [`Client::plan_recovery`].
    pub async fn plan_recovery_with(&self, mut request: RecoverRequest) -> Result<RecoveryPlan, Error> {
        request.dry_run = true;
        let is_compared = self.endpoints().len() > 1;
        let answers = self.ask_each(|endpoint, header| self.plan_at(endpoint, header, &request, is_compared)).await;
        let mut plans = Vec::new();
        let mut witnesses = Vec::new();
        let mut errors = Vec::new();
        for answer in answers {
            match answer {
                Ok((plan, witness)) => {
                    match plan {
                        Ok(details) => plans.push((witnesses.len(), details)),
                        Err(error) => errors.push(error),
                    }
                    witnesses.push(witness);
                }
                Err(error) => errors.push(error),
            }
        }
        let reports: Vec<Report> = witnesses.iter().map(|witness| witness.report.clone()).collect();
        let best = plans.into_iter().min_by_key(|(own, details)| Comparison::new(&reports, *own).rank(details));
        let Some((own, mut details)) = best else {
            let error = errors.into_iter().min_by_key(|error| !matches!(error, Error::Rejected { .. }));
            return Err(error.expect("an endpoint is skipped only after another has responded"));
        };

        let comparison = Comparison::new(&reports, own);
        request.serving_elsewhere = comparison.serving_elsewhere(&details);
        if !request.serving_elsewhere.is_empty() {
            details = self.ask_for_plan(&witnesses[own].endpoint, &request).await?;
        }
        // A released version ignores `serving_elsewhere`.
        comparison.check_forks(&request, &details)?;
        comparison.amend(&mut details);
        Ok(RecoveryPlan { witnesses, coordinator: own, request, details })
    }

    async fn plan_at(
        &self,
        endpoint: Self,
        header: ResponseHeader,
        request: &RecoverRequest,
        is_compared: bool,
    ) -> (Result<RecoverResponse, Error>, Witness) {
        let plan = self.ask_for_plan(&endpoint, request).await;
        let mut witness = Witness { endpoint, report: Report::default() };
        // This comes second, because the plan waits for elections to end.
        if is_compared {
            witness.identify(header).await;
            witness.refresh().await;
        }
        (plan, witness)
    }

    async fn ask_for_plan(&self, endpoint: &Self, request: &RecoverRequest) -> Result<RecoverResponse, Error> {
        endpoint.with_timeout(self.timeout + PLANNING_WAIT).recovery().recover(request.clone()).await
    }
}

/// An endpoint that has responded.
#[derive(Debug, Clone)]
struct Witness {
    endpoint: Client,
    report: Report,
}

impl Witness {
    async fn identify(&mut self, header: ResponseHeader) {
        let list = self.endpoint.cluster().member_list(MemberListRequest { linearizable: false }).await;
        let own = list.into_iter().flat_map(|list| list.members).find(|member| member.id == header.member_id);
        self.report.member = own.map_or_else(|| format!("{:x}", header.member_id), |member| member.name);
        self.report.cluster_id = header.cluster_id;
    }

    /// Keeps the earlier list if the member fails to give a new one.
    async fn refresh(&mut self) {
        match self.endpoint.keyspace_list().await {
            Ok(keyspaces) => (self.report.keyspaces, self.report.error) = (keyspaces, None),
            Err(error) => self.report.error = Some(error.to_string()),
        }
    }
}
