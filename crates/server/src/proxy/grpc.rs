//! The gRPC proxy's lifecycle and listeners. `forward` handles its gRPC calls and `routes` its plain HTTP requests.

use super::membership::{self, Registration};
use super::namespace::Namespace;
use super::{Accepted, BoundedListener, GrpcProxy, forward, routes};
use crate::config::Limits;
use crate::error::StartError;
use crate::grpc;
use crate::http::{call_router, debug, response};
use crate::os::systemd;
use crate::request::connection::Remote;
use crate::request::limits::{open_calls, with_call_caps};
use crate::request::method::Method;
use crate::telemetry::log;
use crate::telemetry::metrics::ProxyMetrics;
use crate::transport::listener::{PROBE_CONNECTIONS_MAX, Serves};
use crate::transport::{Body, Handler, RequestBody, Stream, Transport, finish_handshake, tls};
use axum::Router;
use http::{Request, Response, Version};
use parking_lot::Mutex;
use quorate_client::{Client, ConnectOptions, Lane};
use quorate_node::budget::Budget;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The cluster counts as unhealthy if it does not respond within this time, as in etcd.
pub(super) const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay between comparisons of the synced endpoints with the configured ones.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// State shared by all tasks of a running proxy.
pub(super) struct Proxy {
    pub options: GrpcProxy,
    pub limits: Limits,
    pub namespace: Namespace,
    /// The client that new calls use: `synced` or `configured`. Calls in flight keep the old one.
    members: Mutex<Client>,
    /// The client for `--endpoints`.
    configured: Client,
    /// The client for the URLs in the member list, if auto-sync has fetched it.
    pub synced: Mutex<Option<Client>>,
    pub budget: Budget,
    pub metrics: ProxyMetrics,
    /// Canceled at shutdown: the proxy stops accepting, ends streams and lets unary calls finish.
    pub stopping: CancellationToken,
    tasks: TaskTracker,
}

impl GrpcProxy {
    /// Initializes logging and forwards calls to `endpoints` until `stop` resolves. Credentials in `connect` apply only
    /// to the proxy's own calls, never to forwarded ones.
    ///
    /// # Errors
    /// Fails if an option or file is invalid, a listen address cannot be bound, or authentication fails.
    pub async fn run(
        self,
        endpoints: &[String],
        connect: ConnectOptions,
        debug: bool,
        stop: impl Future,
    ) -> Result<(), StartError> {
        let _flush = log::start_on_stderr(debug)?;
        self.check()?;
        let limits = self.limits();
        let connect = self.with_keepalive(connect);
        let listeners = self.open(&limits, endpoints).await?;
        let configured = Client::connect(endpoints, connect.clone()).await;
        let configured = configured.map_err(|error| StartError::config(error.to_string()))?;
        let proxy = Arc::new(Proxy {
            namespace: Namespace::new(&self.namespace),
            members: Mutex::new(configured.clone()),
            configured,
            synced: Mutex::default(),
            budget: with_call_caps(Budget::new(None), limits.requests_max, limits.inflight_bytes_max),
            metrics: ProxyMetrics::default(),
            stopping: CancellationToken::new(),
            tasks: TaskTracker::new(),
            options: self,
            limits,
        });
        proxy.start_tasks(listeners);
        tracing::info!(address = proxy.options.listen_addr, endpoints = endpoints.join(","), "started gRPC proxy");
        systemd::ready();
        tokio::select! {
            _ = stop => systemd::stopping(),
            never = proxy.probe_members() => match never {},
            never = membership::follow_members(&proxy, connect) => match never {},
        }
        proxy.stopping.cancel();
        proxy.tasks.close();
        if timeout(proxy.limits.shutdown_timeout, proxy.tasks.wait()).await.is_err() {
            tracing::warn!(calls = open_calls(&proxy.budget), "shutdown timed out; aborting calls in flight");
        }
        Ok(())
    }

    async fn open(&self, limits: &Limits, endpoints: &[String]) -> Result<Vec<ProxyListener>, StartError> {
        let tls = tls::for_clients(&self.tls()?, limits.header_read_timeout)?;
        if tls.is_none() && super::listen_endpoint("listen-addr", &self.listen_addr)?.is_tls() {
            return Err(StartError::config(format!(
                "--listen-addr: {:?}: https requires --cert-file",
                self.listen_addr
            )));
        }
        let socket = BoundedListener::for_clients(&self.listen_addr, limits.connections_max, endpoints).await?;
        if tls.is_none() && !socket.is_local() {
            tracing::warn!("{}", tls::open_warning("listen-addr", &self.listen_addr));
        }
        let mut listeners = vec![ProxyListener { socket, tls: tls.clone(), serves: Serves::All }];
        if let Some(url) = &self.metrics_addr {
            let needs_tls = super::listen_endpoint("metrics-addr", url)?.is_tls();
            if needs_tls && tls.is_none() {
                return Err(StartError::config(format!("--metrics-addr: {url:?}: https requires --cert-file")));
            }
            let tls = tls.filter(|_| needs_tls);
            listeners.push(ProxyListener {
                socket: BoundedListener::open("metrics-addr", url, PROBE_CONNECTIONS_MAX).await?,
                tls,
                serves: Serves::Metrics,
            });
        }
        Ok(listeners)
    }
}

/// A listener with its TLS settings and the routes it serves.
struct ProxyListener {
    socket: BoundedListener,
    tls: Option<quorate_tls::Server>,
    serves: Serves,
}

impl Proxy {
    /// Neither generic nor async, so the request path is compiled in this crate, which is optimized for speed.
    fn start_tasks(self: &Arc<Self>, listeners: Vec<ProxyListener>) {
        let router = routes::router(self);
        for listener in listeners {
            self.tasks.spawn(self.clone().accept(listener, router.clone()));
        }
        if let Some(registration) = Registration::of(self) {
            self.tasks.spawn(registration.run());
        }
    }

    pub fn members(&self) -> Client {
        self.members.lock().clone()
    }

    /// Notices when the URLs in the member list stop or start to work from here.
    async fn probe_members(&self) -> ! {
        loop {
            sleep(PROBE_INTERVAL).await;
            self.choose_members().await;
        }
    }

    /// Probes the endpoints, and uses the synced ones if any of them serves. Members may advertise URLs that are
    /// unreachable from here, so the configured ones are the fallback. If neither serve, nothing changes.
    pub async fn choose_members(&self) {
        let Some(synced) = self.synced.lock().clone() else { return };
        let is_serving = async |client: &Client| client.with_timeout(HEALTH_TIMEOUT).probe_and_count().await > 0;
        if is_serving(&synced).await {
            if self.switch_to(&synced) {
                tracing::info!(endpoints = synced.endpoints().join(","), "updated endpoints from the member list");
            }
        } else if is_serving(&self.configured).await && self.switch_to(&self.configured) {
            let endpoints = self.configured.endpoints().join(",");
            tracing::warn!(endpoints, "no URL in the member list is serving; falling back to --endpoints");
        }
    }

    /// Returns whether the endpoints have changed.
    fn switch_to(&self, members: &Client) -> bool {
        let previous = std::mem::replace(&mut *self.members.lock(), members.clone());
        previous.endpoints() != members.endpoints()
    }

    async fn accept(self: Arc<Self>, listener: ProxyListener, router: Router) {
        while let Some(accepted) = self.stopping.run_until_cancelled(listener.socket.accept()).await {
            let dispatcher = Dispatcher {
                proxy: self.clone(),
                router: router.clone(),
                lane: Arc::default(),
                serves: listener.serves,
            };
            self.tasks.spawn(self.clone().connection(accepted, listener.tls.clone(), dispatcher));
        }
    }

    async fn connection(self: Arc<Self>, accepted: Accepted, tls: Option<quorate_tls::Server>, dispatcher: Dispatcher) {
        let Accepted { stream, from, permit: _permit } = accepted;
        let Some(tls) = tls else { return self.serve(Box::new(stream), Remote::Tcp(from), dispatcher).await };
        // `finish_handshake` logs failures.
        let handshake = finish_handshake(tls.accept(stream, Some(from)), self.stopping.cancelled()).await;
        if let Some(Ok((stream, _))) = handshake {
            self.serve(Box::new(tls.revocable(stream)), Remote::Tcp(from), dispatcher).await;
        }
    }

    async fn serve(self: Arc<Self>, stream: Box<dyn Stream>, remote: Remote, dispatcher: Dispatcher) {
        let serves = dispatcher.serves;
        let stop = async {
            tokio::select! {
                // Idle connections leaked by a scraper would otherwise use up the connection limit.
                () = sleep(self.limits.header_read_timeout), if serves == Serves::Metrics => {}
                () = self.stopping.cancelled() => {}
            }
        };
        let transport = Transport {
            limits: &self.limits,
            remote,
            common_name: None,
            closes: &self.metrics.closes,
            account: &Arc::default(),
            is_tunnel: false,
        };
        transport.serve(stream, dispatcher, stop).await;
    }
}

/// Dispatches the requests of one connection.
struct Dispatcher {
    proxy: Arc<Proxy>,
    router: Router,
    lane: Arc<Lane>,
    serves: Serves,
}

impl Handler for Dispatcher {
    async fn handle(&self, request: Request<RequestBody>) -> Response<Body> {
        if self.serves == Serves::All && request.version() == Version::HTTP_2 && grpc::is_grpc(request.headers()) {
            return forward::forward(self.proxy.clone(), self.lane.clone(), request).await;
        }
        // The proxy's other routes are for probes and metrics.
        let Ok(_slot) = grpc::take_slot(&self.proxy.budget, Method::HealthCheck, request.extensions()) else {
            return response::too_many_requests();
        };
        call_router(&self.router, request).await
    }

    fn is_long_running(&self, path: &str) -> bool {
        path == debug::PROFILE_PATH
    }
}
