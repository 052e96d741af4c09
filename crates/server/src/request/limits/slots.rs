//! Counts open calls against `--max-concurrent-requests`. Other calls cannot use up the allowances for renewals, watches
//! and probes.

use super::{Limit, Limiter, Reservation};
use crate::request::class::Class;
use std::sync::Arc;
use tonic::Status;

/// Each allowance is this part of the limit, and at least [`ALLOWANCE_MIN`] calls.
const ALLOWANCE_DIVISOR: usize = 16;
const ALLOWANCE_MIN: usize = 16;

/// Counts one call until it is dropped.
pub type Slot = Reservation<Arc<Limiter>>;

/// The limits on open calls, or one keyspace's share of them.
pub struct Slots {
    common: Arc<Limiter>,
    /// In the order of [`Allowance`](crate::request::class::Allowance).
    allowances: [Arc<Limiter>; 3],
}

impl Slots {
    pub fn new(requests_max: usize) -> Self {
        let allowance = (requests_max / ALLOWANCE_DIVISOR).max(ALLOWANCE_MIN);
        Self {
            common: Arc::new(Limiter::new(requests_max)),
            allowances: std::array::from_fn(|_| Arc::new(Limiter::new(allowance))),
        }
    }

    /// See [`Limiter::share`].
    pub fn share(&self) -> Self {
        Self { common: self.common.share(), allowances: self.allowances.each_ref().map(Limiter::share) }
    }

    /// The number of open calls.
    pub fn used(&self) -> usize {
        self.common.used() + self.allowances.iter().map(|allowance| allowance.used()).sum::<usize>()
    }

    /// Counts a call.
    ///
    /// # Errors
    /// As [`Self::take_from_allowance`], if the limit has been reached.
    pub fn take(&self, class: Class) -> Result<Slot, Status> {
        Limiter::try_reserve(Arc::clone(&self.common), 1).map_or_else(|| self.take_from_allowance(class), Ok)
    }

    /// Counts a call that is over the limit, or over its connection's part of it.
    ///
    /// # Errors
    /// The class has no allowance. If it has one and that is used up, the code is `Unavailable`, so that clients keep
    /// their watches and locks and try again.
    pub fn take_from_allowance(&self, class: Class) -> Result<Slot, Status> {
        let allowance = class.policy().allowance.ok_or_else(|| Limit::Requests.rejection())?;
        let limiter = Arc::clone(&self.allowances[allowance as usize]);
        Limiter::try_reserve(limiter, 1).ok_or_else(|| Limit::Requests.stream_error())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Code;

    #[test]
    fn no_class_can_use_up_the_allowance_of_another() {
        let slots = Slots::new(320);
        let mut held = Vec::new();
        for (class, count, code) in [
            (Class::Write, 320, Code::ResourceExhausted),
            (Class::Read, 0, Code::ResourceExhausted),
            (Class::Watch, 20, Code::Unavailable),
            (Class::Probe, 20, Code::Unavailable),
            (Class::Renewal, 20, Code::Unavailable),
        ] {
            let before = held.len();
            held.extend(std::iter::from_fn(|| slots.take(class).ok()));
            assert_eq!((held.len() - before, slots.take(class).unwrap_err().code()), (count, code), "{class:?}");
        }
        assert_eq!(slots.used(), held.len());
    }
}
