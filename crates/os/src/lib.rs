//! The facilities that only Linux has, and what replaces them on other Unix systems, such as macOS.
//!
//! Durability needs nothing here. Quorate, redb and sled sync through [`std::fs::File`], which uses `F_FULLFSYNC` on
//! macOS, where a plain `fsync` leaves the data in the drive's cache.
//!
//! Internal: these items may change in any release.

#[cfg(feature = "system")]
pub mod disk;
#[cfg(feature = "system")]
pub mod files;
#[cfg(all(feature = "system", target_os = "linux"))]
mod linux;
#[cfg(all(feature = "system", any(test, not(target_os = "linux"))))]
#[cfg_attr(target_os = "linux", allow(dead_code, reason = "compiled with the tests so that it is checked on Linux"))]
mod portable;
pub mod resolver;

#[cfg(all(feature = "system", target_os = "linux"))]
pub use linux::*;
#[cfg(all(feature = "system", not(target_os = "linux")))]
pub use portable::*;

/// Resource usage and limits of this process.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct ProcessStats {
    /// User and system time.
    pub cpu_seconds: f64,
    /// Resident set size.
    pub resident_bytes: u64,
    /// Virtual memory size.
    pub virtual_bytes: u64,
    /// The address space limit, or `u64::MAX` if there is none, as in Prometheus's Go client.
    pub virtual_max_bytes: u64,
    /// Number of open file descriptors.
    pub open_fds: u64,
    /// The limit on open file descriptors.
    pub max_fds: u64,
    /// The start time, in seconds since the Unix epoch.
    pub start_seconds: f64,
}

/// The machine's name, if it has one.
#[cfg(feature = "system")]
pub fn host_name() -> Option<String> {
    rustix::system::uname().nodename().to_str().ok().filter(|name| !name.is_empty()).map(str::to_owned)
}
