//! Signal handling for commands that must clean up before they exit.

use futures::future::select_all;
use quorate_client::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;

use crate::context::Context;
use crate::error::CliError;

/// Whether a command handles the signals itself.
static ARE_HANDLED: AtomicBool = AtomicBool::new(false);

/// Lets SIGINT and SIGTERM end a command that is the first process of a container, until it creates [`Signals`]. The
/// kernel drops such a process's signals unless it has a handler.
pub fn end_first_process() -> std::io::Result<()> {
    if std::process::id() != 1 {
        return Ok(());
    }
    // The command may block its own runtime.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut signals =
        runtime.block_on(async { Signals::listen([SignalKind::interrupt(), SignalKind::terminate()]) })?;
    std::thread::Builder::new().name("quorate-signals".into()).spawn(move || {
        let kind = runtime.block_on(signals.next_kind());
        if !ARE_HANDLED.load(Ordering::Relaxed) {
            std::process::exit(128 + kind.as_raw_value());
        }
    })?;
    Ok(())
}

/// Receives SIGINT, SIGTERM and the SIGHUP of a terminal that closes, which then no longer terminate the process.
pub struct Signals(Vec<(SignalKind, Signal)>);

impl Signals {
    /// Installs the signal handlers. Under `nohup`, SIGHUP stays ignored.
    pub fn new() -> Result<Self, CliError> {
        let hangup = quorate_os::is_hangup_delivered().then(SignalKind::hangup);
        let kinds = [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup);
        ARE_HANDLED.store(true, Ordering::Relaxed);
        Self::listen(kinds).map_err(|error| CliError::failed(format!("cannot listen for signals: {error}")))
    }

    fn listen(kinds: impl IntoIterator<Item = SignalKind>) -> std::io::Result<Self> {
        kinds.into_iter().map(|kind| Ok((kind, signal(kind)?))).collect::<std::io::Result<_>>().map(Self)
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
