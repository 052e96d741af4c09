//! The client handle and the state that its calls share.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::lease::SharedStream;
use crate::store::provider::{Tracking, UpdateQueues};
use crate::store::{Db, Store};
use crate::transport::Transport;
use crate::watch::HubSender;
use crate::{ConnectOptions, Error};

/// A client for one cluster. Clones are cheap and share connections, the watch stream and the keep-alive stream.
///
/// ```no_run
/// # async fn example() -> Result<(), quorate_client::Error> {
/// use quorate_client::{Client, ConnectOptions};
///
/// let client = Client::connect(["127.0.0.1:2379"], ConnectOptions::new()).await?;
/// client.put("greeting", "hello", None).await?;
/// let response = client.get("greeting", None).await?;
/// assert_eq!(response.kvs[0].value, "hello");
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) transport: Arc<Transport>,
    pub(crate) timeout: Duration,
    pub(crate) watch_hub: Arc<OnceLock<HubSender>>,
    pub(crate) keep_alives: SharedStream,
    pub(crate) update_queues: UpdateQueues,
    pub(crate) tracking: Tracking,
}

impl Client {
    /// Creates a client. Must be called within a tokio runtime.
    ///
    /// `endpoints` lists at least one client address, such as `http://10.0.0.1:2379` or `10.0.0.1:2379`. Connections
    /// open lazily, so this succeeds while the cluster is down, unless [`ConnectOptions::user`] requires a login.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if an endpoint, the keyspace name or a TLS file is invalid. With a user,
    /// [`Error::Rejected`] if the credentials are wrong and [`Error::Unavailable`] if the login times out.
    pub async fn connect<S: AsRef<str>>(endpoints: impl AsRef<[S]>, options: ConnectOptions) -> Result<Self, Error> {
        let timeout = options.timeout;
        let mut transport = Transport::connect(endpoints.as_ref(), options)?;
        transport.log_in().await?;
        if let Some(zone) = &transport.options.zone {
            transport.lookups = crate::zone::discover(&transport, zone).await?;
        }
        transport.follow_placement();
        Ok(Self::new(Arc::new(transport), timeout))
    }

    fn new(transport: Arc<Transport>, timeout: Duration) -> Self {
        Client {
            transport,
            timeout,
            watch_hub: Arc::default(),
            keep_alives: SharedStream::default(),
            update_queues: UpdateQueues::default(),
            tracking: Tracking::default(),
        }
    }

    /// Returns the handle for reading and writing data, which shares this client's connections and timeout.
    pub fn db(&self) -> Db {
        self.to_any().into()
    }

    /// Returns a clone of this client with a different timeout per call.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Client { timeout, ..self.clone() }
    }

    /// Returns a client that sends all calls to `endpoint`, which need not be one of this client's endpoints.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the endpoint is invalid.
    pub fn at(&self, endpoint: &str) -> Result<Self, Error> {
        let endpoint = self.transport.backend(endpoint)?;
        Ok(Self::new(Arc::new(self.transport.pinned(endpoint)?), self.timeout))
    }

    /// Returns the configured endpoints as URLs.
    pub fn endpoints(&self) -> Vec<String> {
        self.transport.endpoints.iter().map(|endpoint| endpoint.url.clone()).collect()
    }
}
