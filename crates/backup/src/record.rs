//! Copies the objects that a timeline gets only once, and that relate it to other timelines, into a [`Record`].
//!
//! A write-once bucket locks an object for a period from its creation, and may never let it be written again. A record
//! has a new name, and so a new lock. Readers add the newest one to whatever remains of the originals.

use crate::Location;
use crate::catalog::{Catalog, list, members, origin_with_founders};
use crate::error::Result;
use crate::format::{CopyFork, Fork, Founder, Member, Name, Origin, Record, TimelineId, seal, unseal};

/// In place of a directory, for the frames of an origin.
const FOUNDER: &str = "founder";

/// Fills in the members, the origin, the founders, the copies and the forks.
pub(crate) async fn load(location: &Location, catalog: &mut Catalog) -> Result<()> {
    let timeline = catalog.home.timeline();
    catalog.members = members(location, timeline).await?;
    if let Some((record, bytes)) = list::<Record>(location, timeline, None).await?.pop() {
        let name = record.path(timeline);
        let object = location.get_start(&name, bytes).await?.unwrap_or_default();
        // A corrupt copy must not prevent a restore.
        for frame in unseal(&name, None, &object).unwrap_or_default() {
            add(catalog, &String::from_utf8_lossy(&frame));
        }
    }
    if let Some((origin, founders)) = origin_with_founders(location, timeline).await? {
        catalog.origin = Some(origin);
        if !founders.is_empty() {
            catalog.founders = founders;
        }
        catalog.copies.extend(list::<CopyFork>(location, timeline, None).await?.into_iter().map(|(copy, _)| copy));
        catalog.forks.extend(list(location, timeline, None).await?.into_iter().map(|(Fork(id), _)| id));
    }
    Ok(())
}

/// Uploads what [`load`] has filled in.
pub(crate) async fn put(location: &Location, timeline: TimelineId, catalog: &Catalog, time_ms: u64) -> Result<()> {
    let name = Record { time_ms }.path(timeline);
    location.put(&name, seal(&name, None, frames(catalog))?.into()).await
}

fn frames(catalog: &Catalog) -> Vec<String> {
    fn frame<T: Name>(name: T) -> String {
        format!("{}/{name}", T::DIRECTORY)
    }
    let mut frames = Vec::from_iter(catalog.origin.map(frame));
    frames.extend(catalog.founders.iter().map(|founder| format!("{FOUNDER}/{founder}")));
    frames.extend(catalog.members.iter().copied().map(Member).map(frame));
    frames.extend(catalog.forks.iter().copied().map(Fork).map(frame));
    frames.extend(catalog.copies.iter().copied().map(frame));
    frames
}

/// Ignores a frame that it does not know, as a listing ignores such a name.
fn add(catalog: &mut Catalog, frame: &str) {
    match frame.split_once('/') {
        Some((Origin::DIRECTORY, name)) => catalog.origin = Origin::parse(name),
        Some((FOUNDER, text)) => catalog.founders.extend(Founder::parse(text)),
        Some((Member::DIRECTORY, name)) => catalog.members.extend(Member::parse(name).map(|Member(id)| id)),
        Some((Fork::DIRECTORY, name)) => catalog.forks.extend(Fork::parse(name).map(|Fork(id)| id)),
        Some((CopyFork::DIRECTORY, name)) => catalog.copies.extend(CopyFork::parse(name)),
        Some(_) | None => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::catalog;

    #[test]
    fn the_frames_of_a_record_are_stable() {
        let stored = [
            "origin/copied-1-0000000000000009-0000000000000002-3-0000000000000004-5-0000000000000006",
            "founder/db1 (http://a:2380)",
            "members/0000000000000007",
            "forks/0000000000000009",
            "copies/0000000000000009",
        ];
        let mut catalog = catalog("");
        stored.into_iter().chain(["unknown/1"]).for_each(|frame| add(&mut catalog, frame));
        assert_eq!(frames(&catalog), stored);
    }
}
