//! Finds the writes that are only in etcd's write-ahead log.
//!
//! etcd acknowledges a write once it is in the log, and commits its database up to 100 ms later. The database of a
//! killed etcd is therefore valid, and yet lacks acknowledged writes.

use super::database::etcd_bucket;
use super::error::SnapshotError;
use super::etcd::{self, Elements};
use super::etcd_wal::{self, Logged};
use crate::common::error::{Context, Error};
use bytes::Bytes;
use prost::{Message, Oneof};
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use quorate_wal::Disk;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// `etcdserverpb.InternalRaftRequest`, without the requests that change no key, lease, user or role.
#[derive(Message)]
struct Request {
    #[prost(oneof = "Write", tags = "4, 5, 6, 8, 9, 1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204")]
    write: Option<Write>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Write {
    #[prost(bytes = "bytes", tag = "4")]
    Put(Bytes),
    #[prost(bytes = "bytes", tag = "5")]
    Delete(Bytes),
    #[prost(bytes = "bytes", tag = "6")]
    Txn(Bytes),
    #[prost(message, tag = "8")]
    LeaseGrant(LeaseGrantRequest),
    #[prost(message, tag = "9")]
    LeaseRevoke(LeaseRevokeRequest),
    #[prost(bytes = "bytes", tag = "1000")]
    AuthEnable(Bytes),
    #[prost(bytes = "bytes", tag = "1011")]
    AuthDisable(Bytes),
    #[prost(bytes = "bytes", tag = "1100")]
    UserAdd(Bytes),
    #[prost(bytes = "bytes", tag = "1101")]
    UserDelete(Bytes),
    #[prost(bytes = "bytes", tag = "1103")]
    UserChangePassword(Bytes),
    #[prost(bytes = "bytes", tag = "1104")]
    UserGrantRole(Bytes),
    #[prost(bytes = "bytes", tag = "1105")]
    UserRevokeRole(Bytes),
    #[prost(bytes = "bytes", tag = "1200")]
    RoleAdd(Bytes),
    #[prost(bytes = "bytes", tag = "1201")]
    RoleDelete(Bytes),
    #[prost(bytes = "bytes", tag = "1203")]
    RoleGrantPermission(Bytes),
    #[prost(bytes = "bytes", tag = "1204")]
    RoleRevokePermission(Bytes),
}

/// Fails if `database` is the `member/snap/db` of an etcd whose log has later writes. The log is in `wal_dir`, or else
/// in `member/wal`. Any other file passes, and so does a database without its log.
///
/// # Errors
/// [`Error::Fatal`]: the database lacks writes, or it or the log is unreadable.
pub fn check_etcd_database(disk: &dyn Disk, database: &Path, wal_dir: Option<&Path>) -> Result<(), Error> {
    let Some(wal_dir) = wal_dir.map(Path::to_owned).or_else(|| wal_dir_beside(database)) else { return Ok(()) };
    let segments = etcd_wal::segments(disk, &wal_dir).context(wal_dir.display())?;
    if segments.is_empty() {
        return Ok(());
    }
    let meta = etcd_bucket(disk, database, etcd::META)?;
    let applied = meta.get(etcd::CONSISTENT_INDEX).and_then(|index| index.as_slice().try_into().ok());
    let applied = applied.map_or(0, u64::from_be_bytes);
    let tail = etcd_wal::read_after(disk, &wal_dir, &segments, applied).context(wal_dir.display())?;
    if lacks_writes(&tail, &etcd_bucket(disk, database, etcd::LEASE)?) {
        return Err(SnapshotError::EtcdBehindLog { database: database.to_owned(), wal_dir }.into());
    }
    Ok(())
}

fn wal_dir_beside(database: &Path) -> Option<PathBuf> {
    // The directory may be the current one, or behind a link, so only the file system can find its parent.
    let dir = database.parent()?;
    (database.file_name()? == "db").then(|| dir.join("../wal"))
}

/// Whether the `tail` of the log changes a database that has these `leases`.
///
/// etcd 3.4 saves its applied index only when a key changes, so even after a clean stop the tail can have grants and
/// revocations. They count only if the database disagrees with the last one of their lease.
fn lacks_writes(tail: &[Logged], leases: &Elements) -> bool {
    let mut should_exist = BTreeMap::new();
    for logged in tail {
        let Logged::Request(request) = logged else { return true };
        // What does not decode is a request to the v2 store, with which members publish their URLs.
        match Request::decode(request.clone()).ok().and_then(|request| request.write) {
            None => {}
            Some(Write::LeaseGrant(grant)) => drop(should_exist.insert(grant.id, true)),
            Some(Write::LeaseRevoke(revoke)) => drop(should_exist.insert(revoke.id, false)),
            Some(_) => return true,
        }
    }
    should_exist.iter().any(|(id, should_exist)| leases.contains_key(id.to_be_bytes().as_slice()) != *should_exist)
}
