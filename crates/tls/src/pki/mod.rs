//! A small CA in a directory: creates, renews and lists the certificates of a cluster.
//!
//! The directory holds `ca.crt` and `ca.key`, and `NAME.crt` and `NAME.key` for each member and client. Every operation
//! signs and verifies all its certificates before it writes the first one. Only renewal replaces files, and never a
//! key.
//!
//! ```
//! use quorate_tls::pki::{Days, Directory, Host};
//!
//! # let scratch = tempfile::tempdir()?;
//! let directory = Directory::new(scratch.path());
//! let hosts: [Host; 2] = ["10.0.0.1".parse()?, "*.db.example.com".parse()?];
//! directory.init(&hosts, Days::LEAF, Days::CA)?;
//! directory.issue_client(&"app".parse()?, Days::LEAF)?;
//! assert_eq!(directory.list(&[])?.certificates.len(), 4);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod ca;
mod directory;
mod input;
mod sign;
mod store;
mod summary;

pub use directory::{Directory, Report};
pub use input::{Days, Host, Name};
pub use summary::{Kind, Summary, Timestamp};
