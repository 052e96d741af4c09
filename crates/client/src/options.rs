//! Connection options and timeouts.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use quorate_endpoint::Stream;
use tonic::transport::{Channel, Endpoint};

use crate::Error;
#[cfg(feature = "tls")]
use crate::TlsOptions;
use crate::connector::Dialer;
use crate::selection::Selection;

type Connector = dyn Fn(Endpoint) -> Result<Channel, tonic::transport::Error> + Send + Sync;

/// Options for [`Client::connect`](crate::Client::connect). The defaults suit a cluster on a local network.
///
/// ```
/// use std::time::Duration;
/// use quorate_client::ConnectOptions;
///
/// let options = ConnectOptions::new().user("app", "secret").timeout(Duration::from_secs(2));
/// ```
#[derive(Clone)]
pub struct ConnectOptions {
    pub(crate) user: Option<(String, String)>,
    pub(crate) timeout: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) require_leader: bool,
    pub(crate) ping_interval: Duration,
    pub(crate) ping_timeout: Duration,
    pub(crate) watch_buffer_batches: usize,
    pub(crate) zone: Option<String>,
    pub(crate) keyspace: Option<String>,
    pub(crate) direct: bool,
    pub(crate) for_outages: bool,
    #[cfg(feature = "tls")]
    pub(crate) tls: Option<TlsOptions>,
    pub(crate) connector: Option<Arc<Connector>>,
    pub(crate) dialer: Option<Arc<Dialer>>,
}

impl ConnectOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        ConnectOptions {
            user: None,
            timeout: Duration::from_secs(5),
            connect_timeout: Duration::from_secs(2),
            require_leader: true,
            // Servers reject pings that are less than 5 s apart.
            ping_interval: Duration::from_secs(10),
            ping_timeout: Duration::from_secs(3),
            watch_buffer_batches: 64,
            zone: None,
            keyspace: None,
            direct: true,
            for_outages: false,
            #[cfg(feature = "tls")]
            tls: None,
            connector: None,
            dialer: None,
        }
    }

    /// Authenticates with a user name and password. The client logs in again whenever its token is rejected.
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.user = Some((name.into(), password.into()));
        self
    }

    /// Whether there is a user or a client certificate to log in with.
    pub fn has_credentials(&self) -> bool {
        #[cfg(feature = "tls")]
        if self.tls.as_ref().is_some_and(TlsOptions::has_identity) {
            return true;
        }
        self.user.is_some()
    }

    /// Sets the timeout for a call, including all retries. Default 5 s. See also
    /// [`Client::with_timeout`](crate::Client::with_timeout).
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the timeout for opening a connection, including the TLS and HTTP/2 handshakes. Default 2 s.
    ///
    /// It grows, up to 20 seconds, for an endpoint whose name lookup, TCP connection or TLS handshake is slower.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Makes members without a leader reject calls immediately (gRPC metadata `hasleader`), so that the client tries
    /// another member. Serializable reads and calls that target one member are exempt. Default true.
    pub fn require_leader(mut self, require: bool) -> Self {
        self.require_leader = require;
        self
    }

    /// Sets the interval between HTTP/2 pings on active connections, and how long to wait for an acknowledgement before
    /// closing the connection. Defaults 10 s and 3 s. Servers reject intervals below 5 s.
    ///
    /// With several endpoints, a call or a stream that has heard nothing for a tenth of `timeout` also starts health
    /// checks. If its server stays silent for another 600 ms while others respond, or has lost a leader that they have, it
    /// moves to another endpoint. Only a write that could not be repeated safely keeps waiting.
    pub fn ping(mut self, interval: Duration, timeout: Duration) -> Self {
        self.ping_interval = interval;
        self.ping_timeout = timeout;
        self
    }

    /// Sets how many unread batches each watch buffers, at least 1. Default 64. A batch holds at most one server
    /// message, about 2 MiB.
    pub fn watch_buffer(mut self, batches: usize) -> Self {
        self.watch_buffer_batches = batches.max(1);
        self
    }

    /// Prefers the endpoints whose member was started with this `--zone`. Calls go to other zones while none of those
    /// is healthy, and return when one recovers. An empty name means no preference.
    ///
    /// [`Client::connect`](crate::Client::connect) then waits up to the connect timeout to find such an endpoint, and
    /// the client looks up each endpoint's zone again every 30 s. Learners, etcd and older members are never preferred.
    /// An open watch or keep-alive stream stays on its endpoint until it breaks. Each endpoint should be a single
    /// member, not a load balancer.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.zone = Some(zone.into()).filter(|zone| !zone.is_empty());
        self
    }

    /// Sends all calls, including the login, to this keyspace. An empty name selects none.
    ///
    /// Each connection first checks that its server supports keyspaces, because etcd would ignore the selection. If no
    /// endpoint does, calls fail and no request is sent. A named keyspace cannot be combined with
    /// [`connector`](Self::connector).
    pub fn keyspace(mut self, name: impl Into<String>) -> Self {
        self.keyspace = Some(name.into()).filter(|name| !name.is_empty());
        self
    }

    /// Whether a [keyspace](Self::keyspace) is selected, which may be `default`.
    pub fn has_keyspace(&self) -> bool {
        self.keyspace.is_some()
    }

    /// Sets whether calls avoid hops between members. Default true.
    ///
    /// Writes and linearizable reads then go to the leader, unless that would take them out of the client's
    /// [zone](Self::zone). A client of a named keyspace also prefers the members that hold its replicas. It connects to
    /// their advertised URLs in the background, and looks them up again every 30 s and after a failure. It uses the
    /// configured endpoints while no replica is connected, and always for maintenance calls.
    pub fn direct(mut self, direct: bool) -> Self {
        self.direct = direct;
        self
    }

    /// Makes status, health and recovery calls work while the cluster has no quorum. Default false. It is meant for
    /// administrative tools, and has no effect in a named keyspace.
    ///
    /// The client then also connects to members that have restarted and are not ready, which other clients avoid. A
    /// login needs a quorum, so [`Client::connect`](crate::Client::connect) waits for it only up to the connect
    /// timeout, and calls that need no leader carry the [user](Self::user)'s password.
    pub fn for_outages(mut self, for_outages: bool) -> Self {
        self.for_outages = for_outages;
        self
    }

    /// Sets the TLS options, and enables TLS for endpoints without a scheme. `http` endpoints stay plaintext. `https`
    /// endpoints always use TLS, by default with [`TlsOptions::new`].
    #[cfg(feature = "tls")]
    pub fn tls(mut self, tls: TlsOptions) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Opens byte streams with `dialer` instead of the operating system, for a tunnel or a simulated network. The
    /// dialer is responsible for any TLS.
    pub fn dialer<F, S>(mut self, dialer: impl Fn(&crate::Endpoint) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
        S: Stream + 'static,
    {
        self.dialer = Some(Arc::new(move |endpoint| {
            let dialing = dialer(endpoint);
            Box::pin(async move { Ok(Box::new(dialing.await?) as Box<dyn Stream>) })
        }));
        self
    }

    /// Creates each endpoint's tonic channel with a custom function.
    ///
    /// The function receives the endpoint with all options except TLS applied. It usually calls
    /// [`Endpoint::connect_with_connector_lazy`] or [`Endpoint::connect_lazy`].
    ///
    /// Prefer [`dialer`](Self::dialer), which this overrides. The client cannot see the handshake of such a channel, so
    /// it may send a write to a server that is still starting.
    pub fn connector<F>(mut self, connector: F) -> Self
    where
        F: Fn(Endpoint) -> Result<Channel, tonic::transport::Error> + Send + Sync + 'static,
    {
        self.connector = Some(Arc::new(connector));
        self
    }

    pub(crate) fn is_for_outages(&self) -> bool {
        self.for_outages && self.keyspace.as_deref().is_none_or(|name| name == "default")
    }

    pub(crate) fn selection(&self) -> Result<Option<Selection>, Error> {
        self.keyspace.as_deref().map(Selection::new).transpose()
    }
}

impl Default for ConnectOptions {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for ConnectOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Keep the password out of logs.
        let mut fields = f.debug_struct("ConnectOptions");
        #[cfg(feature = "tls")]
        fields.field("tls", &self.tls);
        fields
            .field("user", &self.user.as_ref().map(|(name, _)| name))
            .field("timeout", &self.timeout)
            .field("connect_timeout", &self.connect_timeout)
            .field("require_leader", &self.require_leader)
            .field("ping_interval", &self.ping_interval)
            .field("ping_timeout", &self.ping_timeout)
            .field("watch_buffer_batches", &self.watch_buffer_batches)
            .field("zone", &self.zone)
            .field("keyspace", &self.keyspace)
            .field("direct", &self.direct)
            .field("for_outages", &self.for_outages)
            .field("connector", &self.connector.is_some())
            .field("dialer", &self.dialer.is_some())
            .finish()
    }
}
