//! The objects that the named keyspaces of a cluster share, under `TIMELINE/keyspaces/`.
//!
//! They hold what the names of the default keyspace's objects hold, as lines of text. Like those names, the lines are
//! not encrypted, so that a listing needs no key. Entries, records and settings are never among them.

use super::names::{fields, hex, time};
use super::{Base, FrameReader, FrameWriter, Head, Name, Segment, TimelineId};
use crate::error::{BackupError, Result};
use bytes::Bytes;
use quorate_core::{GroupId, MemberId};
use quorate_crypto::Keyring;
use std::fmt;

const PARENT: &str = "keyspaces";

/// One history of one named keyspace. A keyspace that is recovered from a lost quorum starts a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Track {
    pub keyspace: GroupId,
    pub timeline: TimelineId,
}

impl Track {
    fn parse(text: &str) -> Option<Self> {
        let (keyspace, timeline) = text.split_once('.')?;
        Some(Self { keyspace: GroupId::new(keyspace.parse().ok()?), timeline: TimelineId::parse(timeline)? })
    }
}

impl fmt::Display for Track {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.keyspace.get(), self.timeline)
    }
}

/// Where the bases and segments of one history are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Home {
    /// In a timeline's directory of their own.
    Own(TimelineId),
    /// Among the named keyspaces of a cluster's timeline.
    Shared(TimelineId, Track),
}

impl Home {
    /// The directory at the top of the archive.
    pub(crate) fn timeline(self) -> TimelineId {
        match self {
            Self::Own(timeline) | Self::Shared(timeline, _) => timeline,
        }
    }

    /// What the names of one kind start with.
    pub(crate) fn prefix<T: Name>(self) -> String {
        match self {
            Self::Own(timeline) => T::directory(timeline),
            Self::Shared(timeline, track) => format!("{timeline}/{PARENT}/{}/{track}", T::DIRECTORY),
        }
    }

    /// The full name. A shared segment is part of a [`Pack`], and its name only starts its hash chain.
    pub(crate) fn path<T: Name>(self, name: &T) -> String {
        match self {
            Self::Own(timeline) => name.path(timeline),
            Self::Shared(..) => format!("{}.{name}", self.prefix::<T>()),
        }
    }
}

/// The base of a named keyspace. All are in one directory, so that one listing finds them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SharedBase(pub Track, pub Base);

impl Name for SharedBase {
    const PARENT: &str = PARENT;
    const DIRECTORY: &str = Base::DIRECTORY;

    fn from_fields(text: &str) -> Option<Self> {
        let (track, base) = text.rsplit_once('.')?;
        Some(Self(Track::parse(track)?, Base::parse(base)?))
    }
}

impl fmt::Display for SharedBase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

/// One upload of one member: a table of [`Part`]s, followed by their segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Pack {
    /// Random, and new in each process.
    pub writer: u64,
    pub sequence: u64,
    pub time_ms: u64,
    pub table_bytes: u64,
}

impl Name for Pack {
    const PARENT: &str = PARENT;
    const DIRECTORY: &str = "pack";

    fn from_fields(text: &str) -> Option<Self> {
        let [writer, sequence, time_ms, table_bytes] = fields(text)?;
        Some(Self {
            writer: hex(writer)?,
            sequence: sequence.parse().ok()?,
            time_ms: time(time_ms)?,
            table_bytes: table_bytes.parse().ok()?,
        })
    }
}

impl fmt::Display for Pack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:020}-{}-{}", self.writer, self.sequence, self.time_ms, self.table_bytes)
    }
}

/// Copies of the tables of the packs `first..next` of one writer, which save a reader a request for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Index {
    pub writer: u64,
    pub first: u64,
    pub next: u64,
}

impl Name for Index {
    const PARENT: &str = PARENT;
    const DIRECTORY: &str = "index";

    fn from_fields(text: &str) -> Option<Self> {
        let [writer, first, next] = fields(text)?;
        Some(Self { writer: hex(writer)?, first: first.parse().ok()?, next: next.parse().ok()? })
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:020}-{:020}", self.writer, self.first, self.next)
    }
}

/// The [`Mark`]s of the keyspaces that a member was the last to archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MemberHead {
    pub member: MemberId,
    pub sequence: u64,
    pub time_ms: u64,
}

impl Name for MemberHead {
    const PARENT: &str = PARENT;
    const DIRECTORY: &str = "head";

    fn from_fields(text: &str) -> Option<Self> {
        let [member, sequence, time_ms] = fields(text)?;
        Some(Self { member: MemberId::new(hex(member)?), sequence: sequence.parse().ok()?, time_ms: time(time_ms)? })
    }
}

impl fmt::Display for MemberHead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:020}-{}", self.member.get(), self.sequence, self.time_ms)
    }
}

/// The catalog after the default keyspace's entries before `next`: a table of [`Listed`] keyspaces, then their
/// settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CatalogVersion {
    pub next: u64,
    pub time_ms: u64,
    pub table_bytes: u64,
}

impl Name for CatalogVersion {
    const PARENT: &str = PARENT;
    const DIRECTORY: &str = "catalog";

    fn from_fields(text: &str) -> Option<Self> {
        let [next, time_ms, table_bytes] = fields(text)?;
        Some(Self { next: next.parse().ok()?, time_ms: time(time_ms)?, table_bytes: table_bytes.parse().ok()? })
    }
}

impl fmt::Display for CatalogVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{}-{}", self.next, self.time_ms, self.table_bytes)
    }
}

/// A line of a table.
pub(crate) trait Row: fmt::Display + Sized {
    fn parse(line: &str) -> Option<Self>;
}

fn words<const N: usize>(line: &str) -> Option<[&str; N]> {
    line.split(' ').collect::<Vec<_>>().try_into().ok()
}

/// A segment in a pack. With a size of 0, it only states that the segment was still the newest at `confirmed_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    pub track: Track,
    pub segment: Segment,
    pub confirmed_ms: u64,
    pub bytes: u64,
}

impl Part {
    pub(crate) fn head(&self) -> Head {
        let Segment { first, next, time_ms, .. } = self.segment;
        Head { first, next, time_ms: time_ms.max(self.confirmed_ms) }
    }
}

impl Row for Part {
    fn parse(line: &str) -> Option<Self> {
        let [track, segment, confirmed_ms, bytes] = words(line)?;
        Some(Self {
            track: Track::parse(track)?,
            segment: Segment::parse(segment)?,
            confirmed_ms: time(confirmed_ms)?,
            bytes: bytes.parse().ok()?,
        })
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {} {}", self.track, self.segment, self.confirmed_ms, self.bytes)
    }
}

/// How far a keyspace is archived: all that its next leader needs to continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub track: Track,
    /// The newest segment, and a later time at which it still was.
    pub segment: Segment,
    pub confirmed_ms: u64,
    /// The first index of the consecutive segments that end with `segment`.
    pub run_first: u64,
    /// The newest base among those segments.
    pub base: Option<Base>,
}

impl Mark {
    /// Orders the marks of one keyspace. The time only breaks ties.
    pub(crate) fn progress(&self) -> impl Ord + use<> {
        (self.track, self.segment.next, self.base.as_ref().map(|base| base.next), self.confirmed_ms)
    }

    /// The same statement, for a pack.
    pub(crate) fn part(&self) -> Part {
        Part { track: self.track, segment: self.segment, confirmed_ms: self.confirmed_ms, bytes: 0 }
    }
}

impl Row for Mark {
    fn parse(line: &str) -> Option<Self> {
        let [track, segment, confirmed_ms, run_first, base] = words(line)?;
        Some(Self {
            track: Track::parse(track)?,
            segment: Segment::parse(segment)?,
            confirmed_ms: time(confirmed_ms)?,
            run_first: run_first.parse().ok()?,
            base: if base == "none" { None } else { Some(Base::parse(base)?) },
        })
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let base = self.base.as_ref().map_or_else(|| "none".to_owned(), Base::to_string);
        write!(f, "{} {} {} {} {base}", self.track, self.segment, self.confirmed_ms, self.run_first)
    }
}

/// A keyspace in a version of the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listed {
    pub id: GroupId,
    pub name: String,
    /// False if it is limited to some zones.
    pub is_covered: bool,
}

impl Listed {
    /// The frame with its settings. It repeats the line, which encryption then authenticates.
    pub(crate) fn settings_frame(&self, settings: &[u8]) -> Vec<u8> {
        [format!("{self}\n").as_bytes(), settings].concat()
    }
}

impl Row for Listed {
    fn parse(line: &str) -> Option<Self> {
        let [id, name, coverage] = words(line)?;
        let is_covered = match coverage {
            "covered" => true,
            "zones" => false,
            _ => return None,
        };
        quorate_node::check_keyspace_name(name).ok()?;
        Some(Self { id: GroupId::new(id.parse().ok()?), name: name.to_owned(), is_covered })
    }
}

impl fmt::Display for Listed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.id.get(), self.name, if self.is_covered { "covered" } else { "zones" })
    }
}

pub(crate) fn encode_rows<T: Row>(rows: impl IntoIterator<Item = T>) -> String {
    rows.into_iter().map(|row| format!("{row}\n")).collect()
}

pub(crate) fn decode_rows<T: Row>(name: &str, text: &[u8]) -> Result<Vec<T>> {
    let rows = str::from_utf8(text).ok().and_then(|text| text.lines().map(T::parse).collect());
    rows.ok_or_else(|| BackupError::corrupt(name, "a line of its table is invalid"))
}

/// A whole container of those frames that are not empty. Its size does not depend on `name`.
pub(crate) fn seal<T: AsRef<[u8]>>(
    name: &str,
    keyring: Option<&Keyring>,
    frames: impl IntoIterator<Item = T>,
) -> Result<Vec<u8>> {
    let mut writer = FrameWriter::new(name, keyring, false)?;
    frames.into_iter().filter(|frame| !frame.as_ref().is_empty()).try_for_each(|frame| writer.push(frame.as_ref()))?;
    writer.finish()
}

/// The frames of a whole container.
pub(crate) fn unseal(name: &str, keyring: Option<&Keyring>, container: &[u8]) -> Result<Vec<Bytes>> {
    let mut reader = FrameReader::new(name.to_owned(), keyring, container);
    reader.push(container, true)?.into_iter().map(|frame| reader.content(frame)).collect()
}
