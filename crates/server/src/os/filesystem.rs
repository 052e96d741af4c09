//! Disk space of the data and WAL directories, for `/metrics` and the member report.

use quorate_node::Config;
use quorate_os::disk::{self, Space};

/// The file system of the data directory, if it reports a size.
pub fn of_data(config: &Config) -> Option<Space> {
    disk::space(&config.data_dir).ok()?
}

/// The file system of `--wal-dir`, if that is set and reports a size.
pub fn of_wal(config: &Config) -> Option<Space> {
    disk::space(config.wal_dir.as_deref()?).ok()?
}
