//! The counters of a budget, and the decision whether a charge fits.

use super::Shortage;
use super::uses::{Pool, Refused, Sharing, Use};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// What one keyspace holds. It changes only under the ledger's lock.
#[derive(Default)]
pub(super) struct Held {
    used: [AtomicUsize; Use::COUNT],
    client_bytes: AtomicUsize,
}

impl Held {
    pub fn used(&self, purpose: Use) -> usize {
        self.used[purpose as usize].load(Relaxed)
    }
}

/// A request for more of one use.
#[derive(Clone, Copy)]
pub(super) struct Claim {
    pub purpose: Use,
    pub amount: usize,
    /// What the same charge holds already.
    pub held: usize,
    /// Whether it must leave the last part of the memory to others.
    pub is_sparing: bool,
}

impl Claim {
    pub fn new(purpose: Use, amount: usize) -> Self {
        Self { purpose, amount, held: 0, is_sparing: false }
    }
}

/// What the whole member holds, and may hold.
pub(super) struct Ledger {
    memory_bytes: usize,
    pub caps: [usize; Use::COUNT],
    pub used: [usize; Use::COUNT],
    /// The sum of what each keyspace holds beyond half of a cap. It does not count against the other keyspaces, or one
    /// oversized charge would block them all.
    overdraft: [usize; Use::COUNT],
    client_bytes: usize,
    work_bytes: usize,
    pub is_tight: bool,
    pub is_short: bool,
    /// See [`Budget::free_bytes`](super::Budget::free_bytes).
    pub free_bytes: u64,
    /// Lowers the cap of [`Use::State`], because the state takes more memory than it counts.
    pub state_bytes_max: usize,
}

impl Ledger {
    pub fn new(memory_bytes: usize) -> Self {
        let caps = [usize::MAX; Use::COUNT];
        let none = [0; Use::COUNT];
        Self {
            memory_bytes,
            caps,
            used: none,
            overdraft: none,
            client_bytes: 0,
            work_bytes: 0,
            is_tight: false,
            is_short: false,
            free_bytes: u64::MAX,
            state_bytes_max: usize::MAX,
        }
    }

    pub fn charged_bytes(&self) -> usize {
        self.client_bytes + self.work_bytes
    }

    /// What clients and work may hold together: 3/8 of the memory, and down to 1/4 as the replicated state grows.
    pub fn bytes_max(&self) -> usize {
        let eighth = self.memory_bytes / 8;
        let state_bytes = self.used[Use::State as usize] + self.used[Use::Copies as usize];
        (6 * eighth).saturating_sub(state_bytes).clamp(2 * eighth, 3 * eighth)
    }

    /// See [`Budget::room_beside_state`](super::Budget::room_beside_state).
    pub fn room_beside_state(&self) -> usize {
        const BYTES_MIN: usize = 1 << 20;
        let cap = self.caps[Use::State as usize];
        cap.saturating_add(cap / 4).saturating_sub(self.used[Use::State as usize]).max(cap / 8).max(BYTES_MIN)
    }

    /// The bytes in a pool, and its present limit. Neither pool can take everything from the other.
    pub fn pool(&self, pool: Pool) -> (usize, usize) {
        let all = if self.is_short { self.bytes_max() / 4 } else { self.bytes_max() };
        let clients_max = clients_max(all);
        let work_max = if self.is_tight && !self.is_short { work_max(all) / 2 } else { work_max(all) };
        match pool {
            Pool::Clients => (self.client_bytes, clients_max.min(all - self.work_bytes.min(work_max))),
            // Work can wait, so it leaves room for calls that arrive meanwhile.
            Pool::Work => (self.work_bytes, work_max.min(all - all / 12 - self.client_bytes.min(clients_max))),
            Pool::None => (0, usize::MAX),
        }
    }

    /// The largest job that can ever run.
    pub fn job_bytes_max(&self) -> usize {
        work_max(self.bytes_max())
    }

    /// Whether less than a quarter of either pool is left to the keyspace.
    pub fn is_low(&self, keyspace: Option<&Held>) -> bool {
        let is_low = |pool| !self.has_memory(keyspace, pool, 0, self.pool(pool).1 / 4);
        self.is_short || is_low(Pool::Clients) || is_low(Pool::Work)
    }

    pub fn check(&self, keyspace: Option<&Held>, claim: Claim) -> Result<(), Shortage> {
        let Claim { purpose, amount, held, is_sparing } = claim;
        let rule = purpose.rule();
        let cap = self.caps[purpose as usize];
        let amount_max = if purpose == Use::Jobs { cap.min(self.job_bytes_max()) } else { cap };
        let total = held.saturating_add(amount);
        if total > amount_max && !purpose.may_be_oversized() {
            return Err(Shortage::TooLarge { amount: total, amount_max });
        }
        if purpose == Use::Copies {
            return self.check_copy(total, amount);
        }
        let is_alone = self.used[purpose as usize] == held;
        if !is_alone && !self.is_within_cap(keyspace, claim) {
            return Err(Shortage::Cap);
        }
        let needs_memory = match rule.refused {
            Refused::Never => false,
            Refused::UnlessAlone => !is_alone || self.is_short,
            Refused::Always => true,
        };
        let spare_divisor = if self.is_tight { 2 } else { 8 };
        let spare_bytes = if is_sparing { self.pool(rule.pool).1 / spare_divisor } else { 0 };
        // A member that is full of data can stay tight for good, so one job and one watcher's catch-up must still run.
        let is_due = is_alone && self.is_tight && !self.is_short && matches!(purpose, Use::Jobs | Use::WatchBacklog);
        if needs_memory
            && !is_due
            && !self.has_memory(keyspace, rule.pool, amount.saturating_mul(rule.unit_bytes), spare_bytes)
        {
            return Err(Shortage::Memory);
        }
        Ok(())
    }

    /// Whether a copy may grow by `amount`, to `total`.
    fn check_copy(&self, total: usize, amount: usize) -> Result<(), Shortage> {
        let amount_max = self.room_beside_state();
        if total > amount_max {
            return Err(Shortage::TooLarge { amount: total, amount_max });
        }
        let fits = self.used[Use::Copies as usize].saturating_add(amount) <= amount_max;
        if fits && !self.is_short { Ok(()) } else { Err(Shortage::Memory) }
    }

    pub fn is_within_cap(&self, keyspace: Option<&Held>, Claim { purpose, amount, held, .. }: Claim) -> bool {
        let index = purpose as usize;
        let cap = self.caps[index];
        let all = self.used[index];
        let fits = |used: usize, max: usize| used.saturating_add(amount) <= max;
        let Some(own) = keyspace.map(|keyspace| keyspace.used(purpose)) else {
            // The default keyspace has no account of its own in the node.
            let is_separate = purpose.rule().sharing == Sharing::Separate;
            return fits(if is_separate { all - self.overdraft[index] } else { all }, cap);
        };
        match purpose.rule().sharing {
            Sharing::HalfOfRest => {
                let free = cap.saturating_sub(all.saturating_sub(self.overdraft[index]));
                free.checked_sub(amount).is_some_and(|left| own == held || fits(own, left))
            }
            Sharing::AllButOne => fits(all, cap) && (own == 0 || fits(own, cap.saturating_sub(1))),
            Sharing::Common => fits(all, cap),
            Sharing::Separate => fits(own, cap),
        }
    }

    fn has_memory(&self, keyspace: Option<&Held>, pool: Pool, bytes: usize, spare_bytes: usize) -> bool {
        let (used, max) = self.pool(pool);
        let Some(left) = max.checked_sub(used.saturating_add(bytes).saturating_add(spare_bytes)) else { return false };
        // As with a cap, a keyspace's clients hold only as much as stays free.
        let own = keyspace.filter(|_| pool == Pool::Clients).map(|keyspace| keyspace.client_bytes.load(Relaxed));
        own.is_none_or(|own| own <= left)
    }

    /// Records that a charge has changed from `before` to `after`.
    pub fn record(&mut self, keyspace: Option<&Held>, purpose: Use, before: usize, after: usize) {
        let index = purpose as usize;
        let rule = purpose.rule();
        let change = |counter: usize, unit: usize| {
            debug_assert!(counter >= before * unit, "a charge is released once");
            counter - before * unit + after * unit
        };
        self.used[index] = change(self.used[index], 1);
        match rule.pool {
            Pool::Clients => self.client_bytes = change(self.client_bytes, rule.unit_bytes),
            Pool::Work => self.work_bytes = change(self.work_bytes, rule.unit_bytes),
            Pool::None => {}
        }
        let Some(keyspace) = keyspace else { return };
        let own = keyspace.used(purpose);
        keyspace.used[index].store(change(own, 1), Relaxed);
        let counted_max = if rule.sharing == Sharing::Separate { 0 } else { self.caps[index].div_ceil(2) };
        let overdrawn = |own: usize| own.saturating_sub(counted_max);
        self.overdraft[index] = (self.overdraft[index] + overdrawn(change(own, 1))).saturating_sub(overdrawn(own));
        if rule.pool == Pool::Clients {
            keyspace.client_bytes.store(change(keyspace.client_bytes.load(Relaxed), rule.unit_bytes), Relaxed);
        }
    }
}

fn clients_max(all_bytes: usize) -> usize {
    all_bytes / 3 * 2
}

fn work_max(all_bytes: usize) -> usize {
    all_bytes / 4 * 3
}
