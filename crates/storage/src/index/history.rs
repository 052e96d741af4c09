//! The versions of one key, and the rules for which of them a read sees and a compaction keeps.

use super::dirty::RowState;
use quorate_core::{Change, KeyMeta, LeaseId, Record, Rev, Revision};
use smallvec::SmallVec;

/// A history of up to this many versions is *short*: it is packed into its page and needs no allocation.
pub(super) const SHORT_VERSIONS_MAX: usize = 4;

/// Whether a version is a put or a tombstone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Put,
    Delete,
}

/// One change to a key, without the key and value. Long histories are arrays of these, so it has no padding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C, packed)]
pub(crate) struct Version {
    pub main: i64,
    pub create: i64,
    pub version: i64,
    pub lease: i64,
    pub sub: u32,
    pub kind: Kind,
}

impl Version {
    pub fn of(record: &Record) -> Self {
        let main = record.rev.main.get();
        let sub = record.rev.sub;
        match &record.change {
            Change::Put { create_revision, version, lease, .. } => Self {
                main,
                create: create_revision.get(),
                version: *version,
                lease: lease.get(),
                sub,
                kind: Kind::Put,
            },
            Change::Delete => Self { main, create: 0, version: 0, lease: 0, sub, kind: Kind::Delete },
        }
    }

    pub fn rev(&self) -> Rev {
        Rev::new(Revision::new(self.main), self.sub)
    }

    pub fn meta(&self) -> Option<KeyMeta> {
        match self.kind {
            Kind::Put => Some(KeyMeta {
                create_revision: Revision::new(self.create),
                modified: self.rev(),
                version: self.version,
                lease: LeaseId::new(self.lease),
            }),
            Kind::Delete => None,
        }
    }
}

pub(super) type Versions = SmallVec<Version, SHORT_VERSIONS_MAX>;

/// The retained versions of one key and the state of its checkpoint row, unpacked for loading or changing them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct History {
    /// Oldest first. Empty if the key was never written or compaction removed it.
    pub(super) versions: Versions,
    pub(super) row: RowState,
}

impl History {
    /// The history of a key that is not in the index.
    pub fn vacant() -> Self {
        Self { versions: Versions::new(), row: RowState::Missing }
    }

    /// Whether there is nothing to remember about the key.
    pub(super) fn is_vacant(&self) -> bool {
        self.versions.is_empty() && !self.row.exists()
    }

    pub fn versions(&self) -> &[Version] {
        &self.versions
    }

    /// Adds a version that is newer than all others.
    pub fn push(&mut self, version: Version) {
        self.versions.push(version);
    }

    /// Whether the key changed after `revision`.
    pub fn is_newer_than(&self, revision: Revision) -> bool {
        self.versions.last().is_some_and(|newest| newest.main > revision.get())
    }

    pub(super) fn is_live(&self) -> bool {
        self.versions.last().is_some_and(|newest| newest.kind == Kind::Put)
    }

    /// Removes the versions that a compaction to `compacted` removes. Returns whether there were any.
    pub fn prune(&mut self, compacted: Revision) -> bool {
        let superseded = superseded(&self.versions, compacted);
        if superseded > 0 {
            self.versions.drain(..superseded);
            // A long history is unlikely to grow back.
            self.versions.shrink_to_fit();
        }
        superseded > 0
    }
}

/// The versions that are not newer than `revision`.
pub(super) fn until(versions: &[Version], revision: Revision) -> &[Version] {
    // Nearly all reads are at the newest revision.
    if versions.last().is_some_and(|newest| newest.main <= revision.get()) {
        return versions;
    }
    &versions[..versions.partition_point(|version| version.main <= revision.get())]
}

/// The versions at or below `revision` that survive a compaction to `compacted`.
pub(super) fn retained(versions: &[Version], compacted: Revision, revision: Revision) -> &[Version] {
    until(versions, revision).get(superseded(versions, compacted)..).unwrap_or_default()
}

/// The number of oldest versions that a compaction to `compacted` removes. The newest version at or below `compacted`
/// stays, unless it is a tombstone strictly below it.
fn superseded(versions: &[Version], compacted: Revision) -> usize {
    match until(versions, compacted) {
        [] => 0,
        [older @ .., base] if base.kind == Kind::Delete && base.main < compacted.get() => older.len() + 1,
        [older @ .., _] => older.len(),
    }
}
