//! Caches the client's auth token and limits retries after a token is rejected.
//!
//! At most one login runs at a time.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use quorate_endpoint::Backoff;
use quorate_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use tokio::sync::{Mutex, MutexGuard};
use tonic::metadata::{Ascii, MetadataValue};

use crate::Error;
use crate::error::text;

/// The total backoff that one call or watch spends on token retries before it reports the rejection. Time spent logging
/// in does not count.
///
/// A member that has just restarted or installed a snapshot does not know earlier tokens. If that happens repeatedly,
/// even a fresh token can be rejected. The limit separates this transient case from a server that rejects every token.
pub(crate) const TOKEN_BACKOFF_TOTAL_MAX: Duration = Duration::from_secs(3);

/// The backoff state for consecutive token rejections of one call or watch.
#[derive(Debug, Default)]
pub(crate) struct TokenBackoff {
    /// Set by the first rejection.
    backoff: Option<Backoff>,
    total: Duration,
}

impl TokenBackoff {
    /// Records a rejection. Returns the delay before retrying with a new token, or `None` to give up.
    pub(crate) fn next(&mut self) -> Option<Duration> {
        // The first retry is immediate, because usually the token has just expired.
        let delay = self.backoff.as_mut().map_or(Duration::ZERO, Backoff::advance);
        self.backoff.get_or_insert(Backoff::REQUEST);
        self.total += delay;
        (self.total <= TOKEN_BACKOFF_TOTAL_MAX).then_some(delay)
    }

    /// Whether any rejection has been recorded.
    pub(crate) fn was_rejected(&self) -> bool {
        self.backoff.is_some()
    }
}

/// An auth token issued by a server.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Token(MetadataValue<Ascii>);

impl Token {
    pub(crate) fn value(&self) -> MetadataValue<Ascii> {
        self.0.clone()
    }
}

#[derive(Clone, PartialEq, Eq)]
enum State {
    Needed,
    LoggedIn(Token),
    /// No user is configured, or the server has authentication disabled.
    NotNeeded,
}

pub(crate) struct Auth {
    user: Option<(String, String)>,
    state: parking_lot::Mutex<State>,
    login_lock: Mutex<()>,
}

impl Auth {
    pub(crate) fn new(user: Option<(String, String)>) -> Self {
        let state = if user.is_some() { State::Needed } else { State::NotNeeded };
        Auth { user, state: parking_lot::Mutex::new(state), login_lock: Mutex::new(()) }
    }

    pub(crate) fn has_user(&self) -> bool {
        self.user.is_some()
    }

    /// The user and password in HTTP's Basic scheme, which cannot express a name with a colon.
    pub(crate) fn basic(&self) -> Option<MetadataValue<Ascii>> {
        let (name, password) = self.user.as_ref().filter(|(name, _)| !name.contains(':'))?;
        let encoded = BASE64_STANDARD.encode(format!("{name}:{password}"));
        let mut value: MetadataValue<Ascii> = format!("Basic {encoded}").parse().ok()?;
        value.set_sensitive(true);
        Some(value)
    }

    /// Acquires the login lock. Only for clients with a user.
    pub(crate) async fn begin_login(&self) -> Login<'_> {
        Login { auth: self, _guard: self.login_lock.lock().await }
    }

    /// Discards a rejected token, unless another call has already replaced it.
    pub(crate) fn invalidate(&self, rejected: Option<&Token>) {
        let rejected = rejected.cloned().map_or(State::NotNeeded, State::LoggedIn);
        let mut state = self.state.lock();
        if self.has_user() && *state == rejected {
            *state = State::Needed;
        }
    }

    /// Discards the current token.
    pub(crate) fn invalidate_current(&self) {
        if self.has_user() {
            *self.state.lock() = State::Needed;
        }
    }

    /// Returns `Some(Some(_))` for a cached token, `Some(None)` if no token is required, and `None` if a login is
    /// needed.
    pub(crate) fn cached(&self) -> Option<Option<Token>> {
        match &*self.state.lock() {
            State::Needed => None,
            State::LoggedIn(token) => Some(Some(token.clone())),
            State::NotNeeded => Some(None),
        }
    }
}

/// Holds the login lock for the duration of one login.
pub(crate) struct Login<'a> {
    auth: &'a Auth,
    _guard: MutexGuard<'a, ()>,
}

impl Login<'_> {
    pub(crate) fn request(&self) -> AuthenticateRequest {
        let (name, password) = self.auth.user.clone().unwrap_or_default();
        AuthenticateRequest { name, password }
    }

    pub(crate) fn finish(self, response: Result<AuthenticateResponse, Error>) -> Result<Option<Token>, Error> {
        let (state, token) = match response {
            Ok(response) => {
                let value = response.token.parse();
                let token =
                    Token(value.map_err(|_| Error::InvalidArgument("the server returned an invalid token".into()))?);
                (State::LoggedIn(token.clone()), Some(token))
            }
            Err(Error::Rejected { message, .. }) if message == text::AUTH_NOT_ENABLED => (State::NotNeeded, None),
            Err(error) => return Err(error),
        };
        *self.auth.state.lock() = state;
        Ok(token)
    }
}

impl std::fmt::Debug for Auth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Keep the password and the token out of logs.
        f.debug_struct("Auth").field("user", &self.user.as_ref().map(|(name, _)| name)).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_retries_start_immediately_then_back_off_and_stop() {
        let mut backoff = TokenBackoff::default();
        assert!(!backoff.was_rejected());
        let delays: Vec<Duration> = std::iter::from_fn(|| backoff.next()).collect();
        assert!(backoff.was_rejected());
        let in_ms: Vec<u128> = delays.iter().map(Duration::as_millis).collect();
        assert_eq!(in_ms, [0, 20, 40, 80, 160, 320, 500, 500, 500, 500]);
        assert!(delays.iter().sum::<Duration>() <= TOKEN_BACKOFF_TOTAL_MAX);
    }
}
