//! Records in a keyspace's own archive where its data may be stored, so that a restore keeps it in its zones.
//!
//! The record is never encrypted, because it must stay readable after the key has been rotated.

use crate::Location;
use crate::catalog::{Stored, list};
use crate::error::{BackupError, Result};
use crate::format::{Name, Placement, TimelineId, seal, unseal};
use quorate_node::KeyspaceSettings;
use quorate_node::archive::{decode_settings, encode_settings};

/// The settings that are recorded. Empty for a keyspace that is not limited to zones.
pub(crate) fn of(settings: KeyspaceSettings) -> KeyspaceSettings {
    let mut placement = KeyspaceSettings::default();
    if settings.zones.is_some() {
        placement.zones = settings.zones;
        placement.replicas = settings.replicas;
        placement.has_chosen_replicas = settings.has_chosen_replicas;
    }
    placement
}

/// Uploads `placement`, unless it is the timeline's current one.
pub(crate) async fn record(
    location: &Location,
    timeline: TimelineId,
    placement: &KeyspaceSettings,
    time_ms: u64,
) -> Result<()> {
    let newest = list::<Placement>(location, timeline, None).await?.pop();
    let is_current = match newest {
        // A damaged object is superseded.
        Some(newest) => read(location, timeline, newest).await.is_ok_and(|archived| archived == *placement),
        None => placement.zones.is_none(),
    };
    if is_current {
        return Ok(());
    }
    let number = newest.map_or(1, |(newest, _)| newest.number.saturating_add(1));
    put(location, timeline, Placement { number, time_ms }, placement).await
}

/// Uploads the current placement again, if there is one. The copy keeps its number, so it never hides a change.
pub(crate) async fn renew(location: &Location, timeline: TimelineId, time_ms: u64) -> Result<()> {
    let mut older = list::<Placement>(location, timeline, None).await?;
    let Some((newest, bytes)) = older.pop() else { return Ok(()) };
    let placement = read(location, timeline, (newest, bytes)).await?;
    put(location, timeline, Placement { time_ms: time_ms.max(newest.time_ms + 1), ..newest }, &placement).await?;
    // A restore may be about to read the one that was current until now.
    location.discard(older.iter().map(|(old, _)| old.path(timeline)).collect()).await;
    Ok(())
}

async fn put(location: &Location, timeline: TimelineId, name: Placement, placement: &KeyspaceSettings) -> Result<()> {
    let name = name.path(timeline);
    location.put(&name, seal(&name, None, [encode_settings(placement)])?.into()).await
}

/// `None` if the timeline has no record.
pub(crate) async fn current(location: &Location, timeline: TimelineId) -> Result<Option<KeyspaceSettings>> {
    let Some(newest) = list::<Placement>(location, timeline, None).await?.pop() else { return Ok(None) };
    read(location, timeline, newest).await.map(Some)
}

async fn read(
    location: &Location,
    timeline: TimelineId,
    (placement, bytes): Stored<Placement>,
) -> Result<KeyspaceSettings> {
    let name = placement.path(timeline);
    let missing = || BackupError::Missing(format!("{name} is missing or cannot be decoded"));
    let object = location.get_start(&name, bytes).await?.ok_or_else(missing)?;
    decode_settings(&unseal(&name, None, &object)?.concat()).ok_or_else(missing)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::ClusterId;

    #[tokio::test]
    async fn a_renewal_keeps_the_placement_and_leaves_two_objects() {
        let dir = tempfile::tempdir().unwrap();
        let location = Location::open(&format!("file://{}", dir.path().display()).parse().unwrap()).unwrap();
        let timeline = TimelineId::new(ClusterId::new(1), 1, None);
        let mut placement = KeyspaceSettings::default();
        placement.zones = Some(Default::default());
        placement.replicas = Some(5);
        record(&location, timeline, &placement, 10).await.unwrap();
        for time_ms in [20, 30, 40] {
            renew(&location, timeline, time_ms).await.unwrap();
        }
        let stored = list::<Placement>(&location, timeline, None).await.unwrap();
        assert_eq!(Vec::from_iter(stored.iter().map(|(name, _)| (name.number, name.time_ms))), [(1, 30), (1, 40)]);
        assert_eq!(current(&location, timeline).await.unwrap(), Some(placement));
    }
}
