//! SIGINT and SIGTERM handling for commands that must clean up before they exit.

use quorate_client::Error;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;

use crate::context::Context;
use crate::error::CliError;

/// Receives SIGINT and SIGTERM, which then no longer terminate the process.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// Installs the signal handlers.
    pub fn new() -> Result<Self, CliError> {
        let listen =
            |kind| signal(kind).map_err(|error| CliError::failed(format!("cannot listen for signals: {error}")));
        Ok(Signals { interrupt: listen(SignalKind::interrupt())?, terminate: listen(SignalKind::terminate())? })
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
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
