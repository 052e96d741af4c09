//! A streaming writer and a validating reader for bbolt files, the format of etcd's database and snapshots. The crate
//! handles pages, buckets and elements. It does not interpret their contents or open files.
//!
//! A file is a sequence of pages. The first two are meta pages, which point to the root: a leaf whose elements are the
//! buckets. Each bucket is a B+tree of branch and leaf pages, and a large page continues in overflow pages.
//!
//! Because the meta pages come first but refer to the end of the file, writing takes two passes over the elements.
//! [`BucketPlan`] collects their lengths and [`Plan`] assigns page ids; then [`Writer`] takes the elements again and
//! produces the bytes. The plan holds only the first key of each page in memory.
//!
//! The reader treats its input as untrusted. It validates every page, limits tree depth and requires ascending keys, so
//! it cannot loop. An invalid page yields [`ReadError::Damaged`] with the page's offset.

#![forbid(unsafe_code)]

mod page;
mod plan;
mod read;
#[cfg(test)]
mod tests;
mod write;

pub use page::PAGE_BYTES;
pub use plan::{BucketPlan, Plan};
pub use read::{Bucket, Cursor, Database, Leaf, ReadError, Source};
pub use write::{PlanMismatch, Writer};
