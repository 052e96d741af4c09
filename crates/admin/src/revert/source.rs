//! Reads the differences between a point and the present: from the history if it has the point, else from the backup.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use quorate_client::store::AnyStore;
use quorate_client::{Code, Error as ClientError, KeyChange};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_proto::quorate_v1::{DiffRequest, DiffResponse};
use quorate_proto::unix_time::time_to_millis;

use super::{Error, Point, Revert};
use crate::report::{Reporter, Unit};
use crate::retries::with_retries;

/// How far the leader's clock may be ahead of the local one, for finding the time of a revision.
const CLOCK_SKEW_MILLIS: u64 = 60_000;

pub(super) struct Source<'a> {
    store: &'a AnyStore,
    reporter: &'a dyn Reporter,
    is_exact: bool,
    time: Option<SystemTime>,
    /// The point's revision. 0 until it is known.
    pub revision: i64,
    /// The keyspace's revision when the preview began.
    pub current_revision: i64,
    /// Whether `current_revision` has been compacted since, so that further pages compare with the latest.
    is_overtaken: bool,
    pub is_backup: bool,
    /// Tells the keyspace from a later one of the same name.
    pub cluster_id: u64,
}

/// Reads a key at a revision, where 0 is the latest. Without one, reads no value.
pub(super) async fn read_key(
    store: &AnyStore,
    key: &Bytes,
    revision: Option<i64>,
) -> Result<RangeResponse, ClientError> {
    let request = RangeRequest {
        // The empty prefix is no key.
        key: if key.is_empty() { Bytes::from_static(b"\0") } else { key.clone() },
        revision: revision.unwrap_or(0),
        count_only: revision.is_none(),
        ..RangeRequest::default()
    };
    match with_retries(|| store.provider().execute(Request::RequestRange(request.clone()))).await? {
        Response::ResponseRange(range) => Ok(range),
        _ => Err(ClientError::Rejected { code: Code::Internal, message: "the response is not a range".into() }),
    }
}

impl<'a> Source<'a> {
    pub async fn open(store: &'a AnyStore, revert: &'a Revert) -> Result<Self, Error> {
        let any_key = revert.prefixes.first().cloned().unwrap_or_default();
        let header = read_key(store, &any_key, None).await?.header.unwrap_or_default();
        if let Some(expected) = revert.cluster_id.filter(|expected| *expected != header.cluster_id) {
            return Err(Error::OtherCluster { expected, found: header.cluster_id });
        }
        let (revision, time) = match revert.point {
            Point::Revision(..=0) => return Err(Error::Point("the revision must be 1 or more".into())),
            Point::Revision(revision) if revision > header.revision => {
                return Err(Error::Point(format!("the keyspace has not reached revision {revision}")));
            }
            Point::Revision(revision) => (revision, None),
            Point::Time(time) => {
                (with_retries(|| store.provider().revision_at(time_to_millis(time))).await?, Some(time))
            }
            Point::BeforeDeletion => return Err(Error::Point("a revert of keys needs a time or a revision".into())),
        };
        Ok(Self {
            store,
            reporter: revert.reporter.as_ref(),
            is_exact: revert.is_exact,
            time,
            revision,
            current_revision: header.revision.max(revision),
            is_overtaken: false,
            is_backup: revision == 0,
            cluster_id: header.cluster_id,
        })
    }

    /// All pages compare with one revision, so that the plan does not hold half of another client's transaction.
    pub async fn page(&mut self, mut request: DiffRequest) -> Result<DiffResponse, Error> {
        request.revision = if self.is_overtaken { 0 } else { self.current_revision };
        request.limit = u32::from(self.is_exact);
        let mut page = match self.read(request.clone()).await {
            Err(Error::Client(error)) if error.is_compacted() && !self.is_overtaken => {
                self.is_overtaken = true;
                request.revision = 0;
                self.read(request.clone()).await?
            }
            page => page?,
        };
        if self.is_exact {
            // A key sorts first in its own prefix.
            page.changes.retain(|change| change.before.iter().chain(&change.after).all(|kv| kv.key == request.prefix));
            page.next.clear();
        }
        if page.header.unwrap_or_default().cluster_id == self.cluster_id { Ok(page) } else { Err(Error::Replaced) }
    }

    /// When the keyspace was at the point. For a revision, this searches back for the write that followed it.
    pub async fn time(&self) -> Result<Option<SystemTime>, ClientError> {
        if self.time.is_some() || self.revision == self.current_revision {
            return Ok(Some(self.time.unwrap_or_else(SystemTime::now)));
        }
        let mut earlier_millis = 0;
        let mut later_millis = time_to_millis(SystemTime::now()) + CLOCK_SKEW_MILLIS;
        let mut is_known = false;
        let mut step_millis = CLOCK_SKEW_MILLIS;
        while later_millis - earlier_millis > if is_known { 1000 } else { 1 } {
            let millis = u64::midpoint(earlier_millis, later_millis).max(later_millis.saturating_sub(step_millis));
            step_millis = step_millis.saturating_mul(4);
            match with_retries(|| self.store.provider().revision_at(millis)).await {
                Ok(revision) if revision > self.revision => later_millis = millis,
                Ok(revision) => (earlier_millis, is_known) = (millis, revision > 0),
                Err(error) if error.is_unimplemented() => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Ok(is_known.then(|| UNIX_EPOCH + Duration::from_millis(earlier_millis)))
    }

    async fn read(&mut self, mut request: DiffRequest) -> Result<DiffResponse, Error> {
        request.from_revision = self.revision;
        if !self.is_backup {
            match self.history_page(&request).await {
                Err(error) if error.is_compacted() => self.is_backup = true,
                outcome => return Ok(outcome?),
            }
        }
        request.from_time_millis = self.time.map_or(0, time_to_millis);
        let page = self.archived_page(&request).await.map_err(|error| self.explain(error))?;
        self.revision = page.from_revision;
        Ok(page)
    }

    async fn history_page(&self, request: &DiffRequest) -> Result<DiffResponse, ClientError> {
        if !self.is_exact {
            return with_retries(|| self.store.provider().diff(request.clone())).await;
        }
        // A diff would need permission for every key that begins with this one.
        let mut then = read_key(self.store, &request.prefix, Some(request.from_revision)).await?;
        let mut now = read_key(self.store, &request.prefix, Some(request.revision)).await?;
        let mut change = KeyChange::default();
        (change.before, change.after) = (then.kvs.pop(), now.kvs.pop());
        let [before, after] = [&change.before, &change.after].map(|kv| kv.as_ref().map(|kv| (&kv.value, kv.lease)));
        let differs = before != after;
        let mut page = DiffResponse::default();
        page.header = now.header;
        page.changes.extend(differs.then_some(change));
        Ok(page)
    }

    async fn archived_page(&self, request: &DiffRequest) -> Result<DiffResponse, ClientError> {
        let mut progress = None;
        loop {
            let response = with_retries(|| self.store.provider().archive_diff(request.clone())).await?;
            if let Some(replay) = response.replay {
                let start = || self.reporter.progress("reading the backup", Unit::Bytes);
                progress.get_or_insert_with(start).update(replay.done_bytes, replay.total_bytes);
            } else {
                progress.into_iter().for_each(|progress| progress.clear());
                return Ok(response);
            }
        }
    }

    fn explain(&self, error: ClientError) -> Error {
        let Some(reason) = error.backup_refusal() else { return error.into() };
        Error::Point(match self.revision {
            0 => format!("the keyspace has no record of its revision at that time, and {reason}"),
            revision => format!("revision {revision} has been compacted, and {reason}"),
        })
    }
}
