//! Chooses the voter that takes over a leadership. Every automatic handover asks [`choose_successor`].

use std::cmp::Reverse;

/// How well a voter could lead, from worst to best.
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
