//! Manages a keyspace with the credentials of its own root, which a locked one needs while the default keyspace is open.

use quorate_client::{Client, Error};

use crate::commands::browse::failure;
use crate::context::Context;
use crate::error::CliError;

/// Makes `call` with `client`, which is the default keyspace's. If the keyspace `name` asks for its own root, makes it
/// again there, with the same user or certificate.
pub(super) async fn manage<T>(
    context: &Context,
    client: &Client,
    name: &str,
    call: impl AsyncFn(&Client) -> Result<T, Error>,
) -> Result<T, CliError> {
    let has_credentials = context.user().is_some() || context.options.cert.is_some();
    let refusal = match call(client).await {
        Err(error) if has_credentials && error.needs_own_root() => error,
        outcome => return outcome.map_err(failure),
    };
    let mut context = context.clone();
    context.options.keyspace = Some(name.to_owned());
    match call(&context.client().await?).await {
        // The certificate is not for that keyspace, and the refusal says what is needed.
        Err(Error::Rejected { message, .. }) if message == "etcdserver: user name is empty" => Err(failure(refusal)),
        outcome => outcome.map_err(failure),
    }
}
