//! Recognizes the write-ahead log that `etcdutl snapshot restore` writes.
//!
//! That log holds one configuration change per member in term 1, followed by a snapshot record that covers them. Any
//! other content means etcd has run on the directory, so its database may lack committed writes or differ from the
//! other members'.

use bytes::{Buf, Bytes};
use prost::Message;
use quorate_core::MemberId;
use quorate_wal::Disk;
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
        let names = match disk.list(wal_dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            names => names?,
        };
        if !names.iter().filter(|name| name.ends_with(".wal")).eq([FIRST_SEGMENT]) {
            return Ok(None);
        }
        let mut bytes = vec![0; READ_BYTES];
        let length = disk.open_read(&wal_dir.join(FIRST_SEGMENT))?.read_at(0, &mut bytes)?;
        Ok(Self::parse(&bytes[..length]))
    }

    fn parse(mut bytes: &[u8]) -> Option<Self> {
        let mut member_id = None;
        let mut members = Vec::new();
        let mut snapshot_index = 0;
        let mut crc = 0;
        while bytes.iter().any(|byte| *byte != 0) {
            // The low 56 bits are the record's length, and the next three the length of its padding.
            let frame = bytes.try_get_u64_le().ok()?;
            let (record, rest) = bytes.split_at_checked(usize::try_from(frame & ((1 << 56) - 1)).ok()?)?;
            bytes = rest.get(((frame >> 56) & 7) as usize..)?;
            let record = Record::decode(record).ok()?;
            crc = crc32c::crc32c_append(crc, &record.data);
            if crc != record.crc {
                return None;
            }
            let first_field = || FirstField::decode(record.data.as_ref()).ok().map(|field| field.value);
            match record.kind {
                CRC => {}
                METADATA => member_id = first_field().map(MemberId::new),
                HARD_STATE if first_field()? == 1 => {}
                SNAPSHOT => snapshot_index = first_field()?,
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
        (snapshot_index > 0 && snapshot_index == members.len() as u64)
            .then_some(Self { member_id: member_id?, members })
    }
}
