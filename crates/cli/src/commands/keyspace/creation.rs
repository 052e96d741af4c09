//! What the commands that add a keyspace do when its outcome is in doubt.

use quorate_client::Error;

use crate::commands::browse::failure;
use crate::error::{CliError, Exit, describe};
use crate::signals::Signals;

/// Waits for a call that adds the keyspace `name`, until a second signal.
///
/// The cluster adds the keyspace in any case, and only the response has a generated password.
pub async fn wait_for_creation<T>(
    name: &str,
    signals: &mut Signals,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, CliError> {
    let second_signal = async {
        signals.next().await;
        eprintln!("The creation cannot be canceled. Interrupt again to exit without its result.");
        signals.next().await;
    };
    tokio::select! {
        created = call => created.map_err(|error| creation_failure(name, error)),
        () = second_signal => Err(CliError::new(Exit::Interrupted, with_advice("interrupted", name))),
    }
}

/// Explains the failure of a call that adds the keyspace `name`.
pub(crate) fn creation_failure(name: &str, error: Error) -> CliError {
    if error.is_unknown_outcome() { CliError::failed(with_advice(&describe(&error), name)) } else { failure(error) }
}

fn with_advice(cause: &str, name: &str) -> String {
    format!("{cause}. The keyspace may exist: check with `quorate keyspace status {name}`")
}
