//! Keeps what Jobs and CronJobs achieved between the revert's target and their deletion, so that no work is done twice.
//!
//! Skipping a Job that has finished would not be enough, because its owner would create it again.
//!
//! Kubernetes deletes a namespace's pods before its Jobs, which count those pods as failures. Such failures are not kept.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use futures::TryStreamExt as _;
use quorate_client::{Error, KeyValue};

use super::State;
use super::decode::{self, Job, decode};
use super::layout::{JOBS, NAMESPACES, ObjectId};
use super::object::Objects;
use super::present::Present;
use super::warnings::summarize;

// With any of these conditions, a Job starts no further pod.
const SUCCESS_CONDITIONS: [&str; 2] = ["Complete", "SuccessCriteriaMet"];
const FAILURE_CONDITIONS: [&str; 2] = ["Failed", "FailureTarget"];

// These follow the names of the objects.
const STALE_SCHEDULE: &str = "may repeat a run from between that point and the deletion, because a CronJob makes up for \
    the last run that it seems to have missed; if one was due then, choose a later point or exclude it";
const LOST_SUCCESSES: &str = "will repeat the work of pods that succeeded while the namespace's deletion made others \
    fail; if that does harm, exclude it";
const UNREADABLE: &str = "is encrypted, and changed during the namespace's deletion, so it may return as failed because \
    its pods were deleted; if it does, create it anew";

#[derive(Default)]
pub struct Jobs {
    /// The revisions at which the namespace was terminating. Read when the first Job needs them.
    deletions: Option<Vec<Range<i64>>>,
    warnings: BTreeMap<&'static str, Vec<ObjectId>>,
}

/// How far one version of a Job has come. All zero for a CronJob, and if the value cannot be read.
#[derive(Clone, Copy, Default)]
struct Progress {
    has_succeeded: bool,
    has_failed: bool,
    succeeded_pods: usize,
    failed_pods: usize,
}

impl Progress {
    fn of(id: &ObjectId, value: &Bytes) -> Self {
        let Some(Job { status }) = decode(value).filter(|_| id.resource == JOBS) else { return Self::default() };
        let has = |kinds: [&str; 2]| {
            status.conditions.iter().any(|condition| condition.status == "True" && kinds.contains(&&*condition.kind))
        };
        Self {
            has_succeeded: has(SUCCESS_CONDITIONS),
            has_failed: has(FAILURE_CONDITIONS),
            succeeded_pods: status.succeeded as usize + status.uncounted_terminated_pods.succeeded.len(),
            failed_pods: status.failed as usize + status.uncounted_terminated_pods.failed.len(),
        }
    }

    fn is_finished(self) -> bool {
        self.has_succeeded || self.has_failed
    }

    fn has_suffered_since(self, earlier: Self) -> bool {
        !self.has_succeeded && (self.has_failed || self.failed_pods > earlier.failed_pods)
    }
}

impl Jobs {
    /// Replaces `kv` with the object's last version that is not terminating and has no failure from the namespace's
    /// deletion. Returns `false` for a Job if the history lacks that, or if the Job finished only while terminating.
    pub async fn advance(
        &mut self,
        kv: &mut KeyValue,
        id: &ObjectId,
        namespace: &str,
        present: &impl Present,
    ) -> Result<bool, Error> {
        let at_target = Progress::of(id, &kv.value);
        if at_target.is_finished() {
            return Ok(true);
        }
        if self.deletions.is_none() {
            self.deletions = Some(deletions(namespace, present).await?);
        }
        let mut has_finished = false;
        let mut discarded_successes = 0;
        let mut versions = present.history(&id.path(namespace)).await?;
        while let Some((revision, version)) = versions.try_next().await? {
            let Some(version) = version.filter(|version| version.create_revision == kv.create_revision) else {
                continue;
            };
            let progress = Progress::of(id, &version.value);
            let is_during_deletion = self.deletions.iter().flatten().any(|deletion| deletion.contains(&revision));
            if is_during_deletion && progress.has_suffered_since(at_target) {
                discarded_successes = progress.succeeded_pods.max(discarded_successes);
                continue;
            }
            has_finished |= progress.is_finished();
            let metadata = decode::metadata(&version.value);
            if metadata.as_ref().is_some_and(decode::Metadata::is_terminating) {
                continue;
            }
            if discarded_successes > progress.succeeded_pods {
                self.warn(LOST_SUCCESSES, id);
            } else if metadata.is_none() && is_during_deletion && id.resource == JOBS {
                self.warn(UNREADABLE, id);
            }
            *kv = version;
            return Ok(has_finished == progress.is_finished());
        }
        if id.resource != JOBS {
            self.warn(STALE_SCHEDULE, id);
        }
        Ok(id.resource != JOBS)
    }

    fn warn(&mut self, warning: &'static str, id: &ObjectId) {
        self.warnings.entry(warning).or_default().push(id.clone());
    }

    pub fn warnings(self, restored: &Objects) -> impl Iterator<Item = String> {
        self.warnings.into_iter().filter_map(|(warning, mut ids)| {
            ids.retain(|id| restored.contains_key(id));
            (!ids.is_empty()).then(|| format!("{} {warning}", summarize(&ids)))
        })
    }
}

async fn deletions(namespace: &str, present: &impl Present) -> Result<Vec<Range<i64>>, Error> {
    let mut versions = present.history(&ObjectId::new(NAMESPACES, namespace).path(namespace)).await?;
    let mut deletions = Vec::new();
    let mut end = i64::MAX;
    while let Some((revision, kv)) = versions.try_next().await? {
        if State::of(kv.as_ref()) == State::Terminating {
            deletions.push(revision..end);
        }
        end = revision;
    }
    // If the oldest version is terminating, the deletion's beginning may have been compacted.
    if let Some(oldest) = deletions.last_mut().filter(|oldest| oldest.start == end) {
        oldest.start = 0;
    }
    Ok(deletions)
}
