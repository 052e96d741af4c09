//! Reads etcd's write-ahead log: the one that `etcdutl snapshot restore` writes, and the end of a used one.
//!
//! A restored log holds one configuration change per member in term 1, followed by a snapshot record that covers them.
//! Any other content means etcd has run on the directory, so its database may lack committed writes or differ from the
//! other members'.

use bytes::{Buf, Bytes};
use prost::Message;
use quorate_core::MemberId;
use quorate_wal::Disk;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

const FIRST_SEGMENT: &str = "0000000000000000-0000000000000000.wal";
/// A restored log takes a few hundred bytes per member. The rest of the segment is preallocated zeros.
const READ_BYTES: usize = 1 << 20;

const METADATA: u64 = 1;
const ENTRY: u64 = 2;
const HARD_STATE: u64 = 3;
const CRC: u64 = 4;
const SNAPSHOT: u64 = 5;
const ENTRY_NORMAL: u64 = 0;
const ENTRY_CONF_CHANGE: u64 = 1;

/// `walpb.Record`
#[derive(Message)]
struct Record {
    #[prost(uint64, tag = "1")]
    kind: u64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

/// `raftpb.Entry`
#[derive(Message)]
struct Entry {
    #[prost(uint64, tag = "1")]
    kind: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
}

/// `raftpb.ConfChange`
#[derive(Message)]
struct ConfChange {
    #[prost(bytes = "bytes", tag = "4")]
    context: Bytes,
}

/// The member id of a metadata record, the term of a hard state, or the index of a snapshot.
#[derive(Message)]
struct FirstField {
    #[prost(uint64, tag = "1")]
    value: u64,
}

impl Record {
    fn first_field(&self) -> Option<u64> {
        FirstField::decode(self.data.as_ref()).ok().map(|field| field.value)
    }
}

/// The records of a segment, up to the first that is incomplete or corrupt.
struct Records<'a> {
    rest: &'a [u8],
    crc: u32,
}

impl<'a> Records<'a> {
    fn new(segment: &'a [u8]) -> Self {
        Self { rest: segment, crc: 0 }
    }

    /// Whether only preallocated zeros are left.
    fn is_at_end(&self) -> bool {
        self.rest.iter().all(|byte| *byte == 0)
    }
}

impl Iterator for Records<'_> {
    type Item = Record;

    fn next(&mut self) -> Option<Record> {
        let mut bytes = self.rest;
        // The low 56 bits are the record's length, and the next three the length of its padding.
        let frame = bytes.try_get_u64_le().ok().filter(|frame| *frame != 0)?;
        let (record, rest) = bytes.split_at_checked(usize::try_from(frame & ((1 << 56) - 1)).ok()?)?;
        let rest = rest.get(((frame >> 56) & 7) as usize..)?;
        let record = Record::decode(record).ok()?;
        // A segment begins with the checksum that the previous one ended with.
        if record.kind != CRC && crc32c::crc32c_append(self.crc, &record.data) != record.crc {
            return None;
        }
        self.rest = rest;
        self.crc = record.crc;
        Some(record)
    }
}

/// The names of the segments in order. A directory that does not exist has none.
pub(super) fn segments(disk: &dyn Disk, wal_dir: &Path) -> io::Result<Vec<String>> {
    let mut names = match disk.list(wal_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        names => names?,
    };
    names.retain(|name| first_index(name).is_some());
    names.sort();
    Ok(names)
}

/// Parses `SEQUENCE-INDEX.wal`.
fn first_index(segment: &str) -> Option<u64> {
    u64::from_str_radix(segment.strip_suffix(".wal")?.split_once('-')?.1, 16).ok()
}

/// Something in the log that changes the database when it is applied.
pub(super) enum Logged {
    /// An encoded `etcdserverpb.InternalRaftRequest`.
    Request(Bytes),
    /// The leader sent a whole database.
    Snapshot,
}

/// What the log has after the index `applied`, in order, whether or not it is known to be committed: etcd does not sync
/// its commit index before it acknowledges a write.
pub(super) fn read_after(
    disk: &dyn Disk,
    wal_dir: &Path,
    segments: &[String],
    applied: u64,
) -> io::Result<Vec<Logged>> {
    let first = segments.iter().rposition(|name| first_index(name) <= Some(applied)).unwrap_or(0);
    let mut tail = BTreeMap::new();
    let mut last_index = applied;
    for name in &segments[first..] {
        let file = disk.open_read(&wal_dir.join(name))?;
        let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
        let length = file.read_at(0, &mut bytes)?;
        let mut records = Records::new(&bytes[..length]);
        for record in &mut records {
            if record.kind == ENTRY {
                let entry = Entry::decode(record.data).map_err(io::Error::other)?;
                // A later leader's entry replaces those from its index on.
                drop(tail.split_off(&entry.index));
                last_index = entry.index;
                if entry.kind == ENTRY_NORMAL && entry.index > applied {
                    tail.insert(entry.index, Logged::Request(entry.data));
                }
            } else if record.kind == SNAPSHOT
                && let Some(index) = record.first_field().filter(|index| *index > last_index.max(applied))
            {
                tail.insert(index, Logged::Snapshot);
            }
        }
        // A crash can tear the last record, which was not acknowledged then.
        if Some(name) != segments.last() && !records.is_at_end() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("the segment {name} is corrupt")));
        }
    }
    Ok(tail.into_values().collect())
}

/// The cluster that `etcdutl snapshot restore` recorded in a log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EtcdRestoreLog {
    /// The member that owns the log.
    pub member_id: MemberId,
    /// Every member, as etcd's JSON document with `id`, `name` and `peerURLs`.
    pub members: Vec<Bytes>,
}

impl EtcdRestoreLog {
    /// Reads the log in `wal_dir`. Returns `None` if it is missing, incomplete, corrupt or has been used by etcd.
    ///
    /// # Errors
    /// The directory or the segment cannot be read.
    pub fn read(disk: &dyn Disk, wal_dir: &Path) -> io::Result<Option<Self>> {
        if segments(disk, wal_dir)? != [FIRST_SEGMENT] {
            return Ok(None);
        }
        let mut bytes = vec![0; READ_BYTES];
        let length = disk.open_read(&wal_dir.join(FIRST_SEGMENT))?.read_at(0, &mut bytes)?;
        Ok(Self::parse(&bytes[..length]))
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let mut member_id = None;
        let mut members = Vec::new();
        let mut snapshot_index = 0;
        let mut records = Records::new(bytes);
        for record in &mut records {
            match record.kind {
                CRC => {}
                METADATA => member_id = record.first_field().map(MemberId::new),
                HARD_STATE if record.first_field()? == 1 => {}
                SNAPSHOT => snapshot_index = record.first_field()?,
                ENTRY => {
                    let entry = Entry::decode(record.data.as_ref()).ok()?;
                    if entry.kind != ENTRY_CONF_CHANGE || entry.term != 1 {
                        return None;
                    }
                    members.push(ConfChange::decode(entry.data).ok()?.context);
                }
                _ => return None,
            }
        }
        (records.is_at_end() && snapshot_index > 0 && snapshot_index == members.len() as u64)
            .then_some(Self { member_id: member_id?, members })
    }
}
