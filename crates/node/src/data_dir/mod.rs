//! The data directory: its lock, its identity and the storage in it. Used by running members and by offline tools.

pub(crate) mod encryption;
pub(crate) mod error;
pub(crate) mod generation;
pub(crate) mod identity;
pub(crate) mod lock;
pub(crate) mod replicas;
pub(crate) mod retired;
pub(crate) mod storage;
pub(crate) mod text_file;
