//! Applies the committed entries that the store lacks after a restart.
//!
//! openraft would do that too, but reads 64 entries at a time whatever their size. A member whose memory is full of data
//! could then never start again.

use super::log_reads::{self, READ_BYTES_MAX};
use super::log_store::LogStore;
use super::types::Types;
use futures::stream;
use openraft::LogIdOptionExt;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use std::io;

/// Leaves a log that does not continue the store to openraft, which rejects or repairs it.
pub(super) async fn replay(log: &mut LogStore, state_machine: &mut impl RaftStateMachine<Types>) -> io::Result<()> {
    let (applied, _) = state_machine.applied_state().await?;
    let state = log.get_log_state().await?;
    let mut next = applied.next_index();
    let end = log.read_committed().await?.next_index();
    if next < state.last_purged_log_id.next_index() || end > state.last_log_id.next_index() {
        return Ok(());
    }
    while next < end {
        let entries = log_reads::read(&log.log, next..end, READ_BYTES_MAX)?;
        if entries.first().is_none_or(|entry| entry.log_id.index != next) {
            break;
        }
        next += entries.len() as u64;
        state_machine.apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await?;
    }
    Ok(())
}
