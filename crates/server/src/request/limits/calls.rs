//! Sets the caps on calls, and charges each open call. Other calls cannot use up the allowances for renewals, watches,
//! probes and remedies.

use super::account::{Account, CONNECTION_BYTES};
use super::{Limit, OrMemory as _};
use crate::request::class::Class;
use http::Extensions;
use quorate_node::budget::{Budget, Charge, Shortage, Use, usable_bytes};
use std::sync::Arc;
use tonic::Status;

/// Each allowance is this part of the limit on calls, and at least [`ALLOWANCE_MIN`] calls.
const ALLOWANCE_DIVISOR: usize = 16;
const ALLOWANCE_MIN: usize = 16;
const ALLOWANCES: [Use; 5] = [Use::Renewals, Use::Watches, Use::Probes, Use::Remedies, Use::QuietCalls];

/// An allowance is not refused for lack of memory, so it has at most one call for this much of it.
const MEMORY_PER_ALLOWED_CALL: usize = 2 << 20;

/// Caps the open calls, and the bytes of their requests.
pub fn with_call_caps(budget: Budget, calls_max: usize, request_bytes_max: usize) -> Budget {
    let memory_bytes = budget.memory_bytes();
    let allowance = (calls_max / ALLOWANCE_DIVISOR).min(memory_bytes / MEMORY_PER_ALLOWED_CALL).max(ALLOWANCE_MIN);
    ALLOWANCES
        .into_iter()
        .fold(budget, |budget, purpose| budget.with_cap(purpose, allowance))
        .with_cap(Use::Calls, calls_max)
        .with_cap(Use::Requests, request_bytes_max)
        .with_cap(Use::AnonymousCalls, 4 * allowance)
        .with_cap(Use::AnonymousRequests, request_bytes_max / 8)
        .with_cap(Use::Logins, memory_bytes / (256 << 10))
}

/// Lowers `--max-connections`, so that idle connections take at most an eighth of the memory.
pub fn connections_max(configured: usize, memory_bytes: Option<u64>) -> usize {
    let fitting =
        memory_bytes.and_then(|bytes| usize::try_from(usable_bytes(bytes) / 8 / CONNECTION_BYTES as u64).ok());
    configured.min(fitting.unwrap_or(usize::MAX))
}

/// The number of open calls.
pub fn open_calls(budget: &Budget) -> usize {
    let others = [Use::Calls, Use::AnonymousCalls, Use::Logins];
    ALLOWANCES.into_iter().chain(others).map(|purpose| budget.used(purpose)).sum()
}

/// How much a call's connection has open already.
///
/// As a request extension, it overrides the state of the connection that the call has arrived on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// Almost nothing, so the connection is not why memory is short.
    Quiet,
    Light,
    /// The call leaves the last of the memory to other connections.
    Heavy,
    /// The connection has used up its part of the calls.
    Excessive,
}

impl Load {
    /// The load behind a request with these extensions.
    pub fn of(extensions: &Extensions) -> Self {
        extensions.get().copied().unwrap_or_else(|| Self::of_connection(extensions.get()))
    }

    /// The load of the connection with this account.
    pub fn of_connection(account: Option<&Arc<Account>>) -> Self {
        match account {
            Some(account) if account.is_heavy() => Self::Heavy,
            Some(account) if account.is_quiet() => Self::Quiet,
            Some(_) | None => Self::Light,
        }
    }
}

/// Counts a call, in the allowance of its class if there is no other room.
///
/// The last eighth of an allowance is for quiet connections. Otherwise a client that leaks streams would take all of it,
/// and another that has to reopen its one stream would lose its lease.
///
/// # Errors
/// There is no room in either. A renewal, watch or probe then gets `Unavailable`, so that clients keep their watches and
/// locks and try again.
pub fn take_call(budget: &Budget, class: Class, load: Load) -> Result<Charge, Status> {
    let call = budget.empty(Use::Calls);
    let charged =
        if load == Load::Excessive { Err(Shortage::Cap) } else { call.try_add_sparing(1, load == Load::Heavy) };
    let Err(shortage) = charged else { return Ok(call) };
    let limit = Limit::Requests.or_memory(shortage);
    let is_innocent = load == Load::Quiet && limit == Limit::Memory;
    let allowance = class.policy().allowance.filter(|allowance| is_innocent || *allowance != Use::QuietCalls);
    let allowance = allowance.ok_or_else(|| limit.rejection())?;
    let failure =
        |_| if matches!(allowance, Use::Remedies | Use::QuietCalls) { limit.rejection() } else { limit.stream_error() };
    let spare = if load == Load::Quiet { 0 } else { budget.cap(allowance) / 8 };
    take_one(budget, allowance, spare).map_err(failure)
}

/// Counts a login whose request has arrived. A connection with many open calls leaves room for the logins of others.
///
/// # Errors
/// The queue of logins is full.
pub fn take_login(budget: &Budget, account: Option<&Arc<Account>>) -> Result<Charge, Status> {
    let spare = if account.is_some_and(|account| account.is_heavy()) { budget.cap(Use::Logins) / 16 } else { 0 };
    take_one(budget, Use::Logins, spare).map_err(|_| Limit::LoginQueue.rejection())
}

/// Charges one item, if `spare` more would fit too.
fn take_one(budget: &Budget, purpose: Use, spare: usize) -> Result<Charge, Shortage> {
    let charge = budget.try_charge(purpose, 1 + spare)?;
    charge.resize(1);
    Ok(charge)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Code;

    fn fill(budget: &Budget, class: Class, load: Load) -> Vec<Charge> {
        std::iter::from_fn(|| take_call(budget, class, load).ok()).collect()
    }

    #[test]
    fn a_quiet_connection_can_read_while_others_hold_all_memory() {
        let budget = with_call_caps(Budget::new(Some(64 << 20)), usize::MAX, 0);
        let _held = fill(&budget, Class::Coordination, Load::Quiet);
        assert!(take_call(&budget, Class::Read, Load::Light).is_err());
        assert_eq!(fill(&budget, Class::Read, Load::Quiet).len(), 32);
    }

    #[test]
    fn no_class_can_use_up_the_allowance_of_another() {
        let budget = with_call_caps(Budget::new(None), 320, 0);
        let mut held = Vec::new();
        for (class, count, code) in [
            (Class::Write, 320, Code::ResourceExhausted),
            (Class::Read, 0, Code::ResourceExhausted),
            (Class::Watch, 20, Code::Unavailable),
            (Class::Probe, 20, Code::Unavailable),
            (Class::Renewal, 20, Code::Unavailable),
            (Class::Administration, 20, Code::ResourceExhausted),
        ] {
            let taken = fill(&budget, class, Load::Quiet);
            let failure = take_call(&budget, class, Load::Quiet).unwrap_err();
            assert_eq!((taken.len(), failure.code()), (count, code), "{class:?}");
            held.extend(taken);
        }
        assert_eq!(open_calls(&budget), held.len());
    }

    #[test]
    fn a_flood_of_logins_leaves_room_for_those_of_other_connections() {
        let budget = with_call_caps(Budget::new(Some(128 << 20)), 65_536, 0);
        let flooding = Arc::new(Account::default());
        let _unread = flooding.hold(1 << 20);
        let held = [flooding, Arc::default()]
            .map(|account| std::iter::from_fn(|| take_login(&budget, Some(&account)).ok()).collect::<Vec<_>>());
        assert_eq!(held.each_ref().map(Vec::len), [480, 32]);
    }

    #[test]
    fn calls_shrink_with_the_memory_and_a_heavy_connection_leaves_some() {
        let budget = with_call_caps(Budget::new(Some(128 << 20)), 65_536, 0);
        let held = [Load::Heavy, Load::Light].map(|load| fill(&budget, Class::Read, load));
        assert_eq!(held.each_ref().map(Vec::len), [2867, 409]);
        assert!(Limit::Memory.has_rejected(&take_call(&budget, Class::Read, Load::Light).unwrap_err()));
        let renewals = [Load::Light, Load::Quiet].map(|load| fill(&budget, Class::Renewal, load));
        assert_eq!(renewals.each_ref().map(Vec::len), [56, 8]);
    }
}
