//! Notices a forgotten or mistyped `--keyspace`. Either may be meant, so a script gets only a warning.

use std::io::{self, IsTerminal as _};

use quorate_cli::context::Context;
use quorate_cli::error::CliError;
use quorate_cli::input::confirm;
use quorate_client::{Code, GetOptions};

/// Warns of a target that is probably not the intended one, and fails unless a user at a terminal confirms it.
pub async fn confirm_target(context: &Context, is_cutover: bool) -> Result<(), CliError> {
    let Some(doubt) = find_doubt(context, is_cutover).await else { return Ok(()) };
    eprintln!("warning: {doubt}");
    if !io::stdin().is_terminal() || confirm("Type yes to migrate anyway: ", "yes")? {
        return Ok(());
    }
    Err(CliError::failed("nothing was changed"))
}

/// The migration itself reports a target that fails.
async fn find_doubt(context: &Context, is_cutover: bool) -> Option<String> {
    let client = context.client().await.ok()?;
    let read = client.get("key", GetOptions::new().count_only()).await;
    if let Some(name) = context.named_keyspace() {
        let is_missing = read.is_err_and(|error| error.code() == Some(Code::NotFound));
        return (is_cutover && is_missing).then(|| {
            format!("keyspace {name} does not exist, so this starts a new migration instead of finishing one")
        });
    }
    if context.options.keyspace.is_some() || read.ok()?.revision > 1 {
        return None;
    }
    let has_tenants = client.keyspace_list().await.ok()?.iter().any(|keyspace| keyspace.name != "default");
    has_tenants.then(|| {
        "without --keyspace, the target is the default keyspace, whose root administers all the others. The source's \
         root would take that role"
            .to_owned()
    })
}
