//! Works out which keyspace a call selects, and carries its client's identity from one member to another.

use crate::auth::simple_token_id;
use crate::grpc::Source;
use crate::request::connection::{Connection, Remote, Scope};
use crate::request::limits::Load;
use crate::request::status::keyspace_status;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Request};
use quorate_node::{DEFAULT_KEYSPACE, Node, check_keyspace_name};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// The metadata that selects a keyspace. A response repeats it.
pub const KEYSPACE_HEADER: HeaderName = HeaderName::from_static("quorate-keyspace");

/// A [`Client`], as JSON in Base64. Believed only on a tunnel, which only a peer can open.
const CLIENT_HEADER: HeaderName = HeaderName::from_static("quorate-forwarded-client");

/// Request extension: the host and port that the client of the JSON gateway dialed. Its call's URI has only a path.
#[derive(Clone)]
pub struct DialedAuthority(pub Authority);

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Client {
    address: Option<SocketAddr>,
    is_encrypted: bool,
    common_name: Option<String>,
    client_urls: Option<Vec<String>>,
    /// Whether its connection is [quiet](Load::Quiet), which the tunnel that it shares with others rarely is.
    is_quiet: bool,
    hop: Hop,
}

/// What a member says about a call that it forwards. One of version 0.4.0 says nothing, and ignores this.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::grpc) struct Hop {
    waited_ms: u64,
    /// Whether no fit replica has taken the call, so that an unfit one should.
    pub is_last_resort: bool,
    /// The user of the call's simple token, the auth revision and the log index, if the sender's replica accepts it.
    token_user: Option<(String, u64, u64)>,
}

impl Hop {
    /// `replica` is this member's, if it has one.
    pub(super) fn new(waited: Duration, is_last_resort: bool, replica: Option<&Node>, headers: &HeaderMap) -> Self {
        let token_user = replica.and_then(|replica| replica.vouch_for_token(&simple_token_id(headers)?));
        Self { waited_ms: waited.as_millis() as u64, is_last_resort, token_user }
    }

    /// How much of the call's time has passed at the sender.
    pub(super) fn waited(&self) -> Duration {
        Duration::from_millis(self.waited_ms)
    }

    /// Each member lets a token expire by itself, and the client may have used this one only at the sender.
    pub(super) fn revive_token(&self, replica: &Node, headers: &HeaderMap) {
        if let Some((user, auth_revision, valid_at)) = &self.token_user
            && let Some(token) = simple_token_id(headers)
        {
            replica.revive_token(token, user, *auth_revision, *valid_at);
        }
    }
}

pub(in crate::grpc) struct Origin {
    pub keyspace: String,
    /// See [`super::Selected::client_urls`].
    pub client_urls: Option<Arc<[String]>>,
    /// Set if another member has forwarded the call, which is then not forwarded again.
    pub hop: Option<Hop>,
    connection: Option<Arc<Connection>>,
    is_quiet: bool,
}

impl Origin {
    /// Reads the selection. If the call was forwarded, replaces its connection with the original client's.
    pub fn take(request: &mut Request<Source>) -> Result<Self, Status> {
        let forwarded = request.headers_mut().remove(CLIENT_HEADER);
        let mut connection: Option<Arc<Connection>> = request.extensions().get().cloned();
        let scope = connection.as_ref().map_or(Scope::Any, |connection| connection.scope.clone());
        let keyspace = select(request.headers(), &scope)?;
        let mut hop = None;
        let client_urls = match &scope {
            Scope::Any => None,
            Scope::Keyspace(_) => {
                let scheme = if connection.as_ref().is_some_and(|it| it.encrypted) { "https" } else { "http" };
                let is_tcp = connection.as_ref().is_some_and(|it| it.remote != Remote::Unix);
                let of_gateway = request.extensions().get().map(|DialedAuthority(authority)| authority);
                let authority = request.uri().authority().or(of_gateway).filter(|_| is_tcp);
                Some(authority.map(|authority| format!("{scheme}://{authority}")).into_iter().collect())
            }
            Scope::Tunnel => {
                let json = forwarded.and_then(|value| BASE64_STANDARD.decode(value).ok());
                let client = json.and_then(|json| serde_json::from_slice::<Client>(&json).ok());
                let client = client.ok_or_else(|| Status::internal("a forwarded call does not describe its client"))?;
                let original = Arc::new(Connection {
                    remote: client.address.map_or(Remote::Unix, Remote::Tcp),
                    encrypted: client.is_encrypted,
                    common_name: client.common_name.map(Into::into),
                    scope: Scope::Any,
                });
                request.extensions_mut().insert(Arc::clone(&original));
                connection = Some(original);
                hop = Some(client.hop);
                if client.is_quiet && Load::of(request.extensions()) != Load::Excessive {
                    request.extensions_mut().insert(Load::Quiet);
                }
                client.client_urls.map(Into::into)
            }
        };
        let is_quiet = Load::of(request.extensions()) == Load::Quiet;
        Ok(Self { keyspace, client_urls, hop, connection, is_quiet })
    }

    /// Adds the headers from which another member reads this origin.
    pub fn write(&self, headers: &mut HeaderMap, hop: Hop) -> Result<(), Status> {
        let client_urls = self.client_urls.as_deref().map(Vec::from);
        let mut client = Client { client_urls, is_quiet: self.is_quiet, hop, ..Client::default() };
        if let Some(connection) = &self.connection {
            client.address = match connection.remote {
                Remote::Tcp(address) => Some(address),
                Remote::Unix => None,
            };
            client.is_encrypted = connection.encrypted;
            client.common_name = connection.common_name.as_deref().map(str::to_owned);
        }
        let json = serde_json::to_vec(&client).map_err(|error| Status::internal(error.to_string()))?;
        for (name, text) in [(CLIENT_HEADER, &BASE64_STANDARD.encode(json)), (KEYSPACE_HEADER, &self.keyspace)] {
            headers.insert(name, HeaderValue::from_str(text).map_err(|error| Status::internal(error.to_string()))?);
        }
        Ok(())
    }
}

/// The keyspace that a call will be routed to, or `None` if its selection will be rejected.
pub fn selected_keyspace(metadata: &HeaderMap, connection: Option<&Arc<Connection>>) -> Option<String> {
    select(metadata, connection.map_or(&Scope::Any, |connection| &connection.scope)).ok()
}

/// The metadata may repeat what the connection has selected, but not contradict it.
fn select(headers: &HeaderMap, scope: &Scope) -> Result<String, Status> {
    let mut names = headers.get_all(KEYSPACE_HEADER).iter().map(|value| String::from_utf8_lossy(value.as_bytes()));
    let name = match scope {
        Scope::Keyspace(bound) => (**bound).to_owned(),
        Scope::Any => names.next().unwrap_or(DEFAULT_KEYSPACE.into()).into_owned(),
        Scope::Tunnel => names.next().unwrap_or_default().into_owned(),
    };
    check_keyspace_name(&name).map_err(keyspace_status)?;
    match (names.all(|other| other == name), scope) {
        (true, _) => Ok(name),
        (false, Scope::Keyspace(_)) => {
            Err(Status::permission_denied(format!("quorate: this connection serves only keyspace {name:?}")))
        }
        (false, Scope::Any | Scope::Tunnel) => Err(Status::invalid_argument("quorate: the call selects two keyspaces")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::limits::Account;
    use tonic::Code;

    fn request(scope: Scope, common_name: Option<&str>, headers: HeaderMap) -> Request<Source> {
        let remote = Remote::Tcp(([127, 0, 0, 1], 7).into());
        let connection = Connection { remote, encrypted: true, common_name: common_name.map(Into::into), scope };
        let mut request = Request::post("https://a.ks.test:2379/m").extension(Arc::new(connection));
        *request.headers_mut().unwrap() = headers;
        request.body(Source::Empty).unwrap()
    }

    #[test]
    fn metadata_cannot_leave_a_bound_connection() {
        let bound = || Scope::Keyspace("a".into());
        for (scope, names, expected) in [
            (Scope::Any, &["a"][..], Ok("a")),
            (Scope::Any, &[], Ok("default")),
            (Scope::Any, &["a", "b"], Err(Code::InvalidArgument)),
            (Scope::Any, &[""], Err(Code::InvalidArgument)),
            (Scope::Tunnel, &[], Err(Code::InvalidArgument)),
            (bound(), &[], Ok("a")),
            (bound(), &["a"], Ok("a")),
            (bound(), &["default"], Err(Code::PermissionDenied)),
        ] {
            let headers = names.iter().map(|name| (KEYSPACE_HEADER, HeaderValue::from_static(name))).collect();
            let selected = select(&headers, &scope).map_err(|failure| failure.code());
            assert_eq!(selected, expected.map(str::to_owned), "{names:?} on {scope:?}");
        }
    }

    #[test]
    fn a_quiet_client_stays_quiet_in_a_heavy_tunnel() {
        let heavy = Arc::new(Account::default());
        let _unread = heavy.hold(1 << 20);
        for (account, scope, expected) in [
            (Arc::default(), Scope::Tunnel, Load::Quiet),
            (heavy.clone(), Scope::Tunnel, Load::Heavy),
            (Arc::default(), Scope::Any, Load::Heavy),
        ] {
            let mut headers = HeaderMap::new();
            let mut original = request(Scope::Keyspace("a".into()), None, HeaderMap::new());
            original.extensions_mut().insert(account);
            Origin::take(&mut original).unwrap().write(&mut headers, Hop::default()).unwrap();
            let mut forwarded = request(scope, None, headers);
            forwarded.extensions_mut().insert(heavy.clone());
            Origin::take(&mut forwarded).unwrap();
            assert_eq!(Load::of(forwarded.extensions()), expected);
        }
    }

    #[test]
    fn only_a_tunnel_can_vouch_for_a_client() {
        let mut headers = HeaderMap::new();
        let mut original = request(Scope::Keyspace("a".into()), Some("zoë@a"), HeaderMap::new());
        Origin::take(&mut original).unwrap().write(&mut headers, Hop::default()).unwrap();
        for (scope, expected) in [(Scope::Tunnel, Some("zoë@a")), (Scope::Any, None)] {
            let mut forwarded = request(scope, None, headers.clone());
            let origin = Origin::take(&mut forwarded).unwrap();
            let connection: &Arc<Connection> = forwarded.extensions().get().unwrap();
            assert_eq!((origin.keyspace.as_str(), connection.common_name.as_deref()), ("a", expected));
            assert_eq!(origin.client_urls, expected.map(|_| ["https://a.ks.test:2379".to_owned()].into()));
        }
    }
}
