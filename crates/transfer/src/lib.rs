//! The file formats that the Quorate database imports and exports.
//!
//! [`Writer`] writes keys and values as JSON Lines or CSV. [`stage()`] reads those files, or the exports of other
//! databases, and checks every record. It returns records only if the whole input is valid, so the caller never writes
//! part of a bad file. This crate is synchronous and does not use the network.
//!
//! ```
//! use quorate_transfer::{ExportFormat, ImportOptions, Writer, stage};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let file = tempfile::NamedTempFile::new()?;
//! let mut writer = Writer::new(file.as_file(), ExportFormat::Csv)?;
//! writer.write(b"sum", b"=1+1", None)?;
//! writer.finish()?;
//!
//! let staged = stage(&[file.path().to_owned()], &ImportOptions::default(), &|_, _| {})?;
//! let (record, _) = staged.records().next().unwrap()?;
//! assert_eq!(record.value, b"=1+1");
//! # Ok(())
//! # }
//! ```

mod collector;
mod error;
mod export;
mod input;
mod json;
mod limit;
mod options;
mod record;
mod spool;
mod stage;
mod table;
mod text;

pub use error::{Error, Finding, Problems};
pub use export::{ExportFormat, Output, Writer};
pub use options::{Backslashes, Cells, ImportFormat, ImportOptions, Quotes, TotalRow};
pub use record::{Lease, Location, Record, display_key};
pub use spool::Records;
pub use stage::{Staged, stage, stage_with_limit};
