//! Finds the revision at a time, and compares the keyspace with a point in its backup.

use super::LocalKeyspace;
use crate::api::{WithHeader, wire};
use crate::common::MIGRATION_LEASE;
use crate::common::error::Error;
use crate::fleet::Replayed;
use crate::keyspace::browse::{self, Query};
use crate::snapshot::archive_reader::{Moment, NO_BACKUP};
use quorate_core::{Caller, Revision, View};
use quorate_proto::quorate_v1::{DiffRequest, DiffResponse};
use quorate_storage::ReadView;

const NEEDS_OPT_IN: &str = "only the keyspace's root may read its backup, and authentication is off; \
                            turn it on, or start the members with --backup-revert-without-auth";
const BEFORE_ITS_DATA: &str =
    "the backup shows that it was still new, or that `migrate` was still copying into it; give a revision instead";

impl LocalKeyspace {
    /// Returns 0 if the revision is not known.
    pub async fn revision_at(&self, time_ms: u64) -> Result<WithHeader<Revision>, Error> {
        let view = self.view_for_user().await?;
        let revision = view.revision_at(time_ms, self.running.env.wall_clock_ms());
        Ok(WithHeader { header: self.header_at(view.revision()), body: revision.unwrap_or(Revision::ZERO) })
    }

    /// The inner error tells the client why the backup cannot be read.
    pub async fn archive_diff(&self, request: DiffRequest) -> Result<Result<DiffResponse, String>, Error> {
        let auth = self.view_for_user().await?.auth();
        auth.check_root(&self.caller)?;
        if self.running.fleet.archive.readers_for(&self.replica).is_empty() {
            return Ok(Err(NO_BACKUP.into()));
        }
        // People compact to put old secrets out of reach.
        if !auth.enabled() && self.caller != Caller::System && !self.running.config.options.backup_revert_without_auth {
            return Ok(Err(NEEDS_OPT_IN.into()));
        }
        let moment = match request.from_revision {
            0 => Moment::TimeMillis(request.from_time_millis),
            revision => Moment::Revision(Revision::new(revision)),
        };
        let past = match self.running.fleet.archive.replay_point(&self.replica, moment).await {
            Replayed::Ready(past) => past,
            Replayed::Failed(reason) => return Ok(Err(reason)),
            Replayed::Pending(progress) => {
                let mut response = DiffResponse::default();
                response.header = Some(wire::header(self.header()));
                response.replay = Some(progress);
                return Ok(Ok(response));
            }
        };
        let from = past.store.revision();
        // The application's keys were elsewhere then. Taking them for absent would delete them.
        let was_incomplete = from.get() == 1 || past.store.view().lease(MIGRATION_LEASE).is_some();
        if was_incomplete && matches!(moment, Moment::TimeMillis(_)) {
            return Ok(Err(BEFORE_ITS_DATA.into()));
        }
        let read =
            move |view: &ReadView, query: &Query| Ok(browse::diff_between(&past.store.view(), view, query, from)?);
        let options = wire::diff_options(&request);
        let mut response = wire::diff_response(self.scan(request.prefix, options, read).await?);
        response.from_revision = from.get();
        Ok(Ok(response))
    }

    /// A linearizable view, for any user.
    async fn view_for_user(&self) -> Result<ReadView, Error> {
        self.check_serves_data()?;
        self.catch_up().await?;
        self.auth().check_user(&self.caller)?;
        self.group().state.data_view()
    }
}
