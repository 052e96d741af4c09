//! A counter with an upper limit, which can be divided into shares that cannot starve each other.

use parking_lot::Mutex;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// A counter with an upper limit.
#[derive(Debug)]
pub struct Limiter {
    used: AtomicUsize,
    max: usize,
    /// The limiter that this one is a share of.
    pool: Option<Arc<Self>>,
    /// In a pool: the sum of what each share holds beyond half of the limit. It does not count against the other
    /// shares, or one oversized reservation would block them all. The lock is held while any share changes.
    overdraft: Mutex<usize>,
}

/// What a reservation is checked against.
struct Usage {
    own: usize,
    total: usize,
    free: usize,
}

impl Limiter {
    /// Creates a limiter with nothing reserved.
    pub fn new(max: usize) -> Self {
        Self { used: AtomicUsize::new(0), max, pool: None, overdraft: Mutex::new(0) }
    }

    /// Creates a limiter that draws from this one. Beyond its first reservation, it may hold only as much as stays
    /// free. So one busy share gets half of the limit, two get a third each, and idle ones cost nothing.
    pub fn share(self: &Arc<Self>) -> Arc<Self> {
        Arc::new(Self { pool: Some(Arc::clone(self)), ..Self::new(self.max) })
    }

    /// The amount currently reserved, including that of any shares.
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// Whether nothing more can be reserved.
    pub fn is_full(&self) -> bool {
        match &self.pool {
            Some(pool) => !self.fits(&self.usage_in(pool, *pool.overdraft.lock()), 1),
            None => self.used() >= self.max,
        }
    }

    /// Whether at least `1 / parts` of the limit is reserved.
    pub fn has_used_one_in(&self, parts: usize) -> bool {
        self.used() >= self.max / parts
    }

    /// Reserves `amount`, unless that would exceed the limit.
    pub fn try_reserve<G: Deref<Target = Self>>(this: G, amount: usize) -> Option<Reservation<G>> {
        this.add_if(amount, |usage| this.fits(usage, amount)).then(|| Reservation { limiter: this, amount })
    }

    /// As [`Self::try_reserve`], but allows any amount if nothing else is reserved, in any share.
    pub fn try_reserve_oversized<G: Deref<Target = Self>>(this: G, amount: usize) -> Option<Reservation<G>> {
        let is_added = this.add_if(amount, |usage| usage.total == 0 || this.fits(usage, amount));
        is_added.then(|| Reservation { limiter: this, amount })
    }

    /// Reserves `amount` regardless of the limit.
    pub fn force_reserve<G: Deref<Target = Self>>(this: G, amount: usize) -> Reservation<G> {
        this.add_if(amount, |_| true);
        Reservation { limiter: this, amount }
    }

    fn fits(&self, usage: &Usage, amount: usize) -> bool {
        let Some(left) = usage.free.checked_sub(amount) else { return false };
        self.pool.is_none() || usage.own == 0 || usage.own.saturating_add(amount) <= left
    }

    fn usage_in(&self, pool: &Self, overdraft: usize) -> Usage {
        let total = pool.used();
        Usage { own: self.used(), total, free: self.max.saturating_sub(total - overdraft) }
    }

    fn add_if(&self, amount: usize, is_allowed: impl Fn(&Usage) -> bool) -> bool {
        let Some(pool) = &self.pool else {
            let usage = |used| Usage { own: used, total: used, free: self.max.saturating_sub(used) };
            return self
                .used
                .fetch_update(Relaxed, Relaxed, |used| is_allowed(&usage(used)).then(|| used + amount))
                .is_ok();
        };
        let mut overdraft = pool.overdraft.lock();
        if !is_allowed(&self.usage_in(pool, *overdraft)) {
            return false;
        }
        pool.used.fetch_add(amount, Relaxed);
        self.used.fetch_add(amount, Relaxed);
        *overdraft += self.overdrawn().min(amount);
        true
    }

    fn release(&self, amount: usize) {
        let _changing = self.pool.as_ref().map(|pool| {
            let mut overdraft = pool.overdraft.lock();
            *overdraft -= self.overdrawn().min(amount);
            pool.used.fetch_sub(amount, Relaxed);
            overdraft
        });
        self.used.fetch_sub(amount, Relaxed);
    }

    fn overdrawn(&self) -> usize {
        self.used().saturating_sub(self.max.div_ceil(2))
    }
}

/// A reserved amount, which is released on drop.
#[derive(Debug)]
pub struct Reservation<G: Deref<Target = Limiter>> {
    limiter: G,
    amount: usize,
}

impl<G: Deref<Target = Limiter>> Reservation<G> {
    /// Releases everything above `amount`.
    pub fn shrink_to(&mut self, amount: usize) {
        let excess = self.amount.saturating_sub(amount);
        self.amount -= excess;
        self.limiter.release(excess);
    }
}

impl<G: Deref<Target = Limiter>> Drop for Reservation<G> {
    fn drop(&mut self) {
        self.limiter.release(self.amount);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_enforced_and_dropped_reservations_are_released() {
        let limiter = Limiter::new(10);
        let first = Limiter::try_reserve(&limiter, 6).unwrap();
        assert!(Limiter::try_reserve(&limiter, 5).is_none());
        assert_eq!(limiter.used(), 6);
        assert!(limiter.has_used_one_in(2) && !limiter.is_full());
        let second = Limiter::try_reserve(&limiter, 4).unwrap();
        drop(first);
        assert_eq!(limiter.used(), 4);
        let mut excess = Limiter::force_reserve(&limiter, 20);
        assert_eq!(limiter.used(), 24);
        drop(second);
        excess.shrink_to(15);
        excess.shrink_to(16);
        assert_eq!(limiter.used(), 15);
        drop(excess);
        let oversized = Limiter::try_reserve_oversized(&limiter, 50).unwrap();
        assert!(Limiter::try_reserve_oversized(&limiter, 1).is_none());
        drop(oversized);
        assert!(Limiter::try_reserve(&limiter, usize::MAX).is_none());
        assert_eq!(limiter.used(), 0);
    }

    #[test]
    fn busy_shares_divide_the_limit_evenly_and_leave_one_part_free() {
        for (busy, each) in [(1, 60), (2, 40), (3, 30), (11, 10)] {
            let pool = Arc::new(Limiter::new(120));
            let shares: Vec<_> = (0..busy).map(|_| pool.share()).collect();
            let held: Vec<_> =
                shares.iter().cycle().take(1000).filter_map(|it| Limiter::try_reserve(&**it, 1)).collect();
            assert!(shares.iter().all(|share| share.used() == each && share.is_full()), "{shares:?}");
            assert!(Limiter::try_reserve(pool.share(), each).is_some());
            assert!(Limiter::try_reserve(pool.share(), each + 1).is_none());
            drop(held);
            assert_eq!(pool.used(), 0);
        }
    }

    #[test]
    fn an_oversized_reservation_blocks_only_its_own_share() {
        let pool = Arc::new(Limiter::new(100));
        let large = pool.share();
        let other = pool.share();
        let capacity = || (1..=1000).rfind(|amount| Limiter::try_reserve_oversized(&*other, *amount).is_some());
        let mut oversized = Limiter::try_reserve_oversized(&*large, 500).unwrap();
        let forced = Limiter::force_reserve(&*large, 10);
        assert_eq!((large.is_full(), other.is_full(), pool.used(), capacity()), (true, false, 510, Some(50)));
        oversized.shrink_to(20);
        assert_eq!((large.is_full(), capacity()), (false, Some(70)));
        drop((oversized, forced));
        assert_eq!(*pool.overdraft.lock(), 0);
        assert_eq!(capacity(), Some(1000));
    }
}
