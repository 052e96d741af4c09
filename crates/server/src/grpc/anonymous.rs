//! Keeps clients that have not logged in out of a keyspace's share of the calls.
//!
//! While authentication is on, they share a small allowance instead. When that is full, a new call evicts the oldest one
//! of the connection that has the most. A call leaves the allowance once its request is complete or its first watcher is
//! authorized, so only unfinished requests and idle streams are evicted.
//!
//! A caller cannot always be judged at once: its token may be newer than this replica, or its call must be forwarded.
//! The [`Standing`] of its connection then decides.

use super::KeyspaceBudget;
use crate::auth::{Credentials, Tokens, certificate_user};
use crate::request::connection::Remote;
use crate::request::limits::{Account, Limit, Payer, Received};
use crate::transport::{Body, StreamItem};
use futures::{FutureExt, StreamExt, stream};
use http::Response;
use parking_lot::Mutex;
use quorate_node::Node;
use quorate_node::budget::{Charge, Use};
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::ptr::NonNull;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// Whether `keyspace` has authentication on, and `credentials` name none of its users as far as this member knows now.
pub fn is_anonymous(tokens: &Tokens, keyspace: &Node, credentials: &Credentials) -> bool {
    let auth = keyspace.auth();
    if !auth.enabled() {
        return false;
    }
    let caller = match credentials {
        Credentials::None | Credentials::Password(_) => None,
        Credentials::CommonName(name) => {
            certificate_user(name, keyspace.keyspace_name()).map(|user| auth.authenticated_caller(user))
        }
        Credentials::Token(token) => token
            .to_str()
            .ok()
            .and_then(|token| tokens.caller(keyspace, token.trim_prefix("Bearer ")).now_or_never()?.ok()),
    };
    caller.is_none_or(|caller| auth.check_user(&caller).is_err())
}

/// How far a keyspace trusts a call whose caller has yet to be judged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It has authorized an earlier call on the same connection.
    Trusted,
    /// The call may use the first half of the keyspace's share, so that a new client's burst is not cut short.
    Unknown,
    /// That half is used up, so the call counts as anonymous until it is authorized.
    Doubted,
}

impl Standing {
    pub fn of(budget: &KeyspaceBudget, account: Option<&Arc<Account>>) -> Self {
        if account.is_some_and(|account| account.trusted_by() == Some(identity(budget))) {
            return Self::Trusted;
        }
        // A keyspace may have half of the cap.
        let is_half_used = budget.used(Use::Calls) > budget.cap(Use::Calls) / 4 || budget.is_low();
        if is_half_used { Self::Doubted } else { Self::Unknown }
    }

    /// Starts the charge for the call's requests.
    pub fn received(self, payer: &Payer) -> Received {
        match self {
            Self::Trusted => payer.received(Use::Requests),
            Self::Unknown => payer.received(Use::Requests).within_half(),
            Self::Doubted => payer.received(Use::AnonymousRequests),
        }
    }
}

/// Records that the keyspace of `budget` has authorized a call on the connection of `payer`.
pub fn trust(budget: &KeyspaceBudget, payer: &Payer) {
    if let Some(account) = &payer.account {
        account.set_trusted_by(identity(budget));
    }
}

fn identity(budget: &KeyspaceBudget) -> NonZeroUsize {
    NonNull::from(budget).addr()
}

/// One keyspace's anonymous calls.
#[derive(Default)]
pub struct Seats(Mutex<Table>);

#[derive(Default)]
struct Table {
    arrivals: u64,
    calls: BTreeMap<Remote, BTreeMap<u64, (Charge, CancellationToken)>>,
}

impl Table {
    fn remove(&mut self, remote: Remote, arrival: u64) -> Option<CancellationToken> {
        let calls = self.calls.get_mut(&remote)?;
        let (_charge, evicted) = calls.remove(&arrival)?;
        if calls.is_empty() {
            self.calls.remove(&remote);
        }
        Some(evicted)
    }

    fn evict(&mut self) -> Option<()> {
        let oldest =
            self.calls.iter().filter_map(|(remote, calls)| Some((calls.len(), *calls.keys().next()?, *remote)));
        let (_, arrival, remote) = oldest.min_by_key(|&(count, arrival, _)| (std::cmp::Reverse(count), arrival))?;
        self.remove(remote, arrival).map(|evicted| evicted.cancel())
    }
}

/// One call's place in the allowance, which is released on drop.
pub struct Seat {
    budget: Arc<KeyspaceBudget>,
    remote: Remote,
    arrival: u64,
    evicted: CancellationToken,
    /// What the call is charged once it has left the allowance.
    charge: Mutex<Option<Charge>>,
}

impl Seat {
    /// Seats a call, and evicts another if necessary.
    pub fn take(budget: &Arc<KeyspaceBudget>, remote: Remote) -> Arc<Self> {
        let mut table = budget.anonymous.0.lock();
        if budget.is_full(Use::AnonymousCalls) {
            table.evict();
        }
        table.arrivals += 1;
        let arrival = table.arrivals;
        let evicted = CancellationToken::new();
        let seated = (budget.charge(Use::AnonymousCalls, 1), evicted.clone());
        table.calls.entry(remote).or_default().insert(arrival, seated);
        Arc::new(Self { budget: Arc::clone(budget), remote, arrival, evicted, charge: Mutex::default() })
    }

    /// Moves the call out of the allowance, unless that has happened.
    ///
    /// # Errors
    /// Those of `charge`.
    pub fn leave(&self, charge: impl FnOnce() -> Result<Charge, Status>) -> Result<(), Status> {
        let mut kept = self.charge.lock();
        if kept.is_none() {
            *kept = Some(charge()?);
            self.budget.anonymous.0.lock().remove(self.remote, self.arrival);
        }
        Ok(())
    }

    /// Runs `work` unless the call is evicted first.
    ///
    /// # Errors
    /// `Unavailable`, after which clients try again.
    pub async fn unless_evicted<F: Future>(&self, work: F) -> Result<F::Output, Status> {
        self.evicted.run_until_cancelled(work).await.ok_or_else(|| Limit::Requests.stream_error())
    }

    /// Keeps the seat while `response` streams, and ends the stream if the call is evicted.
    pub fn keep_while_streaming(self: Arc<Self>, response: Response<Body>) -> Response<Body> {
        response.map(|body| {
            let Body::Stream(items) = body else { return body };
            Body::Stream(Box::pin(stream::unfold(Some((self, items)), async |open| {
                let (seat, mut items) = open?;
                match seat.unless_evicted(items.next()).await {
                    Ok(item) => Some((item?, Some((seat, items)))),
                    Err(failure) => Some((StreamItem::End(Err(failure)), None)),
                }
            })))
        })
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.budget.anonymous.0.lock().remove(self.remote, self.arrival);
    }
}
