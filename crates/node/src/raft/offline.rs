//! Works on the log of a group whose Raft is not running.

use super::codec::{last_of, vote_from_bytes, vote_of};
use super::durable_marks::DurableMarks;
use super::log_reads::{self, READ_BYTES_MAX};
use super::state_machine::{AppliedBatch, ApplyHooks, ApplyTimes, StateMachine};
use super::types::LogId;
use crate::common::error::FatalError;
use crate::data_dir::storage::wal_completion;
use quorate_core::{MemberId, Revision, SystemChange, Term};
use quorate_storage::Store;
use quorate_wal::{GroupLog, WalError};
use std::io;
use std::sync::Arc;
use tokio::time::Instant;

/// Durably moves the vote to `term`, unless it is there already, so that the leaders of earlier terms are rejected.
pub(crate) async fn raise_term(log: &GroupLog, term: Term) -> Result<(), FatalError> {
    let vote = log.state().vote.as_ref().map(vote_from_bytes).transpose()?;
    if vote.is_some_and(|vote| vote.leader_id().term >= term.get()) {
        return Ok(());
    }
    let (completion, durable) = wal_completion();
    // No member has the ID 0, so this grants no candidate a vote.
    log.save_vote(vote_of(term, MemberId::new(0)), completion).map_err(io::Error::other)?;
    Ok(durable.await.unwrap_or(Err(WalError::Closed)).map_err(io::Error::other)?)
}

/// Discards all entries, so that the log continues after `last`.
pub(crate) async fn reset_log_after(log: &GroupLog, last: LogId) -> Result<(), WalError> {
    let state = log.state();
    let purged = state.purged.map_or(0, |(_, purged)| purged);
    log.truncate_after(last.index.checked_sub(1).map(|before| before.max(purged)))?;
    log.purge(last.term.get(), last.index)?;
    // Writes complete in order, so once the vote is durable, so are the truncation and the purge.
    let Some(vote) = state.vote else { return Ok(()) };
    let (completion, durable) = wal_completion();
    log.save_vote(vote, completion)?;
    durable.await.unwrap_or(Err(WalError::Closed))
}

/// Applies every entry of `log` that `store` lacks, committed or not, and flushes the result. Blocks on disk I/O.
pub(crate) fn apply_whole_log(log: &GroupLog, store: &Arc<Store>) -> Result<(), FatalError> {
    while apply_next_entries(log, store)? {
        if store.write_buffer_is_full() {
            store.flush().map_err(io::Error::other)?;
        }
    }
    store.flush().map_err(io::Error::other)?;
    Ok(())
}

/// Like [`apply_whole_log`], for an engine that must not be written. The changes stay in the write buffer, whatever
/// its limit.
pub(crate) fn apply_whole_log_in_memory(log: &GroupLog, store: &Arc<Store>) -> Result<(), FatalError> {
    while apply_next_entries(log, store)? {}
    Ok(())
}

/// Returns `false` if `store` already has every entry.
fn apply_next_entries(log: &GroupLog, store: &Arc<Store>) -> Result<bool, FatalError> {
    let machine = StateMachine::new(store.clone(), Arc::new(NoHooks), DurableMarks::default());
    let next = last_of(store.applied()).map_or(0, |last| last.index + 1);
    let entries = log_reads::read(log, next..u64::MAX, READ_BYTES_MAX)?;
    for entry in &entries {
        machine.apply_entry(entry, Instant::now())?;
    }
    Ok(!entries.is_empty())
}

/// There are no clients or watchers to notify yet.
struct NoHooks;

impl ApplyHooks for NoHooks {
    fn wants_replies(&self, _: MemberId) -> bool {
        false
    }

    fn on_applied(
        &self,
        _: Revision,
        _: &[quorate_storage::SharedRecords],
        _: &[SystemChange],
        _: Vec<AppliedBatch>,
        _: LogId,
        _: ApplyTimes,
    ) {
    }

    fn on_membership(&self, _: LogId) {}

    fn on_snapshot(&self, _: LogId) {}

    fn hold_log(&self, _: u64) -> Box<dyn Send> {
        Box::new(())
    }

    async fn wait_for_write_buffer(&self) {}

    fn fatal(&self, _: &str) {}
}
