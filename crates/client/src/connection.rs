//! The connection to one endpoint, opened on first use and reopened after it closes.
//!
//! Concurrent calls share one connection attempt and its result. The attempt runs in its own task, limited by the
//! connect timeout, so it continues while calls use other endpoints.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_endpoint::Patience;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{ConnectError, Status};

use crate::connector::{Connector, Established};

#[derive(Debug)]
pub(crate) enum Connection {
    Managed {
        connector: Arc<Connector>,
        patience: Patience,
        runtime: Handle,
        attempt: Mutex<Option<Attempt>>,
    },
    /// Created by [`ConnectOptions::connector`](crate::ConnectOptions::connector). Its state is not visible, so it
    /// always counts as ready.
    External(Channel),
}

pub(crate) enum State {
    Ready(Channel),
    Connecting(Attempt),
}

#[derive(Debug, Clone)]
pub(crate) struct Attempt {
    pub(crate) started: Instant,
    result: watch::Receiver<Option<Result<Established, Status>>>,
}

impl Connection {
    pub(crate) fn new(connector: Connector) -> Self {
        Self::Managed {
            connector: Arc::new(connector),
            patience: Patience::default(),
            runtime: Handle::current(),
            attempt: Mutex::default(),
        }
    }

    /// Whether a request can be sent without connecting first.
    pub(crate) fn is_open(&self) -> bool {
        match self {
            Self::Managed { attempt, .. } => attempt.lock().as_ref().is_some_and(
                |attempt| matches!(&*attempt.result.borrow(), Some(Ok(established)) if established.is_open()),
            ),
            Self::External(_) => true,
        }
    }

    /// The latest connection that was opened, if its state is visible.
    pub(crate) fn established(&self) -> Option<Established> {
        match self {
            Self::Managed { attempt, .. } => attempt.lock().as_ref()?.result.borrow().as_ref()?.as_ref().ok().cloned(),
            Self::External(_) => None,
        }
    }

    /// Starts connecting if necessary. `on_failure` runs if an attempt started by this call fails.
    pub(crate) fn open(&self, on_failure: impl FnOnce() + Send + 'static) -> State {
        let (connector, patience, runtime, mut current) = match self {
            Self::Managed { connector, patience, runtime, attempt } => (connector, patience, runtime, attempt.lock()),
            Self::External(channel) => return State::Ready(channel.clone()),
        };
        if let Some(attempt) = &*current {
            match &*attempt.result.borrow() {
                None => return State::Connecting(attempt.clone()),
                Some(Ok(established)) if established.is_open() => return State::Ready(established.channel.clone()),
                Some(_) => {}
            }
        }
        let (sender, result) = watch::channel(None);
        let connector = connector.clone();
        let patience = patience.clone();
        runtime.spawn(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                result = connector.connect(&patience) => {
                    let result = result.inspect_err(|_| on_failure());
                    sender.send_replace(Some(result.map_err(not_connected)));
                }
            }
        });
        State::Connecting(current.insert(Attempt { started: Instant::now(), result }).clone())
    }
}

impl State {
    /// Waits until the connection is usable. After an error, no request has been sent.
    pub(crate) async fn ready(self) -> Result<Channel, Status> {
        let mut attempt = match self {
            Self::Ready(channel) => return Ok(channel),
            Self::Connecting(attempt) => attempt,
        };
        let result = attempt.result.wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
        Ok(result.ok_or_else(|| not_connected("the client's runtime has shut down"))??.channel)
    }
}

fn not_connected(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Status {
    Status::from_error(Box::new(ConnectError(cause.into())))
}
