//! SIGINT and SIGTERM, for commands that have something to give back before they end.

use quorate_client::Error;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;

use crate::context::Context;
use crate::failure::{Exit, Failure};

/// Waits for signals. While it exists, they do not end the process by themselves.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// Begins to listen.
    pub fn new() -> Result<Self, Failure> {
        let listen = |kind| {
            signal(kind).map_err(|error| Failure::new(Exit::Error, format!("cannot listen for signals: {error}")))
        };
        Ok(Signals { interrupt: listen(SignalKind::interrupt())?, terminate: listen(SignalKind::terminate())? })
    }

    /// Waits for the next one.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Gives back what a command holds, in the time that a command may take. While nobody answers, the library would go on for as long
/// as the session lives, and no signal ends the process meanwhile. What is not given back ends in its time.
pub async fn give_back(context: &Context, work: impl Future<Output = Result<(), Error>>) -> Result<(), Failure> {
    match timeout(context.options.command_timeout, work).await {
        Ok(outcome) => outcome.map_err(|error| Failure::call(&error)),
        Err(_) => Err(Failure::new(Exit::Error, "context deadline exceeded")),
    }
}
