//! What every kind of resource has in common: the loop of passes, the finalizer, and the reporting of errors.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use kube::api::{Patch, PatchParams};
use kube::runtime::controller::{self, Action, Controller};
use kube::runtime::events::{EventType, Recorder, Reporter};
use kube::runtime::watcher;
use kube::{Api, Client, ResourceExt as _};
use serde_json::json;

use crate::api::{DeletionPolicy, Object, Spec};
use crate::conditions::{PROGRESSING, Report};
use crate::error::Error;
use crate::namespace;
use crate::owner::{FIELD_MANAGER, Owner};

/// Present only with `deletionPolicy: Delete`, so that other resources can be deleted while no operator runs.
const FINALIZER: &str = "quorate.io/delete-data";

const BUSY_INTERVAL: Duration = Duration::from_secs(2);
const ERROR_INTERVAL: Duration = Duration::from_secs(5);
const PASS_TIMEOUT: Duration = Duration::from_secs(120);
const CONCURRENT_PASSES_MAX: u16 = 8;
/// A pass that writes the status triggers the next one. This limits their rate.
const DEBOUNCE: Duration = Duration::from_millis(200);

pub enum Progress {
    Done,
    Working { reason: &'static str, message: String },
}

impl Progress {
    pub fn working(reason: &'static str, message: impl Into<String>) -> Self {
        Self::Working { reason, message: message.into() }
    }
}

pub trait Reconcile: Spec {
    /// The time between passes while nothing needs doing. Only the resource itself is watched, because most of what
    /// matters is in the cluster and not in Kubernetes.
    const IDLE_INTERVAL: Duration;

    /// Takes the next step towards the spec.
    fn reconcile(pass: &mut Pass<Self>) -> impl Future<Output = Result<Progress, Error>> + Send;

    /// Takes the next step towards deleting the data.
    fn delete_data(pass: &mut Pass<Self>) -> impl Future<Output = Result<Progress, Error>> + Send;
}

/// One look at one resource.
pub struct Pass<S: Spec> {
    pub owner: Owner,
    /// Its status is the one that Kubernetes has.
    pub resource: Object<S>,
    /// Written at the end of the pass, even if that fails.
    pub status: S::Status,
}

impl<S: Spec> Pass<S> {
    pub fn report(&mut self, report: Report) {
        report.record(S::conditions(&mut self.status), self.resource.metadata.generation);
    }

    /// Writes the status now. Call it before a step that a later pass must know about.
    pub async fn save_status(&mut self) -> Result<(), Error> {
        if self.status != self.resource.status {
            // With the UID, the status never lands on a successor of the same name.
            let patch = Patch::Merge(json!({ "metadata": { "uid": self.resource.uid() }, "status": self.status }));
            let api = self.owner.api::<Object<S>>();
            api.patch_status(self.resource.name(), &PatchParams::default(), &patch).await?;
            self.resource.status = self.status.clone();
        }
        Ok(())
    }

    /// Records how the pass ended, and publishes an event if that differs from the previous pass.
    async fn conclude(&mut self, outcome: Result<Progress, Error>) -> Result<(), Error> {
        let (type_, report) = match outcome {
            Ok(Progress::Done) => (EventType::Normal, Report::new(PROGRESSING, false, "UpToDate", "matches the spec")),
            Ok(Progress::Working { reason, message }) => {
                (EventType::Normal, Report::new(PROGRESSING, true, reason, message))
            }
            Err(error) => (EventType::Warning, Report::new(PROGRESSING, false, error.reason(), error.to_string())),
        };
        let previous = S::conditions(&mut self.status).iter().find(|condition| condition.type_ == PROGRESSING);
        if previous.is_none_or(|previous| previous.reason != report.reason || previous.message != report.message) {
            self.owner.event(type_, report.reason, &report.message).await;
        }
        self.report(report);
        self.save_status().await
    }
}

fn has_finalizer<S: Spec>(resource: &Object<S>) -> bool {
    resource.finalizers().iter().any(|name| name == FINALIZER)
}

pub async fn set_finalizer<S: Spec>(api: &Api<Object<S>>, resource: &Object<S>, is_wanted: bool) -> Result<(), Error> {
    if has_finalizer(resource) != is_wanted {
        let others = resource.finalizers().iter().map(String::as_str).filter(|name| *name != FINALIZER);
        let finalizers: Vec<&str> = others.chain(is_wanted.then_some(FINALIZER)).collect();
        let metadata = json!({ "resourceVersion": resource.resource_version(), "finalizers": finalizers });
        api.patch(resource.name(), &PatchParams::default(), &Patch::Merge(json!({ "metadata": metadata }))).await?;
    }
    Ok(())
}

/// Runs the resources of one kind, in one namespace or in all.
pub async fn run<S: Reconcile>(client: Client, namespace: Option<&str>, identity: &str) {
    let api: Api<Object<S>> = match namespace {
        Some(namespace) => Api::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    };
    let reporter = Reporter { controller: FIELD_MANAGER.into(), instance: Some(identity.into()) };
    let recorder = Recorder::new(client.clone(), reporter);
    let reconcile = move |cached: Arc<Object<S>>, _: Arc<()>| {
        let passing = pass(client.clone(), recorder.clone(), cached);
        async move {
            Ok::<_, !>(passing.await.unwrap_or_else(|error| {
                tracing::warn!(%error, "the pass failed");
                Action::requeue(ERROR_INTERVAL)
            }))
        }
    };
    Controller::new(api, watcher::Config::default())
        .with_config(controller::Config::default().concurrency(CONCURRENT_PASSES_MAX).debounce(DEBOUNCE))
        .run(reconcile, |_, never, _| match *never {}, Arc::new(()))
        .for_each(async |result| {
            if let Err(controller::Error::QueueError(error)) = result {
                tracing::warn!(%error, kind = S::KIND, "cannot watch the resources");
            }
        })
        .await;
}

async fn pass<S: Reconcile>(client: Client, recorder: Recorder, cached: Arc<Object<S>>) -> Result<Action, Error> {
    // The cache may not have the status that the previous pass wrote.
    let api = Api::<Object<S>>::namespaced(client.clone(), cached.namespace());
    let Some(resource) = api.get_opt(cached.name()).await? else { return Ok(Action::await_change()) };
    let mut pass = Pass { owner: Owner::new(client, recorder, &resource), status: resource.status.clone(), resource };
    let deletes_data = pass.resource.spec.deletion_policy() == DeletionPolicy::Delete
        && !namespace::is_terminating(pass.owner.cluster_api(), cached.namespace()).await;

    let outcome = if !pass.resource.is_being_deleted() {
        set_finalizer(&api, &pass.resource, deletes_data).await?;
        tokio::time::timeout(PASS_TIMEOUT, S::reconcile(&mut pass)).await
    } else if deletes_data && has_finalizer(&pass.resource) {
        tokio::time::timeout(PASS_TIMEOUT, S::delete_data(&mut pass)).await
    } else {
        Ok(Ok(Progress::Done))
    };
    let outcome = outcome.unwrap_or(Err(Error::TimedOut));
    let interval = match outcome {
        Ok(Progress::Done) if pass.resource.is_being_deleted() => {
            set_finalizer(&api, &pass.resource, false).await?;
            return Ok(Action::await_change());
        }
        Ok(Progress::Done) => S::IDLE_INTERVAL,
        Ok(Progress::Working { .. }) => BUSY_INTERVAL,
        Err(_) => ERROR_INTERVAL,
    };
    pass.conclude(outcome).await?;
    Ok(Action::requeue(interval))
}
