//! Auth tokens, issued at login and sent with each later request.
//!
//! A simple token is 16 random letters plus the log index at which it was assigned, so that a lagging member knows
//! which index to wait for. Members store only a digest of the letters. A JWT is validated by its signature alone.

use super::Credentials;
use super::jwt::Jwt;
use crate::config::TokenKind;
use crate::error::StartError;
use crate::request::status::{rejected, status};
use http::HeaderMap;
use quorate_core::auth::TokenId;
use quorate_core::{AuthState, Caller, LogIndex, Rejection};
use quorate_node::{Error, Header, Node};
use rand::RngExt;
use sha2::{Digest, Sha256};
use tonic::Status;

/// Length of a simple token's secret, which gives 91 bits of entropy.
const SECRET_LETTERS: usize = 16;

/// Issues and validates tokens.
pub enum Tokens {
    /// etcd's simple tokens.
    Simple,
    /// JSON Web Tokens.
    Jwt(Box<Jwt>),
}

impl Tokens {
    /// Loads the JWT keys, if configured.
    ///
    /// # Errors
    /// Fails if a key cannot be read or does not match the signing method.
    pub fn load(kind: &TokenKind) -> Result<Self, StartError> {
        match kind {
            TokenKind::Simple => Ok(Self::Simple),
            TokenKind::Jwt(options) => Ok(Self::Jwt(Box::new(Jwt::load(options)?))),
        }
    }

    /// Issues a token to a user whose password was verified against `auth`, and returns it with the response header.
    ///
    /// # Errors
    /// The outer error means that signing failed, for example with a verify-only key. The inner error is
    /// [`Rejection::AuthOldRevision`] if the password has changed since, or a timeout if there is no leader.
    pub async fn issue(
        &self,
        node: &Node,
        user: &str,
        auth: &AuthState,
    ) -> Result<Result<(Header, String), Error>, Status> {
        let Some(record) = auth.users().get(user) else { return Ok(Err(Error::Rejected(Rejection::AuthFailed))) };
        match self {
            Self::Simple => {
                let secret = secret();
                let response = node.token_assign(user, token_id(&secret), record.credentials_revision).await;
                Ok(response.map(|response| (response.header, format!("{secret}.{}", response.body))))
            }
            Self::Jwt(jwt) => {
                Ok(Ok((node.local().header(), jwt.sign(user, auth.revision(), keyspace_claim(node).as_deref())?)))
            }
        }
    }

    /// Validates a token and returns the caller that it identifies.
    ///
    /// # Errors
    /// [`Rejection::InvalidAuthToken`], or a timeout if there is no leader.
    pub async fn caller(&self, node: &Node, token: &str) -> Result<Caller, Status> {
        let invalid = || rejected(Rejection::InvalidAuthToken);
        match self {
            Self::Simple => {
                let (id, index) = parse_simple(token).ok_or_else(invalid)?;
                node.token_caller(&id, index).await.map_err(status)
            }
            Self::Jwt(jwt) => jwt.caller(token, keyspace_claim(node).as_deref()).ok_or_else(invalid),
        }
    }

    /// The ID under which the token can be revoked. A JWT has none.
    pub fn revocable_id(&self, token: &str) -> Option<TokenId> {
        match self {
            Self::Simple => parse_simple(token).map(|(id, _)| id),
            Self::Jwt(_) => None,
        }
    }
}

fn parse_simple(token: &str) -> Option<(TokenId, LogIndex)> {
    let (secret, index) = token.split_once('.')?;
    Some((token_id(secret), LogIndex::new(index.parse().ok()?)))
}

/// The ID that a request's token has if it is a simple one.
pub fn simple_token_id(headers: &HeaderMap) -> Option<TokenId> {
    let Credentials::Token(token) = Credentials::of(headers, None) else { return None };
    let token = token.to_str().ok()?;
    let (secret, _index) = token.trim_prefix("Bearer ").split_once('.')?;
    Some(token_id(secret))
}

/// Not the name, because a token must not be valid in a later keyspace of the same name.
fn keyspace_claim(node: &Node) -> Option<String> {
    (node.keyspace_name() != quorate_node::DEFAULT_KEYSPACE).then(|| format!("{:x}", node.cluster_id().get()))
}

fn secret() -> String {
    let mut random = rand::rng();
    (0..SECRET_LETTERS).map(|_| letter(random.random_range(0..52))).collect()
}

/// One of `a` to `z` and `A` to `Z`.
fn letter(number: u8) -> char {
    char::from(if number < 26 { b'a' + number } else { b'A' + number - 26 })
}

fn token_id(secret: &str) -> TokenId {
    TokenId(Sha256::digest(secret).into())
}
