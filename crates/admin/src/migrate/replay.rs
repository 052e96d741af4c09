//! Applies revisions to the target, each as exactly one revision with the same number.
//!
//! Transactions are pipelined to one member. One that arrives early is rejected by its guards and sent again. Any
//! revision on the target that this process cannot account for stops the migration.
//!
//! The source's request may have used the whole request limit, so a revision that the target finds too large is sent
//! again in a smaller [`Form`].

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use futures::future::join_all;
use quorate_client::{Error as ClientError, EventKind};
use quorate_endpoint::Backoff;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{LeaseRevokeRequest, RequestOp};

use super::cluster::Cluster;
use super::error::{Error, Result};
use super::state::{LARGE_REVISION_BYTES, Migration, Revision};
use super::txn;
use crate::requests::is_too_large;
use crate::retries::{Retries, is_transient};

/// Limits on the transactions in flight. Longer bursts arrive out of order, so the rest would only be sent again.
const WINDOW_MAX: usize = 128;
const WINDOW_BYTES_MAX: usize = 4 << 20;

/// A revision that deletes more keys than this is sent alone, as range deletes or as a lease revocation.
const PIPELINED_DELETES_MAX: usize = 64;

/// The response to one request.
struct Outcome {
    /// Whether the guards held.
    succeeded: bool,
    /// The target's revision afterwards.
    revision: i64,
}

/// How a revision is sent, from the cheapest form to the smallest. Only the first can be pipelined.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Form {
    /// One operation per event, with guards.
    Plain,
    /// The smallest operations, with guards.
    Reduced,
    /// The smallest operations alone. If a request with an unknown outcome and its repetition are both applied, the
    /// extra revision stops the migration.
    Unguarded,
}

pub struct Replayer<'a> {
    migration: &'a Migration,
    /// The member that receives the writes. A single connection mostly keeps them in order.
    member: Option<Cluster>,
    /// Revisions that the target is not known to have applied.
    pending: VecDeque<Revision>,
    /// The newest revision that was sent without a response, and so may be applied at any time.
    unconfirmed: i64,
    /// A key that the last applied revision wrote.
    previous_put: Option<Bytes>,
    /// How many transactions to send next. It shrinks if they arrive out of order.
    window: usize,
    /// The first form of the first pending revision that the target has not rejected as too large.
    form: Form,
    /// The leases of pending revisions whose copy has the TTL of an earlier lease with that ID. `None` until checked.
    reused_leases: Option<BTreeSet<i64>>,
    retries: Retries,
}

impl<'a> Replayer<'a> {
    pub fn new(migration: &'a Migration) -> Self {
        Replayer {
            migration,
            member: None,
            pending: VecDeque::new(),
            unconfirmed: 0,
            previous_put: None,
            window: WINDOW_MAX,
            form: Form::Plain,
            reused_leases: None,
            retries: Retries::new(&migration.target.reporter),
        }
    }

    /// Applies consecutive revisions, waiting out failures of either cluster. With none, checks the target's revision.
    pub async fn apply(&mut self, revisions: Vec<Revision>) -> Result<()> {
        let _writing = self.migration.writing.lock().await;
        self.pending.extend(revisions);
        self.reused_leases = None;
        let mut backoff = Backoff::REQUEST;
        loop {
            let result = self.send_window().await;
            if self.retries.tolerate(result)?.is_none() {
                self.member = None;
                backoff.wait().await;
            }
            if self.pending.is_empty() {
                return Ok(());
            }
        }
    }

    async fn send_window(&mut self) -> Result<()> {
        let member = match self.member.clone() {
            Some(member) => member,
            None => self.member.insert(self.migration.target.member().await?).clone(),
        };
        let expected = self.migration.applied.get();
        let found = member.revision().await?;
        if !(expected..=expected.max(self.unconfirmed)).contains(&found) {
            return Err(Error::ForeignWrite { expected, found });
        }
        self.advance_to(found);
        self.revoke_reused_leases().await?;
        let Some(first) = self.pending.front() else { return Ok(()) };
        let form = self.form.max(if first.bytes() > LARGE_REVISION_BYTES { Form::Reduced } else { Form::Plain });

        let window = if form == Form::Plain { self.next_window() } else { vec![first] };
        let leases: BTreeSet<i64> = window.iter().flat_map(|revision| revision.leases()).collect();
        self.migration.leases.ensure(&leases).await?;
        let results = if form != Form::Plain || is_bulk_delete(first) {
            vec![self.send_alone(&member, first, form).await?]
        } else {
            let previous = [self.previous_put.as_ref()].into_iter().chain(window.iter().map(|it| last_put(it)));
            let requests = window.iter().zip(previous).map(|(revision, previous_put)| {
                self.send(&member, revision, previous_put, revision.events.iter().map(txn::operation).collect())
            });
            join_all(requests).await
        };
        self.form = form;
        let result = self.handle_results(results, &leases);
        let progress = (self.migration.applied.get() - found) as usize;
        self.window = (progress * 2).clamp((self.window / 2).max(1), WINDOW_MAX);
        result
    }

    /// Revokes the outdated copies of the leases that the next revision uses, so that they are granted again.
    ///
    /// A TTL cannot be changed, and revoking a lease with keys would add a revision. The only chance is therefore
    /// between the deletion of the old lease's keys and the first put with the new one.
    async fn revoke_reused_leases(&mut self) -> Result<()> {
        let leases = &self.migration.leases;
        if self.reused_leases.is_none() {
            let ids = self.pending.iter().flat_map(Revision::leases).collect();
            self.reused_leases = Some(leases.find_reused(ids).await?);
        }
        let (Some(reused), Some(first)) = (&mut self.reused_leases, self.pending.front()) else { return Ok(()) };
        for id in first.leases().collect::<BTreeSet<_>>() {
            if reused.contains(&id) && leases.revoke_if_unused(id).await? {
                reused.remove(&id);
            }
        }
        Ok(())
    }

    fn next_window(&self) -> Vec<&Revision> {
        let is_reused = |id| self.reused_leases.as_ref().is_some_and(|reused| reused.contains(&id));
        let must_be_first = |revision: &Revision| {
            is_bulk_delete(revision) || revision.bytes() > LARGE_REVISION_BYTES || revision.leases().any(is_reused)
        };
        let mut window = Vec::new();
        let mut bytes = 0;
        for revision in self.pending.iter().take(self.window) {
            if !window.is_empty() && (bytes > WINDOW_BYTES_MAX || must_be_first(revision)) {
                break;
            }
            bytes += revision.bytes();
            window.push(revision);
        }
        window
    }

    async fn send(
        &self,
        member: &Cluster,
        revision: &Revision,
        previous_put: Option<&Bytes>,
        operations: Vec<RequestOp>,
    ) -> Result<Outcome, ClientError> {
        let request = txn::guarded(revision, previous_put, operations, self.migration.txn_ops_max);
        let response = member.client.kv().txn(request).await?;
        Ok(Outcome { succeeded: response.succeeded, revision: response.header.unwrap_or_default().revision })
    }

    /// The outer error means that nothing was sent.
    async fn send_alone(
        &self,
        member: &Cluster,
        revision: &Revision,
        form: Form,
    ) -> Result<Result<Outcome, ClientError>> {
        // Revoking a lease has no guards, so it is used only where a transaction may not do.
        if (is_bulk_delete(revision) || form == Form::Unguarded)
            && let Some(id) = txn::revoked_lease(member, revision).await?
        {
            // If the source deleted these keys but kept the lease, it is granted again.
            let response = member.client.lease().lease_revoke(LeaseRevokeRequest { id }).await;
            self.migration.leases.forget(id);
            return Ok(response.map(|it| Outcome { succeeded: true, revision: it.header.unwrap_or_default().revision }));
        }
        let operations = match form {
            Form::Plain => txn::merged_operations(member, revision).await?,
            Form::Reduced | Form::Unguarded => txn::smallest_operations(member, revision).await?,
        };
        Ok(match form {
            Form::Plain | Form::Reduced => self.send(member, revision, self.previous_put.as_ref(), operations).await,
            Form::Unguarded => self.send_unguarded(member, operations).await,
        })
    }

    async fn send_unguarded(&self, member: &Cluster, operations: Vec<RequestOp>) -> Result<Outcome, ClientError> {
        let kv = member.client.kv();
        // Even a transaction without guards adds a few bytes to a single operation.
        let header = match &operations[..] {
            [RequestOp { request: Some(Request::RequestPut(put)) }] => kv.put(put.clone()).await?.header,
            [RequestOp { request: Some(Request::RequestDeleteRange(delete)) }] => {
                kv.delete_range(delete.clone()).await?.header
            }
            _ => kv.txn(txn::unguarded(operations, self.migration.txn_ops_max)).await?.header,
        };
        Ok(Outcome { succeeded: true, revision: header.unwrap_or_default().revision })
    }

    /// Handles the results for the first pending revisions. `leases` are the leases that those use.
    fn handle_results(&mut self, results: Vec<Result<Outcome, ClientError>>, leases: &BTreeSet<i64>) -> Result<()> {
        let mut failure = Ok(());
        for (number, result) in (self.migration.applied.get() + 1..).zip(results) {
            match result {
                Ok(Outcome { succeeded: true, revision }) if revision == number => self.advance_to(number),
                Ok(Outcome { succeeded: true, revision }) => {
                    return Err(Error::ForeignWrite { expected: number, found: revision });
                }
                Ok(Outcome { succeeded: false, revision }) if revision == number - 1 => {
                    return Err(Error::GuardFailed { revision: number });
                }
                // It arrived early or as a duplicate. The next window starts from the target's actual revision.
                Ok(Outcome { succeeded: false, .. }) => {}
                Err(error) if error.is_future_revision() || error.is_compacted() => {}
                // The revisions before it come first.
                Err(error) if is_too_large(&error) && number > self.migration.applied.get() + 1 => {}
                Err(source) if is_too_large(&source) => {
                    self.form = match self.form {
                        Form::Plain => Form::Reduced,
                        Form::Reduced => Form::Unguarded,
                        Form::Unguarded => return Err(Error::Replay { revision: number, source }),
                    };
                }
                Err(error) if error.is_lease_lost() => leases.iter().for_each(|id| self.migration.leases.forget(*id)),
                Err(error) if is_transient(&error) => {
                    if error.is_unknown_outcome() {
                        self.unconfirmed = self.unconfirmed.max(number);
                    }
                    failure = self.migration.target.tag(Err(error));
                }
                Err(source) => return Err(Error::Replay { revision: number, source }),
            }
        }
        failure
    }

    fn advance_to(&mut self, number: i64) {
        let count = self.pending.partition_point(|revision| revision.number <= number);
        for revision in self.pending.drain(..count) {
            self.previous_put = last_put(&revision).cloned();
            self.form = Form::Plain;
            self.migration.record_applied(&revision);
        }
    }
}

fn is_bulk_delete(revision: &Revision) -> bool {
    revision.events.iter().filter(|event| event.kind == EventKind::Delete).count() > PIPELINED_DELETES_MAX
}

fn last_put(revision: &Revision) -> Option<&Bytes> {
    revision.events.last().filter(|event| event.kind == EventKind::Put).map(|event| &event.kv.key)
}
