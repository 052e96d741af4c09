//! Runs transactions, and bounds the memory that their replies need.
//!
//! A write whose reply would be too large is rejected before it is proposed. The data can still grow before the write
//! is applied. It then takes effect, and only its reply is dropped. A delete of too many keys is also rejected.

use super::LocalKeyspace;
use crate::api::{WithHeader, unexpected_reply};
use crate::common::bounded_view::BoundedView;
use crate::common::error::Error;
use crate::keyspace::serving::attempt;
use crate::keyspace::{Written, keys_of_copied_values, long_read, txn_cost, validate};
use crate::raft::{AppliedReply, DeferredReply};
use quorate_core::request_id::{Tag, enabling_command};
use quorate_core::{Command, KeyRange, Op, Record, Reply, Txn, TxnReply, View};
use quorate_endpoint::Backoff;
use std::ops::ControlFlow;
use std::sync::Arc;
use tokio::time::Instant;

impl LocalKeyspace {
    pub async fn execute(&self, txn: Txn) -> Result<WithHeader<TxnReply>, Error> {
        let WithHeader { header, body } = self.execute_or_drop_reply(txn).await?;
        Ok(WithHeader { header, body: body.ok_or(Error::Timeout)? })
    }

    /// As [`Self::execute`], but returns no body for a write that was applied and whose reply does not fit.
    pub async fn execute_or_drop_reply(&self, txn: Txn) -> Result<WithHeader<Option<TxnReply>>, Error> {
        let txn = validate::txn(txn, &self.running.config)?;
        self.check_serves_data()?;
        self.check_not_lost().await?;
        if txn.is_read_only() {
            let WithHeader { header, body } = self.read_txn(txn).await?;
            return Ok(WithHeader { header, body: Some(body) });
        }
        if let Some(Tag::Write { ticket, .. }) = Tag::of(&txn) {
            Box::pin(self.prepare_tagged_write(&txn, ticket)).await?;
        }
        let config = &self.running.config;
        if txn.reply_keys_max().saturating_mul(config.request_bytes_max) > config.answer_bytes_max {
            Box::pin(self.check_reply_fits(&txn)).await?;
        }
        self.check_tombstones_fit(&txn).await?;
        let copied_bytes = self.copied_bytes(&txn).await?;
        let cost = txn_cost(&txn) + copied_bytes;
        self.group().admit_space(cost).await?;
        let _space = self.group().space.quota_bytes().map(|_| self.group().space.reserve(cost));
        self.check_running()?;
        let Written { reply, revision, .. } =
            self.group().write_copying(&self.caller, Command::Txn(txn), copied_bytes).await?;
        let body = match reply {
            AppliedReply::Ready(Reply::Txn(body)) => Some(body),
            AppliedReply::Ready(other) => return Err(unexpected_reply(&other)),
            AppliedReply::Deferred(deferred) => Box::pin(self.build_reply(*deferred)).await?,
        };
        Ok(WithHeader { header: self.header_at(revision), body })
    }

    /// Enables request IDs at their first use, with a log entry, so that earlier entries replay as they did. Then
    /// gives way to the calls that have lost on the same keys.
    async fn prepare_tagged_write(&self, txn: &Txn, ticket: Option<i64>) -> Result<(), Error> {
        let state = &self.group().state;
        if !state.store.has_receipts()
            && quorate_core::auth::authorize(&state.store.view(), &self.caller, &Command::Txn(txn.clone())).is_ok()
        {
            self.group().write(enabling_command()).await?;
        }
        state.contention.wait_for_turn(txn, ticket).await;
        Ok(())
    }

    /// Executes a write on this member's data and discards its effects. Fails if the reply exceeds the memory limit.
    async fn check_reply_fits(&self, txn: &Txn) -> Result<(), Error> {
        let rehearse = || {
            let caller = self.caller.clone();
            let command = Command::Txn(txn.clone());
            // Whether the transaction is rejected is for apply to decide.
            self.read(move |view| quorate_core::apply(view, &caller, &command).map(drop))
        };
        match rehearse().await {
            // This member may not have applied the deletion that made the reply fit.
            Err(Error::AnswerTooLarge { .. }) => {
                self.group().linearize().await?;
                rehearse().await.map(drop)
            }
            outcome => outcome.map(drop),
        }
    }

    /// Fails if the transaction may delete more keys than a replica can hold tombstones for. They form one revision, so
    /// they are all in memory at once, and again whenever the entry is replayed.
    async fn check_tombstones_fit(&self, txn: &Txn) -> Result<(), Error> {
        let ranges = deleted_ranges(txn);
        if ranges.is_empty() {
            return Ok(());
        }
        let bytes_max = self.replica.resources.budget.room_beside_state() as u64;
        let store = self.group().state.store.metrics();
        if store.keys * size_of::<Record>() as u64 + store.index_bytes <= bytes_max {
            return Ok(());
        }
        let caller = self.caller.clone();
        let command = Command::Txn(txn.clone());
        let read = self.read(move |view| {
            let mut bytes = 0;
            if quorate_core::auth::authorize(view, &caller, &command).is_ok() {
                for range in &ranges {
                    view.keys(range, view.revision(), &mut |key, _| {
                        bytes += size_of::<Record>() + key.len();
                        if bytes as u64 > bytes_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
                    });
                }
            }
            Ok(bytes)
        });
        match Box::pin(read).await?.body {
            bytes if bytes as u64 > bytes_max => Err(Error::AnswerTooLarge { bytes, bytes_max: bytes_max as usize }),
            _ => Ok(()),
        }
    }

    /// Builds the reply to a transaction that has been applied. Returns `None` if it exceeds the memory limit, or if
    /// other reads hold that memory for as long as a write may take.
    async fn build_reply(&self, deferred: DeferredReply) -> Result<Option<TxnReply>, Error> {
        let DeferredReply { view, txn, before } = deferred;
        let txn = Arc::new(txn);
        let read = move |view: &BoundedView<'_>| -> Result<TxnReply, Error> {
            Ok(quorate_core::reply_to_applied(view, &txn, before)??)
        };
        let (reply, read) = long_read::try_short(&view, &self.group().state.share, read).await?;
        if let Some(reply) = reply {
            return reply.map(Some);
        }
        let deadline = attempt::deadline(self.group().options.write_timeout);
        let mut backoff = Backoff::URGENT;
        loop {
            let permit = self.replica.resources.begin_long_read().await?;
            match self.read_on_thread(view.clone(), permit, read.clone()).await {
                Err(Error::TooManyAnswerBytes) if Instant::now() < deadline => backoff.wait().await,
                Err(Error::TooManyAnswerBytes | Error::AnswerTooLarge { .. }) => {
                    tracing::warn!(
                        parent: &self.group().state.span,
                        bytes_max = self.running.config.answer_bytes_max,
                        "a write was applied, but its response was dropped because it does not fit in memory"
                    );
                    return Ok(None);
                }
                reply => return reply.map(Some),
            }
        }
    }

    /// The size of the values that the transaction would store again because of `ignore_value`.
    async fn copied_bytes(&self, txn: &Txn) -> Result<usize, Error> {
        let mut keys = keys_of_copied_values(txn);
        if keys.is_empty() {
            return Ok(0);
        }
        // A key can be in several branches, of which only one runs.
        keys.sort();
        keys.dedup();
        let caller = self.caller.clone();
        let command = Command::Txn(txn.clone());
        let read = self.read(move |view| {
            // Apply will reject the transaction, so it must not raise the alarm.
            if quorate_core::auth::authorize(view, &caller, &command).is_err() {
                return Ok(0);
            }
            let mut bytes = 0;
            for meta in keys.iter().filter_map(|key| view.key(key, view.revision())) {
                let record = view.record(meta.modified)?;
                bytes += record.payload_bytes() - record.key.len();
            }
            Ok(bytes)
        });
        Ok(Box::pin(read).await?.body)
    }

    async fn read_txn(&self, txn: Txn) -> Result<WithHeader<TxnReply>, Error> {
        if !txn.is_serializable() {
            self.group().linearize_read(&self.caller).await?;
        }
        let caller = self.caller.clone();
        let command = Command::Txn(txn);
        self.read(move |view| match quorate_core::apply(view, &caller, &command)?.reply? {
            Reply::Txn(body) => Ok(body),
            other => Err(unexpected_reply(&other)),
        })
        .await
    }
}

/// The ranges of more than one key that the transaction deletes, in all branches.
fn deleted_ranges(txn: &Txn) -> Vec<KeyRange> {
    let mut ranges = Vec::new();
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::DeleteRange(delete) if !matches!(delete.range, KeyRange::Single(_)) => {
                ranges.push(delete.range.clone())
            }
            Op::Txn(nested) => ranges.extend(deleted_ranges(nested)),
            Op::DeleteRange(_) | Op::Put(_) | Op::Range(_) => {}
        }
    }
    ranges
}
