//! Access to object stores. Nothing here knows what the objects hold.

mod download;
mod location;
mod mount;
mod upload;
mod url;
mod variables;

pub use self::url::BackupUrl;
pub(crate) use download::{Chunk, Downloads};
pub use location::Location;
pub use upload::Upload;

/// The size of one request's body, in uploads and downloads.
const PART_BYTES: usize = 8 << 20;
