//! Options for finding the initial members of a new cluster through DNS SRV records or a discovery service.

use super::settings::Settings;
use crate::error::StartError;
use quorate_client::{ConnectOptions, TlsOptions};
use std::time::Duration;

/// etcd servers reject more frequent pings, and etcd's client applies the same minimum.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// Settings for DNS SRV discovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Discovery {
    /// The domain to query.
    pub domain: String,
    /// A service name suffix that distinguishes clusters in one domain; may be empty.
    pub service_name: String,
    /// `address:port` of the DNS server; empty to use the system's name servers.
    pub server: String,
}

/// A discovery service: an existing cluster in which the members of a new cluster register.
#[derive(Clone, Debug)]
pub struct Registry {
    /// Identifies the new cluster.
    pub token: String,
    /// Client URLs of the discovery service.
    pub endpoints: Vec<String>,
    /// Options for connecting to the discovery service.
    pub options: ConnectOptions,
}

/// Reads the options for SRV discovery and for the discovery service. At most one of them is set.
pub fn read(settings: &Settings) -> Result<(Option<Discovery>, Option<Registry>), StartError> {
    let uses_srv = is_given(settings, "discovery-srv");
    let uses_registry = is_given(settings, "discovery-endpoints");
    if [settings.is_set("initial-cluster"), uses_srv, uses_registry].into_iter().filter(|given| *given).count() > 1 {
        return Err(StartError::config(
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery\", \
             \"discovery-endpoints\" or \"discovery-srv\"",
        ));
    }
    if is_given(settings, "discovery-token") != uses_registry {
        return Err(StartError::config("both --discovery-token and --discovery-endpoints must be set"));
    }
    let text = |name: &str| settings.text(name).to_owned();
    let discovery = uses_srv.then(|| Discovery {
        domain: text("discovery-srv"),
        service_name: text("discovery-srv-name"),
        server: text("discovery-srv-server"),
    });
    let registry = if uses_registry { Some(read_registry(settings)?) } else { None };
    Ok((discovery, registry))
}

fn is_given(settings: &Settings, name: &str) -> bool {
    !settings.text(name).is_empty()
}

fn read_registry(settings: &Settings) -> Result<Registry, StartError> {
    let ping_interval = settings.duration("discovery-keepalive-time")?.max(PING_INTERVAL_MIN);
    let mut options = ConnectOptions::new()
        .connect_timeout(settings.duration("discovery-dial-timeout")?)
        .timeout(settings.duration("discovery-request-timeout")?)
        .ping(ping_interval, settings.duration("discovery-keepalive-timeout")?);
    let user = settings.text("discovery-user");
    if !user.is_empty() {
        let (name, password) = user.split_once(':').unwrap_or((user, settings.text("discovery-password")));
        options = options.user(name, password);
    }
    if let Some(tls) = read_tls(settings)? {
        options = options.tls(tls);
    }
    Ok(Registry {
        token: settings.text("discovery-token").to_owned(),
        endpoints: settings.list("discovery-endpoints"),
        options,
    })
}

/// Returns `None` if no TLS option is set. Each endpoint's scheme then decides whether TLS is used.
fn read_tls(settings: &Settings) -> Result<Option<TlsOptions>, StartError> {
    let [ca, cert, key] = ["discovery-cacert", "discovery-cert", "discovery-key"].map(|name| settings.text(name));
    let skip_verify = settings.boolean("discovery-insecure-skip-tls-verify")?;
    if cert.is_empty() != key.is_empty() {
        return Err(StartError::config("--discovery-cert and --discovery-key must be set together"));
    }
    let mut tls = TlsOptions::new();
    if !ca.is_empty() {
        tls = tls.ca_file(ca);
    }
    if !cert.is_empty() {
        tls = tls.identity(cert, key);
    }
    if skip_verify {
        tls = tls.dangerously_accept_any_certificate();
    }
    let insecure_transport = settings.boolean("discovery-insecure-transport")?;
    let use_tls = !insecure_transport || skip_verify || [ca, cert].iter().any(|text| !text.is_empty());
    Ok(use_tls.then_some(tls))
}
