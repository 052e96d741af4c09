//! Finds the revision at a time, and reads the states that only the backup has.

use super::LocalKeyspace;
use crate::api::kv::BrowseOptions;
use crate::api::wire;
use crate::common::bounded_view::BoundedView;
use crate::common::error::Error;
use crate::fleet::{Period, Replayed};
use crate::keyspace::browse::{self, Query};
use crate::keyspace::validate;
use crate::snapshot::archive_reader::{ArchiveRefusal, Moment, NO_BACKUP};
use crate::timeline::history;
use quorate_core::{Caller, RangeRequest, Revision, View, check_embedded_key};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quorate_v1::{
    ArchiveReadRequest, ArchiveReadResponse, ChangesRequest, ChangesResponse, DiffRequest, DiffResponse,
    ReplayProgress, RevisionAtResponse,
};
use quorate_storage::ReadView;
use std::sync::Arc;

const NEEDS_OPT_IN: &str = "only the keyspace's root may read its backup, and authentication is off; \
                            turn it on, or start the members with --backup-revert-without-auth";

/// A state from the backup.
#[derive(Clone)]
struct Archived {
    period: Arc<Period>,
    revision: Revision,
}

/// Why a read of the backup has no result.
enum Unanswered {
    Replaying(ReplayProgress),
    /// The reason is for the client.
    Refused(String),
    Failed(Error),
}

impl<E: Into<Error>> From<E> for Unanswered {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// A revision of 0 stands for the time.
fn moment(revision: i64, time_millis: u64) -> Moment {
    if revision == 0 { Moment::TimeMillis(time_millis) } else { Moment::Revision(Revision::new(revision)) }
}

fn earlier_moment(diff: &DiffRequest) -> Moment {
    moment(diff.from_revision, diff.from_time_millis)
}

impl LocalKeyspace {
    pub async fn revision_at(&self, time_ms: u64) -> Result<RevisionAtResponse, Error> {
        let view = self.view_for_user().await?;
        let mut response = RevisionAtResponse::default();
        response.header = Some(wire::header(self.header_at(view.revision())));
        response.revision = view.revision_at(time_ms, self.running.env.wall_clock_ms()).map_or(0, Revision::get);
        response.compact_revision = view.compacted().get();
        response.has_backup = self.has_backup();
        Ok(response)
    }

    /// The inner error tells the client why the backup cannot be read.
    pub async fn archive_diff(&self, request: DiffRequest) -> Result<Result<DiffResponse, ArchiveRefusal>, Error> {
        let outcome = async {
            let [earlier] = self.archived([earlier_moment(&request)]).await?;
            self.diff_from_archive(request, earlier, None).await
        }
        .await;
        self.answer(outcome, |response, header, progress| {
            response.header = Some(header);
            response.replay = Some(progress);
        })
    }

    /// The inner error tells the client why the backup cannot be read.
    pub async fn archive_read(
        &self,
        request: ArchiveReadRequest,
    ) -> Result<Result<ArchiveReadResponse, ArchiveRefusal>, Error> {
        let outcome = Box::pin(self.read_archive(request)).await;
        self.answer(outcome, |response, header, progress| {
            response.header = Some(header);
            response.replay = Some(progress);
        })
    }

    fn answer<T: Default>(
        &self,
        outcome: Result<T, Unanswered>,
        set_progress: fn(&mut T, pb::ResponseHeader, ReplayProgress),
    ) -> Result<Result<T, ArchiveRefusal>, Error> {
        match outcome {
            Ok(response) => Ok(Ok(response)),
            Err(Unanswered::Replaying(progress)) => {
                let mut response = T::default();
                set_progress(&mut response, wire::header(self.header()), progress);
                Ok(Ok(response))
            }
            Err(Unanswered::Refused(reason)) => Ok(Err(ArchiveRefusal(reason))),
            Err(Unanswered::Failed(error)) => Err(error),
        }
    }

    async fn read_archive(&self, request: ArchiveReadRequest) -> Result<ArchiveReadResponse, Unanswered> {
        let moment = match moment(request.revision, request.time_millis) {
            Moment::Revision(revision) if request.changes.is_some() => {
                Moment::WriteUntil(self.last_own_write(revision)?)
            }
            other => other,
        };
        let (point, earlier) = if let Some(diff) = &request.diff {
            let [point, earlier] = self.archived([moment, earlier_moment(diff)]).await?;
            (point, Some(earlier))
        } else {
            let [point] = self.archived([moment]).await?;
            (point, None)
        };
        let at_point = |options: BrowseOptions| options.revision(point.revision);
        let period = Some(point.period.clone());
        let mut response = ArchiveReadResponse::default();
        response.header = Some(wire::header(self.header()));
        response.revision = point.revision.get();
        if let Some(range) = request.range {
            response.range = Some(self.archived_range(range, point).await?);
        } else if let Some(list) = request.list {
            let options = at_point(wire::list_options(&list));
            let page = self.scan_in(period, list.prefix, options, |view, query| Ok(browse::list(view, query)));
            response.list = Some(wire::list_response(page.await?));
        } else if let Some(usage) = request.usage {
            let options = at_point(wire::usage_options(&usage));
            let page = self.scan_in(period, usage.prefix, options, |view, query| Ok(browse::usage(view, query)?));
            response.usage = Some(wire::usage_response(page.await?));
        } else if let Some((diff, earlier)) = request.diff.zip(earlier) {
            response.diff = Some(self.diff_from_archive(diff, earlier, Some(point)).await?);
        } else if let Some(changes) = request.changes {
            let has_no_gap = moment == Moment::WriteUntil(point.revision);
            let page = response.changes.insert(self.archived_changes(changes, point).await?);
            if has_no_gap {
                page.revision = request.revision;
            }
        }
        Ok(response)
    }

    /// Goes back from `revision` over those that recoveries have skipped. If the backup has any of them, they are writes
    /// that were left out, or those of a discarded side.
    fn last_own_write(&self, revision: Revision) -> Result<Revision, Error> {
        let history = history::read(&self.group().state.store.membership()).map_err(Error::fatal)?;
        let mut revision = revision.get();
        for fork in history.forks.iter().rev() {
            if (fork.parent_revision..=fork.start_revision).contains(&revision) {
                revision = fork.parent_revision;
            }
        }
        Ok(Revision::new(revision))
    }

    async fn archived_range(&self, request: pb::RangeRequest, point: Archived) -> Result<pb::RangeResponse, Error> {
        let request = RangeRequest { revision: point.revision, ..wire::range_request(request)? };
        validate::range(&request)?;
        let permit = self.replica.resources.begin_long_read().await?;
        let read = move |view: &BoundedView<'_>| Ok(quorate_core::range(view, &request)??);
        let reply = self.read_on_thread(point.period.view.clone(), permit, read).await?;
        Ok(wire::range_response(wire::header(self.header()), reply))
    }

    async fn archived_changes(&self, request: ChangesRequest, point: Archived) -> Result<ChangesResponse, Error> {
        let range = browse::changed_range(&request);
        check_embedded_key(&range)?;
        let now_ms = self.running.env.wall_clock_ms();
        let Archived { period, revision } = point;
        let read = move |_: &ReadView| {
            Ok(browse::changes(&period.view, &request, (period.first, revision), now_ms, wire::key_value)?)
        };
        Ok(self.long_read(&range, true, read).await?.1)
    }

    /// Compares `earlier` with `later`, or else with a revision in the history.
    async fn diff_from_archive(
        &self,
        request: DiffRequest,
        earlier: Archived,
        later: Option<Archived>,
    ) -> Result<DiffResponse, Unanswered> {
        let Archived { period, revision: from } = earlier;
        let mut options = wire::diff_options(&request);
        options.revision = later.as_ref().map_or(options.revision, |later| later.revision);
        let read = move |view: &ReadView, query: &Query| Ok(browse::diff_between(&period.view, view, query, from)?);
        let page = self.scan_in(later.map(|later| later.period), request.prefix, options, read).await?;
        let mut response = wire::diff_response(page);
        response.from_revision = from.get();
        Ok(response)
    }

    /// The only way into the backup. It decides who may read there.
    async fn archived<const N: usize>(&self, moments: [Moment; N]) -> Result<[Archived; N], Unanswered> {
        let auth = self.view_for_user().await?.auth();
        auth.check_root(&self.caller)?;
        if !self.has_backup() {
            return Err(Unanswered::Refused(NO_BACKUP.into()));
        }
        // People compact to put old secrets out of reach.
        if !auth.enabled() && self.caller != Caller::System && !self.running.config.options.backup_revert_without_auth {
            return Err(Unanswered::Refused(NEEDS_OPT_IN.into()));
        }
        let outcomes = self.running.fleet.archive.replay_points(&self.replica, &moments).await;
        let ready = outcomes.into_iter().map(|outcome| match outcome {
            Replayed::Ready(period, revision) => Ok(Archived { period, revision }),
            Replayed::Pending(progress) => Err(Unanswered::Replaying(progress)),
            Replayed::Failed(reason) => Err(Unanswered::Refused(reason)),
        });
        let points = ready.collect::<Result<Vec<_>, _>>()?;
        Ok(std::array::from_fn(|index| points[index].clone()))
    }

    fn has_backup(&self) -> bool {
        !self.running.fleet.archive.readers_for(&self.replica).is_empty()
    }

    /// A linearizable view, for any user.
    async fn view_for_user(&self) -> Result<ReadView, Error> {
        self.check_serves_data()?;
        self.catch_up().await?;
        self.auth().check_user(&self.caller)?;
        self.group().state.data_view()
    }
}
