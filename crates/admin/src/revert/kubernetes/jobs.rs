//! Keeps what Jobs and CronJobs achieved between the revert's target and their deletion, so that no work is done twice.
//!
//! Skipping a Job that has finished would not be enough, because its owner would create it again.

use bytes::Bytes;
use futures::TryStreamExt as _;
use quorate_client::{Error, KeyValue};

use super::decode::{self, Job, decode};
use super::layout::{JOBS, ObjectId};
use super::object::Objects;
use super::present::Present;
use super::warnings::summarize;

/// With any of these conditions, a Job starts no further pod.
const FINAL_CONDITIONS: [&str; 4] = ["Complete", "Failed", "SuccessCriteriaMet", "FailureTarget"];

/// Replaces `kv` with the object's last version before its deletion began. Returns `false` if the history lacks that, or
/// if the Job finished only during the deletion.
pub async fn advance(kv: &mut KeyValue, path: &str, present: &impl Present) -> Result<bool, Error> {
    let is_finished = |value: &Bytes| {
        let job = decode::<Job>(value).filter(|_| path.starts_with(JOBS)).unwrap_or_default();
        job.status
            .conditions
            .iter()
            .any(|condition| condition.status == "True" && FINAL_CONDITIONS.contains(&&*condition.kind))
    };
    if is_finished(&kv.value) {
        return Ok(true);
    }
    let mut has_finished = false;
    let mut versions = present.history(path).await?;
    while let Some((_, version)) = versions.try_next().await? {
        let Some(version) = version.filter(|version| version.create_revision == kv.create_revision) else { continue };
        has_finished |= is_finished(&version.value);
        if decode::metadata(&version.value).is_none_or(|metadata| !metadata.is_terminating()) {
            *kv = version;
            return Ok(has_finished == is_finished(&kv.value));
        }
    }
    Ok(false)
}

pub fn warn_of_stale_schedules(stale: &[ObjectId], restored: &Objects) -> Option<String> {
    let ids: Vec<_> = stale.iter().filter(|id| restored.contains_key(id)).collect();
    (!ids.is_empty()).then(|| {
        format!(
            "{} may repeat a run from between that point and the deletion, because a CronJob makes up for the last run \
             that it seems to have missed; if one was due then, choose a later point or exclude it",
            summarize(ids)
        )
    })
}
