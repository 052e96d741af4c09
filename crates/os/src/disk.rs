//! The size and free space of a file system, as this process may use it.

use rustix::fs::{StatVfs, statvfs};
use std::io;
use std::path::Path;

/// The space on a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Its capacity.
    pub total_bytes: u64,
    /// What files take.
    pub used_bytes: u64,
    /// What this process can still write.
    pub free_bytes: u64,
}

/// The space of the file system that holds `path`, or `None` if it reports no size, as ramfs does.
///
/// # Errors
/// The path cannot be examined.
pub fn space(path: &Path) -> io::Result<Option<Space>> {
    let stats = statvfs(path)?;
    let free_blocks = if crate::may_use_reserved_blocks(path) { free_for_root(&stats) } else { stats.f_bavail };
    let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
    Ok((stats.f_blocks > 0).then(|| Space {
        total_bytes: bytes(stats.f_blocks),
        used_bytes: bytes(stats.f_blocks.saturating_sub(stats.f_bfree)),
        free_bytes: bytes(free_blocks),
    }))
}

/// ext4 withholds a fiftieth of its device, or at most 4,096 blocks, even from root. The device is a little larger than
/// the size that it reports.
fn free_for_root(stats: &StatVfs) -> u64 {
    stats.f_bfree.saturating_sub((stats.f_blocks / 40).min(4096)).max(stats.f_bavail)
}
