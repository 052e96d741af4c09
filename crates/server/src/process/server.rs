//! The lifecycle of a server process: starts the node and the listeners, handles signals, and shuts down in order.

use super::{data_dir, enable_auth, panics, tunnel_listener};
use crate::auth::{Passwords, Tokens};
use crate::config::{KEYSPACE_LISTEN_FLAG, KeyspaceUrls, ServerConfig};
use crate::error::StartError;
use crate::grpc::SharedState;
use crate::http::{StartupGate, check_liveness};
use crate::os::socket_activation::InheritedSockets;
use crate::os::{fd_limit, systemd};
use crate::process::acceptor::Acceptor;
use crate::process::keyspace_tasks::KeyspaceTasks;
use crate::process::leader_watch::LeaderWatch;
use crate::process::memory_watch::{MemoryWatch, Purge};
use crate::process::traffic_watch::TrafficWatch;
use crate::process::url_publisher::UrlPublisher;
use crate::request::connection::Scope;
use crate::request::readiness::{Readiness, until_waiting_for_peers};
use crate::telemetry::audit::AuditLog;
use crate::telemetry::log;
use crate::telemetry::metrics::{Histogram, Metrics};
use crate::telemetry::traces::Traces;
use crate::transport::listener::{Listener, Serves};
use crate::transport::tls::Security;
use futures::future::BoxFuture;
use quorate_node::env::Env;
use quorate_node::metrics::MetricsCollector;
use quorate_node::{Error, FsyncObserver, Node};
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Sets up logging and the runtime, then runs a server until SIGINT, SIGTERM or a node failure. A node that stops in
/// order to rebuild itself is restarted.
///
/// # Errors
/// The reason that startup failed or the node stopped.
pub fn run(config: ServerConfig) -> Result<(), StartError> {
    run_with_allocator(config, None)
}

/// As [`run`]. A program that passes its allocator's `purge` is nothing but the server, so all of the process's memory
/// counts as the member's.
#[doc(hidden)]
pub fn run_with_allocator(mut config: ServerConfig, purge: Option<fn(Purge)>) -> Result<(), StartError> {
    let _flush = log::start(&config)?;
    let memory = purge.map(|purge| MemoryWatch::start(config.node.options.memory_bytes, purge));
    let memory = memory.transpose().map_err(StartError::Process)?;
    panics::set_data_dir(&config.node.data_dir);
    config.limits.connections_max = fd_limit::raise_limit(config.limits.connections_max);
    if config.lock_memory {
        quorate_os::lock_memory().map_err(|why| StartError::config(format!("--memory-mlock: {why}")))?;
    }
    if config.options.rejoins_after_removal {
        data_dir::forget_removal(&config.node)?;
    }
    let runtime = crate::os::runtime::for_connections(config.node.options.memory_bytes).map_err(StartError::Process)?;
    // Sockets inherited from systemd can be taken only once, so an in-process restart would lose them.
    let can_restart = std::env::var_os("LISTEN_FDS").is_none();
    runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate()).map_err(StartError::Process)?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(StartError::Process)?;
        let mut signalled = async move || {
            tokio::select! {
                _ = terminate.recv() => tracing::info!("SIGTERM: stopping"),
                _ = interrupt.recv() => tracing::info!("SIGINT: stopping"),
            }
        };
        loop {
            // Signals must also stop a node that is still waiting for its cluster.
            let started = tokio::select! {
                started = systemd::with_extended_timeout(Server::start(config.clone())) => started,
                () = signalled() => return Ok(()),
            };
            if matches!(started, Err(StartError::Node(Error::Removed(_)))) && config.node.options.autopilot.is_some() {
                data_dir::schedule_reset(&config.node)?;
                if can_restart {
                    continue;
                }
                return Err(StartError::must_rejoin());
            }
            let server = started?;
            let _protected = memory.as_ref().map(|memory| memory.protect(server.node()));
            let ready = server.node().clone();
            let outcome = tokio::select! {
                () = signalled() => Ok(()),
                reason = server.node().stopped() => Err(reason),
                never = notify_when_ready(ready) => match never {},
            };
            let rejoins = server.node().should_rejoin();
            if rejoins {
                data_dir::schedule_reset(&config.node)?;
            }
            if (rejoins || matches!(outcome, Err(Error::Rebuild(_)))) && can_restart {
                systemd::with_extended_timeout(server.stop()).await;
                continue;
            }
            systemd::stopping();
            if outcome.is_ok() {
                tokio::select! {
                    () = systemd::with_extended_timeout(server.drain(config.options.drain_delay)) => {}
                    // A second signal skips the rest of the delay.
                    () = signalled() => {}
                    _ = server.node().stopped() => {}
                }
            }
            let node = server.node().clone();
            server.stop().await;
            // The disk may fail while the member stops.
            let end = node.stopped().await;
            let outcome = if matches!(end, Error::Fatal(_)) { Err(end) } else { outcome };
            return outcome.map_err(|reason| {
                if matches!(reason, Error::Removed(_)) {
                    tracing::warn!(%reason, "the node stopped because it is no longer a member");
                } else {
                    tracing::error!(%reason, "the node stopped unexpectedly");
                }
                let has_autopilot = config.node.options.autopilot.is_some();
                match reason {
                    Error::Removed(_) if rejoins => StartError::must_rejoin(),
                    Error::Removed(_) if has_autopilot => StartError::retired(),
                    reason => StartError::Node(reason),
                }
            });
        }
    })
}

/// Notifies systemd once the member is ready, then keeps pinging the watchdog. Never returns.
async fn notify_when_ready(node: Node) -> ! {
    if systemd::with_extended_timeout(node.wait_ready()).await.is_ok() {
        tracing::info!("ready to serve client requests");
        systemd::ready();
    }
    let Some(interval) = systemd::watchdog_interval() else { std::future::pending::<!>().await };
    loop {
        match tokio::time::timeout(interval / 2, check_liveness(&node)).await {
            Ok(Ok(())) => systemd::ping_watchdog(),
            Ok(Err(error)) => tracing::error!(%error, "liveness check failed; skipping the systemd watchdog ping"),
            Err(_) => {
                tracing::error!("liveness check timed out; skipping the systemd watchdog ping")
            }
        }
        tokio::time::sleep(interval / 2).await;
    }
}

/// A running server. Dropping it does not stop it: call [`Server::shutdown`].
pub struct Server {
    node: Node,
    shared: Arc<SharedState>,
    acceptor: Acceptor,
    tasks: TaskTracker,
    /// See [`SharedState::detached`].
    detached: TaskTracker,
    keyspace_tasks: TaskTracker,
    /// Stops `keyspace_tasks`. That waits for the last request, so that backups have every write.
    drained: CancellationToken,
    /// Cancelled at shutdown to end streams and let in-flight requests finish.
    stopping: CancellationToken,
    drain_delay: Duration,
    shutdown_timeout: Duration,
    addresses: Vec<(Serves, String)>,
    #[cfg(feature = "backup")]
    archiver: Option<quorate_backup::Archiver>,
}

impl Server {
    /// Opens the listeners, starts the node, and serves. Every setting applies, except those for the whole process: the
    /// log's and [`ServerConfig::lock_memory`] are left to [`run`].
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), quorate_server::StartError> {
    /// use quorate_server::{Server, ServerConfig};
    ///
    /// let flags = ["--data-dir=/var/lib/app", "--encryption-key-file=/etc/app/master.key"];
    /// let server = Server::start(ServerConfig::parse(flags.map(Into::into), [])?).await?;
    /// server.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The configuration is invalid, an address cannot be bound, or the node fails to start.
    pub async fn start(mut config: ServerConfig) -> Result<Self, StartError> {
        config.check_certificates_are_required()?;
        data_dir::prepare(&mut config.node).await?;
        data_dir::encrypt_set_aside(&config.node).await?;
        config.discover().await?;
        config.check_first_start()?;
        config.check_listeners()?;
        for warning in &config.warnings {
            tracing::warn!("{warning}");
        }
        warn_if_not_private(&config.node.data_dir);
        let security = Security::new(&config)?;
        // Bind first, so that a port conflict is detected before the node writes to disk.
        let listeners = open_listeners(&config, &security).await?;
        let env = security.env();
        let data_dir = config.node.data_dir.clone();
        let server = Self::serve(config, security, listeners, env).await?;
        data_dir::mark(&data_dir);
        Ok(server)
    }

    /// As [`Server::start`], for simulation: all I/O goes through `env`, and only `listen-client-urls` are served.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub async fn start_in(config: ServerConfig, env: Arc<dyn Env>) -> Result<Self, StartError> {
        let security = Security::new(&config)?;
        let mut listeners = Vec::new();
        for endpoint in &config.listen_client {
            let url = endpoint.to_string();
            let failed = |source| StartError::Listen { flag: "listen-client-urls", url: url.clone(), source };
            let socket = env.listen(url.clone()).await.map_err(failed)?;
            let tls = security.clients.clone().filter(|_| endpoint.is_tls());
            listeners.push(Listener::from_env(socket, url, Serves::All, tls));
        }
        Self::serve(config, security, listeners, env).await
    }

    /// Boxed, so that the server's tasks are compiled here, and not again in each crate that starts one.
    fn serve(
        config: ServerConfig,
        security: Security,
        listeners: Vec<Listener>,
        env: Arc<dyn Env>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::start_tasks(config, security, listeners, env))
    }

    async fn start_tasks(
        mut config: ServerConfig,
        security: Security,
        listeners: Vec<Listener>,
        env: Arc<dyn Env>,
    ) -> Result<Self, StartError> {
        let options = config.options.clone();
        let fsyncs = Arc::new(Histogram::for_disk_sync());
        let observed = Arc::clone(&fsyncs);
        config.node.fsync_observer = Some(FsyncObserver(Arc::new(move |duration| observed.observe(duration))));
        let flushes = Arc::new(Histogram::for_disk_sync());
        let observed = Arc::clone(&flushes);
        config.node.flush_observer = Some(FsyncObserver(Arc::new(move |duration| observed.observe(duration))));
        let audit = config.audit.as_ref().map(AuditLog::open).transpose()?;
        let traces = config.traces.as_ref().map(Traces::start).transpose()?;
        let tokens = Tokens::load(&config.auth_token)?;
        let metrics = Arc::new(Metrics::new(config.metrics_extensive, fsyncs, flushes));
        let security = Arc::new(security);
        let stopping = CancellationToken::new();
        // Stops the listeners if startup fails or this future is dropped.
        let cancel_on_failure = stopping.clone().drop_guard();
        let gate = Arc::new(StartupGate::new(
            config.node.start_progress.clone(),
            Arc::clone(&metrics),
            config.access.clone(),
            Arc::clone(&security),
        ));
        let acceptor = Acceptor::new(Arc::clone(&gate), &config, options.keyspace_domain.as_deref(), stopping.clone());
        let addresses: Vec<_> =
            listeners.iter().map(|listener| (listener.serves(), listener.address().to_owned())).collect();
        // Health and metrics are served while the node is still starting.
        let (metrics_only, mut listeners): (Vec<_>, Vec<_>) =
            listeners.into_iter().partition(|listener| listener.serves() == Serves::Metrics);
        for listener in metrics_only {
            tracing::info!(address = listener.address(), "serving metrics and health");
            acceptor.listen(listener);
        }
        let readiness = Readiness::new(options.enable_auth);
        let retention = config.retention();
        config.node.options.retention.get_or_insert(retention);
        let mut node_config = config.node.clone();
        node_config.options.leases_max = Some(config.limits.leases_max);
        let mut starting = std::pin::pin!(Node::start_in(node_config, Arc::clone(&env)));
        let node = tokio::select! {
            biased;
            node = &mut starting => node?,
            () = until_waiting_for_peers(&config.node.start_progress) => {
                let shared_ports = listeners.extract_if(.., |listener| listener.scope == Scope::Any);
                shared_ports.for_each(|listener| acceptor.listen_with(listener, readiness.clone()));
                starting.await?
            }
        };
        if config.client_tls.client_cert_auth {
            node.note_client_cert_auth();
        }
        node.set_drain_delay(options.drain_delay);
        let leader_watch = LeaderWatch::new(node.clone(), config.node.election_timeout);
        let passwords = Passwords::new(node.budget().clone(), config.login_queue_max, env);
        let shared = Arc::new(SharedState::new(
            node.clone(),
            tokens,
            passwords,
            &config,
            options.keyspace_domain.clone(),
            metrics,
            audit,
            traces,
            security,
            stopping.clone(),
        ));
        #[cfg(feature = "backup")]
        let archiver = options.backup.clone().map(|backup| super::backup::start(&shared, backup)).transpose()?;
        let detached = shared.detached.clone();
        crate::grpc::report::share_with_peers(&shared);
        crate::grpc::findings::Findings::start(&shared);
        gate.open(Arc::clone(&shared), options.console);
        let tasks = TaskTracker::new();
        let keyspace_tasks = TaskTracker::new();
        let drained = CancellationToken::new();
        tasks.spawn(leader_watch.run(stopping.clone()));
        tasks.spawn(stopping.clone().run_until_cancelled_owned(TrafficWatch::new(Arc::clone(&shared)).run()));
        tasks.spawn(UrlPublisher { node: node.clone(), urls: KeyspaceUrls::new(&config) }.run(stopping.clone()));
        let keyspaces = KeyspaceTasks::new(Arc::clone(&shared), options, keyspace_tasks.clone());
        keyspace_tasks.spawn(keyspaces.run(drained.clone()));
        acceptor.listen(tunnel_listener::open(&node));
        tasks.spawn(stopping.clone().run_until_cancelled_owned(become_ready(node.clone(), readiness.clone())));
        for (serves, address) in addresses.iter().filter(|(serves, _)| *serves != Serves::Metrics) {
            tracing::info!(address, ?serves, "serving clients");
        }
        for listener in listeners {
            // A named keyspace's replica decides for itself, even while the default keyspace has no quorum.
            if matches!(&listener.scope, Scope::Keyspace(name) if **name != *quorate_node::DEFAULT_KEYSPACE) {
                acceptor.listen(listener);
            } else {
                acceptor.listen_with(listener, readiness.clone());
            }
        }
        cancel_on_failure.disarm();
        Ok(Self {
            node,
            shared,
            acceptor,
            tasks,
            detached,
            keyspace_tasks,
            drained,
            stopping,
            drain_delay: config.options.drain_delay,
            shutdown_timeout: config.limits.shutdown_timeout,
            addresses,
            #[cfg(feature = "backup")]
            archiver,
        })
    }

    /// The underlying node.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// A collector to register in your own Prometheus registry, like [`Node::metrics_collector`]. It reports everything
    /// on `/metrics`, including the node's metrics, except `process_*` and `os_*`.
    pub fn metrics_collector(&self) -> MetricsCollector {
        MetricsCollector::new(&self.shared, crate::http::metrics::scrape)
    }

    /// Each listener's role and its address, as `ip:port` or a socket path.
    pub fn addresses(&self) -> &[(Serves, String)] {
        &self.addresses
    }

    /// Prepares for [`shutdown`](Self::shutdown): fails the readiness checks and gives up leadership, but keeps serving
    /// for `delay`, so that load balancers stop sending requests first. Does nothing if `delay` is zero.
    pub async fn drain(&self, delay: Duration) {
        if delay.is_zero() {
            return;
        }
        tracing::info!(?delay, "draining: readiness checks fail from now on");
        self.node.announce_shutdown();
        tokio::join!(self.node.step_down(), tokio::time::sleep(delay));
    }

    /// Stops accepting connections, gives in-flight requests up to the shutdown timeout to finish, then stops the node.
    /// It first [drains](Self::drain) for the [configured delay](crate::ServerOptions::drain_delay), unless the caller
    /// has drained the server or the node has stopped.
    pub async fn shutdown(self) {
        if !self.node.is_stopping() {
            tokio::select! {
                biased;
                _ = self.node.stopped() => {}
                () = self.drain(self.drain_delay) => {}
            }
        }
        self.stop().await;
    }

    async fn stop(self) {
        self.node.announce_shutdown();
        self.stopping.cancel();
        self.acceptor.drain(self.shutdown_timeout).await;
        self.tasks.close();
        self.tasks.wait().await;
        self.detached.close();
        self.detached.wait().await;
        self.drained.cancel();
        self.keyspace_tasks.close();
        self.keyspace_tasks.wait().await;
        if let Some(audit) = &self.shared.audit {
            audit.flush().await;
        }
        if let Some(traces) = &self.shared.traces {
            traces.end().await;
        }
        #[cfg(feature = "backup")]
        if let Some(archiver) = self.archiver {
            archiver.shutdown().await;
        }
        self.node.shutdown().await;
        tracing::info!("stopped");
    }
}

/// The node creates its data directory with owner-only permissions, but an existing one may be readable by other users.
fn warn_if_not_private(data_dir: &std::path::Path) {
    use std::os::unix::fs::PermissionsExt;
    // The node handles a missing or inaccessible directory.
    let Ok(metadata) = std::fs::metadata(data_dir) else { return };
    let mode = metadata.permissions().mode() & 0o777;
    if mode & 0o077 != 0 {
        let dir = data_dir.display();
        tracing::warn!("--data-dir: {dir} is accessible to other users (mode {mode:o}); run chmod 700 {dir}");
    }
}

async fn become_ready(node: Node, readiness: Readiness) {
    if node.wait_ready().await.is_ok() {
        if readiness.enables_auth {
            enable_auth::wait_until_enabled(&node).await;
        }
        readiness.set_ready();
    }
}

async fn open_listeners(config: &ServerConfig, security: &Security) -> Result<Vec<Listener>, StartError> {
    let client_serves = if config.listen_http.is_empty() { Serves::All } else { Serves::Grpc };
    let mut listeners = Vec::new();
    let mut inherited = InheritedSockets::take().map_err(StartError::Process)?;
    for (flag, endpoints, serves) in [
        ("listen-client-urls", &config.listen_client, client_serves),
        ("listen-client-http-urls", &config.listen_http, Serves::Http),
        ("listen-metrics-urls", &config.listen_metrics, Serves::Metrics),
    ] {
        let mut opened: Vec<Listener> = Vec::new();
        for endpoint in endpoints {
            let tls = security.clients.clone().filter(|_| endpoint.is_tls());
            match opened.iter_mut().find(|listener| listener.is_bound_to(endpoint)) {
                Some(listener) => listener.merge(tls),
                None => {
                    let keyspace = config.options.keyspace_listeners.iter().find(|(_, bound)| bound == endpoint);
                    let flag = if keyspace.is_some() { KEYSPACE_LISTEN_FLAG } else { flag };
                    let mut listener =
                        Listener::open(endpoint, serves, flag, tls, config.reuse_port, &mut inherited).await?;
                    listener.scope = keyspace.map_or(Scope::Any, |(name, _)| Scope::Keyspace(name.as_str().into()));
                    opened.push(listener);
                }
            }
        }
        listeners.extend(opened);
    }
    for address in inherited.unused() {
        tracing::warn!(address, "socket passed by systemd matches no listen URL");
    }
    Ok(listeners)
}
