//! A snapshot's header, and how it changes for a new cluster.

use crate::codec::{Decoder, Encoder};
use crate::gaps::Gaps;
use crate::receipts::Receipts;
use crate::rows::Format;
use crate::system_tables::{SystemKey, SystemTables};
use crate::times::RevisionTimes;
use crate::{Applied, Result, StorageError, rows};
use bytes::Bytes;
use quorate_core::{Alarm, AuthState, ClusterVersions, Lease, MemberAttributes, MemberId, Revision, SystemChange};
use std::sync::Arc;

/// Version of [`SnapshotMeta`]'s encoding.
const META_VERSION: u32 = 1;
/// The same encoding, with receipts among the rows.
const META_VERSION_RECEIPTS: u32 = 2;
/// The same encoding, with gaps among the rows.
const META_VERSION_GAPS: u32 = 3;

/// A snapshot's header: everything except the records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The log position that the snapshot reflects.
    pub applied: Applied,
    /// The newest revision.
    pub revision: Revision,
    /// The oldest readable revision.
    pub compacted: Revision,
    /// The membership, as passed to [`crate::Writer::set_membership`].
    pub membership: Bytes,
    /// The number of records in the snapshot.
    pub records: u64,
    /// Whether the snapshot may contain records that a compaction to `compacted` removes. Only imported snapshots set
    /// this, and it is not encoded.
    pub(super) compacting: bool,
    pub(crate) tables: SystemTables,
    /// Not part of the encoded header, which earlier versions must be able to read.
    pub(super) times: RevisionTimes,
}

impl SnapshotMeta {
    /// Encodes the header, prefixed with a checksum and a version.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::default();
        out.u32(match self.tables.format() {
            Format::First | Format::Plain | Format::Compressed => META_VERSION,
            Format::Receipts => META_VERSION_RECEIPTS,
            Format::Jumps => META_VERSION_GAPS,
        });
        out.u64(self.applied.term);
        out.u64(self.applied.index);
        out.i64(self.revision.get());
        out.i64(self.compacted.get());
        out.bytes(&self.membership);
        out.u64(self.records);
        let rows: Vec<_> = self.tables.rows().collect();
        out.u64(rows.len() as u64);
        for (name, content) in rows {
            out.bytes(&name.encode());
            out.bytes(&content);
        }
        rows::seal(b"snapshot", &out.0).into()
    }

    /// Decodes the output of [`SnapshotMeta::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let content = rows::open(b"snapshot", bytes)?;
        let bad = || rows::corrupt(b"snapshot", "the header cannot be decoded");
        let found = Decoder::new(content).u32().ok_or_else(bad)?;
        if !(META_VERSION..=META_VERSION_GAPS).contains(&found) {
            return Err(StorageError::NewerFormat { place: "snapshot".to_owned(), found, known: META_VERSION_GAPS });
        }
        Self::parse(content).ok_or_else(bad)
    }

    /// The times of the revisions, which members send beside the header.
    #[doc(hidden)]
    pub fn encode_times(&self) -> Bytes {
        self.times.encode()
    }

    /// Adds the output of [`SnapshotMeta::encode_times`]. An earlier version sends none.
    #[doc(hidden)]
    #[must_use]
    pub fn with_times(self, encoded: &[u8]) -> Self {
        Self { times: RevisionTimes::decode(encoded, self.revision), ..self }
    }

    /// Builds the header for data imported from another kind of store, such as etcd. It has no log position or Raft
    /// membership. Set `compacting` if the source had an unfinished compaction, whose records may still be present.
    pub fn foreign(
        revision: Revision,
        compacted: Revision,
        compacting: bool,
        records: u64,
        changes: &[SystemChange],
    ) -> Self {
        let mut meta = Self { revision, compacted, compacting, records, ..Self::default() };
        changes.iter().for_each(|change| meta.tables.apply(change));
        meta
    }

    /// The jumps in the history.
    #[doc(hidden)]
    pub fn gaps(&self) -> &Gaps {
        &self.tables.gaps
    }

    /// Adds the jumps in the history of [foreign](Self::foreign) data.
    #[doc(hidden)]
    #[must_use]
    pub fn with_gaps(mut self, gaps: Gaps) -> Self {
        self.tables.gaps = gaps;
        self.tables.gaps.forget_compacted(self.compacted);
        self
    }

    /// The leases, by id.
    pub fn leases(&self) -> impl Iterator<Item = &Lease> {
        self.tables.leases.values()
    }

    /// The attributes that members have published.
    pub fn members(&self) -> impl Iterator<Item = (MemberId, &MemberAttributes)> {
        self.tables.members.iter().map(|(id, member)| (*id, member))
    }

    /// Members that were removed.
    pub fn removed_members(&self) -> impl Iterator<Item = MemberId> {
        self.tables.removed.iter().copied()
    }

    /// The active alarms.
    pub fn alarms(&self) -> impl Iterator<Item = Alarm> {
        self.tables.alarms.iter().copied()
    }

    /// The cluster version and the downgrade target.
    pub fn versions(&self) -> ClusterVersions {
        self.tables.versions
    }

    /// Drops the alarms, the versions and the request IDs, for data that moves into a cluster which is already running.
    pub fn clear_alarms_and_versions(&mut self) {
        self.tables.receipts = Receipts::default();
        self.tables.alarms.clear();
        self.tables.versions = ClusterVersions::default();
    }

    /// Adds a lease, or replaces the one with its ID.
    #[doc(hidden)]
    pub fn set_lease(&mut self, lease: Lease) {
        self.tables.apply(&SystemChange::LeaseSet(lease));
    }

    /// The catalog of keyspaces.
    pub fn catalog(&self) -> Arc<crate::CatalogRows> {
        self.tables.catalog.clone()
    }

    /// Users and roles.
    pub fn auth(&self) -> &AuthState {
        &self.tables.auth
    }

    /// The number of system table rows.
    pub fn table_rows(&self) -> u64 {
        self.tables.rows().count() as u64
    }

    fn parse(content: &[u8]) -> Option<Self> {
        let mut row = Decoder::new(content);
        row.u32()?;
        let mut meta = Self {
            applied: Applied { term: row.u64()?, index: row.u64()? },
            revision: Revision::new(row.i64()?),
            compacted: Revision::new(row.i64()?),
            membership: row.bytes()?,
            records: row.u64()?,
            compacting: false,
            tables: SystemTables::default(),
            times: RevisionTimes::default(),
        };
        for _ in 0..row.u64()? {
            let name = SystemKey::decode(row.slice()?)?;
            meta.tables.load(name, row.slice()?)?;
        }
        row.end()?;
        Some(meta)
    }
}

/// The settings of a new cluster that is restored from a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewCluster {
    /// The position after which the new log starts.
    pub applied: Applied,
    /// The new membership, in the form that [`crate::Writer::set_membership`] takes.
    pub membership: Bytes,
    /// The amount to add to the snapshot's revision. If nonzero, all earlier revisions are marked as compacted. A
    /// client that saw a later state of the old cluster then gets a compaction error, and never sees one revision with
    /// two different contents. See also [`bump_to`].
    pub revision_bump: u64,
}

impl SnapshotMeta {
    /// Returns the header for a new cluster. Drops the old cluster's member attributes, removed member ids and
    /// catalog, and keeps leases, alarms and everything else.
    pub(super) fn for_new_cluster(&self, new: NewCluster) -> Result<Self> {
        let mut after = self.clone();
        after.applied = new.applied;
        after.membership = new.membership;
        after.tables.members.clear();
        after.tables.removed.clear();
        after.tables.catalog = Arc::default();
        if new.revision_bump > 0 {
            after.revision = bumped(self.revision, new.revision_bump)?;
            after.compacted = after.revision;
            after.tables.gaps = Gaps::default();
        }
        Ok(after)
    }
}

/// The bump when nothing better is known: about a week of 1,500 writes per second.
pub const REVISION_BUMP: u64 = 1_000_000_000;

/// The top two bits of a bump from [`bump_to`]. As an amount, such a value would overflow any revision.
const BUMP_TO_TAG: u64 = 0b10 << 62;
const BUMP_TAG_MASK: u64 = 0b11 << 62;

/// A revision bump that advances to `target`, which must be below 2^62, instead of by an amount. It is for callers that
/// do not know the revision yet, or bump several keyspaces. A store that has already reached `target` advances by
/// [`REVISION_BUMP`].
pub const fn bump_to(target: u64) -> u64 {
    BUMP_TO_TAG | target
}

/// How far `bump`, which is an amount or from [`bump_to`], advances `revision`.
pub fn bump_amount(revision: Revision, bump: u64) -> u64 {
    if bump & BUMP_TAG_MASK != BUMP_TO_TAG {
        return bump;
    }
    match (bump & !BUMP_TAG_MASK).saturating_sub(revision.get().unsigned_abs()) {
        0 => REVISION_BUMP,
        distance => distance,
    }
}

/// Applies `bump` to `revision`, and fails on overflow.
pub(crate) fn bumped(revision: Revision, bump: u64) -> Result<Revision> {
    let amount = bump_amount(revision, bump);
    let sum = revision.get().checked_add_unsigned(amount).map(Revision::new);
    sum.ok_or_else(|| rows::corrupt(b"revision", &format!("revision {revision} plus {amount} overflows")))
}
