//! Autopilot calls: resolving addresses, and authenticating both sides with the join token.

use super::{ADDRESSES_MAX, URLS_MAX};
use crate::common::error::Error;
use crate::common::options::Autopilot;
use crate::common::settings::Settings;
use crate::common::urls;
use crate::data_dir::identity::DataIdentity;
use crate::env::Env;
use crate::peer;
use bytes::Bytes;
use futures::future::join_all;
use hmac::{Hmac, KeyInit, Mac};
use prost::Message;
use quorate_core::ClusterId;
use quorate_endpoint::Patience;
use quorate_proto::autopilot_v1 as pb;
use sha2::Sha256;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::time::{Instant, timeout_at};

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// A join waits for up to two membership changes.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// One address to dial: a URL, and optionally one of the socket addresses that its host resolves to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address {
    pub url: String,
    pub socket: Option<SocketAddr>,
}

impl Address {
    pub fn of(url: &str) -> Self {
        Self { url: url.to_owned(), socket: None }
    }

    pub fn from_pb(address: &pb::Address) -> Self {
        Self { url: address.url.clone(), socket: address.socket_address.parse().ok() }
    }

    pub fn to_pb(&self) -> pb::Address {
        pb::Address { url: self.url.clone(), socket_address: self.socket.map(|at| at.to_string()).unwrap_or_default() }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)?;
        self.socket.map_or(Ok(()), |socket| write!(f, " ({})", socket.ip()))
    }
}

/// Why an autopilot call failed. A server sends the message to its caller.
#[derive(Debug, thiserror::Error)]
pub(super) enum RpcError {
    /// Either side rejected the call or its address.
    #[error("{0}")]
    Rejected(String),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Node(#[from] Error),
}

pub(super) fn rejected(reason: impl ToString) -> RpcError {
    RpcError::Rejected(reason.to_string())
}

/// This process's side of autopilot calls.
pub(crate) struct Rpc {
    pub(super) env: Arc<dyn Env>,
    pub(super) settings: Autopilot,
    pub(super) peer_urls: Vec<String>,
    zone: String,
    cluster_token: String,
    is_encrypted: bool,
}

impl Rpc {
    /// `None` if autopilot is off.
    pub fn new(config: &Settings, env: &Arc<dyn Env>) -> Option<Arc<Self>> {
        Some(Arc::new(Self {
            env: env.clone(),
            settings: config.options.autopilot.clone()?,
            peer_urls: config.initial_advertise_peer_urls.clone(),
            zone: config.options.zone.clone().unwrap_or_default(),
            cluster_token: config.initial_cluster_token.clone(),
            is_encrypted: config.options.encryption.is_some(),
        }))
    }

    /// Expands a join URL into all of its addresses. A name with both IPv4 and IPv6 addresses is taken to list each
    /// member twice, so only the IPv4 ones are used.
    pub(super) async fn resolve(&self, url: &str) -> Result<Vec<Address>, RpcError> {
        let endpoint = urls::parse(url).map_err(rejected)?;
        if endpoint.is_local() || endpoint.ip().is_some() {
            return Ok(vec![Address::of(url)]);
        }
        let resolved = tokio::time::timeout(Patience::MAX, self.env.resolve(endpoint)).await;
        let mut sockets = resolved.map_err(|_| rejected("DNS lookup timed out"))??;
        if sockets.iter().any(SocketAddr::is_ipv4) {
            sockets.retain(SocketAddr::is_ipv4);
        }
        match sockets.len() {
            // This `Env` does not resolve names.
            0 => Ok(vec![Address::of(url)]),
            // Debian maps a host's own name to 127.0.1.1. That address would lead other candidates to themselves.
            1 if sockets[0].ip().is_loopback() => Ok(vec![Address::of(url)]),
            1..=ADDRESSES_MAX => {
                Ok(sockets.into_iter().map(|socket| Address { url: url.to_owned(), socket: Some(socket) }).collect())
            }
            count => Err(rejected(format!("the name has {count} addresses; the limit is {ADDRESSES_MAX}"))),
        }
    }

    pub(super) fn request(&self, action: pb::Action, cluster_id: Option<ClusterId>, member_id: u64) -> pb::Request {
        pb::Request {
            action: action.into(),
            nonce: self.env.random_u64(),
            cluster_token: self.cluster_token.clone(),
            cluster_id: cluster_id.map_or(0, ClusterId::get),
            member_id,
            peer_urls: self.peer_urls.clone(),
            target_id: 0,
            replica_ids: Vec::new(),
        }
    }

    pub(super) fn response(&self, member_id: u64, state: pb::response::State) -> pb::Response {
        pb::Response {
            member_id,
            peer_urls: self.peer_urls.clone(),
            zone: self.zone.clone(),
            cluster_size: self.settings.cluster_size as u32,
            state: Some(state),
            sender_removed: false,
            released_replica_ids: Vec::new(),
            is_encrypted: self.is_encrypted,
        }
    }

    pub(super) async fn call(&self, address: &Address, request: &pb::Request) -> Result<pb::Response, RpcError> {
        let envelope = self.seal(b"request", request);
        let connecting = match address.socket {
            Some(socket) => self.env.connect_to(address.url.clone(), socket),
            None => self.env.connect(address.url.clone()),
        };
        let sent = envelope.clone();
        let exchange = async move { peer::call_autopilot(connecting.await?, &sent).await };
        let timeout = if request.action() == pb::Action::Join { JOIN_TIMEOUT } else { CALL_TIMEOUT };
        // The time includes the action's, so each action has its own patience.
        let call = format!("{address} {:?}", request.action());
        let reply = self.env.patience().attempt(&call, timeout, exchange).await?;
        if !reply.error.is_empty() {
            return Err(rejected(reply.error));
        }
        self.open(&envelope.mac, &reply)
    }

    /// Tries the URLs of one member in turn.
    pub(super) async fn call_any(&self, urls: &[String], request: &pb::Request) -> Result<pb::Response, RpcError> {
        let mut errors = Vec::new();
        for url in urls.iter().take(URLS_MAX) {
            match self.call(&Address::of(url), request).await {
                Ok(response) => return Ok(response),
                Err(error) => errors.push(format!("{url}: {error}")),
            }
        }
        Err(rejected(errors.join("; ")))
    }

    /// `urls` and the join URLs, without this member's own.
    pub(super) fn with_join_urls(&self, urls: impl Iterator<Item = String>) -> BTreeSet<String> {
        urls.chain(self.settings.join.iter().cloned()).filter(|url| !self.peer_urls.contains(url)).collect()
    }

    /// Asks the members at `urls` and at the join URLs which of these replicas their keyspaces no longer have.
    pub async fn released_replicas(&self, me: &DataIdentity, urls: &[String], replicas: &BTreeSet<u32>) -> Vec<u32> {
        let urls = self.with_join_urls(urls.iter().cloned());
        let addresses = join_all(urls.iter().map(|url| self.resolve(url))).await.into_iter().flatten().flatten();
        let mut request = self.request(pb::Action::Describe, Some(me.cluster_id), me.member_id.get());
        request.replica_ids.extend(replicas);
        let responses = join_all(addresses.map(async |address| self.call(&address, &request).await)).await;
        responses.into_iter().flatten().flat_map(|response| response.released_replica_ids).collect()
    }

    /// The peer URLs of the processes behind a join URL that respond within `timeout`.
    pub async fn urls_behind(&self, me: &DataIdentity, url: &str, timeout: Duration) -> Vec<String> {
        let deadline = Instant::now() + timeout;
        let Ok(Ok(addresses)) = timeout_at(deadline, self.resolve(url)).await else { return Vec::new() };
        let request = self.request(pb::Action::Describe, Some(me.cluster_id), me.member_id.get());
        let urls = addresses.into_iter().map(async |address| match address.socket {
            None => Some(vec![address.url]),
            Some(_) => Some(timeout_at(deadline, self.call(&address, &request)).await.ok()?.ok()?.peer_urls),
        });
        join_all(urls).await.into_iter().flatten().flat_map(|urls| urls.into_iter().take(URLS_MAX)).collect()
    }

    /// Authenticates a request, runs `handler` on it and signs the response.
    pub(super) async fn serve<F: Future<Output = Result<pb::Response, RpcError>>>(
        &self,
        envelope: pb::Envelope,
        handler: impl FnOnce(pb::Request) -> F,
    ) -> pb::Envelope {
        let response = match self.authenticate(&envelope) {
            Ok(request) => handler(request).await,
            Err(error) => Err(error),
        };
        response.map_or_else(rejection, |response| self.seal(&envelope.mac, &response))
    }

    fn authenticate(&self, envelope: &pb::Envelope) -> Result<pb::Request, RpcError> {
        let request: pb::Request = self.open(b"request", envelope)?;
        if request.cluster_token != self.cluster_token {
            return Err(rejected("--initial-cluster-token does not match"));
        }
        if request.member_id == 0 || !(1..=URLS_MAX).contains(&request.peer_urls.len()) {
            return Err(rejected(format!("a request needs a member ID and between 1 and {URLS_MAX} peer URLs")));
        }
        request.peer_urls.iter().try_for_each(|url| urls::parse(url).map(drop)).map_err(rejected)?;
        Ok(request)
    }

    fn mac(&self, context: &[u8], body: &[u8]) -> Hmac<Sha256> {
        let key = self.settings.join_token.as_deref().unwrap_or_default();
        let mac = Hmac::new_from_slice(key.as_bytes()).unwrap_or_else(|_| unreachable!("HMAC takes any key length"));
        mac.chain_update(context).chain_update(body)
    }

    fn seal(&self, context: &[u8], message: &impl Message) -> pb::Envelope {
        let body = Bytes::from(message.encode_to_vec());
        let mac = Bytes::copy_from_slice(&self.mac(context, &body).finalize().into_bytes());
        pb::Envelope { body, mac, error: String::new() }
    }

    fn open<M: Message + Default>(&self, context: &[u8], envelope: &pb::Envelope) -> Result<M, RpcError> {
        self.mac(context, &envelope.body)
            .verify_slice(&envelope.mac)
            .map_err(|_| rejected("the join token does not match"))?;
        M::decode(envelope.body.clone()).map_err(|error| rejected(format!("malformed autopilot message: {error}")))
    }
}

pub(crate) fn rejection(error: impl fmt::Display) -> pb::Envelope {
    pb::Envelope { error: error.to_string(), ..pb::Envelope::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::config::Config;
    use crate::common::options::NodeOptions;
    use crate::env::OsEnv;

    fn rpc(join_token: Option<&str>, cluster_token: &str) -> Arc<Rpc> {
        let autopilot = Autopilot { join_token: join_token.map(Into::into), ..Autopilot::new(["http://a:1"]) };
        let config = Config { initial_cluster_token: cluster_token.into(), ..Config::default() };
        let env: Arc<dyn Env> = Arc::new(OsEnv::new());
        let options = NodeOptions { autopilot: Some(autopilot), ..NodeOptions::default() };
        Rpc::new(&Settings::new(Config { options, ..config }, false).unwrap(), &env).unwrap()
    }

    #[test]
    fn a_request_needs_both_tokens() {
        let server = rpc(Some("secret"), "prod");
        for (client, expected) in [
            (rpc(Some("secret"), "prod"), Ok(())),
            (rpc(Some("other"), "prod"), Err("the join token does not match")),
            (rpc(None, "prod"), Err("the join token does not match")),
            (rpc(Some("secret"), "test"), Err("--initial-cluster-token does not match")),
        ] {
            let envelope = client.seal(b"request", &client.request(pb::Action::Join, None, 7));
            let outcome = server.authenticate(&envelope).map(drop).map_err(|error| error.to_string());
            assert_eq!(outcome, expected.map_err(str::to_owned));
            assert!(!envelope.encode_to_vec().windows(6).any(|bytes| bytes == b"secret"));
        }
    }

    #[tokio::test]
    async fn a_response_is_valid_only_for_its_request() {
        let rpc = rpc(Some("secret"), "prod");
        let [first, second] = [(); 2].map(|()| rpc.seal(b"request", &rpc.request(pb::Action::Describe, None, 7)));
        let reply = rpc.serve(first.clone(), async |_| Ok(pb::Response::default())).await;
        assert!(rpc.open::<pb::Response>(&first.mac, &reply).is_ok());
        assert!(rpc.open::<pb::Response>(&second.mac, &reply).is_err());
    }
}
