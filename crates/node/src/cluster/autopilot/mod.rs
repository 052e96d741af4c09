//! Self-managing membership. `docs/contributing/adr/2026-12-25-autopilot.md` gives the safety argument.
//!
//! A process without data is a *candidate*: it joins the cluster that it finds, or forms one with other candidates
//! ([`candidate`], [`formation`]). A member announces itself and admits candidates ([`member`]). The leader's
//! [reconciler](crate::reconcile) promotes, replaces and rebalances. Every membership change is openraft's.

mod candidate;
mod candidate_file;
mod formation;
mod member;
mod rpc;

use crate::common::options::URLS_MAX;
pub(crate) use candidate::find_cluster;
pub(crate) use candidate_file::remove as remove_candidate_file;
pub(crate) use formation::least_crowded;
pub(crate) use member::Agent;
pub(crate) use rpc::{Rpc, rejection};

/// The most members, learners included, that autopilot admits.
const MEMBERS_MAX: usize = 32;

/// The most addresses that are contacted in one round.
const ADDRESSES_MAX: usize = 128;
