//! Counts what a revert will do, or has done.

use bytes::Bytes;

use super::Action;

/// The most keys that an outcome lists of each kind.
const LISTED_KEYS_MAX: usize = 1000;

/// Numbers of keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Counts {
    /// They have been deleted since the point.
    pub created: u64,
    /// They have had another value or lease since the point.
    pub changed: u64,
    /// They did not exist at the point.
    pub deleted: u64,
    /// Skipped, because the lease that they had at the point has ended.
    pub lease_ended: u64,
    /// Skipped, because they had a lease at the point or have one now. Does not include `lease_ended`.
    pub leased: u64,
    /// Left out by [`Revert::exclude`](super::Revert::exclude), with the Kubernetes objects that depend on those.
    pub excluded: u64,
    /// Kubernetes objects that would do harm, with what they own and what needs them. The plan's warnings name them.
    pub withheld: u64,
    /// Skipped Kubernetes objects, such as Events and the pods of controllers.
    pub skipped: u64,
    /// Another client reverted them after the preview.
    pub already_reverted: u64,
    /// Another client wrote something else to them after the preview.
    pub left_alone: u64,
    /// Not written, because the value and its guard exceed a limit that the check before the first write did not meet,
    /// as on a member with a lower `--max-request-bytes` than the others.
    pub too_large: u64,
}

impl Counts {
    /// The created, changed and deleted keys.
    pub fn written(&self) -> u64 {
        self.created + self.changed + self.deleted
    }

    pub(super) fn add(&mut self, action: Action) {
        match action {
            Action::Create => self.created += 1,
            Action::Change => self.changed += 1,
            Action::Delete => self.deleted += 1,
        }
    }
}

/// What a revert has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome {
    /// Includes the keys that the preview skipped.
    pub counts: Counts,
    /// Up to 1,000 of the keys that [`Counts::left_alone`] counts.
    pub left_alone: Vec<Bytes>,
    /// Up to 1,000 of the keys that [`Counts::too_large`] counts.
    pub too_large: Vec<Bytes>,
    /// The acknowledged transactions that wrote a key. With more than one, clients could see a partial revert.
    pub transactions: u64,
    /// A revision before the first write. Reverting to it undoes this revert. `None` if nothing was written.
    pub undo_revision: Option<i64>,
}

impl Outcome {
    pub(super) fn may_have_written_after(&mut self, revision: i64) {
        self.undo_revision = Some(self.undo_revision.map_or(revision, |known| known.min(revision)));
    }

    pub(super) fn add_left_alone(&mut self, key: &[u8]) {
        self.counts.left_alone += 1;
        list(&mut self.left_alone, key);
    }

    pub(super) fn add_too_large(&mut self, key: &[u8]) {
        self.counts.too_large += 1;
        list(&mut self.too_large, key);
    }
}

pub(super) fn list(keys: &mut Vec<Bytes>, key: &[u8]) {
    if keys.len() < LISTED_KEYS_MAX {
        keys.push(Bytes::copy_from_slice(key));
    }
}
