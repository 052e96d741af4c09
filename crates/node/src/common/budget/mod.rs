//! A member's one budget, to which everything that it holds for clients and jobs is charged.
//!
//! A [`Charge`] is a guard. It counts for the member and for one keyspace, both against the cap of its [`Use`], which a
//! flag may set, and against the member's memory. A small call takes the budget's lock once when it begins and once when
//! it ends, because its charge includes a small request and response.

mod ledger;
mod state;
#[cfg(test)]
mod tests;
mod uses;

pub(crate) use state::StateShare;
pub use uses::{CALL_BYTES, COVERED_BYTES_MAX, Use};

use crate::common::error::Error;
use ledger::{Claim, Held, Ledger};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use tokio::sync::oneshot;

/// The part of a member's memory that its budget is sized from. The rest is for what takes as much on a small member as
/// on a large one: the program, its threads, a password check, and the allocator's free pages.
pub fn usable_bytes(memory_bytes: u64) -> u64 {
    const FIXED_BYTES: u64 = 56 << 20;
    memory_bytes - FIXED_BYTES.min(memory_bytes / 2)
}

/// Why a charge was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// It can never fit.
    TooLarge {
        /// What the charge would have come to.
        amount: usize,
        /// The most that one charge can hold.
        amount_max: usize,
    },
    /// Other charges fill the cap of its use, or the keyspace's share of that.
    Cap,
    /// Other charges fill the memory, or the keyspace's share of that.
    Memory,
}

impl From<Shortage> for Error {
    fn from(shortage: Shortage) -> Self {
        match shortage {
            Shortage::TooLarge { amount, amount_max } => Self::AnswerTooLarge { bytes: amount, bytes_max: amount_max },
            Shortage::Cap | Shortage::Memory => Self::TooManyAnswerBytes,
        }
    }
}

/// The member's budget, or one keyspace's share of it. Clones are the same budget.
#[derive(Clone)]
pub struct Budget(Arc<Account>);

struct Account {
    member: Arc<Member>,
    /// `None` in the member's own account, which may use everything.
    keyspace: Option<Held>,
    /// Reservations queue here first, so that one keyspace's backlog delays the others by only one of them.
    turns: [tokio::sync::Mutex<()>; Use::COUNT],
}

struct Member {
    memory_bytes: usize,
    state: Mutex<State>,
    keyspaces: Mutex<BTreeMap<String, Weak<Account>>>,
}

struct State {
    ledger: Ledger,
    /// The first reservation in each queue, in the order in which they became the first.
    waiters: Vec<Waiter>,
}

struct Waiter {
    /// Weak, because the account owns the list of waiters.
    account: Weak<Account>,
    needs: Vec<(Use, usize)>,
    grant: oneshot::Sender<Vec<Charge>>,
}

impl fmt::Debug for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Budget").field("memory_bytes", &self.memory_bytes()).finish_non_exhaustive()
    }
}

impl Budget {
    /// Creates the budget of a member with this much memory, or without a limit. No use has a cap yet.
    pub fn new(memory_bytes: Option<u64>) -> Self {
        let memory_bytes = memory_bytes.and_then(|bytes| bytes.try_into().ok()).unwrap_or(usize::MAX);
        let state = Mutex::new(State { ledger: Ledger::new(memory_bytes), waiters: Vec::new() });
        let member = Arc::new(Member { memory_bytes, state, keyspaces: Mutex::default() });
        Self(Arc::new(Account { member, keyspace: None, turns: Default::default() }))
    }

    /// Sets the cap of a use, for the member and all shares. Call it before anything is charged to that use.
    #[must_use]
    pub fn with_cap(self, purpose: Use, cap: usize) -> Self {
        self.lock().ledger.caps[purpose as usize] = cap;
        self
    }

    /// The share of a keyspace. The same name gives the same share.
    pub fn keyspace(&self, name: &str) -> Self {
        let mut keyspaces = self.0.member.keyspaces.lock();
        if let Some(account) = keyspaces.get(name).and_then(Weak::upgrade) {
            return Self(account);
        }
        if keyspaces.len().is_power_of_two() {
            keyspaces.retain(|_, account| account.strong_count() > 0);
        }
        let member = Arc::clone(&self.0.member);
        let account = Arc::new(Account { member, keyspace: Some(Held::default()), turns: Default::default() });
        keyspaces.insert(name.to_owned(), Arc::downgrade(&account));
        Self(account)
    }

    /// The member's memory, or `usize::MAX` if it has no limit.
    pub fn memory_bytes(&self) -> usize {
        self.0.member.memory_bytes
    }

    /// The bytes that the whole member holds for clients and jobs, and the most that it may hold.
    pub fn charged_bytes(&self) -> (usize, usize) {
        let state = self.lock();
        (state.ledger.charged_bytes(), state.ledger.bytes_max())
    }

    /// The part of those bytes that clients hold while they wait, and the point at which new calls are rejected.
    pub fn client_bytes(&self) -> (usize, usize) {
        self.lock().ledger.pool(uses::Pool::Clients)
    }

    /// The most that can ever be reserved for [`Use::Jobs`].
    pub fn job_bytes_max(&self) -> usize {
        self.lock().ledger.job_bytes_max()
    }

    /// The cap of a use.
    pub fn cap(&self, purpose: Use) -> usize {
        self.lock().ledger.caps[purpose as usize]
    }

    /// What this share, or the whole member, has charged to a use.
    pub fn used(&self, purpose: Use) -> usize {
        self.held().map_or_else(|| self.lock().ledger.used[purpose as usize], |held| held.used(purpose))
    }

    /// Whether nothing more can be charged to a use.
    pub fn is_full(&self, purpose: Use) -> bool {
        self.lock().ledger.check(self.held(), Claim::new(purpose, 1)).is_err()
    }

    /// Whether little memory is left to this share, so that clients which hold some without progress should give way.
    pub fn is_low(&self) -> bool {
        self.lock().ledger.is_low(self.held())
    }

    /// Whether charges that could not be refused have taken the member well over its limit.
    pub fn is_overdrawn(&self) -> bool {
        let (bytes, bytes_max) = self.charged_bytes();
        bytes > bytes_max + bytes_max / 8
    }

    /// Reports whether the process's real usage is high. Meanwhile, work gets only half of its part, because it takes
    /// more memory than it is charged: messages are copied while they are encoded. Sparing charges get half of theirs.
    pub fn set_tight(&self, is_tight: bool) {
        let mut state = self.lock();
        state.ledger.is_tight = is_tight;
        grant(state);
    }

    /// Reports whether the process's real usage is near its limit. Meanwhile, only a quarter of the budget is available.
    pub fn set_short(&self, is_short: bool) {
        let mut state = self.lock();
        state.ledger.is_short = is_short;
        grant(state);
    }

    /// What was last passed to [`set_short`](Self::set_short).
    pub fn is_short(&self) -> bool {
        self.lock().ledger.is_short
    }

    /// Reports how much of the member's memory the process really leaves.
    pub fn set_free_bytes(&self, bytes: u64) {
        self.lock().ledger.free_bytes = bytes;
    }

    /// What was last passed to [`set_free_bytes`](Self::set_free_bytes), or `u64::MAX`.
    pub fn free_bytes(&self) -> u64 {
        self.lock().ledger.free_bytes
    }

    /// Starts a charge of nothing.
    pub fn empty(&self, purpose: Use) -> Charge {
        Charge { budget: self.clone(), purpose, amount: AtomicUsize::new(0) }
    }

    /// Charges what is already held, or must not be refused.
    pub fn charge(&self, purpose: Use, amount: usize) -> Charge {
        let charge = self.empty(purpose);
        charge.resize(amount);
        charge
    }

    /// Charges `amount` if it fits now.
    ///
    /// # Errors
    /// It does not.
    pub fn try_charge(&self, purpose: Use, amount: usize) -> Result<Charge, Shortage> {
        let charge = self.empty(purpose);
        charge.try_add(amount).map(|()| charge)
    }

    /// As [`try_charge`](Self::try_charge), but does not overtake this share's waiting reservations.
    pub fn try_reserve(&self, purpose: Use, amount: usize) -> Option<Charge> {
        let _turn = self.0.turns[purpose as usize].try_lock().ok()?;
        self.try_charge(purpose, amount).ok()
    }

    /// Waits until `amount` fits. Cancel-safe.
    ///
    /// # Errors
    /// [`Shortage::TooLarge`], at once.
    pub async fn reserve(&self, purpose: Use, amount: usize) -> Result<Charge, Shortage> {
        self.reserve_all([(purpose, amount)]).await.map(|[charge]| charge)
    }

    /// Waits until all `needs` fit at once, and holds none of them meanwhile. Each must be for another use. The
    /// reservations of a share with the same first use are served in order. Cancel-safe.
    ///
    /// # Errors
    /// [`Shortage::TooLarge`], at once.
    pub async fn reserve_all<const N: usize>(&self, needs: [(Use, usize); N]) -> Result<[Charge; N], Shortage> {
        for (purpose, amount) in needs {
            if let Err(never @ Shortage::TooLarge { .. }) =
                self.lock().ledger.check(self.held(), Claim::new(purpose, amount))
            {
                return Err(never);
            }
        }
        let _turn = self.0.turns[needs[0].0 as usize].lock().await;
        let (sender, granted) = oneshot::channel();
        {
            let mut state = self.lock();
            state.waiters.push(Waiter { account: Arc::downgrade(&self.0), needs: needs.to_vec(), grant: sender });
            grant(state);
        }
        let mut charges = granted.await.expect("a waiter is kept while its receiver exists").into_iter();
        Ok(needs.map(|_| charges.next().expect("each need has a charge")))
    }

    fn held(&self) -> Option<&Held> {
        self.0.keyspace.as_ref()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.member.state.lock()
    }
}

/// Serves the waiting reservations that now fit.
fn grant(mut state: MutexGuard<'_, State>) {
    if state.waiters.is_empty() {
        return;
    }
    let mut granted = Vec::new();
    for waiter in std::mem::take(&mut state.waiters) {
        let Some(budget) = waiter.account.upgrade().map(Budget).filter(|_| !waiter.grant.is_closed()) else { continue };
        let fits = |&(purpose, amount): &(Use, usize)| state.ledger.check(budget.held(), Claim::new(purpose, amount));
        if waiter.needs.iter().try_for_each(fits).is_err() {
            state.waiters.push(waiter);
            continue;
        }
        let mut charges = Vec::new();
        for (purpose, amount) in waiter.needs {
            state.ledger.record(budget.held(), purpose, 0, amount);
            charges.push(Charge { budget: budget.clone(), purpose, amount: AtomicUsize::new(amount) });
        }
        granted.push((waiter.grant, charges));
    }
    drop(state);
    for (sender, charges) in granted {
        // If the caller has just given up, this releases the charges.
        drop(sender.send(charges));
    }
}

/// An amount of one use, which is released on drop.
#[derive(Debug)]
pub struct Charge {
    budget: Budget,
    purpose: Use,
    /// It changes only under the budget's lock.
    amount: AtomicUsize,
}

impl Charge {
    /// The items or bytes that are charged.
    pub fn amount(&self) -> usize {
        self.amount.load(Relaxed)
    }

    /// What it is for.
    pub fn purpose(&self) -> Use {
        self.purpose
    }

    /// The budget that it counts against.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Adds `amount` if it fits now.
    ///
    /// # Errors
    /// It does not, and the charge is unchanged.
    pub fn try_add(&self, amount: usize) -> Result<(), Shortage> {
        self.try_add_sparing(amount, false)
    }

    /// As [`try_add`](Self::try_add). With `is_sparing`, it leaves the last eighth of the memory to callers that hold less.
    ///
    /// # Errors
    /// The amount does not fit, and the charge is unchanged.
    pub fn try_add_sparing(&self, amount: usize, is_sparing: bool) -> Result<(), Shortage> {
        let mut state = self.budget.lock();
        let held = self.amount();
        state.ledger.check(self.budget.held(), Claim { purpose: self.purpose, amount, held, is_sparing })?;
        state.ledger.record(self.budget.held(), self.purpose, held, held + amount);
        self.amount.store(held + amount, Relaxed);
        Ok(())
    }

    /// Sets the amount, whether or not it fits.
    pub fn resize(&self, amount: usize) {
        if amount == self.amount() {
            return;
        }
        let mut state = self.budget.lock();
        let before = self.amount();
        self.amount.store(amount, Relaxed);
        state.ledger.record(self.budget.held(), self.purpose, before, amount);
        if amount < before {
            grant(state);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}
