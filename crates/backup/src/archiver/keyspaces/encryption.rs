//! Keeps a member without a key from uploading plaintext into an encrypted archive.

use super::super::context::Context;
use crate::catalog::list;
use crate::error::{BackupError, Result};
use crate::format::{Base, TimelineId};

/// Fails if this member has no key and the default keyspace has an encrypted base. Lists them only without a key.
pub(super) async fn check_timeline(context: &Context, timeline: TimelineId) -> Result<()> {
    if context.source.keyring().is_some() {
        return Ok(());
    }
    let bases = list::<Base>(&context.location, timeline, None).await?;
    check_bases(context, bases.iter().map(|(base, _)| base))
}

/// Fails if this member has no key and one of `bases` is encrypted.
pub(super) fn check_bases<'a>(context: &Context, mut bases: impl Iterator<Item = &'a Base>) -> Result<()> {
    if context.source.keyring().is_none() && bases.any(Base::is_encrypted) {
        return Err(BackupError::Config(format!(
            "{} is encrypted, but this member has no key; give it the other members' encryption key",
            context.options.url
        )));
    }
    Ok(())
}
