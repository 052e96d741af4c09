//! Chooses the replica that stands in for this one. Every automatic handover asks [`choose_successor`], and every
//! forwarded call [`rank_targets`].

use std::cmp::Reverse;

/// How well a replica could lead, or serve another member's calls, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Suitability {
    Unreachable,
    /// It would soon give the leadership up again.
    Unfit,
    /// It lacks more than the entries in flight.
    Behind,
    /// It is fit, but a fault has made it give up a leadership lately.
    Demoted,
    Fit,
}

/// The first of the most suitable voters, if that is at least as suitable as `least`.
///
/// A leader that has to go accepts any voter. One that could stay asks for a better one.
pub(crate) fn choose_successor<T>(voters: impl IntoIterator<Item = (T, Suitability)>, least: Suitability) -> Option<T> {
    let acceptable = voters.into_iter().filter(|(_, suitability)| *suitability >= least);
    acceptable.min_by_key(|(_, suitability)| Reverse(*suitability)).map(|(voter, _)| voter)
}

/// The replicas that a forwarded call tries, the fit ones first and otherwise in the given order. A write that is sent on
/// a broken link is left in doubt, so an unreachable replica is included only as a last resort.
pub(crate) fn rank_targets<T>(replicas: impl IntoIterator<Item = (T, Suitability)>, is_last_resort: bool) -> Vec<T> {
    let is_usable = |(_, suitability): &(T, Suitability)| is_last_resort || *suitability != Suitability::Unreachable;
    let mut replicas: Vec<_> = replicas.into_iter().filter(is_usable).collect();
    // A demotion concerns only the leadership.
    replicas.sort_by_key(|(_, suitability)| Reverse(Suitability::Demoted.min(*suitability)));
    replicas.into_iter().map(|(replica, _)| replica).collect()
}
