//! Applies a log without running Raft, for a member that forces a new cluster. Every entry counts as committed.

use super::codec::last_of;
use super::durable_marks::DurableMarks;
use super::log_store::{LogStore, READ_BYTES_MAX};
use super::state_machine::{AppliedBatch, ApplyHooks, ApplyTimes, StateMachine};
use super::types::LogId;
use crate::common::error::FatalError;
use quorate_core::{MemberId, Revision, SystemChange};
use quorate_storage::Store;
use quorate_wal::GroupLog;
use std::io;
use std::sync::Arc;
use tokio::time::Instant;

/// Applies every entry of `log` that `store` lacks, and flushes the result. Blocks on disk I/O.
pub(crate) fn apply_whole_log(log: &GroupLog, store: &Arc<Store>) -> Result<(), FatalError> {
    let log = LogStore::new(log.clone(), DurableMarks::default());
    let machine = StateMachine::new(store.clone(), Arc::new(NoHooks), DurableMarks::default());
    loop {
        let next = last_of(store.applied()).map_or(0, |last| last.index + 1);
        let entries = log.read(next, u64::MAX, READ_BYTES_MAX)?;
        for entry in &entries {
            machine.apply_entry(entry, Instant::now())?;
        }
        if entries.is_empty() || store.write_buffer_is_full() {
            store.flush().map_err(io::Error::other)?;
        }
        if entries.is_empty() {
            return Ok(());
        }
    }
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
