//! Runs a `QuorateCluster`: observes it, asks [`plan`] for one step, and takes that step.

mod lock;
mod manifests;
mod nodes;
mod observe;
mod optional;
mod plan;
mod recover;
mod restore;
pub mod secrets;
mod view;

use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Endpoints, PersistentVolumeClaim, Secret, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::ResourceExt as _;
use kube::runtime::events::EventType;
use quorate_client::Client;
use quorate_proto::quorate_v1::{ScaleDownRequest, ScaleDownResponse};
use serde_json::json;

use crate::admission;
use crate::api::{ClusterSpec, QuorateCluster};
use crate::conditions::{READY, Report};
use crate::connection::Connection;
use crate::controller::{Pass, Progress, Reconcile};
use crate::error::Error;
use crate::health;
use crate::owner::Owner;
use crate::pki::Authority;
use crate::pod;
use manifests::MEMBER;
use observe::Objects;
use plan::{Facts, Step};
use secrets::CurrentCa;
use view::View;

impl Reconcile for ClusterSpec {
    const IDLE_INTERVAL: Duration = Duration::from_secs(10);

    async fn reconcile(pass: &mut Pass<Self>) -> Result<Progress, Error> {
        if pass.owner.assigns_user_ids().await? {
            pass.resource.spec.pod.omit_default_user();
        }
        let objects = Objects::read(&pass.owner, &pass.resource).await?;
        let keys = secrets::ensure_keys(&pass.owner, &pass.resource, &objects).await;
        let ca = secrets::ensure_ca(&pass.owner, &pass.resource).await;
        let errors = [keys.as_ref().err(), ca.as_ref().err()];
        let mut problems: Vec<String> = errors.into_iter().flatten().map(Error::to_string).collect();
        problems.extend(objects.endangered_volumes());
        problems.extend(optional::apply(pass).await);
        // Without the CA, the operator cannot ask the cluster.
        let CurrentCa { authority: ca, warning: ca_warning, problem: ca_problem } =
            ca.inspect_err(|_| pass.report(Report::degraded(&problems)))?;
        problems.extend(ca_problem);
        if let Some(progress) = recover::advance(pass, &objects, &ca).await? {
            return Ok(progress);
        }
        let (connection, view) = survey(pass, &objects, &ca, problems).await.unzip();
        let crowding = objects.single_point_of_failure(pass.resource.spec.members);
        let lock_obstacle = match &view {
            Some(view) => lock::named_keyspaces(&pass.resource, &ca, &objects.ready_addresses(), view).await,
            None => None,
        };
        // Only the flag waits, so that the pass can still repair what keeps a keyspace from being locked.
        pass.resource.spec.auth.enabled &= lock_obstacle.is_none();
        warn(pass, crowding.into_iter().chain(ca_warning).chain(lock_obstacle.clone()).collect()).await;
        // From here on, a later pass knows that the cluster has formed.
        pass.save_status().await?;

        let owner = &pass.owner;
        let cluster = &pass.resource;
        secrets::ensure_certificates(owner, cluster, &ca).await?;
        keys?;
        let source = cluster.spec.restore.as_ref().filter(|_| cluster.status.cluster_id.is_none());
        for url in cluster.spec.backup.url.iter().chain(source.map(|restore| &restore.url)) {
            pod::check_store(&cluster.spec, url)?;
        }
        if objects.stateful_set.is_none() && cluster.status.cluster_id.is_none() {
            let progress = restore::advance(owner, cluster, &objects).await?;
            if let Progress::Working { .. } = progress {
                return Ok(progress);
            }
        }

        if cluster.status.cluster_id.is_some() {
            restore::record_origin(owner, cluster, &objects).await?;
        }

        let has_formed = has_formed(owner, cluster, &objects).await?;
        apply_surroundings(owner, cluster, has_formed, view.as_ref()).await?;
        let replicas = objects.replicas(cluster);
        let stateful_set = apply_stateful_set(owner, cluster, &objects, replicas).await?;
        let facts = Facts {
            cluster,
            has_formed,
            replicas,
            is_template_observed: observe::is_observed(&stateful_set),
            pods: objects.pod_facts(owner, cluster).await?,
            claims: objects.claim_facts(cluster),
            view,
        };
        let budget = manifests::disruption_budget(cluster, &plan::evictions(&facts));
        owner.apply::<PodDisruptionBudget>(cluster.name(), &cluster.labels(MEMBER), budget).await?;
        let Some(step) = plan::next_step(&facts) else {
            pass.status.image = Some(pass.resource.spec.image.clone());
            return Ok(lock_obstacle.map_or(Progress::Done, |obstacle| Progress::working("Waiting", obstacle)));
        };
        if matches!(step, Step::Wait(_)) && (0..replicas).any(|ordinal| !objects.pods.contains_key(&ordinal)) {
            admission::check(owner, &stateful_set).await?;
        }
        let view = facts.view;
        take_step(pass, &objects, connection.as_ref().zip(view.as_ref()), step).await
    }

    /// Keeps the encryption key, because an archive that outlives the cluster needs it.
    async fn delete_data(pass: &mut Pass<Self>) -> Result<Progress, Error> {
        let owner = &pass.owner;
        let cluster = &pass.resource;
        let objects = match Objects::read(owner, cluster).await {
            // The StatefulSet is another installation's, so this resource never had any data.
            Err(Error::Blocked { .. }) => return Ok(Progress::Done),
            objects => objects?,
        };
        if is_orphaning(cluster, &objects) {
            let note = "the resource was deleted with --cascade=orphan, so the members and their volumes stay";
            owner.event(EventType::Warning, "NotDeleted", note).await;
            return Ok(Progress::Done);
        }
        restore::job(cluster).delete(owner).await?;
        // While it exists, its controller would create the claims again.
        if let Some(stateful_set) = &objects.stateful_set {
            owner.delete(stateful_set).await?;
            return Ok(Progress::working("Deleting", "stopping the members"));
        }
        for claim in objects.claims.values() {
            owner.delete(claim).await?;
        }
        if !objects.claims.is_empty() || !objects.pods.is_empty() {
            return Ok(Progress::working("Deleting", "deleting the volumes"));
        }
        if cluster.spec.tls.ca_secret.is_none() {
            owner.delete_own::<Secret>(&cluster.ca_secret(), &cluster.labels(secrets::CA)).await?;
        }
        Ok(Progress::Done)
    }
}

/// Whether the resource is being deleted without its dependents. Kubernetes removes the finalizer that says so only
/// after it has released them.
fn is_orphaning(cluster: &QuorateCluster, objects: &Objects) -> bool {
    cluster.finalizers().iter().any(|finalizer| finalizer == "orphan")
        || objects.stateful_set.as_ref().is_some_and(|set| set.owner_references().is_empty())
}

/// Whether the members hold a cluster, or ever did. A resource that is created again after `--cascade=orphan` has no
/// status, but finds the ConfigMap of its predecessor.
async fn has_formed(owner: &Owner, cluster: &QuorateCluster, objects: &Objects) -> Result<bool, Error> {
    if cluster.status.cluster_id.is_some() || cluster.spec.restore.is_some() {
        return Ok(true);
    }
    if objects.stateful_set.is_none() {
        return Ok(false);
    }
    let state = owner.get_own::<ConfigMap>(&manifests::config_map_name(cluster), &cluster.labels(MEMBER)).await?;
    Ok(state.is_some_and(|state| json!(state.data) == manifests::config_map(true)["data"]))
}

/// Asks the cluster for its state, and records the answer in the status, after the `problems` that Kubernetes shows.
async fn survey(
    pass: &mut Pass<ClusterSpec>,
    objects: &Objects,
    ca: &Authority,
    mut problems: Vec<String>,
) -> Option<(Connection, View)> {
    let addresses = objects.ready_addresses();
    let answer = ask(&pass.resource, ca, &addresses).await;
    pass.status.endpoint = Some(pass.resource.endpoint());
    pass.status.ready_members = addresses.len() as u32;
    match &answer {
        Ok((connection, view)) => {
            pass.status.cluster_id = view.keyspaces.first().map(|default| format!("{:x}", default.cluster_id));
            pass.report(Report::new(READY, true, "Serving", "the default keyspace has a quorum"));
            problems.extend(health::cluster_problems(&connection.client).await);
        }
        Err(error) => {
            pass.report(Report::new(READY, false, error.reason(), error.to_string()));
            if pass.status.cluster_id.is_some() {
                problems.push(format!("{error}; if most volumes are lost, set spec.recover or restore the cluster"));
            }
        }
    }
    if answer.is_ok() || !problems.is_empty() {
        pass.report(Report::degraded(&problems));
    }
    answer.ok()
}

/// Records the warnings in the status, and publishes an event for each new one.
async fn warn(pass: &mut Pass<ClusterSpec>, warnings: Vec<String>) {
    for warning in &warnings {
        if !pass.status.warnings.contains(warning) {
            pass.owner.event(EventType::Warning, "AtRisk", warning).await;
        }
    }
    pass.status.warnings = warnings;
}

async fn ask(cluster: &QuorateCluster, ca: &Authority, addresses: &[IpAddr]) -> Result<(Connection, View), Error> {
    if addresses.is_empty() {
        return Err(Error::blocked("NoMemberReady", "no member is ready"));
    }
    let connection = Connection::open(cluster, ca, addresses).await?;
    let view = View::read(&connection.client).await?;
    Ok((connection, view))
}

/// Everything that the pods need, apart from the Secrets.
async fn apply_surroundings(
    owner: &Owner,
    cluster: &QuorateCluster,
    has_formed: bool,
    view: Option<&View>,
) -> Result<(), Error> {
    let clients: Service =
        owner.apply(cluster.name(), &cluster.labels("clients"), manifests::client_service(cluster)).await?;
    for (name, component, body) in [
        (cluster.peer_service(), "peers", manifests::peer_service(cluster)),
        (cluster.keyspace_service(), "keyspaces", manifests::keyspace_service()),
    ] {
        owner.apply::<Service>(&name, &cluster.labels(component), body).await?;
    }
    if cluster.spec.keyspace_domain.is_none()
        && let Some((view, address)) = view.zip(clients.spec.and_then(|spec| spec.cluster_ip))
    {
        let (labels, body) = manifests::keyspace_endpoints(cluster, view.named_keyspaces(), &address);
        owner.apply::<Endpoints>(&cluster.keyspace_service(), &labels, body).await?;
    }
    let labels = cluster.labels(MEMBER);
    owner.apply::<ConfigMap>(&manifests::config_map_name(cluster), &labels, manifests::config_map(has_formed)).await?;
    Ok(())
}

async fn apply_stateful_set(
    owner: &Owner,
    cluster: &QuorateCluster,
    objects: &Objects,
    replicas: u32,
) -> Result<StatefulSet, Error> {
    let body = manifests::stateful_set(cluster, replicas, &objects.claim_spec(cluster));
    owner.apply(cluster.name(), &cluster.labels(MEMBER), body).await
}

async fn take_step(
    pass: &mut Pass<ClusterSpec>,
    objects: &Objects,
    surveyed: Option<(&Connection, &View)>,
    step: Step,
) -> Result<Progress, Error> {
    let cluster = pass.resource.clone();
    let surveyed = || surveyed.expect("only a cluster that has responded gets a membership step");
    Ok(match step {
        Step::Wait(message) => Progress::working("Waiting", message),
        Step::Restart(ordinal) => {
            pass.owner.delete(&objects.pods[&ordinal]).await?;
            Progress::working("Upgrading", format!("restarting {}", cluster.pod_name(ordinal)))
        }
        Step::ReplaceVolume(ordinal) => {
            // The claim goes first. If the operator is killed in between, the next pass finds it terminating.
            if let Some(claim) = objects.claims.get(&ordinal) {
                pass.owner.delete(claim).await?;
            }
            pass.owner.delete(&objects.pods[&ordinal]).await?;
            Progress::working("ReplacingVolume", format!("{} rejoins with a new volume", cluster.pod_name(ordinal)))
        }
        Step::Abandon(ordinal) => {
            pass.owner.force_delete(&objects.pods[&ordinal]).await?;
            Progress::working("ReplacingVolume", format!("removed {} from its dead node", cluster.pod_name(ordinal)))
        }
        Step::Resize(replicas) => {
            apply_stateful_set(&pass.owner, &cluster, objects, replicas).await?;
            Progress::working("Scaling", format!("the cluster now has {replicas} pods"))
        }
        Step::RemoveMembers(ids) => {
            let (connection, view) = surveyed();
            let mut message = format!("removing {} member(s)", ids.len());
            if view.named_keyspaces().is_empty() {
                // Nothing needs draining, and the first use of the catalog would need even the leaving members to be up.
                connection.client.member_remove(ids[0]).await?;
            } else {
                pass.status.scaling_down = true;
                pass.save_status().await?;
                for problem in set_leaving(&connection.client, ids).await?.problems {
                    message = format!("{message}; {problem}");
                }
            }
            Progress::working("Scaling", message)
        }
        Step::CancelRemoval => {
            set_leaving(&surveyed().0.client, Vec::new()).await?;
            pass.status.scaling_down = false;
            Progress::working("Scaling", "the cluster is removing no more members")
        }
        Step::DeleteClaim(ordinal) => {
            pass.owner.delete(&objects.claims[&ordinal]).await?;
            Progress::working("Scaling", format!("deleting {}, whose member has left", cluster.claim_name(ordinal)))
        }
        Step::ExpandClaim(ordinal) => {
            let name = cluster.claim_name(ordinal);
            let size = &cluster.spec.storage.size;
            let patch = json!({ "spec": { "resources": { "requests": { "storage": size } } } });
            pass.owner.merge::<PersistentVolumeClaim>(&name, patch).await?;
            Progress::working("Expanding", format!("expanding {name} to {size}"))
        }
    })
}

async fn set_leaving(client: &Client, ids: Vec<u64>) -> Result<ScaleDownResponse, Error> {
    let mut request = ScaleDownRequest::default();
    request.member_ids = ids;
    Ok(client.fleet().scale_down(request).await?)
}
