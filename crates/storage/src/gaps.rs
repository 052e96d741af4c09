//! The revisions that a store has skipped without compacting the history before them.
//!
//! Any other revision above the compacted one has records, so a scan can tell a gap from a lost row.

use crate::system_tables::SystemKey;
use quorate_core::Revision;
use std::collections::BTreeMap;

/// Jumps of the revision. After a jump from 7 to 100, the next write gets 101. Revisions 8 to 100 have no records, and
/// only 100 can be read, because clients may have seen the others with contents that are lost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gaps {
    /// The revision after each jump, by the one before it.
    jumps: BTreeMap<Revision, Revision>,
}

impl Gaps {
    /// The revisions before and after each jump, oldest first.
    pub fn jumps(&self) -> impl DoubleEndedIterator<Item = (Revision, Revision)> {
        self.jumps.iter().map(|(from, to)| (*from, *to))
    }

    /// The end of the jump that has passed over `revision`, if one has.
    pub fn jump_over(&self, revision: Revision) -> Option<Revision> {
        self.jumps().find(|(from, to)| *from < revision && revision < *to).map(|(_, to)| to)
    }

    /// The first revision from `revision` on that a write has got, or will get.
    pub fn next_written(&self, revision: Revision) -> Revision {
        self.jumps().fold(revision, |next, (from, to)| if from < next && next <= to { to.next() } else { next })
    }

    /// The last revision up to `revision` that is not in a gap.
    pub fn last_written(&self, revision: Revision) -> Revision {
        self.jumps().rfold(revision, |last, (from, to)| if from < last && last <= to { from } else { last })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.jumps.is_empty()
    }

    pub(crate) fn insert(&mut self, from: Revision, to: Revision) {
        self.jumps.insert(from, to);
    }

    /// Keeps only the gaps in the readable history. A snapshot without any has the format that version 0.4.0 reads.
    pub(crate) fn forget_compacted(&mut self, compacted: Revision) {
        self.jumps.retain(|_, to| *to > compacted);
    }

    pub(crate) fn row(from: Revision, to: Revision) -> (SystemKey, Vec<u8>) {
        (SystemKey::Gap(from), to.get().to_le_bytes().to_vec())
    }

    /// Returns `None` if the row is malformed.
    pub(crate) fn load(&mut self, from: Revision, content: &[u8]) -> Option<()> {
        let to = i64::from_le_bytes(content.try_into().ok()?);
        (from.get() < to && to < i64::MAX).then(|| self.insert(from, Revision::new(to)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jumps_without_a_write_between_them_form_one_gap() {
        let mut gaps = Gaps::default();
        gaps.insert(Revision::new(7), Revision::new(100));
        gaps.insert(Revision::new(100), Revision::new(200));
        for (revision, last, next, is_skipped) in [
            (7, 7, 7, false),
            (8, 7, 201, true),
            (100, 7, 201, false),
            (199, 7, 201, true),
            (200, 7, 201, false),
            (201, 201, 201, false),
        ] {
            let at = Revision::new(revision);
            let found = (gaps.last_written(at).get(), gaps.next_written(at).get(), gaps.jump_over(at).is_some());
            assert_eq!(found, (last, next, is_skipped), "{revision}");
        }
    }
}
