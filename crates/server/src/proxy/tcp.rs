//! The TCP gateway, which forwards connections to members in round-robin order. It only copies bytes, so TLS runs end
//! to end between client and member.
//!
//! It closes the connections of a frozen member, so that their clients connect again and reach another.

use super::{Accepted, BoundedListener, LISTEN_ADDRESS, member_endpoint};
use crate::config::duration_option;
use crate::error::StartError;
use crate::os::systemd;
use crate::telemetry::log;
use crate::transport::listener::configure_socket;
use parking_lot::Mutex;
use quorate_client::Monitor;
use quorate_endpoint::{Endpoint, ParseError, Patience, Stream};
use quorate_tls::{ClientOptions, Trust};
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tokio_util::io::InspectReader;

/// Timeout for connecting to a member. It is short because the client's own dial timeout is already running.
const DIAL_TIMEOUT: Duration = Duration::from_millis(1500);

/// Options for a TCP gateway. Start it with [`run`](Self::run).
#[derive(Clone, Debug, clap::Args)]
pub struct Gateway {
    /// Address (host:port) to listen on for clients
    #[arg(long, default_value = LISTEN_ADDRESS, value_name = "ADDRESS")]
    listen_addr: String,

    /// How long an unreachable member is tried only as a last resort
    #[arg(long, default_value = "1m", value_parser = duration_option, value_name = "DURATION")]
    retry_delay: Duration,

    /// CA certificates (PEM) for verifying --discovery-srv members at startup; defaults to the system's CAs
    #[arg(long, value_name = "FILE")]
    trusted_ca_file: Option<PathBuf>,

    /// Maximum client connections; further connections wait to be accepted
    #[arg(long, default_value = "16384", value_parser = clap::value_parser!(u32).range(1..), value_name = "NUMBER")]
    max_connections: u32,

    #[arg(skip)]
    server_name: Option<String>,
}

impl Gateway {
    /// Verifies members' certificates against `name`, normally the discovery domain, instead of their host names.
    #[must_use]
    pub fn with_server_name(self, name: Option<String>) -> Self {
        Self { server_name: name, ..self }
    }

    /// Initializes logging and forwards connections to `endpoints` until `stop` resolves. Endpoints have the client's
    /// syntax, but the port is required. With `verify`, only endpoints that present a valid certificate at startup are
    /// used.
    ///
    /// # Errors
    /// Fails if an address is invalid, the listen address cannot be bound, or no endpoint passes verification.
    pub async fn run(
        self,
        endpoints: &[String],
        verify: bool,
        debug: bool,
        stop: impl Future,
    ) -> Result<(), StartError> {
        let _flush = log::start_on_stderr(debug)?;
        let mut addresses = endpoints.iter().map(|endpoint| address_of(endpoint)).collect::<Result<Vec<_>, _>>()?;
        if verify {
            addresses = verified(addresses, self.trusted_ca_file.as_deref(), self.server_name).await?;
        }
        let urls: Vec<String> = addresses.iter().map(Endpoint::to_string).collect();
        let listener = BoundedListener::for_clients(&self.listen_addr, self.max_connections as usize, &urls).await?;
        tracing::info!(
            address = self.listen_addr,
            endpoints = addresses.iter().map(Endpoint::address).collect::<Vec<_>>().join(","),
            "ready to proxy client requests"
        );
        systemd::ready();
        let members = Arc::new(Members::new(addresses, self.retry_delay));
        let mut stop = pin!(stop);
        loop {
            tokio::select! {
                client = listener.accept() => tokio::spawn(members.clone().forward(client)),
                _ = &mut stop => return Ok(()),
            };
        }
    }
}

fn address_of(endpoint: &str) -> Result<Endpoint, StartError> {
    if Endpoint::parse_listen_address(endpoint) == Err(ParseError::MissingPort) {
        return Err(StartError::config(format!("--endpoints: {endpoint:?} is not host:port")));
    }
    member_endpoint(endpoint)
}

/// Keeps the members whose certificate is trusted and valid for `server_name`, or by default for their host name. This
/// guards against forged DNS responses.
async fn verified(
    addresses: Vec<Endpoint>,
    ca_file: Option<&Path>,
    server_name: Option<String>,
) -> Result<Vec<Endpoint>, StartError> {
    let trust = ca_file.map_or(Trust::System, |path| Trust::File(path.to_owned()));
    let tls = quorate_tls::Client::new("servers", ClientOptions { trust, server_name, ..ClientOptions::default() })
        .map_err(|error| StartError::config(format!("--trusted-ca-file: {error}")))?;
    let mut trusted = Vec::new();
    for address in addresses {
        let handshake = async { timeout(Patience::MAX, address.dial(Some(&tls), configure_socket)).await? };
        match handshake.await {
            Ok(_) => trusted.push(address),
            Err(error) => {
                tracing::warn!(address = address.address(), %error, "TLS verification failed; skipping member")
            }
        }
    }
    if trusted.is_empty() {
        return Err(StartError::config(
            "--discovery-srv: no member presented a trusted certificate for the discovery domain; \
             set --trusted-ca-file or --insecure-discovery",
        ));
    }
    Ok(trusted)
}

/// The members that connections are balanced across.
struct Members {
    patience: Patience,
    list: Arc<[Member]>,
    monitor: Monitor,
    next_index: AtomicUsize,
    retry_delay: Duration,
}

struct Member {
    endpoint: Endpoint,
    /// When the last dial failed, or `None` if it succeeded.
    failed: Mutex<Option<Instant>>,
    /// Notified when the member sends something to a client.
    heard: Notify,
}

impl Member {
    /// Returns whether the member's process runs. Its traffic shows that, and so spares a busy member the check.
    async fn check(&self) -> bool {
        tokio::select! {
            biased;
            () = self.heard.notified() => true,
            outcome = self.hang_up() => outcome.is_ok(),
        }
    }

    /// The kernel accepts a connection for a frozen process, but only the process can close it. This needs neither
    /// credentials nor the knowledge whether the member uses TLS.
    async fn hang_up(&self) -> io::Result<()> {
        let mut stream = self.endpoint.dial(None, configure_socket).await?;
        stream.shutdown().await?;
        stream.read(&mut [0]).await.map(drop)
    }
}

impl Members {
    fn new(endpoints: Vec<Endpoint>, retry_delay: Duration) -> Self {
        let names = endpoints.iter().map(Endpoint::address).collect();
        let member = |endpoint| Member { endpoint, failed: Mutex::default(), heard: Notify::new() };
        let list: Arc<[Member]> = endpoints.into_iter().map(member).collect();
        let checked = list.clone();
        let monitor = Monitor::new(names, move |index| {
            let list = checked.clone();
            Box::pin(async move { list[index].check().await })
        });
        Self { list, monitor, next_index: AtomicUsize::new(0), retry_delay, patience: Patience::default() }
    }

    /// The indexes of all members, in the order in which the next connection tries them. Those that lag or have
    /// recently failed come last.
    fn dial_order(&self) -> Vec<usize> {
        let is_healthy = |index: &usize| {
            let has_failed = self.list[*index].failed.lock().is_some_and(|when| when.elapsed() < self.retry_delay);
            !has_failed && !self.monitor.is_lagging(*index)
        };
        let (mut healthy, failed): (Vec<_>, Vec<_>) = (0..self.list.len()).partition(is_healthy);
        let first = self.next_index.fetch_add(1, Relaxed) % healthy.len().max(1);
        healthy.rotate_left(first);
        [healthy, failed].concat()
    }

    async fn dial(&self, endpoint: Endpoint) -> io::Result<Box<dyn Stream>> {
        self.patience
            .attempt(&endpoint.address(), DIAL_TIMEOUT, async move { endpoint.dial(None, configure_socket).await })
            .await
    }

    /// Forwards one connection to the first reachable member.
    async fn forward(self: Arc<Self>, mut client: Accepted) {
        let mut order = self.dial_order();
        while let Some(&first) = order.first()
            && self.monitor.settle(first).await
            && self.monitor.is_lagging(first)
        {
            order = self.dial_order();
        }
        for index in order {
            let Member { endpoint, failed, heard } = &self.list[index];
            let address = endpoint.address();
            let dialled = self.dial(endpoint.clone()).await;
            let had_failed = std::mem::replace(&mut *failed.lock(), dialled.is_err().then(Instant::now)).is_some();
            match dialled {
                Ok(member) => {
                    if had_failed {
                        tracing::info!(address, "member is reachable again");
                    }
                    let mut member = InspectReader::new(member, |_: &[u8]| heard.notify_one());
                    let outcome = tokio::select! {
                        outcome = tokio::io::copy_bidirectional(&mut client.stream, &mut member) => outcome,
                        () = self.monitor.clone().frozen(index) => Err(io::Error::other("the member is frozen")),
                    };
                    return tracing::debug!(from = %client.from, address, ?outcome, "connection closed");
                }
                Err(_) if had_failed => {}
                Err(error) => tracing::warn!(address, %error, "member is unreachable"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn round_robin_tries_recently_failed_members_last() {
        for (retry_delay, expected) in
            [(Duration::from_secs(60), ["acb", "cab", "acb"]), (Duration::ZERO, ["abc", "bca", "cab"])]
        {
            let members = Members::new(["a", "b", "c"].map(|host| member_endpoint(host).unwrap()).into(), retry_delay);
            *members.list[1].failed.lock() = Some(Instant::now());
            let host = |index: usize| members.list[index].endpoint.host().unwrap();
            let order = |()| members.dial_order().into_iter().map(host).collect::<String>();
            assert_eq!([(); 3].map(order), expected);
        }
    }
}
