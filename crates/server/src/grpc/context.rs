//! The per-request context that handlers receive. Everything done through [`RequestContext::node`] runs with the
//! client's permissions.

use crate::auth::{Credentials, DirectCaller, Password, certificate_user};
use crate::grpc::admission::Admission;
use crate::grpc::anonymous::{Seat, is_anonymous};
use crate::grpc::rights::AuthVersion;
use crate::grpc::routing::Selected;
use crate::grpc::{KeyspaceBudget, Rule, SharedState};
use crate::request::connection::Remote;
use crate::request::limits::Payer;
use crate::request::method::Method;
use crate::request::status::{rejected, status};
use http::HeaderValue;
use quorate_core::auth::TokenId;
use quorate_core::{AuthState, Caller, LogIndex, Rejection};
use quorate_node::{Error, LocalKeyspace, Node};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// Maximum reauthentications per request. Each one takes a further change to users or roles while the request is in
/// flight.
const REAUTHENTICATIONS_MAX: u32 = 32;

const CATCH_UP_TIMEOUT_MIN: Duration = Duration::from_secs(1);

fn token_text(header: &HeaderValue) -> Option<&str> {
    let text = header.to_str().ok()?;
    Some(text.trim_prefix("Bearer "))
}

/// A client's credentials and its handle to the server.
#[derive(Clone)]
pub struct RequestContext {
    shared: Arc<SharedState>,
    credentials: Credentials,
    /// See [`Self::outliving_token`].
    outlives_token: bool,
    /// A log index from before the token was last accepted.
    token_valid_at: LogIndex,
    /// Administers the member and the call's keyspace on behalf of the client. For data, see [`Self::keyspace`].
    pub node: Node,
    /// The call's keyspace with full privileges. It hides [`SharedState::system`], which is always the default.
    pub system: Node,
    /// The limits of the call's keyspace.
    pub budget: Arc<KeyspaceBudget>,
    /// Charges the call's messages.
    pub payer: Payer,
    /// Set if the call began without a login, although its keyspace has authentication on.
    pub seat: Option<Arc<Seat>>,
    /// The client, which takes turns with the others in the queues of `budget`.
    pub remote: Remote,
    /// See [`Selected::client_urls`].
    pub client_urls: Option<Arc<[String]>>,
    /// Set for the calls that manage keyspaces or recover, and before the member is ready, unless the call was relayed.
    pub direct_caller: Option<DirectCaller>,
    /// Whether the call is executed although the member is not ready.
    pub is_early: bool,
    /// When the client stops waiting, if it has said so.
    pub deadline: Option<Instant>,
    /// Set for a [tracked](crate::request::tracked) put or delete.
    pub request_id: Option<quorate_core::request_id::RequestId>,
}

impl RequestContext {
    /// Creates a context that stays anonymous until `credentials` are validated.
    pub fn new(
        shared: Arc<SharedState>,
        credentials: Credentials,
        selected: Option<Selected>,
        budget: Arc<KeyspaceBudget>,
    ) -> Self {
        let (system, client_urls) =
            selected.map_or_else(|| (shared.system.clone(), None), |it| (it.system, it.client_urls));
        let node = system.on_behalf_of_confirmed(Caller::Anonymous);
        Self {
            shared,
            credentials,
            outlives_token: false,
            token_valid_at: LogIndex::new(0),
            node,
            system,
            payer: Payer::internal(&budget),
            seat: None,
            budget,
            remote: Remote::of(None),
            client_urls,
            direct_caller: None,
            is_early: false,
            deadline: None,
            request_id: None,
        }
    }

    /// Returns a copy for a call that waits after its credentials were accepted. The client cannot renew the token of a
    /// call in flight, so reauthenticating keeps the user after the token has expired. It still fails once the user
    /// signs out, is deleted or gets a new password, and requests are checked against the current permissions.
    pub fn outliving_token(&self) -> Self {
        Self { outlives_token: true, ..self.clone() }
    }

    /// Returns a copy authenticated against the current auth state. Long-running calls use this because users and roles
    /// may have changed.
    ///
    /// # Errors
    /// Fails if the token is invalid or expired, or if validating it needs a leader and there is none.
    pub async fn reauthenticate(&self) -> Result<Self, Status> {
        let mut ctx = self.clone();
        ctx.authenticate().await?;
        Ok(ctx)
    }

    /// Authenticates the client.
    ///
    /// # Errors
    /// As [`reauthenticate`](Self::reauthenticate).
    async fn authenticate(&mut self) -> Result<(), Status> {
        let caller = if self.outlives_token {
            self.current_caller(&self.system.auth()).map_err(rejected)?
        } else {
            if matches!(self.credentials, Credentials::Token(_)) {
                self.token_valid_at = self.system.token_index();
            }
            self.identify().await?
        };
        if caller != *self.node.caller() {
            self.node = self.system.on_behalf_of_confirmed(caller);
        }
        Ok(())
    }

    /// The client of an open call, with its permissions in `auth`. If the call began while authentication was off, only
    /// a certificate can name its user.
    ///
    /// # Errors
    /// Fails if the user was deleted, has a new password or may have signed out.
    pub fn current_caller(&self, auth: &AuthState) -> Result<Caller, Rejection> {
        let Some(name) = self.user() else { return Ok(self.certificate_caller(auth)) };
        if self.simple_token().is_some_and(|token| self.system.may_token_be_revoked(&token, self.token_valid_at)) {
            return Err(Rejection::InvalidAuthToken);
        }
        auth.check_user(self.node.caller())?;
        Ok(auth.authenticated_caller(name))
    }

    /// The user that the client's certificate names, if that is its only credential.
    fn certificate_caller(&self, auth: &AuthState) -> Caller {
        let Credentials::CommonName(name) = &self.credentials else { return Caller::Anonymous };
        certificate_user(name, self.system.keyspace_name())
            .map_or(Caller::Anonymous, |user| auth.authenticated_caller(user))
    }

    /// Identifies the caller. All callers are anonymous while authentication is disabled.
    async fn identify(&self) -> Result<Caller, Status> {
        if !self.system.auth().enabled() {
            return Ok(Caller::Anonymous);
        }
        match &self.credentials {
            Credentials::None => Ok(Caller::Anonymous),
            Credentials::CommonName(_) => Ok(self.certificate_caller(&self.system.auth())),
            Credentials::Token(token) => {
                self.token_caller(token).await.inspect_err(|_| self.metrics.tokens_rejected.increment())
            }
            // Boxed so that it does not enlarge the future of every call.
            Credentials::Password(given) => Box::pin(self.password_caller(given)).await,
        }
    }

    async fn token_caller(&self, token: &HeaderValue) -> Result<Caller, Status> {
        let token = token_text(token).ok_or_else(|| rejected(Rejection::InvalidAuthToken))?;
        self.tokens.caller(&self.system, token).await
    }

    /// The simple token that has identified the client, if one has.
    pub fn simple_token(&self) -> Option<TokenId> {
        let Credentials::Token(token) = &self.credentials else { return None };
        self.user().and_then(|_| self.tokens.revocable_id(token_text(token)?))
    }

    /// Without a quorum, this member's own state decides, and that may be stale.
    async fn password_caller(&self, given: &Password) -> Result<Caller, Status> {
        if let Some(token) = given.token.as_ref().filter(|_| self.system.has_leader())
            && let Ok(Ok(caller)) = tokio::time::timeout(self.catch_up_timeout(), self.token_caller(token)).await
        {
            return Ok(caller);
        }
        self.try_catch_up().await;
        if let Some((auth, true)) = self.check_password(&given.user, &given.password).await? {
            return Ok(auth.authenticated_caller(&given.user));
        }
        self.metrics.logins_failed.increment();
        Err(rejected(Rejection::AuthFailed))
    }

    /// Returns the users and roles after the check, and its result. `None` if the password has changed meanwhile.
    ///
    /// A check may wait for long, and must not hold those meanwhile: each change would leave another copy in memory.
    pub async fn check_password(&self, user: &str, password: &str) -> Result<Option<(Arc<AuthState>, bool)>, Status> {
        let hash_in = |auth: &AuthState| auth.users().get(user).and_then(|user| user.password.clone());
        let hash = hash_in(&self.system.auth());
        let is_correct = self.budget.passwords.verify(hash.clone(), password.to_owned()).await?;
        let auth = self.system.auth();
        Ok((hash_in(&auth) == hash).then_some((auth, is_correct)))
    }

    /// How long to wait for the latest auth state. A cluster with a longer election timeout expects slower members.
    fn catch_up_timeout(&self) -> Duration {
        self.system.config().election_timeout.max(CATCH_UP_TIMEOUT_MIN)
    }

    /// Waits briefly for the latest auth state. If that times out, the local state decides.
    async fn try_catch_up(&self) {
        if self.system.has_leader() {
            let _ = Box::pin(tokio::time::timeout(self.catch_up_timeout(), self.system.local().catch_up())).await;
        }
    }

    /// Authenticates the client and checks it against a method's rule.
    ///
    /// # Errors
    /// As [`reauthenticate`](Self::reauthenticate), [`Rule::check`] and [`Node::confirm_caller`].
    pub async fn authorize(&mut self, method: Method) -> Result<(), Status> {
        let rule = method.rule();
        let Some(confirmation) = method.confirmation() else { return self.authorize_locally(rule).await };
        let before = AuthVersion::of(&self.system.auth());
        self.authorize_locally(rule).await?;
        let auth = self.system.auth();
        let needs_root =
            rule == Rule::Root || method.reveals_more_to_root() && auth.check_root(self.node.caller()).is_ok();
        let caller = match self.certificate_caller(&auth) {
            // A certificate does not depend on this replica's state, which may lack a new password or `auth enable`.
            Caller::User { name, .. } => Caller::User { name, auth_revision: u64::MAX },
            Caller::System | Caller::Anonymous => self.node.caller().clone(),
        };
        drop(auth);
        self.system.on_behalf_of(caller).confirm_caller(needs_root, confirmation).await.map_err(status)?;
        if AuthVersion::of(&self.system.auth()) == before {
            return Ok(());
        }
        // Boxed so that it does not enlarge the future of every call.
        Box::pin(self.authorize_locally(rule)).await
    }

    async fn authorize_locally(&mut self, rule: Rule) -> Result<(), Status> {
        self.authenticate().await?;
        if rule.check(&self.system.auth(), self.node.caller()).is_ok() {
            return Ok(());
        }
        // Another member may have just acknowledged a change that grants access.
        self.try_catch_up().await;
        self.authenticate().await?;
        rule.check(&self.system.auth(), self.node.caller()).map_err(rejected)
    }

    /// Executes a request on behalf of the client.
    ///
    /// If users or roles change between authentication and execution, the request has no effect and is retried after
    /// reauthenticating, so clients are not affected by unrelated changes. etcd did the same up to 3.4. Later versions
    /// reject the request and leave the retry to clients, most of which do not implement it.
    ///
    /// # Errors
    /// Returns the call's error. That includes an outdated auth revision if reauthenticating cannot advance it, as with
    /// a JWT, whose revision is fixed.
    pub async fn execute<R: Clone, T, F: Future<Output = Result<T, Error>>>(
        &self,
        request: R,
        call: impl Fn(LocalKeyspace, R) -> F,
    ) -> Result<T, Status> {
        let Caller::User { auth_revision, .. } = self.node.caller() else {
            return call(self.keyspace().clone(), request).await.map_err(status);
        };
        let mut last_revision = *auth_revision;
        let mut outcome = call(self.keyspace().clone(), request.clone()).await;
        for _ in 0..REAUTHENTICATIONS_MAX {
            if !matches!(outcome, Err(Error::Rejected(Rejection::AuthOldRevision))) {
                break;
            }
            let ctx = self.reauthenticate().await?;
            match ctx.node.caller() {
                Caller::User { auth_revision, .. } if *auth_revision > last_revision => last_revision = *auth_revision,
                Caller::User { .. } => break,
                Caller::System | Caller::Anonymous => {}
            }
            outcome = call(ctx.keyspace().clone(), request.clone()).await;
        }
        outcome.map_err(status)
    }

    /// The keys, leases and watches of the call's keyspace, with the client's permissions.
    pub fn keyspace(&self) -> &LocalKeyspace {
        self.node.local()
    }

    /// The queues in which the call waits for room.
    pub fn admission(&self) -> Admission<'_> {
        Admission { node: &self.system, budget: &self.budget, payer: &self.payer, remote: self.remote }
    }

    /// The authenticated user's name, if any.
    pub fn user(&self) -> Option<&str> {
        match self.node.caller() {
            Caller::User { name, .. } => Some(name),
            Caller::System | Caller::Anonymous => None,
        }
    }

    /// Whether the connection is bound to a named keyspace. Its client is then a tenant, who must learn nothing about
    /// the other keyspaces or where backups are stored.
    pub fn is_tenant(&self) -> bool {
        self.client_urls.is_some()
    }

    /// See [`is_anonymous`].
    pub fn is_anonymous(&self) -> bool {
        is_anonymous(&self.tokens, &self.system, &self.credentials)
    }

    /// Whether the call has a password instead of relying on a login.
    pub fn has_password(&self) -> bool {
        matches!(self.credentials, Credentials::Password(_))
    }

    /// The state shared by all connections.
    pub fn shared(&self) -> &Arc<SharedState> {
        &self.shared
    }
}

impl Deref for RequestContext {
    type Target = SharedState;

    fn deref(&self) -> &SharedState {
        &self.shared
    }
}
