//! Restores an archive into the first member's volume, before the StatefulSet exists. The other members then join it.
//!
//! An annotation on the claim records the progress, so no member starts on a partial restore and none is repeated.
//! Another records which restore the cluster came from, so that its manifest can be applied again unchanged.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::runtime::events::EventType;
use serde_json::json;

use super::manifests::{self, MEMBER, RESTORE};
use super::observe::Objects;
use crate::api::QuorateCluster;
use crate::controller::Progress;
use crate::error::Error;
use crate::job::{JobState, RestoreJob};
use crate::owner::Owner;
use crate::pod;

/// [`UNFINISHED`], or the UID of the resource for which the claim was restored.
const ANNOTATION: &str = "quorate.io/restore";
const UNFINISHED: &str = "unfinished";
/// On every claim of a cluster that has formed: the digest of its `spec.restore`.
const ORIGIN: &str = "quorate.io/restored-from";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Volumes {
    None,
    /// The operator created the first claim for a restore that has not succeeded.
    Unfinished,
    Restored,
    /// They hold the cluster that an earlier resource started with this very restore.
    Inherited,
    /// They hold another cluster, or may.
    Other,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    StartMembers,
    ResumeMembers,
    CreateJob,
    CreateClaim,
    AwaitJob,
    MarkRestored,
    DeleteJob,
    DeleteClaim,
    ReportFailure,
    Refuse,
}

/// A Job is created only while there is no claim, so an unfinished claim always belongs to the Job that exists.
fn next_step(wants_restore: bool, volumes: Volumes, job: JobState) -> Step {
    match (volumes, job) {
        (Volumes::Other, _) if wants_restore => Step::Refuse,
        (Volumes::Unfinished, JobState::Absent) => Step::DeleteClaim,
        (Volumes::None, JobState::Absent) if wants_restore => Step::CreateJob,
        (Volumes::Inherited, JobState::Absent) => Step::ResumeMembers,
        (_, JobState::Absent) => Step::StartMembers,
        // Even a finished pod would keep the claim from ever being replaced.
        (Volumes::Restored | Volumes::Inherited | Volumes::Other, _) | (_, JobState::Outdated) => Step::DeleteJob,
        (_, JobState::Failed) => Step::ReportFailure,
        (Volumes::None, JobState::Running) => Step::CreateClaim,
        (Volumes::None, JobState::Succeeded) => Step::DeleteJob,
        (Volumes::Unfinished, JobState::Running) => Step::AwaitJob,
        (Volumes::Unfinished, JobState::Succeeded) => Step::MarkRestored,
    }
}

fn volumes(cluster: &QuorateCluster, objects: &Objects) -> Volumes {
    match objects.claims.get(&0).and_then(|claim| claim.annotations().get(ANNOTATION)).map(String::as_str) {
        Some(UNFINISHED) => Volumes::Unfinished,
        Some(uid) if uid == cluster.uid() => Volumes::Restored,
        None if objects.claims.is_empty() => Volumes::None,
        Some(_) | None if origin(cluster).is_some_and(|own| recorded_origin(objects) == Some(&own)) => {
            Volumes::Inherited
        }
        Some(_) | None => Volumes::Other,
    }
}

fn origin(cluster: &QuorateCluster) -> Option<String> {
    cluster.spec.restore.as_ref().map(|restore| pod::digest(&json!(restore)))
}

fn recorded_origin(objects: &Objects) -> Option<&String> {
    objects.claims.values().find_map(|claim| claim.annotations().get(ORIGIN))
}

/// Keeps [`ORIGIN`] on every claim, because any of them may be replaced, until `restore` is removed from the spec.
/// Editing `restore` restores nothing, so it does not change the record.
pub async fn record_origin(owner: &Owner, cluster: &QuorateCluster, objects: &Objects) -> Result<(), Error> {
    let wanted = origin(cluster).map(|own| recorded_origin(objects).cloned().unwrap_or(own));
    for claim in objects.claims.values().filter(|claim| claim.annotations().get(ORIGIN) != wanted.as_ref()) {
        let patch = json!({ "metadata": { "annotations": { ORIGIN: wanted } } });
        owner.merge::<PersistentVolumeClaim>(&claim.name_any(), patch).await?;
    }
    Ok(())
}

pub fn job(cluster: &QuorateCluster) -> RestoreJob {
    let template = cluster.spec.restore.as_ref().map(|restore| manifests::restore_pod(cluster, restore));
    RestoreJob::new(format!("{}-restore", cluster.name()), cluster.labels(RESTORE), template)
}

/// Takes one step, and returns [`Progress::Done`] once the members may start.
pub async fn advance(owner: &Owner, cluster: &QuorateCluster, objects: &Objects) -> Result<Progress, Error> {
    let job = job(cluster);
    let claim_name = cluster.claim_name(0);
    let annotated = |value: &str| json!({ "annotations": { ANNOTATION: value } });
    match next_step(cluster.spec.restore.is_some(), volumes(cluster, objects), job.state(owner).await?) {
        Step::StartMembers => return Ok(Progress::Done),
        Step::ResumeMembers => {
            let note = "the members start on their existing volumes, which came from this spec.restore and have every \
                        write since; to restore the archive again, create a cluster with another name";
            owner.event(EventType::Warning, "RestoreSkipped", note).await;
            return Ok(Progress::Done);
        }
        Step::CreateJob => job.start(owner).await?,
        Step::CreateClaim => {
            let body = json!({ "metadata": annotated(UNFINISHED), "spec": manifests::claim_spec(cluster) });
            owner.create_retained::<PersistentVolumeClaim>(&claim_name, &cluster.labels(MEMBER), body).await?;
        }
        Step::AwaitJob => job.check_admission(owner).await?,
        Step::MarkRestored => {
            job.publish_warnings(owner).await?;
            owner.merge::<PersistentVolumeClaim>(&claim_name, json!({ "metadata": annotated(cluster.uid()) })).await?;
        }
        Step::DeleteJob => job.delete(owner).await?,
        Step::DeleteClaim => owner.delete(&objects.claims[&0]).await?,
        Step::ReportFailure => return Err(job.failure(owner).await),
        Step::Refuse => {
            let claims: Vec<String> = objects.claims.keys().map(|ordinal| cluster.claim_name(*ordinal)).collect();
            let advice = "remove spec.restore to use them, or restore the archive under another name";
            let message = format!("the volume claims {} may hold data; {advice}", claims.join(", "));
            return Err(Error::blocked("VolumesExist", message));
        }
    }
    Ok(Progress::working("Restoring", format!("Job {} restores the archive into {claim_name}", job.name)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::cluster;

    #[test]
    fn retained_volumes_satisfy_only_the_restore_that_they_came_from() {
        let restoring = |url: &str| cluster(json!({ "restore": { "url": url } }));
        let first = restoring("s3://bucket/first");
        // The restored volume itself has since been replaced.
        let claim = serde_json::from_value(json!({ "metadata": { "annotations": { ORIGIN: origin(&first) } } }));
        let claims = [(0, PersistentVolumeClaim::default()), (1, claim.unwrap())].into();
        let objects = Objects { stateful_set: None, pods: [].into(), claims };
        assert_eq!(volumes(&first, &objects), Volumes::Inherited);
        assert_eq!(volumes(&restoring("s3://bucket/second"), &objects), Volumes::Other);
        assert_eq!(volumes(&cluster(json!({})), &objects), Volumes::Other);
    }

    #[test]
    fn members_start_only_on_a_finished_restore_and_other_data_is_never_touched() {
        for (wants_restore, volumes, job, expected) in [
            // The usual course.
            (true, Volumes::None, JobState::Absent, Step::CreateJob),
            (true, Volumes::None, JobState::Running, Step::CreateClaim),
            (true, Volumes::Unfinished, JobState::Running, Step::AwaitJob),
            (true, Volumes::Unfinished, JobState::Succeeded, Step::MarkRestored),
            (true, Volumes::Restored, JobState::Succeeded, Step::DeleteJob),
            (true, Volumes::Restored, JobState::Absent, Step::StartMembers),
            // It fails, and the user corrects or removes it.
            (true, Volumes::Unfinished, JobState::Failed, Step::ReportFailure),
            (true, Volumes::Unfinished, JobState::Outdated, Step::DeleteJob),
            (true, Volumes::Unfinished, JobState::Absent, Step::DeleteClaim),
            (false, Volumes::Unfinished, JobState::Absent, Step::DeleteClaim),
            (false, Volumes::None, JobState::Absent, Step::StartMembers),
            // Retained volumes.
            (true, Volumes::Inherited, JobState::Absent, Step::ResumeMembers),
            (true, Volumes::Other, JobState::Absent, Step::Refuse),
            (false, Volumes::Other, JobState::Absent, Step::StartMembers),
        ] {
            assert_eq!(next_step(wants_restore, volumes, job), expected, "{wants_restore}, {volumes:?}, {job:?}");
        }
    }
}
