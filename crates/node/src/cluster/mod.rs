//! Cluster management: membership, autopilot, version agreement and member health.

pub(crate) mod attributes;
pub(crate) mod autopilot;
pub(crate) mod catalog;
pub(crate) mod catch_up;
pub(crate) mod expulsion;
pub(crate) mod health;
mod member;
pub(crate) mod membership;
pub(crate) mod old_members;
pub(crate) mod peer_links;
pub(crate) mod removal_probe;
pub(crate) mod successor;
pub(crate) mod versions;

pub use member::Member;
