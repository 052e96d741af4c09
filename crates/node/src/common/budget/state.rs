//! Divides the memory for replicated state among a member's replicas, so that the largest is the first to reject writes.
//!
//! The cap of [`Use::State`] is that memory. A quarter of it more is for what exists only for a while: the tombstones
//! of one revision, and [copies](Use::Copies).

use super::{Budget, Charge, Use};

/// One replica's state, which is released on drop.
pub(crate) struct StateShare {
    state: Charge,
    _replica: Charge,
}

impl Budget {
    /// The memory for tombstones and copies that the replicas leave. It is never zero, because deleting is how a state
    /// that is too large shrinks.
    pub(crate) fn room_beside_state(&self) -> usize {
        self.lock().ledger.room_beside_state()
    }

    /// Lowers the limit for replicated state to its present size, because the process has no memory for more. A state of
    /// less than half its cap is not the cause, and may still grow to that.
    pub fn stop_state_growth(&self) {
        let ledger = &mut self.lock().ledger;
        let bytes = ledger.used[Use::State as usize].max(ledger.caps[Use::State as usize] / 2);
        ledger.state_bytes_max = ledger.state_bytes_max.min(bytes);
    }

    /// Undoes [`stop_state_growth`](Self::stop_state_growth).
    pub fn allow_state_growth(&self) {
        self.lock().ledger.state_bytes_max = usize::MAX;
    }

    pub(crate) fn state_share(&self) -> StateShare {
        StateShare { state: self.empty(Use::State), _replica: self.charge(Use::Replicas, 1) }
    }
}

impl StateShare {
    /// Records the size of this replica's state, and returns the size at which it must stop growing.
    ///
    /// That is four fifths of what the others leave. A replica that moves here can use up the rest, so a quarter of an
    /// equal share is always allowed.
    pub fn update(&self, bytes: usize) -> usize {
        self.state.resize(bytes);
        let state = self.state.budget().lock();
        let max = state.ledger.caps[Use::State as usize].min(state.ledger.state_bytes_max);
        let others = state.ledger.used[Use::State as usize] - bytes;
        match state.ledger.used[Use::Replicas as usize] {
            1 => max,
            replicas => (max.saturating_sub(others) / 5 * 4).max(max / replicas / 4),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::budget::Shortage;

    #[test]
    fn a_limit_follows_what_the_other_replicas_use() {
        let budget = Budget::new(None).with_cap(Use::State, 1000);
        let large = budget.state_share();
        let small = budget.keyspace("small").state_share();
        assert_eq!((large.update(800), small.update(100), large.update(800)), (800, 160, 720));
        assert_eq!((large.update(5000), small.update(100)), (720, 125));
        drop(large);
        assert_eq!((small.update(100), budget.state_share().update(0)), (1000, 720));
    }

    #[test]
    fn real_usage_stops_only_a_large_state_before_its_cap() {
        for (bytes, bytes_max) in [(100, 500), (700, 700), (1200, 1000)] {
            let budget = Budget::new(None).with_cap(Use::State, 1000);
            let share = budget.state_share();
            share.update(bytes);
            budget.stop_state_growth();
            assert_eq!(share.update(bytes), bytes_max);
            budget.allow_state_growth();
            assert_eq!(share.update(bytes), 1000);
        }
    }

    #[test]
    fn copies_get_what_the_state_leaves_unless_the_member_is_short() {
        const MIB: usize = 1 << 20;
        let budget = Budget::new(Some(128 << 20)).with_cap(Use::State, 64 * MIB);
        let _state = budget.charge(Use::State, 30 * MIB);
        let never = Shortage::TooLarge { amount: 51 * MIB, amount_max: 50 * MIB };
        assert_eq!(budget.try_charge(Use::Copies, 51 * MIB).err(), Some(never));
        let first = budget.try_charge(Use::Copies, 30 * MIB).unwrap();
        assert_eq!(budget.try_charge(Use::Copies, 30 * MIB).err(), Some(Shortage::Memory));
        assert_eq!(budget.charged_bytes().1, 36 * MIB, "clients get less meanwhile");
        budget.set_short(true);
        assert_eq!(first.try_add(1), Err(Shortage::Memory));
    }
}
