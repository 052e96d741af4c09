//! Plans and runs the recovery from a lost quorum or a split brain.

use std::time::Duration;

use futures::future::join_all;
use quorate_proto::etcdserverpb::StatusRequest;
use quorate_proto::quorate_v1::{RecoverRequest, RecoverResponse};
use tokio::sync::watch;

use crate::{Client, Error};

/// How much longer than the client's timeout a member may take to ask its peers and the archive.
const PLANNING_WAIT: Duration = Duration::from_secs(60);

/// What a recovery would do. See [`Client::plan_recovery`].
#[derive(Debug, Clone)]
pub struct RecoveryPlan {
    /// Pinned to the member that made the plan.
    coordinator: Client,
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
    pub async fn execute(self, timeout: Duration) -> Result<RecoverResponse, Error> {
        // A member that has stopped since the plan fails here, within the normal timeout.
        self.coordinator.maintenance().status(StatusRequest {}).await?;
        let mut request = self.request;
        request.dry_run = false;
        request.plan_id = self.details.plan_id;
        self.coordinator.with_timeout(timeout).recovery().recover(request).await
    }
}

impl Client {
    /// Plans the recovery of every keyspace that has lost its quorum or has a split brain, and changes nothing. `keep`
    /// has the timeline to keep for each split brain.
    ///
    /// Every endpoint is asked, and the plan of the member that misses the fewest others is returned. A member that is
    /// cut off would otherwise propose to recover a cluster whose majority is healthy.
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
        request.dry_run = true;
        request.keep = keep.to_vec();
        backup_url.clone_into(&mut request.from_url);
        let has_response = watch::Sender::new(false);
        let urls = self.endpoints();
        let outcomes = join_all(urls.iter().map(|url| self.plan_at(url, &request, &has_response))).await;
        let best = outcomes.into_iter().filter_map(Result::transpose).min_by_key(|outcome| match outcome {
            Ok(plan) => Ok(plan.details.unreachable_members.len()),
            Err(error) => Err(!matches!(error, Error::Rejected { .. })),
        });
        best.expect("an endpoint is skipped only after another has responded")
    }

    /// Returns `None` if the endpoint is still silent a connect timeout after another has responded.
    async fn plan_at(
        &self,
        url: &str,
        request: &RecoverRequest,
        has_response: &watch::Sender<bool>,
    ) -> Result<Option<RecoveryPlan>, Error> {
        let coordinator = self.at(url)?;
        let maintenance = coordinator.maintenance();
        let is_overdue = async {
            // The sender outlives this call.
            let _ = has_response.subscribe().wait_for(|has_response| *has_response).await;
            tokio::time::sleep(self.transport.options.connect_timeout).await;
        };
        tokio::select! {
            status = maintenance.status(StatusRequest {}) => status?,
            () = is_overdue => return Ok(None),
        };
        has_response.send_replace(true);
        let details =
            coordinator.with_timeout(self.timeout + PLANNING_WAIT).recovery().recover(request.clone()).await?;
        Ok(Some(RecoveryPlan { coordinator, request: request.clone(), details }))
    }
}
