//! Builds and validates a [`ServerConfig`] from flags, environment variables or a configuration file. Binds no
//! listeners.

mod access;
mod autopilot;
mod backup;
mod beside_file;
mod discovery;
mod dump;
mod encryption;
#[cfg(test)]
mod etcd_flags;
mod file;
pub mod flags;
mod keyspace_urls;
mod keyspaces;
mod options;
mod settings;
mod special_values;
mod telemetry;
mod tls;
mod token;
mod urls;
mod yaml;

use crate::error::StartError;
pub use access::{Access, Allowed};
pub use discovery::{Discovery, Registry};
pub use dump::{DumpFormat, dump, masked_arguments};
pub use encryption::KeySources;
use flags::Gate;
pub(crate) use keyspace_urls::KeyspaceUrls;
pub(crate) use keyspaces::LISTEN_FLAG as KEYSPACE_LISTEN_FLAG;
pub use options::ServerOptions;
use quorate_interop::literal::{self, DURATION_MAX};
use quorate_node::env::OsEnv;
use quorate_node::{Config, EngineKind, InitialClusterState, Retention};
use settings::Settings;
pub use settings::duration_option;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;
pub use telemetry::{AuditOptions, MILLION, Rotation, TraceOptions, WhenFull};
pub use tls::{CertificateSource, TlsConfig};
pub use token::{JwtAlgorithm, JwtOptions, TokenKind};
pub use urls::Endpoint;

/// How much history auto-compaction retains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Retain the history of this period.
    Periodic(Duration),
    /// Retain this many revisions.
    Revision(i64),
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogFormat {
    /// One JSON object per line.
    Json,
    /// Human-readable text.
    Text,
    /// One JSON object per line, with etcd's keys.
    EtcdJson,
}

/// A log destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// A file, opened for appending.
    File(PathBuf),
}

/// The first message of a snapshot transfer must hold all leases, at about 30 bytes each.
const LEASES_MAX: usize = 1_500_000;

/// Limits on the resources that clients can use.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Maximum request size; also in [`Config::request_bytes_max`].
    pub request_bytes_max: usize,
    /// Maximum number of client connections.
    pub connections_max: usize,
    /// Maximum number of concurrent requests and streams.
    pub requests_max: usize,
    /// Maximum total size of requests being received or executed.
    pub inflight_bytes_max: usize,
    /// Maximum total size of large responses waiting to be sent.
    pub answer_bytes_max: usize,
    /// Maximum number of leases.
    pub leases_max: usize,
    /// Maximum number of HTTP/2 streams per connection.
    pub streams_per_connection_max: u32,
    /// Maximum size of a request's headers.
    pub header_bytes_max: u32,
    /// Time allowed for a new connection to send its first request or its HTTP/2 settings.
    pub header_read_timeout: Duration,
    /// Minimum interval between client pings. Clients that keep pinging faster are disconnected. Zero disables the
    /// check.
    pub keepalive_min_time: Duration,
    /// Idle time after which the server pings a client.
    pub keepalive_interval: Duration,
    /// Time to wait for a ping acknowledgement before closing the connection.
    pub keepalive_timeout: Duration,
    /// Time allowed for in-flight requests to finish at shutdown.
    pub shutdown_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            request_bytes_max: 1_572_864,
            connections_max: 16_384,
            requests_max: 65_536,
            inflight_bytes_max: 256 << 20,
            answer_bytes_max: 256 << 20,
            leases_max: 1_000_000,
            streams_per_connection_max: u32::MAX,
            header_bytes_max: 64 << 10,
            header_read_timeout: Duration::from_secs(10),
            keepalive_min_time: Duration::from_secs(5),
            keepalive_interval: Duration::from_secs(7200),
            keepalive_timeout: Duration::from_secs(20),
            shutdown_timeout: Duration::from_secs(5),
        }
    }
}

/// Configuration of a server process. Get one from [`ServerConfig::parse`], and change its fields as needed.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// Configuration of the underlying node.
    pub node: Config,
    /// DNS SRV discovery of the initial members, which replaces `node.initial_cluster`.
    pub discovery: Option<Discovery>,
    /// A discovery service that provides the initial members, which replaces `node.initial_cluster`.
    pub registry: Option<Registry>,
    /// Client listen addresses. They serve gRPC, and also HTTP if `listen_http` is empty.
    pub listen_client: Vec<Endpoint>,
    /// Listen addresses that serve only HTTP.
    pub listen_http: Vec<Endpoint>,
    /// Additional listen addresses for metrics and health checks.
    pub listen_metrics: Vec<Endpoint>,
    /// Peer listen addresses; also in [`Config::listen_peer_urls`].
    pub listen_peers: Vec<Endpoint>,
    /// Whether listeners set `SO_REUSEPORT`.
    pub reuse_port: bool,
    /// Whether [`crate::run`] locks the process's memory to prevent swapping.
    pub lock_memory: bool,
    /// TLS settings for client connections.
    pub client_tls: TlsConfig,
    /// TLS settings for peer connections.
    pub peer_tls: TlsConfig,
    /// Limits on the resources that clients can use.
    pub limits: Limits,
    /// The kind of token issued after password authentication.
    pub auth_token: TokenKind,
    /// Maximum number of running and queued password hashes and checks.
    pub login_queue_max: usize,
    /// Whether the JSON gateway is enabled.
    pub gateway: bool,
    /// Whether gRPC latency histograms are recorded.
    pub metrics_extensive: bool,
    /// The host allowlist and CORS policy.
    pub access: Access,
    /// Whether `/debug/pprof` is served.
    pub pprof: bool,
    /// Requests that take longer than this are logged.
    pub slow_request: Duration,
    /// The auto-compaction policy, if enabled.
    pub auto_compaction: Option<AutoCompaction>,
    /// The least severe level that is logged.
    pub log_level: tracing::Level,
    /// The format of log lines.
    pub log_format: LogFormat,
    /// Log destinations. Every line goes to all of them.
    pub log_outputs: Vec<LogOutput>,
    /// Log file rotation, if enabled.
    pub log_rotation: Option<Rotation>,
    /// The audit log, if enabled.
    pub audit: Option<AuditOptions>,
    /// Distributed tracing, if enabled.
    pub traces: Option<TraceOptions>,
    /// Optional features. Those of the node are in [`Config::options`].
    pub options: ServerOptions,
    /// Configuration warnings to log at startup.
    pub warnings: Vec<String>,
}

impl ServerConfig {
    /// [`Self::auto_compaction`] for the node. A program may have set that to zero, which keeps the least possible.
    pub(crate) fn retention(&self) -> Retention {
        match self.auto_compaction {
            Some(AutoCompaction::Periodic(period)) => Retention::Period(period.max(Duration::from_nanos(1))),
            Some(AutoCompaction::Revision(count)) => Retention::Revisions(count.max(1).unsigned_abs()),
            None => Retention::Forever,
        }
    }

    /// Parses the arguments (without the program and subcommand names) and the environment, as `quorate server` does.
    ///
    /// # Errors
    /// [`StartError::Usage`] if the arguments do not parse or request help or the version; [`StartError::Config`] if a
    /// value is invalid.
    pub fn parse(
        args: impl IntoIterator<Item = OsString>,
        env: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, StartError> {
        Self::from_settings(&mut Settings::read(args, env)?)
    }

    fn from_settings(settings: &mut Settings) -> Result<Self, StartError> {
        Self::read(settings).map_err(|error| settings.locate(error))
    }

    /// Reads everything but the optional features.
    fn read_base(settings: &mut Settings, keyspace_listeners: &[(String, Endpoint)]) -> Result<Self, StartError> {
        check_fixed_choices(settings)?;
        read_feature_gates(settings)?;
        if settings.is_set("listen-client-urls") && !settings.is_set("advertise-client-urls") {
            // etcd does not enforce this for configuration files.
            if !settings.is_from_file() {
                return Err(StartError::config(
                    "--advertise-client-urls is required when --listen-client-urls is set explicitly",
                ));
            }
            let default_urls = settings.text("advertise-client-urls").to_owned();
            settings.warnings.push(format!("advertise-client-urls is not set: advertising {default_urls}"));
        }
        let limits = read_limits(settings)?;
        let mut node = read_node(settings)?;
        let is_for_a_named_member = !settings.text("force-new-cluster-on").is_empty();
        if node.force_new_cluster_bump > 0 && !node.force_new_cluster && !is_for_a_named_member {
            settings
                .warnings
                .push("--force-new-cluster-bump-amount has no effect without --force-new-cluster".to_owned());
        }
        let (discovery, registry) = discovery::read(settings)?;
        if let Some(registry) = &registry {
            node.initial_cluster_token.clone_from(&registry.token);
        }
        settings.warnings.extend(urls::undialable_warnings(&node));
        let log_outputs = telemetry::outputs(settings)?;
        let listen = |name| urls::listen(settings, name).map(|endpoints| (name, endpoints));
        let (client, http) = (listen("listen-client-urls")?, listen("listen-client-http-urls")?);
        let metrics = listen("listen-metrics-urls")?;
        let peers = listen("listen-peer-urls")?;
        let bound = (KEYSPACE_LISTEN_FLAG, keyspace_listeners.iter().map(|(_, url)| url.clone()).collect());
        let by_flag = [&client, &bound, &http, &metrics].map(|(flag, endpoints)| (*flag, endpoints.as_slice()));
        let client_tls = tls::clients(settings, &node.data_dir, &by_flag)?;
        let peer_tls = tls::peers(settings, &node.data_dir, &peers.1)?;
        let config = Self {
            discovery,
            registry,
            listen_client: [client.1, bound.1].concat(),
            listen_http: http.1,
            listen_metrics: metrics.1,
            listen_peers: peers.1,
            reuse_port: settings.boolean("socket-reuse-port")?,
            lock_memory: settings.boolean("memory-mlock")?,
            client_tls,
            peer_tls,
            limits,
            auth_token: read_auth_token(settings)?,
            login_queue_max: at_least_one(settings, "max-login-queue")?,
            gateway: settings.boolean("enable-grpc-gateway")?,
            metrics_extensive: choice(settings, "metrics", &[("basic", false), ("extensive", true)])?,
            access: Access::new(settings.list("host-whitelist"), settings.list("cors"), &node.advertise_client_urls),
            pprof: settings.boolean("enable-pprof")?,
            slow_request: settings.duration("warning-unary-request-duration")?,
            auto_compaction: read_auto_compaction(settings)?,
            log_level: read_log_level(settings)?,
            log_format: choice(
                settings,
                "log-format",
                &[
                    ("json", LogFormat::Json),
                    ("etcd", LogFormat::EtcdJson),
                    ("text", LogFormat::Text),
                    ("console", LogFormat::Text),
                ],
            )?,
            log_rotation: telemetry::rotation(settings, &log_outputs)?,
            log_outputs,
            audit: telemetry::audit(settings)?,
            traces: read_traces(settings)?,
            options: ServerOptions::default(),
            warnings: std::mem::take(&mut settings.warnings),
            node,
        };
        Ok(config)
    }

    /// Runs [`Self::check_bootstrap`] if the member has no data yet. As in etcd, the bootstrap flags are ignored once
    /// it has.
    ///
    /// # Errors
    /// As [`Self::check_bootstrap`].
    pub fn check_first_start(&self) -> Result<(), StartError> {
        if self.is_first_start() { self.check_bootstrap() } else { Ok(()) }
    }

    /// All listen addresses, each with the name of the flag that sets it.
    pub fn listeners(&self) -> impl Iterator<Item = (&'static str, &Endpoint)> {
        let lists = [
            ("listen-client-urls", &self.listen_client),
            ("listen-client-http-urls", &self.listen_http),
            ("listen-metrics-urls", &self.listen_metrics),
            ("listen-peer-urls", &self.listen_peers),
        ];
        lists.into_iter().flat_map(|(flag, endpoints)| endpoints.iter().map(move |endpoint| (flag, endpoint)))
    }

    /// Checks that no two listen flags share an address.
    ///
    /// # Errors
    /// [`StartError::Config`] naming both flags.
    pub fn check_listeners(&self) -> Result<(), StartError> {
        let mut taken = BTreeMap::new();
        for (flag, endpoint) in self.listeners() {
            let url = endpoint.to_string();
            let address = quorate_endpoint::Endpoint::from(endpoint.clone()).address();
            let address = address.replace("localhost", "127.0.0.1");
            // Port 0 binds a different free port each time.
            if let Some(other) = taken.insert(address.clone(), flag)
                && !address.ends_with(":0")
                // A client port may serve both http and https.
                && (other != flag || flag == "listen-peer-urls")
            {
                return Err(StartError::config(format!("--{flag}: {url} is already used by --{other}")));
            }
        }
        Ok(())
    }

    /// Uses the node's own check. If the two disagreed, a member could bootstrap a new cluster by accident.
    pub(crate) fn is_first_start(&self) -> bool {
        quorate_node::is_unclaimed(&self.node.data_dir, &OsEnv::new())
    }

    /// Checks that `--initial-cluster` lists this member's name with the peer URLs it advertises. This matters only for
    /// a member without data.
    ///
    /// # Errors
    /// [`StartError::Config`] with etcd's message.
    pub fn check_bootstrap(&self) -> Result<(), StartError> {
        let node = &self.node;
        let listed: Vec<String> =
            node.initial_cluster.iter().filter(|(name, _)| *name == node.name).map(|(_, url)| url.clone()).collect();
        if listed.is_empty() {
            return Err(StartError::config(format!(
                "couldn't find local name {:?} in the initial cluster configuration: --initial-cluster must contain \
                 --name",
                node.name
            )));
        }
        if self.discovery.is_some() {
            // SRV records hold host names, and discovery has already matched this member by address.
            return Ok(());
        }
        match node.initial_cluster_state {
            InitialClusterState::New => urls::check_listed(node, &listed),
            // `member add` has already set the peer URLs.
            InitialClusterState::Existing => Ok(()),
        }
    }
}

fn choice<T: Copy>(settings: &Settings, name: &str, choices: &[(&str, T)]) -> Result<T, StartError> {
    let text = settings.text(name).trim();
    // etcd accepts `--log-level=INFO`, and ignoring case is unambiguous for every choice.
    choices.iter().find(|(choice, _)| choice.eq_ignore_ascii_case(text)).map(|(_, value)| *value).ok_or_else(|| {
        let names: Vec<_> = choices.iter().map(|(choice, _)| *choice).collect();
        StartError::config(format!("--{name}: {text:?} is not one of {}", names.join(", ")))
    })
}

fn check_fixed_choices(settings: &Settings) -> Result<(), StartError> {
    choice(settings, "logger", &[("zap", ())])
}

fn read_feature_gates(settings: &mut Settings) -> Result<(), StartError> {
    for gate in settings.list("feature-gates") {
        let (name, on) = gate.split_once('=').unwrap_or((&gate, ""));
        let name = name.trim();
        let on = on.trim();
        if literal::parse_boolean(on).is_none() {
            return Err(StartError::config(format!("--feature-gates: {gate:?} is not Name=true or Name=false")));
        }
        match flags::FEATURE_GATES.iter().find(|(known, _)| *known == name) {
            Some((_, Gate::Inert(why))) => {
                settings.warnings.push(format!("the feature gate {name} has no effect: {why}"));
            }
            Some((_, Gate::Flag(flag))) if settings.is_set(flag) => {
                return Err(StartError::config(format!(
                    "cannot specify both flags: --{flag}=(true|false) and --feature-gates={name}=(true|false) at the \
                     same time, please just use --feature-gates={name}=(true|false)"
                )));
            }
            Some((_, Gate::Flag(flag))) => settings.set_flag(flag, on)?,
            None => {
                let hint = file::nearest(name, flags::FEATURE_GATES.iter().map(|(known, _)| *known));
                let hint = hint.map(|known| format!("; did you mean {known}?")).unwrap_or_default();
                return Err(StartError::config(format!("--feature-gates: unrecognized feature gate: {name}{hint}")));
            }
        }
    }
    Ok(())
}

fn read_auth_token(settings: &Settings) -> Result<TokenKind, StartError> {
    let text = settings.text("auth-token").trim();
    let (kind, options) = text.split_once(',').unwrap_or((text, ""));
    match kind {
        "simple" | "" => Ok(TokenKind::Simple),
        "jwt" => JwtOptions::parse(options, literal::parse_duration)
            .map(TokenKind::Jwt)
            .map_err(|error| StartError::config(format!("--auth-token=jwt: {error}"))),
        _ => Err(StartError::config(format!("--auth-token: {kind:?} is not one of simple, jwt"))),
    }
}

fn read_limits(settings: &Settings) -> Result<Limits, StartError> {
    Ok(Limits {
        request_bytes_max: at_least_one(settings, "max-request-bytes")?,
        connections_max: at_least_one(settings, "max-connections")?,
        requests_max: at_least_one(settings, "max-concurrent-requests")?,
        inflight_bytes_max: bytes_or_share(settings, "max-inflight-bytes", MEMORY_SHARE)?,
        answer_bytes_max: bytes_or_share(settings, "max-response-buffer-bytes", MEMORY_SHARE)?,
        leases_max: at_most(settings, "max-leases", LEASES_MAX)?,
        streams_per_connection_max: settings.integer("max-concurrent-streams")?,
        header_bytes_max: settings.integer("max-header-bytes")?,
        header_read_timeout: settings.duration("header-read-timeout")?,
        keepalive_min_time: settings.duration("grpc-keepalive-min-time")?,
        keepalive_interval: settings.duration("grpc-keepalive-interval")?,
        keepalive_timeout: settings.duration("grpc-keepalive-timeout")?,
        shutdown_timeout: settings.duration("shutdown-timeout")?,
    })
}

/// A default memory budget fits at least this many maximum-size requests, even on a small machine.
const REQUESTS_MIN: usize = 4;

/// A capped fraction of the memory available to the process, so that default limits scale with the machine or
/// container.
#[derive(Clone, Copy)]
struct MemoryShare {
    divisor: u64,
    max: usize,
}

const MEMORY_SHARE: MemoryShare = MemoryShare { divisor: 8, max: 256 << 20 };
/// The budget for a single response, which is in memory twice while it is encoded. The cap is the maximum message size.
const RESPONSE_SHARE: MemoryShare = MemoryShare { divisor: 8, max: (1 << 31) - 1 };
/// One token for each 8 KiB.
const TOKENS_SHARE: MemoryShare = MemoryShare { divisor: 8 << 10, max: usize::MAX };
const PROPOSALS_SHARE: MemoryShare = MemoryShare { divisor: 16, max: 64 << 20 };

impl MemoryShare {
    fn bytes(self, settings: &Settings) -> Result<usize, StartError> {
        let share = memory_bytes(settings)?.and_then(|bytes| usize::try_from(bytes / self.divisor).ok());
        Ok(share.map_or(self.max, |bytes| bytes.min(self.max)))
    }
}

/// The member's memory, from which all default limits follow. `None` if it is neither given nor known.
fn memory_bytes(settings: &Settings) -> Result<Option<u64>, StartError> {
    const MIB_MIN: u64 = 64;
    let given = match settings.integer::<u64>("memory-mib")? {
        0 => None,
        1..MIB_MIN => return Err(StartError::config(format!("--memory-mib must be at least {MIB_MIN}"))),
        mib => Some(mib.saturating_mul(1 << 20)),
    };
    Ok(given.into_iter().chain(quorate_os::allowed_memory_bytes()).min())
}

/// Reads a byte limit. Zero selects `share`, raised if necessary to fit [`REQUESTS_MIN`] maximum-size requests.
fn bytes_or_share(settings: &Settings, name: &str, share: MemoryShare) -> Result<usize, StartError> {
    match settings.bytes(name)? {
        0 => Ok(share.bytes(settings)?.max(REQUESTS_MIN * settings.bytes("max-request-bytes")?)),
        bytes => Ok(bytes),
    }
}

fn at_most(settings: &Settings, name: &str, max: usize) -> Result<usize, StartError> {
    match at_least_one(settings, name)? {
        number if number > max => Err(StartError::config(format!("--{name} must be at most {max}"))),
        number => Ok(number),
    }
}

/// Only reads fill the cache, so a large one costs nothing until it saves work.
fn record_cache_bytes(settings: &Settings) -> Result<usize, StartError> {
    const DEFAULT_BYTES_MAX: u64 = 4 << 30;
    if !settings.text("record-cache-bytes").is_empty() {
        return settings.bytes("record-cache-bytes");
    }
    let share = memory_bytes(settings)?.map(|memory| DEFAULT_BYTES_MAX.min(memory / 8));
    Ok(share.and_then(|bytes| bytes.try_into().ok()).unwrap_or(Config::default().record_cache_bytes))
}

fn at_least_one(settings: &Settings, name: &str) -> Result<usize, StartError> {
    match settings.integer(name)? {
        0 => Err(StartError::config(format!("--{name} must be at least 1"))),
        number => Ok(number),
    }
}

fn read_node(settings: &Settings) -> Result<Config, StartError> {
    let name = settings.text("name").to_owned();
    let initial_advertise_peer_urls = urls::advertise(settings, "initial-advertise-peer-urls")?;
    let initial_cluster = if settings.is_set("initial-cluster") {
        read_initial_cluster(settings)?
    } else {
        initial_advertise_peer_urls.iter().map(|url| (name.clone(), url.clone())).collect()
    };
    let (heartbeat_interval, election_timeout) = read_raft_timing(settings)?;
    let wal_dir = settings.text("wal-dir");
    Ok(Config {
        data_dir: settings.text("data-dir").replace("${name}", &name).into(),
        wal_dir: (!wal_dir.is_empty()).then(|| wal_dir.into()),
        listen_peer_urls: urls::listen(settings, "listen-peer-urls")?.into_iter().map(|at| at.to_string()).collect(),
        initial_advertise_peer_urls,
        advertise_client_urls: urls::advertise(settings, "advertise-client-urls")?,
        initial_cluster,
        initial_cluster_state: choice(
            settings,
            "initial-cluster-state",
            &[("new", InitialClusterState::New), ("existing", InitialClusterState::Existing)],
        )?,
        initial_cluster_token: settings.text("initial-cluster-token").to_owned(),
        heartbeat_interval,
        election_timeout,
        pre_vote: settings.boolean("pre-vote")?,
        strict_reconfig_check: settings.boolean("strict-reconfig-check")?,
        force_new_cluster: read_force_new_cluster(settings)?,
        force_new_cluster_bump: read_revision_bump(settings)?,
        learners_max: settings.integer("max-learners")?,
        engine: choice(
            settings,
            "storage-engine",
            &[("redb", EngineKind::Redb), ("sled", EngineKind::Sled), ("memory", EngineKind::Memory)],
        )?,
        engine_cache_bytes: settings.bytes("engine-cache-bytes")?,
        record_cache_bytes: record_cache_bytes(settings)?,
        tail_bytes_max: at_least_one(settings, "write-buffer-bytes")?,
        wal_segment_bytes: settings.integer("wal-segment-bytes")?,
        wal_keep_bytes: settings.integer("wal-keep-bytes")?,
        quota_bytes: settings.integer("quota-backend-bytes")?,
        index_bytes_max: memory_bytes(settings)?.map_or(u64::MAX, |bytes| bytes / 2),
        alarm_sticky: settings.boolean("alarm-sticky")?,
        txn_ops_max: settings.integer("max-txn-ops")?,
        request_bytes_max: settings.bytes("max-request-bytes")?,
        inflight_bytes_max: bytes_or_share(settings, "max-proposal-bytes", PROPOSALS_SHARE)?,
        answer_bytes_max: bytes_or_share(settings, "max-response-buffer-bytes", MEMORY_SHARE)?
            .clamp(RESPONSE_SHARE.bytes(settings)?, RESPONSE_SHARE.max),
        waiting_max: at_least_one(settings, "max-waiting-requests")?,
        heavy_max: at_least_one(settings, "max-heavy-tasks")?,
        slow_apply: settings.duration("warning-apply-duration")?,
        watch_progress_interval: settings.duration("watch-progress-notify-interval")?,
        watch_stream_watchers_max: at_least_one(settings, "max-watchers-per-stream")?,
        watchers_max: at_least_one(settings, "max-watchers")?,
        watch_queue_events_max: at_least_one(settings, "watch-queue-events")?,
        watch_queues_bytes_max: MEMORY_SHARE.bytes(settings)?,
        compaction_batch: at_least_one(settings, "compaction-batch-limit")?,
        compaction_pause: settings.duration("compaction-sleep-interval")?,
        initial_corrupt_check_bytes_max: read_initial_corrupt_check(settings)?,
        corrupt_check_interval: settings.duration("corrupt-check-time")?,
        compact_hash_check_interval: read_compact_hash_check(settings)?,
        self_rebuild: settings.boolean("self-rebuild")?,
        scrub_bytes_per_second: settings.bytes("scrub-bytes-per-second")? as u64,
        scrub_interval: settings.duration("scrub-interval")?,
        version_check_interval: settings.duration("downgrade-check-time")?,
        auth_token_ttl: Duration::from_secs(at_least_one(settings, "auth-token-ttl")? as u64),
        auth_tokens_max: at_least_one(settings, "max-auth-tokens")?.min(TOKENS_SHARE.bytes(settings)?),
        unsafe_no_fsync: settings.boolean("unsafe-no-fsync")?,
        name,
        ..Config::default()
    })
}

/// `--force-new-cluster-on` serves deployments that give every member the same flags.
fn read_force_new_cluster(settings: &Settings) -> Result<bool, StartError> {
    match settings.text("force-new-cluster-on") {
        "" => settings.boolean("force-new-cluster"),
        member => Ok(member == settings.text("name")),
    }
}

fn read_revision_bump(settings: &Settings) -> Result<u64, StartError> {
    // Half of the revision range. The other half is left for earlier and later writes.
    const BUMP_MAX: u64 = 1 << 62;
    match settings.integer("force-new-cluster-bump-amount")? {
        amount @ ..=BUMP_MAX => Ok(amount),
        amount => Err(StartError::config(format!(
            "--force-new-cluster-bump-amount: {amount} leaves too few revisions for future writes; a typical value is \
             1000000000"
        ))),
    }
}

fn read_initial_cluster(settings: &Settings) -> Result<Vec<(String, String)>, StartError> {
    settings
        .list("initial-cluster")
        .into_iter()
        .map(|member| match member.split_once('=') {
            // `member add` prints an empty name for members that have not started.
            Some((name, url)) => Ok((name.to_owned(), urls::advertised("initial-cluster", url)?)),
            None => Err(StartError::config(format!("--initial-cluster: {member:?} is not name=http://host:port"))),
        })
        .collect()
}

fn read_raft_timing(settings: &Settings) -> Result<(Duration, Duration), StartError> {
    let heartbeat: u64 = settings.integer("heartbeat-interval")?;
    let election: u64 = settings.integer("election-timeout")?;
    if heartbeat == 0 {
        return Err(StartError::config("--heartbeat-interval must be >0 (set to 0ms)"));
    }
    if election == 0 {
        return Err(StartError::config("--election-timeout must be >0 (set to 0ms)"));
    }
    if heartbeat.saturating_mul(5) > election {
        return Err(StartError::config(format!(
            "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
        )));
    }
    if election > 50_000 {
        return Err(StartError::config(format!(
            "--election-timeout[{election}ms] is too long, and should be set less than 50000ms"
        )));
    }
    Ok((Duration::from_millis(heartbeat), Duration::from_millis(election)))
}

fn read_initial_corrupt_check(settings: &Settings) -> Result<u64, StartError> {
    let bytes = settings.bytes("initial-corrupt-check-bytes")?;
    Ok(if settings.boolean("experimental-initial-corrupt-check")? { bytes as u64 } else { 0 })
}

fn read_compact_hash_check(settings: &Settings) -> Result<Duration, StartError> {
    let interval = settings.duration("compact-hash-check-time")?;
    Ok(if settings.boolean("experimental-compact-hash-check-enabled")? { interval } else { Duration::ZERO })
}

fn read_auto_compaction(settings: &mut Settings) -> Result<Option<AutoCompaction>, StartError> {
    let by_revision = choice(settings, "auto-compaction-mode", &[("periodic", false), ("revision", true)])?;
    let text = settings.text("auto-compaction-retention").trim().to_owned();
    let revisions = |count: u128| AutoCompaction::Revision(i64::try_from(count).unwrap_or(i64::MAX));
    Ok(Some(match (text.parse::<u64>(), literal::parse_duration(&text)) {
        (Ok(0), _) | (_, Some(Duration::ZERO)) => return Ok(None),
        (Ok(count), _) if by_revision => revisions(count.into()),
        // A bare number is hours, as in etcd.
        (Ok(hours), _) => AutoCompaction::Periodic(Duration::from_secs(hours.saturating_mul(3600)).min(DURATION_MAX)),
        (_, Some(retention)) if by_revision => {
            let count = retention.as_nanos();
            settings.warnings.push(format!(
                "--auto-compaction-retention={text} keeps {count} revisions, as in etcd; did you mean \
                 --auto-compaction-mode=periodic?"
            ));
            revisions(count)
        }
        (_, Some(retention)) => AutoCompaction::Periodic(retention),
        (Err(_), None) => {
            let expected = if by_revision { "a number of revisions" } else { "hours or a duration such as 30m" };
            return Err(StartError::config(format!("--auto-compaction-retention: {text:?} is not {expected}")));
        }
    }))
}

fn read_traces(settings: &Settings) -> Result<Option<TraceOptions>, StartError> {
    if !settings.boolean("enable-distributed-tracing")? {
        return settings.integer::<i64>("distributed-tracing-sampling-rate").map(|_| None);
    }
    let per_million = settings.integer("distributed-tracing-sampling-rate")?;
    if per_million > MILLION {
        return Err(StartError::config(format!("--distributed-tracing-sampling-rate must be at most {MILLION}")));
    }
    let text = |name: &str| settings.text(name).to_owned();
    Ok(Some(TraceOptions {
        address: text("distributed-tracing-address"),
        service_name: text("distributed-tracing-service-name"),
        instance_id: text("distributed-tracing-instance-id"),
        per_million,
    }))
}

fn read_log_level(settings: &Settings) -> Result<tracing::Level, StartError> {
    use tracing::Level;
    choice(
        settings,
        "log-level",
        &[
            ("debug", Level::DEBUG),
            ("info", Level::INFO),
            ("warn", Level::WARN),
            ("warning", Level::WARN),
            ("error", Level::ERROR),
            ("dpanic", Level::ERROR),
            ("panic", Level::ERROR),
            ("fatal", Level::ERROR),
        ],
    )
}

#[cfg(test)]
mod tests;
