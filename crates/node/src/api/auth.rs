//! The node's API for users, roles and tokens. Permissions are checked in [`quorate_core::auth`].

use crate::api::{Node, WithHeader};
use crate::cluster::health;
use crate::common::error::Error;
use crate::keyspace::{Written, auth_cost};
use quorate_core::auth::TokenId;
use quorate_core::{AuthCommand, AuthState, Caller, Command, KeyRange, LogIndex, Rejection};
use std::sync::Arc;

impl Node {
    /// This member's local auth state: users, roles, and whether authentication is enabled.
    pub fn auth(&self) -> Arc<AuthState> {
        self.group().state.store.auth()
    }

    /// The auth state, including every change acknowledged before this call.
    ///
    /// # Errors
    /// [`Error::NotSupportedForLearner`]; no leader or no quorum in time.
    #[doc(hidden)]
    pub async fn auth_linearizable(&self) -> Result<WithHeader<Arc<AuthState>>, Error> {
        self.default.reject_on_learner()?;
        self.group().linearize().await?;
        Ok(WithHeader { header: self.default.header(), body: self.auth() })
    }

    /// Changes users or roles, or turns authentication on or off.
    ///
    /// This affects only the handle's keyspace. Like the server's `--enable-auth`, it does not look at the others.
    ///
    /// # Errors
    /// Rejections of [`quorate_core::apply`]; [`Rejection::NoSpace`] if a user, role, grant or permission would be
    /// added beyond the quota or under NOSPACE. Some errors leave the outcome unknown; see [`Error`].
    pub async fn auth_change(&self, command: AuthCommand) -> Result<WithHeader<()>, Error> {
        self.default.reject_on_learner()?;
        self.default.check_auth_change(&command).await?;
        let cost = auth_cost(&command);
        let written = self.default.write_system_rows(Command::Auth(command), cost).await?;
        Ok(WithHeader { header: self.default.header_at(written.revision), body: () })
    }

    /// Replicates a token for a user whose password, as of `credentials_revision`, has been verified. Returns the log
    /// index of the assignment: a member knows the token once it has applied that index.
    ///
    /// # Errors
    /// [`Rejection::AuthNotEnabled`], [`Rejection::AuthFailed`] if the user was deleted, [`Rejection::AuthOldRevision`]
    /// if the password has since changed; as [`Keyspace::execute`](crate::Keyspace::execute).
    #[doc(hidden)]
    pub async fn token_assign(
        &self,
        user: &str,
        token: TokenId,
        credentials_revision: u64,
    ) -> Result<WithHeader<LogIndex>, Error> {
        self.default.reject_on_learner()?;
        let command = AuthCommand::TokenAssign { user: user.to_owned(), token, credentials_revision };
        let Written { revision, index, .. } = self.default.write(Command::Auth(command)).await?;
        Ok(WithHeader { header: self.default.header_at(revision), body: LogIndex::new(index) })
    }

    /// Revokes a token on this replica, and then through the log on the others. Returns `false` without that second
    /// step if a member may run version 0.4.0, which would stop at the entry.
    ///
    /// # Errors
    /// As [`Keyspace::execute`](crate::Keyspace::execute).
    #[doc(hidden)]
    pub async fn token_revoke(&self, token: TokenId) -> Result<bool, Error> {
        self.group().state.revoke_token(token);
        // Any member may get a replica of this keyspace, and with it the log.
        if !health::is_every_member_newer_than_0_4(self.fleet().cluster(), self.config()).await? {
            return Ok(false);
        }
        self.default.write(Command::Auth(AuthCommand::TokenRevoke { token })).await?;
        Ok(true)
    }

    /// The log index at which this replica judges tokens.
    #[doc(hidden)]
    pub fn token_index(&self) -> LogIndex {
        LogIndex::new(self.group().state.applied().index)
    }

    /// Whether a token that was valid at that [index](Self::token_index) has been revoked since, or a snapshot has
    /// skipped the entries that would tell. Expiry does not count.
    #[doc(hidden)]
    pub fn may_token_be_revoked(&self, token: &TokenId, valid_at: LogIndex) -> bool {
        self.group().state.tokens.may_be_revoked(token, valid_at.get())
    }

    /// Grows whenever the answer of [`Self::may_token_be_revoked`] changes for a token.
    #[doc(hidden)]
    pub fn token_revocations(&self) -> u64 {
        self.group().state.tokens.revocations()
    }

    /// Resolves a token that was assigned at log index `index`. Catches up first if this member has not applied that
    /// index.
    ///
    /// # Errors
    /// [`Rejection::InvalidAuthToken`]; no leader or no quorum in time.
    #[doc(hidden)]
    pub async fn token_caller(&self, token: &TokenId, index: LogIndex) -> Result<Caller, Error> {
        let state = &self.group().state;
        if state.applied().index < index.get() {
            // The client could have made the index up, so do not wait for it. One read index round covers every real
            // token.
            self.group().linearize().await?;
        }
        let auth = self.auth();
        let user = state.tokens.user(state.now(), token, &auth).ok_or(Rejection::InvalidAuthToken)?;
        Ok(Caller::User { name: user, auth_revision: auth.revision() })
    }

    /// The user of a token that is valid here, the auth revision and the applied index, for the member to which a call
    /// is forwarded. This counts as a use of the token.
    #[doc(hidden)]
    pub fn vouch_for_token(&self, token: &TokenId) -> Option<(String, u64, u64)> {
        let state = &self.group().state;
        let valid_at = state.applied().index;
        let auth = self.auth();
        Some((state.tokens.user(state.now(), token, &auth)?.to_string(), auth.revision(), valid_at))
    }

    /// Registers a token again that has expired here while its client used it on the member that
    /// [vouches](Self::vouch_for_token) for it. That member may be stale, so its auth revision must be this one's,
    /// and this one must know that the token has not been revoked since `valid_at`.
    #[doc(hidden)]
    pub fn revive_token(&self, token: TokenId, user: &str, auth_revision: u64, valid_at: u64) {
        let state = &self.group().state;
        let auth = self.auth();
        if let Some(record) = auth.users().get(user)
            && auth.enabled()
            && auth.revision() == auth_revision
            && state.tokens.user(state.now(), &token, &auth).is_none()
        {
            state.tokens.revive(state.now(), token, user, record.credentials_revision, valid_at);
        }
    }

    /// Checks against the local auth state that this handle's caller may read every key in `range`.
    ///
    /// # Errors
    /// As [`AuthState::check_read`].
    #[doc(hidden)]
    pub fn check_read(&self, range: &KeyRange) -> Result<(), Rejection> {
        self.default.check_read(range)
    }
}
