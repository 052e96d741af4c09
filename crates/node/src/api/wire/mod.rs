//! Conversions between etcd's protobuf messages and the core types. Keys and values are moved, never copied.
//!
//! Internal: this is public only for `quorate-server`, and may change in any release.

mod browse;
mod requests;
mod responses;
mod status;

pub use browse::*;
pub use requests::*;
pub use responses::*;
pub use status::{keyspace_status_code, status_code};
