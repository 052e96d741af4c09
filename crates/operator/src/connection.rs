//! Connects to a cluster as the root user of one of its keyspaces.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use quorate_admin::apply;
use quorate_client::{Client, ConnectOptions, TlsOptions};

use crate::api::QuorateCluster;
use crate::error::Error;
use crate::pki::{Authority, Files, Subject};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Addresses, and a certificate that is issued for this pass and never stored.
pub struct Login {
    urls: Vec<String>,
    keyspace: String,
    tls: TlsOptions,
    certificate: Files,
}

/// A client of the default keyspace.
pub struct Connection {
    pub client: Client,
    _login: Login,
}

impl Login {
    /// Takes addresses and not names, because DNS keeps returning a replaced pod's old address for a while.
    pub fn new(
        cluster: &QuorateCluster,
        ca: &Authority,
        addresses: &[IpAddr],
        keyspace: Option<&str>,
    ) -> Result<Self, Error> {
        let user = keyspace.map_or_else(|| "root".to_owned(), |keyspace| format!("root@{keyspace}"));
        let certificate = ca.issue(&Subject::client(user), 1)?;
        Ok(Self {
            urls: addresses.iter().map(|address| format!("https://{}", SocketAddr::new(*address, 2379))).collect(),
            keyspace: keyspace.unwrap_or("default").to_owned(),
            tls: TlsOptions::new().ca_file(certificate.ca()).server_name(cluster.service_host(cluster.name())),
            certificate,
        })
    }

    pub fn apply_target(&self) -> apply::Cluster {
        apply::Cluster::new(&self.urls, options())
            .tls(self.tls.clone())
            .certificate(self.certificate.certificate(), self.certificate.key())
            .keyspace(&self.keyspace)
    }
}

impl Connection {
    pub async fn open(cluster: &QuorateCluster, ca: &Authority, addresses: &[IpAddr]) -> Result<Self, Error> {
        Self::open_with(cluster, ca, addresses, options()).await
    }

    /// Also reaches members that are not ready.
    pub async fn open_for_outage(
        cluster: &QuorateCluster,
        ca: &Authority,
        addresses: &[IpAddr],
    ) -> Result<Self, Error> {
        Self::open_with(cluster, ca, addresses, options().for_outages(true)).await
    }

    async fn open_with(
        cluster: &QuorateCluster,
        ca: &Authority,
        addresses: &[IpAddr],
        options: ConnectOptions,
    ) -> Result<Self, Error> {
        let login = Login::new(cluster, ca, addresses, None)?;
        let tls = login.tls.clone().identity(login.certificate.certificate(), login.certificate.key());
        Ok(Self { client: Client::connect(&login.urls, options.tls(tls)).await?, _login: login })
    }
}

fn options() -> ConnectOptions {
    ConnectOptions::new().timeout(CALL_TIMEOUT).direct(false)
}
