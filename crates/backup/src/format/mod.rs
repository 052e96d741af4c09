//! The names and contents of an archive's objects. `docs/contributing/STORAGE-FORMAT.md` specifies both.

mod frames;
mod items;
mod names;
mod origin;
mod shared;
pub(crate) mod unrecorded_recovery;

pub(crate) use frames::{FrameReader, FrameWriter};
pub(crate) use items::{decode_entries, decode_records, encode_entries, encode_records, entry_hash, entry_time_ms};
pub(crate) use names::{Base, Head, IncludesKeyspaces, Member, Name, Placement, Segment, TimelineId};
pub(crate) use origin::{Cause, CopyFork, Fork, ForkRequest, Founder, Origin, Record, Retired};
pub(crate) use shared::{
    CatalogVersion, Home, Index, Listed, Mark, MemberHead, Pack, Part, Row, SharedBase, Track, decode_rows,
    encode_rows, seal, unseal,
};
