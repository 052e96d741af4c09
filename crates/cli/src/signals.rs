//! Signal handling for commands that must clean up before they exit.

use futures::future::select_all;
use quorate_client::Error;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;

use crate::context::Context;
use crate::error::CliError;

/// Receives SIGINT, SIGTERM and the SIGHUP of a terminal that closes, which then no longer terminate the process.
pub struct Signals(Vec<(SignalKind, Signal)>);

impl Signals {
    /// Installs the signal handlers. Under `nohup`, SIGHUP stays ignored.
    pub fn new() -> Result<Self, CliError> {
        let hangup = quorate_os::is_hangup_delivered().then(SignalKind::hangup);
        let kinds = [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup);
        let signals = kinds.map(|kind| Ok((kind, signal(kind)?))).collect::<std::io::Result<_>>();
        signals.map(Signals).map_err(|error| CliError::failed(format!("cannot listen for signals: {error}")))
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) {
        self.next_kind().await;
    }

    /// Waits for the next signal, and returns which it is.
    pub(crate) async fn next_kind(&mut self) -> SignalKind {
        let (_, index, _) = select_all(self.0.iter_mut().map(|(_, signal)| Box::pin(signal.recv()))).await;
        self.0[index].0
    }
}

/// Releases a lock or leadership within the command timeout. Without the timeout, the client would retry against an
/// unreachable cluster for the session's whole lifetime, while signals are ignored. Anything left unreleased expires
/// with the session.
pub(crate) async fn release(context: &Context, work: impl Future<Output = Result<(), Error>>) -> Result<(), CliError> {
    match timeout(context.options.command_timeout, work).await {
        Ok(outcome) => outcome.map_err(CliError::from),
        Err(_) => Err(CliError::failed("context deadline exceeded")),
    }
}
