//! Charges a write to the budget while it is in flight. A write waits for room, in the order of arrival.
//!
//! Large writes may take only a part of the cap, so that small ones do not wait behind a burst of them.

use crate::common::budget::{Budget, Charge, Use};
use crate::common::error::Error;

/// A write of up to this size is small.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// Released on drop.
pub(super) struct Reserved {
    _all: Charge,
    _large: Option<Charge>,
}

/// Caps each keyspace's writes in flight.
pub(super) fn with_caps(budget: Budget, bytes_max: usize) -> Budget {
    budget.with_cap(Use::Proposals, bytes_max).with_cap(Use::LargeProposals, bytes_max - bytes_max / 4)
}

/// Returns `None` if the write is large or has to wait.
pub(super) fn try_reserve(budget: &Budget, bytes: usize) -> Option<Reserved> {
    let all = (bytes <= SMALL_BYTES_MAX).then(|| budget.try_reserve(Use::Proposals, bytes))??;
    Some(Reserved { _all: all, _large: None })
}

/// Waits for room. Cancel-safe.
pub(super) async fn reserve(budget: &Budget, bytes: usize) -> Result<Reserved, Error> {
    let reserved = if bytes <= SMALL_BYTES_MAX {
        budget.reserve(Use::Proposals, bytes).await.map(|all| Reserved { _all: all, _large: None })
    } else {
        let needs = [(Use::LargeProposals, bytes.min(budget.cap(Use::LargeProposals))), (Use::Proposals, bytes)];
        budget.reserve_all(needs).await.map(|[large, all]| Reserved { _all: all, _large: Some(large) })
    };
    reserved.map_err(|_| Error::TooManyProposalBytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    const MIB: usize = 1 << 20;

    #[test]
    fn a_small_write_overtakes_large_ones_that_wait() {
        let budget = with_caps(Budget::new(None), 4 * MIB);
        let running = reserve(&budget, 3 * MIB).now_or_never().unwrap();
        let mut waiting = reserve(&budget, MIB).boxed();
        assert!((&mut waiting).now_or_never().is_none());
        assert!(try_reserve(&budget, 100).is_some() && reserve(&budget, 100).now_or_never().is_some());
        drop(running);
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn every_write_within_the_limit_fits_alone() {
        let budget = with_caps(Budget::new(None), 4 * MIB);
        assert!(reserve(&budget, 4 * MIB).now_or_never().unwrap().is_ok());
        assert!(reserve(&budget, 4 * MIB + 1).now_or_never().unwrap().is_err());
    }
}
