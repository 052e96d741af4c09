//! Authenticates clients by a token in the request headers, or else by their certificate. Authorization happens in
//! [`quorate_core::auth`], when the request is executed.

mod direct;
mod jwt;
mod keyspace_ca;
mod passwords;
mod signature;
mod tokens;

use crate::request::connection::Connection;
use crate::request::headers::TOKEN_HEADER;
use base64::prelude::{BASE64_STANDARD, Engine as _};
pub use direct::DirectCaller;
use http::{HeaderMap, HeaderName, HeaderValue};
pub use keyspace_ca::KeyspaceCa;
pub use passwords::{PASSWORD_CHECK_BYTES, Passwords, imported};
use std::sync::Arc;
pub use tokens::{Tokens, simple_token_id};

/// Marks a request that came through a gateway or proxy. As in etcd, such a request is not authenticated by the client
/// certificate's common name.
pub const GATEWAY_HEADER: HeaderName = HeaderName::from_static("grpcgateway-accept");

/// The credentials that a client presented, not yet validated against the auth state.
#[derive(Clone)]
pub enum Credentials {
    /// No credentials.
    None,
    /// An auth token.
    Token(HeaderValue),
    /// The common name of a verified client certificate.
    CommonName(Arc<str>),
    /// A password, which a member can check without the quorum that a login needs.
    Password(Arc<Password>),
}

/// The credentials of HTTP's Basic scheme.
pub struct Password {
    pub user: String,
    pub password: String,
    /// A token that the client also sent, and that is cheaper to check.
    pub token: Option<HeaderValue>,
}

impl Credentials {
    /// Extracts a password from `authorization`.
    pub fn password(headers: &HeaderMap) -> Option<Self> {
        let encoded = headers.get(http::header::AUTHORIZATION)?.as_bytes().strip_prefix(b"Basic ")?;
        let text = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
        let (user, password) = text.split_once(':')?;
        let token = headers.get(TOKEN_HEADER).cloned();
        Some(Self::Password(Arc::new(Password { user: user.into(), password: password.into(), token })))
    }

    /// Extracts credentials in etcd's order: `token`, then `authorization`, then the certificate. The certificate is
    /// ignored for gateway requests, because it identifies the gateway and not the original caller.
    pub fn of(headers: &HeaderMap, connection: Option<&Connection>) -> Self {
        if let Some(token) = headers.get(TOKEN_HEADER).or_else(|| headers.get(http::header::AUTHORIZATION)) {
            return Self::Token(token.clone());
        }
        match connection.and_then(|connection| connection.common_name.as_ref()) {
            Some(name) if !headers.contains_key(GATEWAY_HEADER) => Self::CommonName(name.clone()),
            Some(_) | None => Self::None,
        }
    }
}

/// The user that a certificate names in a keyspace. All keyspaces share the CA, so in a named one the common name must
/// be `user@keyspace`.
pub fn certificate_user<'a>(common_name: &'a str, keyspace: &str) -> Option<&'a str> {
    if keyspace == quorate_node::DEFAULT_KEYSPACE {
        return Some(common_name);
    }
    common_name.rsplit_once('@').filter(|(user, of)| *of == keyspace && !user.is_empty()).map(|(user, _)| user)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::connection::{Remote, Scope};

    fn describe(headers: &[(&'static str, &'static str)], common_name: Option<&str>) -> String {
        let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        let connection = Connection {
            remote: Remote::Unix,
            encrypted: true,
            common_name: common_name.map(Into::into),
            scope: Scope::Any,
        };
        match Credentials::of(&headers, Some(&connection)) {
            Credentials::None => "nothing".into(),
            Credentials::Password(given) => format!("password of {}", given.user),
            Credentials::Token(token) => format!("token {}", token.to_str().unwrap()),
            Credentials::CommonName(name) => format!("name {name}"),
        }
    }

    #[test]
    fn a_certificate_names_a_user_of_one_keyspace() {
        let users = |name| ["default", "a", "b"].map(|keyspace| certificate_user(name, keyspace));
        assert_eq!(users("root"), [Some("root"), None, None]);
        assert_eq!(users("root@a"), [Some("root@a"), Some("root"), None]);
        assert_eq!(users("root@a@b"), [Some("root@a@b"), None, Some("root@a")]);
    }

    #[test]
    fn token_takes_precedence_and_gateway_certificates_are_ignored() {
        assert_eq!(describe(&[], None), "nothing");
        assert_eq!(describe(&[], Some("ann")), "name ann");
        assert_eq!(describe(&[("authorization", "b.2"), ("token", "a.1")], Some("ann")), "token a.1");
        assert_eq!(describe(&[("authorization", "b.2")], None), "token b.2");
        assert_eq!(describe(&[("grpcgateway-accept", "application/json")], Some("ann")), "nothing");
        assert_eq!(describe(&[("grpcgateway-accept", "x"), ("authorization", "b.2")], Some("ann")), "token b.2");
    }
}
