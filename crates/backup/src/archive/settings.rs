//! Finds the settings that a named keyspace had at the point that is restored.

use super::listing::Archive;
use super::plan::Plan;
use crate::error::Result;
use crate::format::Home;
use crate::placement;
use quorate_crypto::Keyring;
use quorate_node::KeyspaceSettings;
use quorate_node::archive::decode_settings;

impl Archive {
    /// If `plan` restores a keyspace from its own archive, and that was last limited to zones: those, and its number of
    /// replicas. Version 0.4.0 did not record them.
    ///
    /// # Errors
    /// The record cannot be read.
    pub async fn placement(&self, plan: &Plan) -> Result<Option<KeyspaceSettings>> {
        let Home::Own(timeline) = plan.replayer.home else { return Ok(None) };
        Ok(placement::current(&self.location, timeline).await?.filter(|placement| placement.zones.is_some()))
    }

    /// The settings of the keyspace that `plan` restores: those at its time, and otherwise the last ones. `None` for the
    /// default keyspace and for a keyspace's own archive, which have no settings.
    ///
    /// # Errors
    /// The archived catalog cannot be read or decrypted.
    pub async fn keyspace_settings(&self, plan: &Plan, keyring: Option<&Keyring>) -> Result<Option<KeyspaceSettings>> {
        let Home::Shared(timeline, track) = plan.replayer.home else { return Ok(None) };
        let Some(keyspaces) = self.keyspaces.iter().find(|keyspaces| keyspaces.timeline == timeline) else {
            return Ok(None);
        };
        let Some(known) = keyspaces.known.get(&track.keyspace) else { return Ok(None) };
        let at_target = keyspaces.version_at(plan.replayer.target()).unwrap_or(known.last_version);
        let version = at_target.clamp(known.first_version, known.last_version);
        let settings = keyspaces.settings(&self.location, keyring, version).await?;
        Ok(settings.get(&track.keyspace).and_then(|settings| decode_settings(settings)))
    }
}
