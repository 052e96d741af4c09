//! Turns a buffer into one zstd frame and back, for records, log entries and peer messages.

mod entropy;
#[cfg(feature = "zstd")]
mod libzstd;
#[cfg(any(test, not(feature = "zstd")))]
#[cfg_attr(test, allow(dead_code, reason = "the test only compares what it reads with zstd"))]
mod read_only;

// Cargo cannot make a dependency depend on the absence of a feature.
#[cfg(feature = "zstd")]
use ruzstd as _;

#[doc(hidden)]
pub use entropy::looks_random;
#[cfg(feature = "zstd")]
pub use libzstd::{Dictionary, compress, decompress, plain_bytes};
#[cfg(not(feature = "zstd"))]
pub use read_only::{Dictionary, compress, decompress, plain_bytes};
