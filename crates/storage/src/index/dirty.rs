//! Queues the keys whose index checkpoint row is out of date.
//!
//! Keys are ordered by their oldest change that the checkpoint lacks, so every round advances the checkpoint even under
//! constant writes. A key may be queued more than once. Its [`RowState`] in the index decides whether there is anything
//! left to write.

use super::queue::KeyQueue;
use quorate_core::Revision;
use std::ops::ControlFlow;

/// The state of a key's row in the index checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowState {
    /// The row is up to date.
    Clean,
    /// The row has every version, but also some that compaction has removed. It is deleted if none remain.
    Unpruned,
    /// The row lacks the newest versions.
    Behind,
    /// There is no row.
    Missing,
}

impl RowState {
    pub fn exists(self) -> bool {
        match self {
            Self::Clean | Self::Unpruned | Self::Behind => true,
            Self::Missing => false,
        }
    }

    /// Records that the key has a new version. Returns whether the row had all versions until now.
    pub fn fall_behind(&mut self) -> bool {
        let was_complete = matches!(self, Self::Clean | Self::Unpruned);
        if was_complete {
            *self = Self::Behind;
        }
        was_complete
    }
}

/// The tag of a changed key, `since`, is a lower bound on the revision of its oldest change that the checkpoint lacks.
#[derive(Default)]
pub(super) struct DirtyKeys {
    /// Keys that changed while the checkpoint had all their earlier versions, ordered by `since`.
    changed: KeyQueue,
    /// Keys that were checkpointed while their newest versions were still in the write buffer, ordered by `since`.
    requeued: KeyQueue,
    /// Keys whose row only needs pruning. They do not hold the checkpoint back, so they are written last.
    unpruned: KeyQueue,
    /// The number of keys that were taken but are not written yet.
    pub taken: usize,
}

impl DirtyKeys {
    /// The approximate number of dirty keys, counting duplicates.
    pub fn len(&self) -> usize {
        self.changed.len() + self.requeued.len() + self.unpruned.len() + self.taken
    }

    /// The memory of the keys that are not taken.
    pub fn bytes(&self) -> usize {
        self.changed.bytes() + self.requeued.bytes() + self.unpruned.bytes()
    }

    /// Visits up to `keys_max` of the keys with changes that the checkpoint lacks.
    pub fn peek_changed(&self, mut keys_max: usize, mut visit: impl FnMut(&[u8])) {
        for queue in [&self.changed, &self.requeued] {
            queue.peek(|key| {
                let Some(left) = keys_max.checked_sub(1) else { return ControlFlow::Break(()) };
                keys_max = left;
                visit(key);
                ControlFlow::Continue(())
            });
        }
    }

    /// Queues a clean, unpruned or new key that changed at `since`. `since` must not decrease between calls.
    pub fn push_changed(&mut self, since: Revision, key: &[u8]) {
        self.changed.push(since.get().cast_unsigned(), key);
    }

    /// Queues a key that was checkpointed up to `since - 1` and has newer changes. `since` must not decrease between
    /// calls.
    pub fn push_requeued(&mut self, since: Revision, key: &[u8]) {
        self.requeued.push(since.get().cast_unsigned(), key);
    }

    /// Queues a key whose row contains compacted versions.
    pub fn push_unpruned(&mut self, key: &[u8]) {
        self.unpruned.push(0, key);
    }

    /// Moves one key to `keys`: the oldest that changed at or before `upto`, or else an unpruned one if `with_unpruned`
    /// is set. Returns its length, or `None` if there is no such key.
    pub fn take(&mut self, upto: Revision, with_unpruned: bool, keys: &mut KeyQueue) -> Option<usize> {
        let queue = match self.oldest().filter(|since| *since <= upto) {
            Some(since) if first_since(&self.changed) == Some(since) => &mut self.changed,
            Some(_) => &mut self.requeued,
            None if with_unpruned => &mut self.unpruned,
            None => return None,
        };
        queue.pop(|_, key| {
            keys.push(0, key);
            key.len()
        })
    }

    /// The revision, at most `upto`, that the checkpoint reaches once all taken keys are written.
    pub fn through(&self, upto: Revision) -> Revision {
        self.oldest().map_or(upto, |since| upto.min(Revision::new(since.get() - 1)))
    }

    /// Whether [`DirtyKeys::take`] would return any keys.
    pub fn has_work(&self, upto: Revision) -> bool {
        !self.unpruned.is_empty() || self.oldest().is_some_and(|since| since <= upto)
    }

    /// The oldest `since` of any changed key.
    fn oldest(&self) -> Option<Revision> {
        first_since(&self.changed).into_iter().chain(first_since(&self.requeued)).min()
    }
}

fn first_since(queue: &KeyQueue) -> Option<Revision> {
    queue.first_tag().map(|tag| Revision::new(tag.cast_signed()))
}
