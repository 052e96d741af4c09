//! The snapshot files that operators save and restore.
//!
//! A snapshot is a bbolt database with etcd's buckets, so etcd's tools can read it, plus one bucket for Quorate's own
//! state. [`reader`] produces it, [`database`] parses it, and [`etcd`] defines the buckets.
//! [`legacy`] reads the format that Quorate no longer writes. `docs/contributing/STORAGE-FORMAT.md` specifies both.
//! Members do not use these files between themselves; they stream records.

pub(crate) mod archive_reader;
mod database;
#[cfg_attr(not(feature = "encryption"), path = "without_encryption.rs")]
mod encrypted;
pub(crate) mod error;
pub(crate) mod etcd;
mod etcd_tail;
mod etcd_wal;
pub(crate) mod file;
mod hashed;
mod kept_history;
mod legacy;
pub(crate) mod live_keys;
mod reader;
pub(crate) mod replay;
mod replica;
pub(crate) mod restore;
#[cfg(test)]
mod tests;

pub use database::etcd_members;
pub(crate) use etcd::member_json;
pub use etcd_tail::check_etcd_database;
pub use etcd_wal::EtcdRestoreLog;
pub(crate) use file::{HashCheck, Opened, SnapshotFile};
pub use file::{SnapshotStatus, snapshot_header, snapshot_status, snapshot_status_with};
pub use hashed::HashedSnapshot;
pub use legacy::SNAPSHOT_MAGIC;
pub use reader::SnapshotReader;
pub use replica::ReplicaSnapshot;

/// The number of bytes that each checksum covers.
const REGION_BYTES: usize = 256 << 10;

/// The CRC-32C of each region of a file. The last region may be shorter.
#[derive(Debug, Default)]
struct RegionSums {
    sums: Vec<u32>,
    /// Bytes in the last region so far.
    filled: usize,
}

impl RegionSums {
    /// Placeholder checksums for a file of this size.
    fn planned(bytes: u64) -> Self {
        Self { sums: vec![0; bytes.div_ceil(REGION_BYTES as u64) as usize], filled: 0 }
    }

    /// Adds the next bytes of the file.
    fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.filled == 0 {
                self.sums.push(0);
            }
            let (head, rest) = bytes.split_at(bytes.len().min(REGION_BYTES - self.filled));
            if let Some(sum) = self.sums.last_mut() {
                *sum = crc32c::crc32c_append(*sum, head);
            }
            self.filled = (self.filled + head.len()) % REGION_BYTES;
            bytes = rest;
        }
    }
}

/// The context with which a snapshot file is [encrypted](quorate_crypto::Encryptor::new).
pub const SNAPSHOT_CONTEXT: &[u8] = quorate_crypto::SNAPSHOT_CONTEXT;
