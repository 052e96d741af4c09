//! Runs a restore as a Job, which has the cluster's image and credentials and outlives a killed operator.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::LogParams;
use kube::runtime::events::EventType;
use serde_json::{Value, json};

use crate::admission;
use crate::error::Error;
use crate::owner::{Labels, Owner};
use crate::pod::{self, Template};

const DIGEST: &str = "quorate.io/job";
const LOG_BYTES_MAX: i64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobState {
    Absent,
    Running,
    Succeeded,
    Failed,
    /// It was created from an earlier spec.
    Outdated,
}

pub struct RestoreJob {
    pub name: String,
    pub labels: Labels,
    /// `None` if the spec asks for no restore.
    body: Option<Value>,
}

impl RestoreJob {
    pub fn new(name: String, labels: Labels, template: Option<Template>) -> Self {
        let body = template.map(|mut template| {
            template.spec()["restartPolicy"] = json!("Never");
            let template = template.into_json();
            let annotations = json!({ DIGEST: pod::digest(&template) });
            json!({ "metadata": { "annotations": annotations }, "spec": { "backoffLimit": 2, "template": template } })
        });
        Self { name, labels, body }
    }

    pub async fn state(&self, owner: &Owner) -> Result<JobState, Error> {
        let Some(job) = owner.get_own::<Job>(&self.name, &self.labels).await? else { return Ok(JobState::Absent) };
        let wanted = self.body.as_ref().and_then(|body| body["metadata"]["annotations"][DIGEST].as_str());
        let conditions = job.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
        let has = |kind: &str| conditions.iter().any(|it| it.type_ == kind && it.status == "True");
        Ok(if job.annotations().get(DIGEST).map(String::as_str) != wanted {
            JobState::Outdated
        } else if has("Complete") {
            JobState::Succeeded
        } else if has("Failed") {
            JobState::Failed
        } else {
            JobState::Running
        })
    }

    pub async fn start(&self, owner: &Owner) -> Result<(), Error> {
        if let Some(body) = &self.body {
            owner.apply::<Job>(&self.name, &self.labels, body.clone()).await?;
        }
        Ok(())
    }

    pub async fn delete(&self, owner: &Owner) -> Result<(), Error> {
        owner.delete_own::<Job>(&self.name, &self.labels).await
    }

    /// Fails if Kubernetes refuses the Job's pod. The Job then counts as running forever.
    pub async fn check_admission(&self, owner: &Owner) -> Result<(), Error> {
        let job = owner.get_own::<Job>(&self.name, &self.labels).await?;
        let has_no_pod = |job: &Job| job.status.as_ref().and_then(|status| status.active).unwrap_or(0) == 0;
        let Some(job) = job.filter(has_no_pod) else { return Ok(()) };
        admission::check(owner, &job).await
    }

    /// Says why the Job failed, with the end of its first attempt's output. Later attempts may only report what the
    /// first left behind.
    pub async fn failure(&self, owner: &Owner) -> Error {
        let pods = match self.pods(owner).await {
            Ok(pods) => pods,
            Err(error) => return error,
        };
        let first = pods.into_iter().min_by_key(Pod::creation_timestamp);
        let output = first.and_then(|pod| pod.status?.container_statuses?.pop()?.state?.terminated?.message);
        let advice = format!("correct spec.restore, or delete Job {} to try again", self.name);
        // kubectl shows only the first line of a message.
        let output = output.unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ");
        Error::blocked("RestoreFailed", format!("the restore failed; {advice}: {output}"))
    }

    /// A restore that succeeds may still lack a keyspace's last writes. The Job is deleted, so its warnings become events.
    pub async fn publish_warnings(&self, owner: &Owner) -> Result<(), Error> {
        let Some(last) = self.pods(owner).await?.into_iter().max_by_key(Pod::creation_timestamp) else { return Ok(()) };
        let params = LogParams { limit_bytes: Some(LOG_BYTES_MAX), ..LogParams::default() };
        // The pod's node may be gone, which must not hold up the restored data.
        let log = owner.api::<Pod>().logs(&last.name_any(), &params).await;
        let log =
            log.unwrap_or_else(|error| format!("warning: cannot read the restore's warnings: {}", Error::from(error)));
        for warning in log.lines().filter_map(|line| line.strip_prefix("warning: ")) {
            owner.event(EventType::Warning, "RestoreWarning", warning).await;
        }
        Ok(())
    }

    async fn pods(&self, owner: &Owner) -> Result<Vec<Pod>, Error> {
        owner.list(&Labels::from([("batch.kubernetes.io/job-name".to_owned(), self.name.clone())])).await
    }
}

/// The flags that choose a point in an archive.
pub fn point_args(to_time: Option<&str>, to_revision: Option<i64>, timeline: Option<&str>) -> Vec<String> {
    let flags = [
        to_time.map(|time| pod::flag("to-time", time)),
        to_revision.map(|revision| pod::flag("to-revision", revision)),
        timeline.map(|timeline| pod::flag("timeline", timeline)),
    ];
    flags.into_iter().flatten().collect()
}
