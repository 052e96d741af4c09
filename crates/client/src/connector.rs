//! Opens one HTTP/2 connection: the socket, TLS, the exchange of SETTINGS, and the check for keyspace support.

use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use futures::future::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use quorate_endpoint::{Endpoint, Patience, Stream, TlsClient};
use quorate_proto::health::HealthCheckRequest;
use quorate_proto::health::health_client::HealthClient;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::{Channel, Endpoint as Settings};
use tower_service::Service;

use crate::handshake::{HandshakeError, ObservedStream};
use crate::liveness::Liveness;
use crate::selection::Selection;
use crate::tls::Tls;
use crate::{ConnectOptions, Error};

/// The prefix of the error for a plaintext connection to a TLS server.
pub(crate) const SPEAKS_TLS: &str = "the server speaks TLS";

/// How long to wait for SETTINGS before [`request_settings`] asks for them. Calls try the ready members meanwhile.
const SETTINGS_PATIENCE: Duration = Duration::from_millis(300);

/// See [`ConnectOptions::dialer`].
pub(crate) type Dialer = dyn Fn(&Endpoint) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> + Send + Sync;

/// A connection on which the server's SETTINGS have arrived.
#[derive(Debug, Clone)]
pub(crate) struct Established {
    pub(crate) channel: Channel,
    pub(crate) liveness: Arc<Liveness>,
}

impl Established {
    /// Whether it accepts new requests.
    pub(crate) fn is_open(&self) -> bool {
        !self.liveness.is_closed()
    }
}

/// Opens the connections of one endpoint.
pub(crate) struct Connector {
    endpoint: Endpoint,
    settings: Settings,
    tls: Option<TlsClient>,
    dialer: Option<Arc<Dialer>>,
    named_keyspace: Option<Selection>,
    timeout: Duration,
    is_for_outages: bool,
}

impl Connector {
    pub(crate) fn new(
        endpoint: Endpoint,
        settings: Settings,
        options: &ConnectOptions,
        tls: &Tls,
    ) -> Result<Self, Error> {
        let may_use_tls = endpoint.is_tls() || tls.is_configured() && matches!(endpoint, Endpoint::Unix { .. });
        let tls = (may_use_tls && options.dialer.is_none()).then(|| tls.client()).transpose()?;
        let named_keyspace = options.selection()?.filter(Selection::is_named);
        Ok(Self {
            endpoint,
            settings,
            tls,
            dialer: options.dialer.clone(),
            named_keyspace,
            timeout: options.connect_timeout,
            is_for_outages: options.is_for_outages(),
        })
    }

    pub(crate) async fn connect(self: Arc<Self>, patience: &Patience) -> io::Result<Established> {
        let started = Instant::now();
        let timed_out = |message: &str| io::Error::new(io::ErrorKind::TimedOut, message);
        let connector = self.clone();
        let negotiation = async move { connector.negotiate().await };
        let established = patience.attempt(&self.endpoint.address(), self.timeout, negotiation).await?;
        if let Some(keyspace) = &self.named_keyspace {
            // A slow address may have been granted more than the timeout.
            let left = self.timeout.saturating_sub(started.elapsed()).max(self.timeout / 2);
            let confirmed = timeout(left, keyspace.confirm(established.channel.clone())).await;
            confirmed.map_err(|_| timed_out("connected, but no replica of the keyspace responded in time"))??;
        }
        Ok(established)
    }

    async fn negotiate(&self) -> io::Result<Established> {
        // `unix:` does not rule out TLS: etcd's clients use it there whenever they have certificates.
        if self.tls.is_some()
            && !self.endpoint.is_tls()
            && let Ok(established) = self.establish(None).await
        {
            return Ok(established);
        }
        self.establish(self.tls.as_ref()).await
    }

    async fn establish(&self, tls: Option<&TlsClient>) -> io::Result<Established> {
        let stream = match &self.dialer {
            Some(dialer) => dialer(&self.endpoint).await?,
            None => self.endpoint.dial(tls, |socket| socket.set_nodelay(true)).await?,
        };
        let (sender, handshake) = oneshot::channel();
        let liveness = Arc::new(Liveness::default());
        let stream = Some(ObservedStream::new(stream, sender, liveness.clone()));
        let channel = self.settings.connect_with_connector(SingleUse { stream, liveness: liveness.clone() }).await;
        let handshake = async {
            match channel.as_ref().ok().filter(|_| self.is_for_outages) {
                Some(channel) => tokio::select! {
                    handshake = handshake => handshake,
                    never = request_settings(channel.clone()) => match never {},
                },
                None => handshake.await,
            }
        };
        // This wait does not grow: a server that withholds its SETTINGS is not ready, rather than far away.
        let silent = "connection attempt timed out while waiting for the server's first response";
        let handshake =
            timeout(self.timeout, handshake).await.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, silent))?;
        // The handshake's error comes first because it is more specific than tonic's.
        match handshake {
            Ok(Ok(())) => Ok(Established { channel: channel.map_err(io::Error::other)?, liveness }),
            Ok(Err(HandshakeError::Io(error))) => Err(error),
            Ok(Err(HandshakeError::ExpectsTls)) => {
                let url = self.endpoint.to_string().replacen("://", "s://", 1);
                Err(io::Error::other(format!("{SPEAKS_TLS}: use {url}, or pass --cacert")))
            }
            Ok(Err(HandshakeError::NotHttp2)) => {
                Err(io::Error::other("the server does not speak HTTP/2; check that this is a client port"))
            }
            Err(_) => Err(io::Error::other("the server closed the connection during the HTTP/2 handshake")),
        }
    }
}

/// A member that is not ready withholds its SETTINGS until a request arrives, so this sends one that has no effect.
async fn request_settings(channel: Channel) -> ! {
    sleep(SETTINGS_PATIENCE).await;
    // The handshake reports a broken connection, and the response does not matter.
    let _ = HealthClient::new(channel).check(HealthCheckRequest::default()).await;
    std::future::pending().await
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}

/// Gives tonic one stream and fails its reconnects, which would send requests before SETTINGS arrive.
struct SingleUse {
    stream: Option<ObservedStream>,
    liveness: Arc<Liveness>,
}

impl Service<Uri> for SingleUse {
    type Response = TokioIo<ObservedStream>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        ready(self.stream.take().map(TokioIo::new).ok_or_else(|| {
            self.liveness.close();
            io::Error::new(io::ErrorKind::NotConnected, "the connection was closed")
        }))
    }
}
