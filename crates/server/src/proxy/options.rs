//! Options of the gRPC proxy. Connections to members are configured separately, with the usual client options.

use super::{LISTEN_ADDRESS, listen_endpoint};
use crate::config::{CertificateSource, Limits, TlsConfig, duration_option};
use crate::error::StartError;
use clap::value_parser;
use quorate_client::ConnectOptions;
use quorate_tls::{KeyPair, Policy};
use std::path::PathBuf;
use std::time::Duration;

/// Members close connections that ping much more often than this.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// Options for a gRPC proxy. Start it with [`run`](Self::run).
#[derive(Clone, Debug, clap::Args)]
pub struct GrpcProxy {
    /// Address (host:port) to listen on for clients
    #[arg(long, default_value = LISTEN_ADDRESS, value_name = "ADDRESS")]
    pub(super) listen_addr: String,

    /// Additional URL for /health and /metrics: http://host:port or https://host:port
    #[arg(long, value_name = "URL")]
    pub(super) metrics_addr: Option<String>,

    /// Prefix to add to all keys in requests and strip from keys in responses
    #[arg(long, default_value = "", hide_default_value = true, value_name = "PREFIX")]
    pub(super) namespace: String,

    /// URL to return in member list responses; if empty, return the real members
    #[arg(long, default_value = LISTEN_ADDRESS, value_name = "URL")]
    pub(super) advertise_client_url: String,

    /// Key prefix under which proxies register, so that each lists all of them to its clients
    #[arg(long, requires = "resolver_ttl", value_name = "PREFIX")]
    pub(super) resolver_prefix: Option<String>,

    /// TTL of this proxy's registration: seconds, or a duration such as 1m
    #[arg(long, requires = "resolver_prefix", value_parser = ttl_option, value_name = "SECONDS")]
    pub(super) resolver_ttl: Option<i64>,

    /// Interval for refreshing the endpoints from the member list; 0s disables it
    #[arg(long, default_value = "0s", value_parser = duration_option, value_name = "DURATION")]
    pub(super) endpoints_auto_sync_interval: Duration,

    /// Make serializable reads linearizable, so that reads never go back in time
    #[arg(long)]
    pub(super) experimental_serializable_ordering: bool,

    /// Server certificate (PEM) for client connections
    #[arg(long, requires = "key_file", value_name = "FILE")]
    cert_file: Option<PathBuf>,

    /// Private key for --cert-file
    #[arg(long, requires = "cert_file", value_name = "FILE")]
    key_file: Option<PathBuf>,

    /// CA certificates for verifying clients; makes client certificates required
    #[arg(long, value_name = "FILE")]
    trusted_ca_file: Option<PathBuf>,

    /// Revocation list for client certificates
    #[arg(long, requires = "trusted_ca_file", value_name = "FILE")]
    client_crl_file: Option<PathBuf>,

    /// Generate a self-signed certificate at startup if --cert-file is not set
    #[arg(long)]
    auto_tls: bool,

    /// Validity of the --auto-tls certificate, in years
    #[arg(long, default_value = "1", value_parser = value_parser!(u32).range(1..), value_name = "YEARS")]
    self_signed_cert_validity: u32,

    /// Directory for the --auto-tls certificate
    #[arg(long, default_value = "default.proxy", value_name = "DIR")]
    data_dir: PathBuf,

    /// TLS 1.2 cipher suites for client connections, using Go's names
    #[arg(long, value_delimiter = ',', value_name = "SUITES")]
    listen_cipher_suites: Vec<String>,

    /// Minimum TLS version: TLS1.2 or TLS1.3
    #[arg(long, default_value = "TLS1.2", value_name = "VERSION")]
    tls_min_version: String,

    /// Maximum TLS version: TLS1.2 or TLS1.3; defaults to the newest
    #[arg(long, default_value = "", hide_default_value = true, value_name = "VERSION")]
    tls_max_version: String,

    /// Maximum request size
    #[arg(long, default_value = "1572864", value_name = "BYTES")]
    max_send_bytes: usize,

    /// Maximum client connections; further connections wait to be accepted
    #[arg(long, default_value = "16384", value_parser = value_parser!(u32).range(1..), value_name = "NUMBER")]
    max_connections: u32,

    /// Maximum concurrent requests and streams; further requests are rejected
    #[arg(long, default_value = "16384", value_parser = value_parser!(u32).range(1..=65_536), value_name = "NUMBER")]
    max_concurrent_requests: u32,

    /// Maximum concurrent streams per connection; clients queue further calls. 0 means no limit
    #[arg(long, default_value_t = u32::MAX, value_name = "NUMBER")]
    max_concurrent_streams: u32,

    /// Maximum memory for large requests in flight, and for large responses with --namespace
    #[arg(long, default_value = "268435456", value_name = "BYTES")]
    max_inflight_bytes: usize,

    /// Minimum interval between client pings; clients that ping faster are disconnected. 0s disables the check
    #[arg(long, default_value = "5s", value_parser = duration_option, value_name = "DURATION")]
    grpc_keepalive_min_time: Duration,

    /// Idle time before the proxy pings a client
    #[arg(long, default_value = "2h", value_parser = duration_option, value_name = "DURATION")]
    grpc_keepalive_interval: Duration,

    /// Time to wait for a client's ping response before closing the connection
    #[arg(long, default_value = "20s", value_parser = duration_option, value_name = "DURATION")]
    grpc_keepalive_timeout: Duration,

    /// Idle time before the proxy pings a member; at least 10s
    #[arg(long, default_value = "10s", value_parser = duration_option, value_name = "DURATION")]
    dial_keepalive_time: Duration,

    /// Time to wait for a member's ping response before closing the connection
    #[arg(long, default_value = "20s", value_parser = duration_option, value_name = "DURATION")]
    dial_keepalive_timeout: Duration,

    /// Serve /debug/pprof/profile
    #[arg(long)]
    pub(super) enable_pprof: bool,

    /// Log the status of every gRPC call
    #[arg(long)]
    pub(super) experimental_enable_grpc_logging: bool,

    /// No effect: members are pinged while calls are in flight
    #[arg(long, hide_short_help = true)]
    permit_without_stream: bool,

    /// Not supported: this proxy does not cache values
    #[arg(long, default_value = "", hide_default_value = true, hide_short_help = true, value_name = "PREFIX")]
    experimental_leasing_prefix: String,
}

impl GrpcProxy {
    /// Rejects invalid options and warns about those that have no effect.
    pub(super) fn check(&self) -> Result<(), StartError> {
        if !self.experimental_leasing_prefix.is_empty() {
            // Ignoring the flag is unsafe: clients that cache keys under this prefix rely on being notified of every
            // write.
            return Err(StartError::config(
                "--experimental-leasing-prefix: this proxy does not cache values; \
                 use the etcd Go client's `leasing` package",
            ));
        }
        if self.resolver_prefix.is_some() && self.advertise_client_url.is_empty() {
            return Err(StartError::config("--resolver-prefix needs an --advertise-client-url to register"));
        }
        if self.advertise_client_url == LISTEN_ADDRESS && self.listen_addr != LISTEN_ADDRESS {
            tracing::warn!(
                "--advertise-client-url is not set: member list responses will point clients to {LISTEN_ADDRESS}"
            );
        }
        if self.permit_without_stream {
            tracing::warn!("--permit-without-stream has no effect: members are pinged while calls are in flight");
        }
        Ok(())
    }

    pub(super) fn limits(&self) -> Limits {
        Limits {
            request_bytes_max: self.max_send_bytes,
            connections_max: self.max_connections as usize,
            requests_max: self.max_concurrent_requests as usize,
            inflight_bytes_max: self.max_inflight_bytes,
            streams_per_connection_max: self.max_concurrent_streams,
            keepalive_min_time: self.grpc_keepalive_min_time,
            keepalive_interval: self.grpc_keepalive_interval,
            keepalive_timeout: self.grpc_keepalive_timeout,
            ..Limits::default()
        }
    }

    /// Adds the proxy's keepalive settings to `options`.
    pub(super) fn with_keepalive(&self, options: ConnectOptions) -> ConnectOptions {
        let ping_interval = self.dial_keepalive_time.max(PING_INTERVAL_MIN);
        options.ping(ping_interval, self.dial_keepalive_timeout)
    }

    /// The TLS configuration for client connections.
    pub(super) fn tls(&self) -> Result<TlsConfig, StartError> {
        let certificate = match self.cert_file.clone().zip(self.key_file.clone()) {
            Some((cert, key)) => CertificateSource::Files(KeyPair { cert, key }),
            None if self.auto_tls => CertificateSource::SelfSigned {
                dir: self.data_dir.join("fixtures/proxy"),
                hosts: listen_endpoint("listen-addr", &self.listen_addr)?
                    .host()
                    .map(str::to_owned)
                    .into_iter()
                    .collect(),
                years: self.self_signed_cert_validity,
            },
            None if self.trusted_ca_file.is_some() => {
                return Err(StartError::config("--trusted-ca-file needs TLS: also set --cert-file and --key-file"));
            }
            None => CertificateSource::None,
        };
        let (policy, weak) = Policy::parse(&self.tls_min_version, &self.tls_max_version, &self.listen_cipher_suites)
            .map_err(|error| StartError::config(error.to_string()))?;
        if !weak.is_empty() {
            tracing::warn!("--listen-cipher-suites: ignoring weak cipher suites: {}", weak.join(", "));
        }
        let trusted_ca = self.trusted_ca_file.clone();
        let crl = self.client_crl_file.clone();
        Ok(TlsConfig { certificate, trusted_ca, crl, policy, ..TlsConfig::default() })
    }
}

fn ttl_option(text: &str) -> Result<i64, &'static str> {
    quorate_interop::literal::parse_ttl_seconds(text)
        .ok_or("expected a positive number of seconds, or a duration such as 1m")
}
