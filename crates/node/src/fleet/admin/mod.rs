//! Changes the catalog on an operator's request. The changes run on the leader of the default keyspace.

pub(crate) mod checks;
pub(crate) mod deletion;
pub(super) mod expiry;
pub(crate) mod final_backup;
pub(super) mod keyspaces;
pub(super) mod members;
