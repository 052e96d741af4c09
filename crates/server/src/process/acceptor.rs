//! Accepts client connections, completes the TLS handshake, and serves each connection in its own task.
//!
//! At most `connections_max` client connections are open, plus separate allowances for the metrics listeners and for
//! other members' tunnels; further ones wait in the backlog, or replace one that has not logged in. A
//! connection that sends no request in time is closed. At shutdown, in-flight requests get a limited time to finish.

use crate::auth::KeyspaceCa;
use crate::config::{Limits, ServerConfig};
use crate::grpc::{self, KeyspaceBudget, SharedState};
use crate::http::{Dispatcher, StartupGate};
use crate::request::connection::{Connection, Remote, Scope};
use crate::request::limits::{Account, connections_max};
use crate::request::readiness::Readiness;
use crate::telemetry::close::CloseReason;
use crate::telemetry::holders::Holding;
use crate::transport::listener::{ListenSocket, Listener, PROBE_CONNECTIONS_MAX, Serves, TlsMode, configure_socket};
use crate::transport::{self, ConnectionPermit, Stream, Transport, finish_handshake, poll_on_wake};
use futures::FutureExt;
use quorate_endpoint::Backoff;
use quorate_node::budget::{Charge, Use};
use quorate_node::{DEFAULT_KEYSPACE, env};
use quorate_tls::{Accepted, Revocable};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The first byte from a TLS client. No HTTP request starts with it.
const TLS_HANDSHAKE_RECORD: &[u8] = &[0x16];

/// Each member keeps up to two tunnels open. The rest is for those that are still closing.
const TUNNELS_MAX: usize = 256;

/// How long connections wait in the backlog for a member that is not ready. That covers an ordinary restart, even with
/// an election, so that its clients and probes see a delay instead of an error.
const READY_GRACE: Duration = Duration::from_secs(3);

/// How long a connection has to log in, before it may be closed for one that waits to be accepted.
const LOGIN_GRACE: Duration = Duration::from_secs(2);

/// What a connection holds from the moment that it is accepted.
struct Place {
    permit: OwnedSemaphorePermit,
    /// `None` for a probe or a tunnel, which `--max-connections` does not count.
    holding: Option<Holding>,
    account: Arc<Account>,
}

/// Accepts and serves connections.
#[derive(Clone)]
pub struct Acceptor {
    gate: Arc<StartupGate>,
    limits: Limits,
    connections: Arc<Semaphore>,
    probes: Arc<Semaphore>,
    tunnels: Arc<Semaphore>,
    /// `--client-cert-auth`: the common name in a client's certificate is its user name.
    client_cert_auth: bool,
    keyspace_domain: Option<Arc<str>>,
    /// Set in the copy that serves a listener, if that depends on the member being ready.
    readiness: Option<Readiness>,
    /// Set in the copy that serves a TCP listener.
    address: Option<SocketAddr>,
    tasks: TaskTracker,
    /// Cancelled to stop accepting and let in-flight requests finish.
    stop: CancellationToken,
    /// Cancelled to close the remaining connections immediately.
    force_close: CancellationToken,
}

impl Acceptor {
    /// Creates an acceptor that enforces the limits in `config` and runs until `stop` is cancelled.
    pub fn new(
        gate: Arc<StartupGate>,
        config: &ServerConfig,
        keyspace_domain: Option<&str>,
        stop: CancellationToken,
    ) -> Self {
        let limits = &config.limits;
        let connections_max = connections_max(limits.connections_max, config.node.options.memory_bytes);
        Self {
            gate,
            client_cert_auth: config.client_tls.client_cert_auth,
            keyspace_domain: keyspace_domain.map(Into::into),
            limits: limits.clone(),
            connections: Arc::new(Semaphore::new(connections_max.min(Semaphore::MAX_PERMITS))),
            probes: Arc::new(Semaphore::new(PROBE_CONNECTIONS_MAX)),
            tunnels: Arc::new(Semaphore::new(TUNNELS_MAX)),
            readiness: None,
            address: None,
            tasks: TaskTracker::new(),
            stop,
            force_close: CancellationToken::new(),
        }
    }

    /// Starts accepting connections on `listener`.
    pub fn listen(&self, listener: Listener) {
        self.tasks.spawn(self.clone().accept(listener));
    }

    /// As [`listen`](Self::listen), for a listener that serves no data until the member is ready.
    pub fn listen_with(&self, listener: Listener, readiness: Readiness) {
        Self { readiness: Some(readiness), ..self.clone() }.listen(listener);
    }

    /// Waits for all connections to close, and force-closes them after `timeout`. Cancel the stop token first.
    pub async fn drain(&self, timeout: Duration) {
        self.tasks.close();
        if tokio::time::timeout(timeout, self.tasks.wait()).await.is_err() {
            tracing::warn!(connections = self.tasks.len(), "shutdown timeout expired; closing remaining connections");
            self.force_close.cancel();
            self.tasks.wait().await;
        }
    }

    async fn accept(mut self, mut listener: Listener) {
        self.address = listener.address().parse().ok();
        if let Some(readiness) = &self.readiness {
            tokio::select! {
                () = self.stop.cancelled() => return,
                () = readiness.wait() => {}
                () = tokio::time::sleep(READY_GRACE) => {}
            }
        }
        let permits = match (listener.serves(), &listener.scope) {
            (Serves::Metrics, _) => &self.probes,
            (_, Scope::Tunnel) => &self.tunnels,
            _ => &self.connections,
        };
        loop {
            // Acquire the permit first, so that connections over the limit wait in the kernel and use no resources
            // here.
            let permit = tokio::select! {
                () = self.stop.cancelled() => return,
                permit = self.wait_for_permit(permits) => permit,
            };
            let accepted = tokio::select! {
                () = self.stop.cancelled() => return,
                accepted = self.accept_one(&mut listener, permit) => accepted,
            };
            if let Err(error) = accepted {
                tracing::warn!(address = listener.address(), %error, "cannot accept a connection");
                tokio::time::sleep(Backoff::URGENT.longest()).await;
            }
        }
    }

    async fn wait_for_permit(&self, permits: &Arc<Semaphore>) -> OwnedSemaphorePermit {
        let mut acquired = std::pin::pin!(Arc::clone(permits).acquire_owned());
        loop {
            let is_full = Arc::ptr_eq(permits, &self.connections) && permits.available_permits() == 0;
            if is_full
                && let Some(shared) = self.gate.shared()
                && (shared.system.auth().enabled() || shared.system.has_named_keyspaces())
            {
                shared.budgets.total.strangers.evict(LOGIN_GRACE);
            }
            if let Ok(permit) = tokio::time::timeout(LOGIN_GRACE / 4, &mut acquired).await {
                return permit.expect("the semaphore is never closed");
            }
        }
    }

    async fn accept_one(&self, listener: &mut Listener, permit: OwnedSemaphorePermit) -> io::Result<()> {
        let serves = listener.serves();
        let tls = listener.tls.clone();
        let scope = listener.scope.clone();
        let peer = move |remote| Connection { remote, encrypted: false, common_name: None, scope };
        match &mut listener.socket {
            ListenSocket::Tcp(socket) => {
                let (stream, address) = socket.accept().await?;
                configure_socket(&stream)?;
                // A dual-stack socket reports IPv4 clients with IPv4-mapped IPv6 addresses.
                let address = SocketAddr::new(address.ip().to_canonical(), address.port());
                self.spawn_connection(stream, peer(Remote::Tcp(address)), tls, serves, permit);
            }
            ListenSocket::Unix(socket) => {
                let (stream, _) = socket.accept().await?;
                self.spawn_connection(stream, peer(Remote::Unix), tls, serves, permit);
            }
            ListenSocket::Env(socket) => {
                let env::Accepted { opening, from } = socket.accept().await?;
                let remote = from.parse().map_or(Remote::Unix, Remote::Tcp);
                let acceptor = self.clone();
                self.tasks.spawn(async move {
                    // The client has already disconnected.
                    let Ok(stream) = opening.await else { return };
                    acceptor.spawn_connection(stream, peer(remote), tls, serves, permit);
                });
            }
        }
        Ok(())
    }

    /// Spawns the task that serves a connection.
    fn spawn_connection(
        &self,
        stream: impl Stream + 'static,
        peer: Connection,
        tls: TlsMode,
        serves: Serves,
        permit: OwnedSemaphorePermit,
    ) {
        let acceptor = self.clone();
        let stream = Box::new(stream);
        let remote = peer.remote;
        let is_client = Arc::ptr_eq(permit.semaphore(), &self.connections);
        let account = Arc::new(Account::default());
        let mut holding = is_client.then(|| self.gate.metrics.connection_holders.holding(DEFAULT_KEYSPACE, remote));
        if let Some(holding) = &mut holding {
            holding.add();
        }
        let place = Place { permit, holding, account: Arc::clone(&account) };
        let served = match tls {
            TlsMode::Off => acceptor.connection(stream, peer, serves, place).boxed(),
            TlsMode::Required(tls) => acceptor.serve_tls(stream, tls, peer, serves, place).boxed(),
            TlsMode::Optional(tls) => acceptor.detect_tls(stream, tls, peer, serves, place).boxed(),
        };
        let shared = self.gate.shared().filter(|_| is_client).cloned();
        self.tasks.spawn(async move {
            let Some(shared) = shared else { return served.await };
            tokio::select! {
                biased;
                () = served => {}
                () = poll_on_wake(shared.budgets.total.strangers.evicted(&account)) => {
                    shared.metrics.closes.record(remote, CloseReason::NoLogin, "the member has too many connections");
                }
            }
        });
    }

    /// Serves a connection with or without TLS, depending on its first byte.
    async fn detect_tls(
        self,
        stream: Box<dyn Stream>,
        tls: quorate_tls::Server,
        peer: Connection,
        serves: Serves,
        place: Place,
    ) {
        let mut socket = Box::new(transport::Socket::new(stream));
        let is_tls = tokio::time::timeout(self.limits.header_read_timeout, socket.starts_with(TLS_HANDSHAKE_RECORD));
        match finish_handshake(is_tls, self.stop.cancelled()).await {
            Some(Ok(Ok(true))) => self.serve_tls(socket, tls, peer, serves, place).await,
            Some(Ok(Ok(false))) => self.connection(socket, peer, serves, place).await,
            Some(Err(_)) => {
                self.gate.metrics.closes.record(peer.remote, CloseReason::HeaderTimeout, "no data arrived in time")
            }
            Some(Ok(Err(_))) | None => {}
        }
    }

    /// Serves a TLS connection. The handshake runs in the connection's task, so a slow one does not block other
    /// clients.
    async fn serve_tls(
        self,
        stream: Box<dyn Stream>,
        tls: quorate_tls::Server,
        mut peer: Connection,
        serves: Serves,
        place: Place,
    ) {
        let address = match peer.remote {
            Remote::Tcp(address) => Some(address),
            Remote::Unix => None,
        };
        let mut keyspace_ca = None;
        let select = |server_name: Option<&str>| {
            if let (Scope::Any, Some(domain), Some(name)) = (&peer.scope, &self.keyspace_domain, server_name) {
                peer.scope = Scope::of_host(name, domain).unwrap_or(Scope::Any);
            }
            let Scope::Keyspace(keyspace) = &peer.scope else { return None };
            Some(keyspace_ca.insert(KeyspaceCa::find(&self.gate.shared()?.system, keyspace)?).ca.clone())
        };
        let accepted = finish_handshake(tls.accept_for_tenant(stream, address, select), self.stop.cancelled()).await;
        // The TLS server has already counted and logged any failure.
        let Some(Ok(Accepted { stream, certificate, tenant_chain })) = accepted else { return };
        peer.encrypted = true;
        let tenant = keyspace_ca.zip(tenant_chain);
        // INVARIANT(verified-name): the common name comes only from a certificate that the handshake has verified.
        let name = certificate.and_then(|certificate| certificate.common_name);
        peer.common_name = name.filter(|name| self.client_cert_auth && !name.is_empty()).map(|name| match &tenant {
            Some((ca, _)) => ca.qualify(name).into(),
            None => name.into(),
        });
        let remote = peer.remote;
        let stream: Box<dyn Stream> = match tenant {
            Some((ca, chain)) => {
                let withdrawn = async move {
                    ca.withdrawn(chain).await;
                    tracing::info!(%remote, "closed a connection whose CA its keyspace no longer trusts");
                };
                Box::new(Revocable::new(stream, Some(withdrawn)))
            }
            None => Box::new(tls.revocable(stream)),
        };
        self.connection(stream, peer, serves, place).await;
    }

    async fn connection(self, stream: Box<dyn Stream>, peer: Connection, serves: Serves, place: Place) {
        let Place { permit, holding, account } = place;
        // Held here as well, because the socket lingers after the dispatcher is dropped.
        let permit = Arc::new(ConnectionPermit::new(Arc::clone(&self.gate.metrics), holding, permit));
        let remote = peer.remote;
        let closes = &self.gate.metrics.closes;
        if let Some(shared) = self.gate.shared() {
            account.open(&shared.budgets.total);
        }
        let bound = match (&peer.scope, self.gate.shared()) {
            (Scope::Keyspace(name), Some(shared)) => {
                let Some(bound) = bind(shared, name) else {
                    let detail = format!("keyspace {name:?} has too many connections");
                    return closes.record(remote, CloseReason::KeyspaceShare, &detail);
                };
                Some(bound)
            }
            (Scope::Keyspace(_), None) | (Scope::Any | Scope::Tunnel, _) => None,
        };
        // A tunnel carries the calls of many clients, and its member pings often to notice a failure.
        let for_tunnel = (peer.scope == Scope::Tunnel).then(|| Limits {
            streams_per_connection_max: u32::try_from(self.limits.requests_max).unwrap_or(u32::MAX),
            // Each keyspace has its share, and a limit for the tunnel as a whole would let one take all of it.
            requests_max: usize::MAX,
            header_bytes_max: self.limits.header_bytes_max.saturating_mul(2),
            keepalive_min_time: Duration::ZERO,
            ..self.limits.clone()
        });
        let keyspace_domain = self.keyspace_domain.clone().filter(|_| peer.encrypted);
        let transport = Transport {
            limits: for_tunnel.as_ref().unwrap_or(&self.limits),
            remote,
            common_name: peer.common_name.clone(),
            closes,
            account: &account,
            is_tunnel: for_tunnel.is_some(),
        };
        let readiness = self.readiness.clone().filter(|readiness| !readiness.is_ready());
        let stream = match (&readiness, self.keyspace_of_port(&peer)) {
            (Some(readiness), _) => transport.hold(stream, readiness.wait(), self.stop.cancelled()).await,
            (None, Some((shared, keyspace))) => {
                transport.hold(stream, Box::pin(grpc::until_served(shared, keyspace)), self.stop.cancelled()).await
            }
            (None, None) => Some(stream),
        };
        let Some(stream) = stream else { return };
        let dispatcher = Dispatcher {
            readiness,
            listener: self.address,
            gate: Arc::clone(&self.gate),
            serves,
            peer: Arc::new(peer),
            permit: Arc::clone(&permit),
            account: Arc::clone(&account),
            keyspace_domain,
        };
        let evicted = async {
            match &bound {
                Some((budget, _)) => budget.strangers.evicted(&account).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = poll_on_wake(evicted) => {
                closes.record(remote, CloseReason::NoLogin, "its keyspace has too many connections");
            }
            () = transport.serve(stream, dispatcher, self.graceful_shutdown(serves)) => {}
            // A scraper that stalls holds one of few connections.
            () = poll_on_wake(account.monitor(serves == Serves::Metrics)) => {
                closes.record(remote, CloseReason::SlowReader, "its responses are not being read")
            }
            () = poll_on_wake(self.force_close.cancelled()) => {}
        }
    }

    /// The named keyspace that has this listener to itself. A shared listener follows the member's readiness instead.
    fn keyspace_of_port<'a>(&'a self, peer: &'a Connection) -> Option<(&'a Arc<SharedState>, &'a str)> {
        let Scope::Keyspace(keyspace) = &peer.scope else { return None };
        self.gate.shared().filter(|_| self.readiness.is_none()).map(|shared| (shared, &**keyspace))
    }

    /// Resolves when a connection should shut down gracefully: when the server stops or, on a metrics listener, after
    /// the header read timeout. Otherwise connections leaked by a scraper would use up all probe permits.
    async fn graceful_shutdown(&self, serves: Serves) {
        let probe_expired = async {
            match serves {
                Serves::Metrics => tokio::time::sleep(self.limits.header_read_timeout).await,
                Serves::All | Serves::Grpc | Serves::Http => std::future::pending().await,
            }
        };
        tokio::select! {
            () = self.stop.cancelled() => {}
            () = probe_expired => {}
        }
    }
}

/// Counts a connection against its keyspace's share, if necessary in place of one that has not logged in.
fn bind(shared: &SharedState, keyspace: &str) -> Option<(Arc<KeyspaceBudget>, Charge)> {
    let budget = shared.budgets.of(keyspace);
    let charge = budget.try_charge(Use::BoundConnections, 1).ok().or_else(|| {
        let is_open = shared.system.in_keyspace(keyspace).is_ok_and(|replica| !replica.auth().enabled());
        // The new connection cannot wait, so the old one gets no grace.
        (!is_open && budget.strangers.evict(Duration::ZERO)).then(|| budget.charge(Use::BoundConnections, 1))
    })?;
    Some((budget, charge))
}
