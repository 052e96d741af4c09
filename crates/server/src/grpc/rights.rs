//! Ends a stream or a waiting call whose caller has lost the rights that it was accepted with.
//!
//! INVARIANT(stream-rights): a stream is checked after it has produced a response and before that is sent. The replica
//! applies its log in order, so no response has data from after the change that took the rights away.
//!
//! A token's expiry does not count, because a client cannot renew the token of an open call. Its revocation does.

use super::Rule;
use super::context::RequestContext;
use quorate_core::{AuthState, KeyRange, Rejection};
use std::collections::HashMap;
use tokio::sync::watch;
use tonic::Status;

/// What an open call needs in order to continue.
pub struct Rights {
    rule: Rule,
    /// The ranges that it reads, by watcher.
    reads: HashMap<i64, KeyRange>,
    /// The auth state and the number of revoked tokens with which all of that was last confirmed.
    checked: Option<(AuthVersion, u64)>,
    changes: watch::Receiver<()>,
}

/// Differs after each change of users, roles or the authentication switch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct AuthVersion {
    is_enabled: bool,
    revision: u64,
}

impl AuthVersion {
    pub fn of(auth: &AuthState) -> Self {
        Self { is_enabled: auth.enabled(), revision: auth.revision() }
    }
}

impl Rights {
    pub fn new(ctx: &RequestContext, rule: Rule) -> Self {
        Self { rule, reads: HashMap::new(), checked: None, changes: ctx.keyspace().watch_auth() }
    }

    /// Adds a range that the caller has been allowed to read. A call without watchers uses any `watch_id`.
    pub fn add_read(&mut self, ctx: &RequestContext, watch_id: i64, range: KeyRange) {
        // A change since that decision may already count as checked. Checking all ranges again for each new one would
        // take quadratic time.
        let auth = ctx.system.auth();
        if ctx.current_caller(&auth).and_then(|caller| auth.check_read(&caller, &range)).is_err() {
            self.checked = None;
        }
        self.reads.insert(watch_id, range);
    }

    pub fn remove_read(&mut self, watch_id: i64) {
        self.reads.remove(&watch_id);
    }

    /// Checks the rights again if the auth state has changed, or a token was revoked.
    ///
    /// # Errors
    /// `Unavailable`, after which a client logs in again and resumes, and is then denied only what it has lost. Go's
    /// client ignores or misreads the cancellation of a single running watcher.
    pub fn check(&mut self, ctx: &RequestContext) -> Result<(), Status> {
        if !self.rule.needs_authentication() && self.reads.is_empty() {
            return Ok(());
        }
        let auth = ctx.system.auth();
        let version = Some((AuthVersion::of(&auth), ctx.system.token_revocations()));
        if self.checked != version {
            // The text has none of etcd's errors, which clients would take for the final answer.
            self.check_in(ctx, &auth)
                .map_err(|_| Status::unavailable("quorate: the caller's rights have changed; log in again"))?;
            self.checked = version;
        }
        Ok(())
    }

    fn check_in(&self, ctx: &RequestContext, auth: &AuthState) -> Result<(), Rejection> {
        let caller = ctx.current_caller(auth)?;
        self.rule.check(auth, &caller)?;
        self.reads.values().try_for_each(|range| auth.check_read(&caller, range))
    }

    /// Resolves when [`check`](Self::check) fails. Cancel-safe.
    pub async fn lost(&mut self, ctx: &RequestContext) -> Status {
        loop {
            if let Err(failure) = self.check(ctx) {
                return failure;
            }
            if self.changes.changed().await.is_err() {
                // The replica is gone, which ends the call in another way.
                return std::future::pending().await;
            }
        }
    }
}
