//! Runs a `Keyspace`: creates or restores it, keeps its settings and users, and issues its clients' Secrets.

mod access;
mod client_ca;
mod manifests;
mod plan;
mod settings;

use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::runtime::events::EventType;
use quorate_client::{Client, Code, KeyspaceOptions, KeyspaceSettings};
use serde_json::json;

use crate::api::{Keyspace, KeyspaceSpec, QuorateCluster};
use crate::cluster::secrets;
use crate::conditions::{self, READY, Report};
use crate::connection::{Connection, Login};
use crate::controller::{Pass, Progress, Reconcile};
use crate::error::Error;
use crate::health;
use crate::job::{JobState, RestoreJob};
use crate::owner::Owner;
use crate::pki::{Authority, random_secret};
use plan::{Facts, Step};

/// The cluster of a keyspace, and how to reach it.
struct Host {
    cluster: QuorateCluster,
    ca: Authority,
    /// Of the cluster's Service.
    address: IpAddr,
}

impl Host {
    /// `None` if the cluster has not got that far.
    async fn find(owner: &Owner, mut cluster: QuorateCluster) -> Result<Option<Self>, Error> {
        if cluster.status.cluster_id.is_none() {
            return Ok(None);
        }
        if owner.assigns_user_ids().await? {
            cluster.spec.pod.omit_default_user();
        }
        let service = owner.get::<Service>(cluster.name()).await?;
        let Some(address) = service.and_then(|it| it.spec?.cluster_ip?.parse().ok()) else { return Ok(None) };
        Ok(Some(Self { ca: secrets::load_ca(owner, &cluster).await?, cluster, address }))
    }

    async fn connect(&self) -> Result<Connection, Error> {
        Connection::open(&self.cluster, &self.ca, &[self.address]).await
    }
}

impl Reconcile for KeyspaceSpec {
    const IDLE_INTERVAL: Duration = Duration::from_secs(30);

    async fn reconcile(pass: &mut Pass<Self>) -> Result<Progress, Error> {
        let name = pass.resource.spec.cluster.clone();
        let host = match pass.owner.get::<QuorateCluster>(&name).await? {
            Some(cluster) => Host::find(&pass.owner, cluster).await?,
            None => None,
        };
        // Certificates need renewing even while the cluster or the keyspace is down.
        if let Some(host) = host.as_ref().filter(|_| !pass.status.secrets.is_empty()) {
            publish(pass, host).await?;
        }
        let Some(host) = host.filter(|host| conditions::is_true(&host.cluster.status.conditions, READY)) else {
            return Ok(not_ready(pass, "WaitingForCluster", format!("QuorateCluster {name} is missing or not ready")));
        };
        let outcome = converge(pass, &host).await;
        // An error does not stop a keyspace that serves. For any other, it is now the reason for not being ready.
        if let Err(error) = &outcome
            && !conditions::is_true(&pass.status.conditions, READY)
        {
            pass.report(Report::new(READY, false, error.reason(), error.to_string()));
        }
        outcome
    }

    async fn delete_data(pass: &mut Pass<Self>) -> Result<Progress, Error> {
        let owner = &pass.owner;
        let keyspace = &pass.resource;
        // A resource that was refused an existing keyspace has no right to delete it.
        if !keyspace.status.created {
            return Ok(Progress::Done);
        }
        let Some(cluster) = owner.get::<QuorateCluster>(&keyspace.spec.cluster).await? else {
            let note = "the cluster is gone, so its own deletionPolicy decides what happens to the data";
            owner.event(EventType::Warning, "NotDeleted", note).await;
            return Ok(Progress::Done);
        };
        let Some(host) = Host::find(owner, cluster).await? else {
            return Ok(Progress::working("WaitingForCluster", "the cluster must be ready to delete the keyspace"));
        };
        purge(&host.connect().await?.client, keyspace).await?;
        client_ca::delete(owner, keyspace, &host).await?;
        Ok(Progress::Done)
    }
}

/// Erases the keyspace, also if it is already in the trash.
async fn purge(client: &Client, keyspace: &Keyspace) -> Result<(), Error> {
    let name = keyspace.name();
    let is_protected =
        find(client, name).await?.and_then(|status| status.settings).is_some_and(|settings| settings.protect());
    if keyspace.spec.protect.unwrap_or(is_protected) {
        let message = "the keyspace is protected; set spec.protect to false, or spec.deletionPolicy to Retain";
        return Err(Error::blocked("Protected", message));
    }
    // A resource that is being deleted is no longer reconciled.
    if is_protected {
        client.keyspace_update(name, KeyspaceOptions::new().protect(false)).await?;
    }
    match client.keyspace_purge(name).await {
        Ok(_) | Err(quorate_client::Error::Rejected { code: Code::NotFound, .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn not_ready(pass: &mut Pass<KeyspaceSpec>, reason: &'static str, message: String) -> Progress {
    pass.report(Report::new(READY, false, reason, &message));
    Progress::working(reason, message)
}

async fn converge(pass: &mut Pass<KeyspaceSpec>, host: &Host) -> Result<Progress, Error> {
    let connection = host.connect().await?;
    let client = &connection.client;
    let name = pass.resource.name().to_owned();
    let wanted = settings::wanted(&pass.resource, &host.cluster)?;
    let job = manifests::restore_job(&pass.resource, &host.cluster)?;
    let job_state = job.state(&pass.owner).await?;
    let found = find(client, &name).await?;
    let facts = Facts {
        exists: found.is_some(),
        was_created: pass.status.created,
        wants_restore: pass.resource.spec.restore.is_some(),
        job: job_state,
    };
    let restoring = format!("Job {} restores the keyspace", job.name);
    let actual = match plan::next_step(facts) {
        Step::Manage => found.unwrap_or_default(),
        Step::Create => {
            // Root logs in with its certificate, so nobody needs this password.
            let password = host.cluster.spec.auth.enabled.then(random_secret);
            let options = KeyspaceOptions::from(wanted.clone()).reuse_name(pass.resource.spec.reuse_name == Some(true));
            client.keyspace_create(&name, options, password.as_deref()).await?.keyspace.unwrap_or_default()
        }
        Step::StartJob => {
            let password = json!({ "data": { "password": ByteString(random_secret().into_bytes()) } });
            pass.owner.apply::<Secret>(&job.name, &job.labels, password).await?;
            job.start(&pass.owner).await?;
            return Ok(not_ready(pass, "Restoring", restoring));
        }
        Step::AwaitJob => {
            job.check_admission(&pass.owner).await?;
            return Ok(not_ready(pass, "Restoring", restoring));
        }
        Step::DeleteJob => {
            remove_job(&pass.owner, &job).await?;
            return Ok(not_ready(pass, "Restoring", restoring));
        }
        Step::ReportFailure => return Err(job.failure(&pass.owner).await),
        Step::ReportMissing => {
            let message =
                "the cluster no longer has this keyspace; recreate the resource to restore it or start afresh";
            pass.report(Report::new(READY, false, "KeyspaceMissing", message));
            return Err(Error::blocked("KeyspaceMissing", message));
        }
        Step::ReportTaken => {
            let message = "the keyspace exists; remove spec.restore to use it, or restore under another name";
            return Err(Error::blocked("KeyspaceExists", message));
        }
    };
    if !pass.status.created {
        job.publish_warnings(&pass.owner).await?;
        pass.status.created = true;
        pass.save_status().await?;
    }
    if job_state != JobState::Absent {
        remove_job(&pass.owner, &job).await?;
    }
    manage(pass, host, client, actual, &wanted).await
}

async fn find(client: &Client, name: &str) -> Result<Option<quorate_client::KeyspaceStatus>, Error> {
    match client.keyspace_status(name).await {
        Ok(status) => Ok(Some(status)),
        Err(quorate_client::Error::Rejected { code: Code::NotFound, .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn remove_job(owner: &Owner, job: &RestoreJob) -> Result<(), Error> {
    owner.delete_own::<Secret>(&job.name, &job.labels).await?;
    job.delete(owner).await
}

/// Brings an existing keyspace to its spec.
async fn manage(
    pass: &mut Pass<KeyspaceSpec>,
    host: &Host,
    client: &Client,
    actual: quorate_client::KeyspaceStatus,
    wanted: &KeyspaceSettings,
) -> Result<Progress, Error> {
    pass.status.state = Some(actual.state.clone());
    pass.report(Report::degraded(&health::keyspace_problems(&actual)));
    if actual.is_being_set_up() || actual.is_unavailable() {
        return Ok(not_ready(pass, "NotServing", format!("the keyspace is {}", actual.state)));
    }
    let login = Login::new(&host.cluster, &host.ca, &[host.address], Some(&actual.name))?;
    access::apply(pass, &login, host.cluster.spec.auth.enabled).await?;
    // Last, so that a pod that waits for the Secret starts only when the keyspace is usable.
    if pass.status.secrets.is_empty() {
        publish(pass, host).await?;
    }
    pass.report(Report::new(READY, true, "Serving", "the keyspace has a quorum"));

    let settings = actual.settings.unwrap_or_default();
    settings::check_restored_zones(&settings, &pass.resource)?;
    if settings::managed(settings.clone(), &pass.resource) != *wanted {
        client.keyspace_update(&actual.name, wanted.clone().into()).await?;
        pass.owner.event(EventType::Normal, "SettingsChanged", "changed the keyspace's settings").await;
    }
    client_ca::apply(&pass.owner, &pass.resource, host, client, settings.client_ca()).await?;
    Ok(Progress::Done)
}

/// Writes the DNS record and the Secrets, and deletes the Secrets that the spec no longer names.
async fn publish(pass: &mut Pass<KeyspaceSpec>, host: &Host) -> Result<(), Error> {
    let owner = &pass.owner;
    let keyspace = &pass.resource;
    let cluster = &host.cluster;
    if cluster.spec.keyspace_domain.is_none() {
        let (name, labels, body) = manifests::dns_record(keyspace, cluster, host.address);
        owner.apply::<EndpointSlice>(&name, &labels, body).await?;
    }
    let secrets = manifests::secrets(keyspace, cluster);
    let names: Vec<String> = secrets.iter().map(|secret| secret.name.clone()).collect();
    if names[1..].contains(&names[0]) {
        return Err(Error::blocked("InvalidSpec", format!("Secret {} is named for both root and a user", names[0])));
    }
    for secret in &secrets {
        secret.ensure(owner, &host.ca, &cluster.spec.tls).await?;
    }
    for old in pass.status.secrets.iter().filter(|old| !names.contains(old)) {
        owner.delete_own::<Secret>(old, &secrets[0].labels).await?;
    }
    pass.status.endpoint = Some(manifests::endpoint(keyspace, cluster));
    pass.status.secrets = names;
    Ok(())
}
