//! A snapshot holds one keyspace. Where a cluster has several, saving or restoring only the default one succeeds only if
//! the operator has selected it, because a routine that was written for etcd takes the file for the whole cluster.

use quorate_cli::context::Context;
use quorate_cli::error::CliError;

/// Whether the operator has named a keyspace, which may be the default one.
pub(super) fn is_keyspace_selected(context: &Context) -> bool {
    context.options.keyspace.as_deref().is_some_and(|name| !name.is_empty())
}

/// Call it after the file is written, so that a nightly job still saves what it did before.
pub(super) fn check_saved(left_out: &[String], context: &Context) -> Result<(), CliError> {
    if left_out.is_empty() || is_keyspace_selected(context) {
        return Ok(());
    }
    Err(CliError::failed(format!(
        "the snapshot was saved, but it holds only the default keyspace and leaves out {}; save each keyspace with \
         --keyspace NAME, this one with --keyspace default, or back up the whole cluster with the server's --backup-url",
        left_out.join(", ")
    )))
}

/// Call it before anything is written.
pub(super) fn check_restore(left_out: &[String], context: &Context) -> Result<(), CliError> {
    // A named keyspace can only come from the environment, which a restore ignores.
    if left_out.is_empty() || context.options.keyspace.as_deref() == Some("default") {
        return Ok(());
    }
    Err(CliError::failed(format!(
        "the snapshot holds only the default keyspace, so the new cluster would lack {}. Nothing was restored; pass \
         --keyspace default to go on, and add the others afterwards with `quorate keyspace restore`",
        left_out.join(", ")
    )))
}
