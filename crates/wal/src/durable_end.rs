//! [`DurableEnd`]: how far the log has come, as one number.

use crate::writer::offset_u32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Follows the end of the records that are synced, across all groups. It does not keep the log open.
///
/// The position grows with every write, before that write is acknowledged. It never decreases across a crash, a restart
/// or a [conversion](crate::StagedLog), so a lower position means that acknowledged writes were lost.
#[derive(Clone, Debug, Default)]
pub struct DurableEnd(Arc<AtomicU64>);

impl DurableEnd {
    /// The position. Only its order has a meaning.
    pub fn position(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    pub(crate) fn advance(&self, segment_sequence: u64, offset: u64) {
        self.0.store(segment_sequence << u32::BITS | u64::from(offset_u32(offset)), Ordering::Release);
    }
}
