//! The in-memory table of auth tokens, keyed by digest.
//!
//! Tokens are assigned through the log, so every member knows every token. Each use extends a token's deadline on the
//! member that served it, and on the one that forwarded it.

use parking_lot::Mutex;
use quorate_core::AuthState;
use quorate_core::auth::TokenId;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::Duration;

/// The minimum interval between deadline extensions, so that most uses do not modify the table.
const SLIDE_STEP: Duration = Duration::from_secs(1);

/// The tokens known to this member.
pub(crate) struct Tokens {
    ttl: Duration,
    tokens_max: usize,
    table: Mutex<Table>,
    evicted: AtomicU64,
    revoked: Mutex<Revoked>,
    revocations: AtomicU64,
}

#[derive(Default)]
struct Table {
    tokens: HashMap<TokenId, Token>,
    /// Tokens ordered by their last recorded use.
    by_use: BTreeMap<(Duration, TokenId), ()>,
}

/// The latest `tokens_max` revoked tokens. An open stream outlives the expiry of its token, but not a revocation.
#[derive(Default)]
struct Revoked {
    ids: HashSet<TokenId>,
    oldest_first: VecDeque<TokenId>,
    /// The log index up to which this replica does not know the revocations, because no snapshot or engine stores them.
    unknown_until: u64,
}

struct Token {
    user: Arc<str>,
    credentials_revision: u64,
    used: Duration,
}

impl Tokens {
    /// Creates an empty table. A token expires after `ttl` without use. Beyond `tokens_max`, the least recently used
    /// token is evicted.
    pub(super) fn new(ttl: Duration, tokens_max: usize) -> Self {
        Self {
            ttl,
            tokens_max: tokens_max.max(1),
            table: Mutex::default(),
            evicted: AtomicU64::new(0),
            revoked: Mutex::default(),
            revocations: AtomicU64::new(0),
        }
    }

    /// Registers a token.
    pub(crate) fn assign(&self, now: Duration, id: TokenId, user: &str, credentials_revision: u64) {
        self.insert(&mut self.table.lock(), id, Token { user: user.into(), credentials_revision, used: now });
    }

    /// Registers a token that another replica has accepted at log index `valid_at`, unless it may be revoked.
    pub(crate) fn revive(&self, now: Duration, id: TokenId, user: &str, credentials_revision: u64, valid_at: u64) {
        // A concurrent revocation is recorded first and takes this lock second, so one of the two sees the other.
        let mut table = self.table.lock();
        if !self.may_be_revoked(&id, valid_at) {
            self.insert(&mut table, id, Token { user: user.into(), credentials_revision, used: now });
        }
    }

    fn insert(&self, table: &mut Table, id: TokenId, token: Token) {
        table.drop_unused_since(token.used.saturating_sub(self.ttl));
        table.insert(id, token);
        while table.tokens.len() > self.tokens_max {
            if self.evicted.fetch_add(1, Relaxed) == 0 {
                tracing::warn!(
                    max = self.tokens_max,
                    "too many tokens; evicting the least recently used (see --max-auth-tokens)"
                );
            }
            table.drop_least_recently_used();
        }
    }

    /// Returns a token's user and extends its deadline. A token becomes invalid when its user's password changes.
    pub(crate) fn user(&self, now: Duration, id: &TokenId, auth: &AuthState) -> Option<Arc<str>> {
        let mut table = self.table.lock();
        let token = table.tokens.get(id)?;
        let user = token.user.clone();
        let used = token.used;
        let is_current = auth.users().get(&*user).is_some_and(|u| u.credentials_revision == token.credentials_revision);
        if !is_current || used + self.ttl <= now {
            table.remove(id);
            return None;
        }
        if now >= used + SLIDE_STEP.min(self.ttl / 8) {
            table.touch(id, now);
        }
        Some(user)
    }

    /// Invalidates one token, and remembers that for its open streams.
    pub(super) fn revoke(&self, id: TokenId) {
        let mut revoked = self.revoked.lock();
        if revoked.ids.insert(id) {
            revoked.oldest_first.push_back(id);
        }
        if revoked.ids.len() > self.tokens_max
            && let Some(oldest) = revoked.oldest_first.pop_front()
        {
            revoked.ids.remove(&oldest);
        }
        drop(revoked);
        self.table.lock().remove(&id);
        self.revocations.fetch_add(1, Release);
    }

    /// Invalidates all tokens and their open streams, because the replica continues at `index` without having seen the
    /// entries before it.
    pub(super) fn skip_to(&self, index: u64) {
        self.revoked.lock().unknown_until = index;
        self.clear();
        self.revocations.fetch_add(1, Release);
    }

    /// Whether a token that was valid at log index `valid_at` has been revoked since, or this replica cannot tell.
    pub(crate) fn may_be_revoked(&self, id: &TokenId, valid_at: u64) -> bool {
        let revoked = self.revoked.lock();
        valid_at < revoked.unknown_until || revoked.ids.contains(id)
    }

    /// Grows whenever [`may_be_revoked`](Self::may_be_revoked) becomes true for a token.
    pub(crate) fn revocations(&self) -> u64 {
        self.revocations.load(Acquire)
    }

    /// Invalidates all tokens.
    pub(super) fn clear(&self) {
        *self.table.lock() = Table::default();
    }

    /// The number of tokens, including expired ones that have not been removed yet.
    pub(crate) fn len(&self) -> usize {
        self.table.lock().tokens.len()
    }

    /// The number of tokens evicted before expiry because the table was full.
    pub(crate) fn evicted(&self) -> u64 {
        self.evicted.load(Relaxed)
    }
}

impl Table {
    fn insert(&mut self, id: TokenId, token: Token) {
        self.remove(&id);
        self.by_use.insert((token.used, id), ());
        self.tokens.insert(id, token);
    }

    fn remove(&mut self, id: &TokenId) {
        if let Some(token) = self.tokens.remove(id) {
            self.by_use.remove(&(token.used, *id));
        }
    }

    fn touch(&mut self, id: &TokenId, now: Duration) {
        if let Some(token) = self.tokens.get_mut(id) {
            self.by_use.remove(&(token.used, *id));
            token.used = now;
            self.by_use.insert((now, *id), ());
        }
    }

    fn drop_least_recently_used(&mut self) {
        if let Some(((_, id), ())) = self.by_use.pop_first() {
            self.tokens.remove(&id);
        }
    }

    fn drop_unused_since(&mut self, time: Duration) {
        while self.by_use.first_key_value().is_some_and(|((used, _), ())| *used < time) {
            self.drop_least_recently_used();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::SystemChange;
    use quorate_core::auth::User;

    const TTL: Duration = Duration::from_secs(300);

    fn auth(credentials_revision: u64) -> AuthState {
        let mut auth = AuthState::default();
        let user = User { password: None, roles: Default::default(), credentials_revision };
        auth.apply_change(&SystemChange::UserSet("ann".into(), user));
        auth
    }

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn use_extends_the_deadline() {
        let tokens = Tokens::new(TTL, 10);
        let auth = auth(2);
        let id = TokenId([1; 32]);
        tokens.assign(seconds(0), id, "ann", 2);
        assert_eq!(tokens.user(seconds(299), &id, &auth).as_deref(), Some("ann"));
        assert_eq!(tokens.user(seconds(598), &id, &auth).as_deref(), Some("ann"));
        assert_eq!(tokens.user(seconds(898), &id, &auth), None);
        assert_eq!(tokens.len(), 0);
    }

    #[test]
    fn changing_the_password_or_deleting_the_user_invalidates_a_token() {
        let tokens = Tokens::new(TTL, 10);
        let id = TokenId([1; 32]);
        tokens.assign(seconds(0), id, "ann", 2);
        assert_eq!(tokens.user(seconds(1), &id, &auth(3)), None);
        tokens.assign(seconds(0), id, "ann", 2);
        assert_eq!(tokens.user(seconds(1), &id, &AuthState::default()), None);
        tokens.assign(seconds(0), id, "ann", 2);
        tokens.clear();
        assert_eq!(tokens.user(seconds(1), &id, &auth(2)), None);
    }

    #[test]
    fn the_latest_revocations_are_remembered_even_of_expired_tokens() {
        let tokens = Tokens::new(TTL, 2);
        let ids = [1, 2, 3].map(|n| TokenId([n; 32]));
        tokens.assign(seconds(0), ids[0], "ann", 2);
        tokens.revoke(ids[0]);
        assert_eq!(tokens.user(seconds(1), &ids[0], &auth(2)), None);
        tokens.revoke(ids[1]);
        tokens.revoke(ids[1]);
        assert_eq!(ids.map(|id| tokens.may_be_revoked(&id, 0)), [true, true, false]);
        tokens.revoke(ids[2]);
        assert_eq!(ids.map(|id| tokens.may_be_revoked(&id, 0)), [false, true, true]);
    }

    #[test]
    fn a_stale_replica_cannot_revive_a_token_that_may_be_revoked() {
        let tokens = Tokens::new(TTL, 10);
        let [revoked, other] = [1, 2].map(|n| TokenId([n; 32]));
        let is_revived = |id, valid_at| {
            tokens.revive(seconds(0), id, "ann", 2, valid_at);
            tokens.user(seconds(0), &id, &auth(2)).is_some()
        };
        tokens.revoke(revoked);
        assert!(!is_revived(revoked, 5));
        assert!(is_revived(other, 5));
        tokens.skip_to(20);
        assert!(!is_revived(other, 19));
        assert!(is_revived(other, 20));
    }

    #[test]
    fn a_full_table_evicts_the_least_recently_used_token() {
        let tokens = Tokens::new(TTL, 2);
        let auth = auth(2);
        let ids = [1, 2, 3].map(|n| TokenId([n; 32]));
        tokens.assign(seconds(0), ids[0], "ann", 2);
        tokens.assign(seconds(1), ids[1], "ann", 2);
        assert!(tokens.user(seconds(10), &ids[0], &auth).is_some());
        tokens.assign(seconds(11), ids[2], "ann", 2);
        assert_eq!(ids.map(|id| tokens.user(seconds(12), &id, &auth).is_some()), [true, false, true]);
        assert_eq!((tokens.len(), tokens.evicted()), (2, 1));
        // Removing expired tokens frees capacity without an eviction.
        tokens.assign(seconds(400), ids[1], "ann", 2);
        assert_eq!((tokens.len(), tokens.evicted()), (1, 1));
    }
}
