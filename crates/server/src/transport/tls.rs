//! Builds the TLS servers and clients from the configuration. Loads certificate files, or generates self-signed
//! certificates for `--auto-tls`.

use crate::config::{CertificateSource, ServerConfig, TlsConfig};
use crate::error::StartError;
use quorate_endpoint::{Endpoint, Patience};
use quorate_node::env::{Env, OsEnv, PeerTls};
use quorate_tls::{
    Client, ClientCertificates, ClientOptions, Expiry, KeyPair, Server, ServerOptions, Trust, self_signed,
};
use std::sync::Arc;
use std::time::Duration;

/// A member's TLS state and its insecure listeners.
pub struct Security {
    /// The TLS server for client connections.
    pub clients: Option<Server>,
    /// The TLS server and client for peer connections.
    pub peers: Option<PeerTls>,
    /// The flag and URL of each listener that is neither encrypted nor on loopback.
    pub open: Vec<(&'static str, String)>,
    /// The hosts that other members dial with TLS.
    peer_hosts: Vec<String>,
    reuse_port: bool,
}

impl Security {
    /// Loads the TLS files and logs a warning for each insecure setting.
    ///
    /// # Errors
    /// Fails if a file cannot be used, naming the file and the cause.
    pub fn new(config: &ServerConfig) -> Result<Self, StartError> {
        let clients = for_clients(&config.client_tls, config.limits.header_read_timeout)?;
        let mut peers = for_peers(&config.peer_tls, peer_server_name(config))?;
        if let (Some(clients), Some(PeerTls { server, client })) = (&clients, &mut peers) {
            *server = server.take().map(|server| server.without_clients_of(clients, client));
        }
        let security = Self {
            clients,
            peers,
            open: open_listeners(config),
            peer_hosts: config.node.initial_advertise_peer_urls.iter().filter_map(|url| tls_host(url)).collect(),
            reuse_port: config.reuse_port,
        };
        for warning in security.warnings() {
            tracing::warn!("{warning}");
        }
        Ok(security)
    }

    /// Describes each insecure setting for the operator.
    pub fn warnings(&self) -> Vec<String> {
        let open = self.open.iter().map(|(flag, url)| open_warning(flag, url));
        let peer_server = self.peers.as_ref().and_then(|peers| peers.server.as_ref());
        let unverified = peer_server.filter(|server| !server.requires_certificates()).map(|_| {
            "peer certificates are not required, so anyone who can reach a peer URL can impersonate a member; set \
             --peer-trusted-ca-file and --peer-client-cert-auth"
                .to_owned()
        });
        open.chain(unverified).collect()
    }

    /// Whether a client that holds a server's certificate passes as a member. Checks the files, so it may block on the disk.
    pub fn accepts_clients_as_peers(&self) -> bool {
        let peers = self.peers.as_ref().and_then(|peers| peers.server.as_ref());
        peers.zip(self.clients.as_ref()).is_some_and(|(peers, clients)| peers.accepts_clients_of(clients))
    }

    /// Returns the OS environment, with peer TLS if it is configured.
    pub fn env(&self) -> Arc<dyn Env> {
        let env =
            OsEnv::new().with_reuse_port(self.reuse_port).with_fatal_printer(crate::telemetry::log::print_exit_reason);
        Arc::new(match &self.peers {
            Some(peers) => env.with_peer_tls(peers.clone()),
            None => env,
        })
    }
}

fn tls_host(url: &str) -> Option<String> {
    if let Ok(Endpoint::Tcp { host, tls: true, .. }) = Endpoint::parse_client(url, false) { Some(host) } else { None }
}

/// What is wrong with the TLS files, apart from their expiry. Established connections hide these problems until they
/// break. Checks the files, so it may block on the disk.
pub fn problems(security: &Security) -> Vec<String> {
    let mut problems = Vec::new();
    let mut errors = vec![security.clients.as_ref().and_then(Server::reload_error)];
    if let Some(PeerTls { server: Some(server), client }) =
        security.peers.as_ref().filter(|_| !security.peer_hosts.is_empty())
    {
        problems = quorate_tls::peer_rejections(server, client, &security.peer_hosts);
        errors.extend([server.reload_error(), client.reload_error()]);
    }
    problems.extend(errors.iter().flatten().map(|error| format!("it cannot load a changed file: {error}")));
    problems.dedup();
    problems
}

/// Returns the listeners that are neither encrypted nor local.
fn open_listeners(config: &ServerConfig) -> Vec<(&'static str, String)> {
    let all = config.listeners();
    all.filter(|(_, endpoint)| !endpoint.is_local() && !endpoint.is_tls())
        .map(|(flag, endpoint)| (flag, endpoint.to_string()))
        .collect()
}

/// Certificate expiry by side: `client`, `peer` and `peer_dialling`. The last is omitted if it equals `peer`, as it
/// does unless outgoing connections have their own certificate. Checks the files, so it may block on the disk.
pub fn expiries(security: &Security) -> Vec<(&'static str, Expiry)> {
    let peers = security.peers.as_ref();
    let client = security.clients.as_ref().map(Server::expiry);
    let peer = peers.and_then(|peers| peers.server.as_ref()).map(Server::expiry);
    let dialling = peers.map(|peers| peers.client.expiry()).filter(|expiry| Some(*expiry) != peer);
    let sides = [("client", client), ("peer", peer), ("peer_dialling", dialling)];
    sides.into_iter().filter_map(|(side, expiry)| Some((side, expiry?))).collect()
}

/// The warning for a listener that is neither encrypted nor on loopback.
pub fn open_warning(flag: &str, url: &str) -> String {
    let risk = match flag {
        "listen-metrics-urls" => "metrics and health are visible to the network",
        _ => "anyone on the network path can read and change data",
    };
    format!("--{flag}: {url} is neither encrypted nor on loopback: {risk}")
}

/// Builds the TLS server for clients with the given handshake timeout. Returns `None` if there is no certificate.
pub fn for_clients(config: &TlsConfig, timeout: Duration) -> Result<Option<Server>, StartError> {
    let build = || -> Result<Option<Server>, quorate_tls::Error> {
        let Some(key_pair) = key_pair(config)? else { return Ok(None) };
        let options = ServerOptions {
            subject: "clients",
            key_pair,
            clients: client_certificates(config),
            policy: config.policy.clone(),
            protocols: &["h2", "http/1.1"],
            timeout,
        };
        Server::new(options).map(Some)
    };
    build().map_err(|error| StartError::config(format!("TLS for clients: {error}")))
}

/// The name that peers' certificates must have instead of their host name.
///
/// A forged SRV record can name any host that a public CA has certified. As in etcd, a member that bootstraps from SRV
/// records without a CA of its own therefore requires the discovery domain.
fn peer_server_name(config: &ServerConfig) -> Option<String> {
    let discovery = config.discovery.as_ref().filter(|_| config.peer_tls.trusted_ca.is_none())?;
    quorate_node::is_unclaimed(&config.node.data_dir, &OsEnv::new()).then(|| discovery.domain.clone())
}

/// Builds the TLS server and client for peers. Returns `None` if peer TLS is not configured. Without a certificate,
/// only the client is built.
fn for_peers(config: &TlsConfig, server_name: Option<String>) -> Result<Option<PeerTls>, StartError> {
    let build = || -> Result<Option<PeerTls>, quorate_tls::Error> {
        let key_pair = key_pair(config)?;
        if key_pair.is_none() && config.trusted_ca.is_none() && config.dialling.is_none() {
            return Ok(None);
        }
        let is_self_signed = matches!(config.certificate, CertificateSource::SelfSigned { .. });
        let server = key_pair.clone().map(|key_pair| {
            let options = ServerOptions {
                subject: "peers",
                key_pair,
                clients: client_certificates(config),
                policy: config.policy.clone(),
                protocols: &[],
                timeout: Patience::MAX,
            };
            Server::new(options)
        });
        let trust = match &config.trusted_ca {
            Some(path) => Trust::File(path.clone()),
            // As in etcd, self-signed peer certificates cannot be verified.
            None if is_self_signed => Trust::Anybody,
            None => Trust::System,
        };
        let client = ClientOptions {
            key_pair: config.dialling.clone().or(key_pair),
            trust,
            crl: config.crl.clone(),
            allowed: config.allowed.clone(),
            server_name,
            policy: config.policy.clone(),
            protocols: &[],
        };
        Ok(Some(PeerTls { server: server.transpose()?, client: Client::new("peers", client)? }))
    };
    build().map_err(|error| StartError::config(format!("TLS for peers: {error}")))
}

fn key_pair(config: &TlsConfig) -> Result<Option<KeyPair>, quorate_tls::Error> {
    match &config.certificate {
        CertificateSource::None => Ok(None),
        CertificateSource::Files(pair) => Ok(Some(pair.clone())),
        CertificateSource::SelfSigned { dir, hosts, years } => {
            // On first start this creates the data directory, which must be private to its owner and durable.
            let created = OsEnv::new().disk().create_dir_all(dir);
            created.map_err(|error| quorate_tls::Error::File { path: dir.clone(), reason: error.to_string() })?;
            self_signed(dir, hosts, *years).map(Some)
        }
    }
}

fn client_certificates(config: &TlsConfig) -> ClientCertificates {
    if !config.asks_for_certificates() {
        return ClientCertificates::NotAsked;
    }
    ClientCertificates::Required {
        trusted: config.trusted_ca.clone(),
        crl: config.crl.clone(),
        allowed: config.allowed.clone(),
        check_address: config.check_address,
    }
}
