//! Detects and repairs corruption: hash comparison, scrubbing, rebuild from peers and offline verification.

pub(crate) mod corruption;
pub(crate) mod rebuild;
pub(crate) mod scrub;
pub(crate) mod verify;
