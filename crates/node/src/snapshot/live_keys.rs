//! Counts the keys that exist at a snapshot's newest revision.

use quorate_core::{Change, Record};
use std::collections::BTreeSet;

/// Keys are copied, because a record's key shares its buffer with a whole page.
#[derive(Default)]
pub(crate) struct LiveKeys(BTreeSet<Box<[u8]>>);

impl LiveKeys {
    /// Applies the next record in revision order.
    pub fn apply(&mut self, record: &Record) {
        match record.change {
            Change::Put { .. } => self.0.insert(record.key.as_ref().into()),
            Change::Delete => self.0.remove(record.key.as_ref()),
        };
    }

    pub fn count(&self) -> u64 {
        self.0.len() as u64
    }
}
