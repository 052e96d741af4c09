//! The code that exists only because of released versions: their API, their formats, and members that still run one.
//!
//! [`names`] has the former names of public items. Every other file is named after the folder that it serves, and the
//! layer test treats it as a part of that folder.

pub(crate) mod fleet;
pub(crate) mod names;
pub(crate) mod peer;
pub(crate) mod recovery;
pub(crate) mod snapshot;
pub(crate) mod timeline;
