//! The steps of `quorate recover` that wait for the archive. Its failure never holds up a keyspace that has a survivor.

use crate::common::rare_path;
use crate::common::settings::Settings;
use crate::env::Env;
use crate::fleet::{ArchiveAccess, KeyspaceError};
use crate::recovery::picture::Picture;
use crate::recovery::plan::archive::HOW_TO_GET;
use crate::recovery::plan::restore::{plan_restore, restored_timeline};
use crate::recovery::plan::{Plan, Take, blocked};
use crate::recovery::rpc::BULK_TIMEOUT;
use crate::recovery::steps::Steps;
use crate::snapshot::archive_reader::ArchiveError;
use futures::future::join_all;
use quorate_proto::fleet_v1::recovery_request::Step;
use quorate_proto::fleet_v1::{Fetch, FetchOutcome, MemberAddress};
use quorate_proto::quorate_v1::{RecoverRequest, RecoverResponse};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How many keyspaces' last segments are read at once.
const READS_MAX: usize = 16;

pub(in crate::recovery) struct ArchiveCalls {
    pub config: Arc<Settings>,
    pub env: Arc<dyn Env>,
    pub archive: Arc<ArchiveAccess>,
    pub steps: Arc<Steps>,
}

impl ArchiveCalls {
    /// Lets the plan take what only the archive has.
    pub(super) async fn consult(&self, picture: &Picture, plan: &mut Plan) {
        for entry in &plan.response.keyspaces {
            let settings =
                picture.views[plan.newest].catalog.find(&entry.name).and_then(|record| record.settings.as_ref());
            if let Some(url) = settings.and_then(|settings| settings.backup_url.as_ref()) {
                plan.response.warnings.push(format!(
                    "keyspace {} has its own backup at {url}, which may have later writes; {HOW_TO_GET}",
                    entry.name
                ));
            }
        }
        let Some(reader) = self.archive.reader().filter(|_| !plan.response.keyspaces.is_empty()) else { return };
        let unreadable =
            |error: &ArchiveError| format!("the backup may have later writes, but cannot be read: {error}");
        let history = match reader.own_history().await {
            Ok(history) => history,
            Err(error) => return plan.response.warnings.push(unreadable(&error)),
        };
        plan.compare_catalogs(picture, &history);
        let open: Vec<_> = history
            .keyspaces
            .iter()
            .filter_map(|keyspace| Some((keyspace, plan.open_entry(picture, keyspace)?)))
            .collect();
        let mut outage = None;
        for batch in open.chunks(READS_MAX) {
            let reads: Vec<_> = batch.iter().map(|(keyspace, _)| keyspace.log.end()).collect();
            let ends = match &outage {
                None => join_all(reads).await.into_iter().map(|end| end.map_err(Arc::new)).collect(),
                Some(error) => vec![Err(Arc::clone(error)); batch.len()],
            };
            if ends.iter().all(Result::is_err) {
                outage = ends[0].clone().err();
            }
            for ((keyspace, entry), end) in batch.iter().zip(ends) {
                match end {
                    Ok(end) => plan.prefer_archive(picture, &history, keyspace, *entry, end),
                    Err(error) => {
                        plan.response.warnings.push(format!("keyspace {}: {}", keyspace.name, unreadable(&error)))
                    }
                }
            }
        }
        plan.note_archive(picture, &history, self.env.wall_clock_ms());
    }

    /// The plan for `--from`.
    pub(super) async fn plan_from(
        &self,
        request: &RecoverRequest,
        picture: &Picture,
        usual: &Plan,
    ) -> Result<Plan, KeyspaceError> {
        let reader = self.archive.reader().ok_or_else(|| {
            KeyspaceError::Invalid(format!(
                "member {} has no --backup-url, and members read no other store; restart them with it",
                self.config.name
            ))
        })?;
        reader.check_url(&request.from_url).map_err(|error| KeyspaceError::Invalid(error.to_string()))?;
        let named = match &request.keep[..] {
            [] => None,
            [timeline] if !timeline.trim().is_empty() => Some(timeline.trim()),
            _ => return Err(KeyspaceError::Invalid("with --from, --keep takes one timeline of the backup".into())),
        };
        let prefix = named.or(restored_timeline(picture, usual)).unwrap_or_default();
        let history =
            reader.earlier_history(prefix).await.map_err(|error| KeyspaceError::Invalid(error.to_string()))?;
        plan_restore(picture, usual, &history, named.is_some(), self.env.wall_clock_ms())
    }

    /// Has the members replay what they take from the archive, and amends the plan where that fails.
    pub(super) async fn fetch(&self, picture: &Picture, plan: &mut Plan) -> Result<Option<Copies>, KeyspaceError> {
        if plan.archive.takes.is_empty() {
            return Ok(None);
        }
        let id = self.env.random_u64().max(1);
        let mut copies = Copies { steps: self.steps.clone(), id, holders: Vec::new() };
        let is_restore = !plan.response.restored_timeline.is_empty();
        let mut by_view: BTreeMap<usize, Vec<Take>> = BTreeMap::new();
        for take in std::mem::take(&mut plan.archive.takes) {
            by_view.entry(take.view).or_default().push(take);
        }
        let mut calls = Vec::new();
        for (view, takes) in &by_view {
            let keyspaces = takes.iter().map(|take| take.archived_id).collect();
            let step = Step::Fetch(Fetch { id, timeline: plan.archive.timeline.clone(), keyspaces, is_restore });
            let view = &picture.views[*view];
            copies.holders.push((view.standing.cluster_id, view.member.clone()));
            calls.push(self.steps.call(view.standing.cluster_id, &view.member, step, BULK_TIMEOUT));
        }
        let responses = join_all(calls).await;
        for (takes, response) in by_view.into_values().zip(responses) {
            let failed = |error: KeyspaceError| vec![FetchOutcome { error: error.to_string(), keys: 0 }; takes.len()];
            let outcomes = response.map_or_else(failed, |response| response.fetched);
            for (take, outcome) in takes.into_iter().zip(outcomes) {
                record_outcome(plan, id, take, outcome)?;
            }
        }
        plan.choices.retain(|choice| choice.replica_id != 0 || choice.fetch_id != 0);
        Ok(Some(copies))
    }

    /// Ends the health warning about the earlier cluster, once all of that serves again.
    pub(super) async fn retire_restored(&self, response: &mut RecoverResponse) {
        let timeline = &response.restored_timeline;
        if !timeline.is_empty()
            && response.keyspaces.iter().all(|entry| entry.new_revision > 0)
            && let Some(reader) = self.archive.reader()
            && let Err(error) = reader.retire(timeline).await
        {
            response.warnings.push(format!("cannot retire timeline {timeline}: {error}; run the command again"));
        }
    }
}

/// What the members have replayed for one recovery. If that fails or is cancelled, they are told to delete it.
pub(super) struct Copies {
    steps: Arc<Steps>,
    id: u64,
    /// Each with the ID of its cluster.
    holders: Vec<(u64, MemberAddress)>,
}

impl Copies {
    /// Leaves them to the replicas, which may take them after the command has ended.
    pub(super) fn keep(mut self) {
        self.holders.clear();
    }
}

impl Drop for Copies {
    fn drop(&mut self) {
        for (cluster_id, member) in self.holders.drain(..) {
            self.steps.release_fetch(cluster_id, member, self.id);
        }
    }
}

fn record_outcome(plan: &mut Plan, id: u64, take: Take, outcome: FetchOutcome) -> Result<(), KeyspaceError> {
    let entry = &mut plan.response.keyspaces[take.entry];
    if outcome.error.is_empty() {
        rare_path::reached("recovery from the archive");
        entry.keys = outcome.keys;
        match take.choice {
            Some(choice) => plan.choices[choice].fetch_id = id,
            None => plan.archive.default_fetch_id = id,
        }
        return Ok(());
    }
    let cause = format!("the backup, at revision {}, cannot be used: {}", entry.revision, outcome.error);
    *entry = match (take.fallback, take.choice) {
        (Some(mut fallback), _) => {
            fallback.warnings.push(format!("{cause}. It keeps the data of {} instead; {HOW_TO_GET}", fallback.source));
            fallback
        }
        (None, Some(_)) => blocked(&entry.name, cause),
        // The operator has not agreed to an empty default keyspace.
        (None, None) if plan.response.restored_timeline.is_empty() => {
            return Err(KeyspaceError::Placement(format!(
                "{cause}. To go on without the default keyspace's keys, start one member with --force-new-cluster and \
                 --force-new-cluster-without-keys"
            )));
        }
        (None, None) => return Err(KeyspaceError::Placement(cause)),
    };
    Ok(())
}
