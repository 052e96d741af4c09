//! Audits the objects of the named keyspaces, without reading any pack.

use super::super::clock::now_ms;
use super::super::context::Context;
use super::super::encryption;
use super::finding::{Finding, INTERVAL};
use crate::catalog::{Stored, list};
use crate::error::Result;
use crate::format::{CatalogVersion, Name, Pack, SharedBase, TimelineId};
use crate::shared;
use std::collections::BTreeMap;
use std::time::Instant;

/// Each time that the archive holds this many packs, their next listing waits for another [`INTERVAL`]. That limits it
/// to 30 requests a minute.
const PACKS_PER_INTERVAL: usize = 20_000;

#[derive(Default)]
pub(super) struct KeyspaceAudit {
    newest_version: Option<CatalogVersion>,
    /// The newest pack of each writer.
    last_packs: Vec<Pack>,
    packs_due: Option<Instant>,
}

impl KeyspaceAudit {
    pub(super) async fn inspect(&mut self, context: &Context, timeline: TimelineId) -> Result<Option<Finding>> {
        if context.source.catalog()?.is_empty() {
            return Ok(None);
        }
        let location = &context.location;
        let missing = |what: String| Ok(Some(Finding::Damage(format!("{what} is missing"))));
        // A head mentions only what was uploaded before it, so the heads are read first.
        let heads = shared::heads(location, timeline).await?.found;
        let marks = shared::newest_marks(heads.iter().flat_map(|(_, marks)| marks));
        let bases = list::<SharedBase>(location, timeline, None).await?;
        if encryption::check_bases(context, bases.iter().map(|(SharedBase(_, base), _)| base)).is_err() {
            return Ok(Some(Finding::Encrypted));
        }
        let mut newest_bases = BTreeMap::new();
        newest_bases.extend(bases.iter().map(|(SharedBase(track, base), _)| (*track, base.next)));
        for entry in context.source.catalog()? {
            if let Some(mark) = marks.get(&entry.id).filter(|_| entry.is_covered)
                && newest_bases.get(&mark.track).copied() < mark.base.as_ref().map(|base| base.next)
            {
                return missing(format!("the newest base of keyspace {}", entry.name));
            }
        }

        let versions = list::<CatalogVersion>(location, timeline, None).await?;
        let version = versions.last().map(|(version, _)| *version);
        if version < self.newest_version || version.is_none() && !marks.is_empty() {
            return missing(format!("the newest version in {}", CatalogVersion::directory(timeline)));
        }
        self.newest_version = version;

        if self.packs_due.is_some_and(|due| due > Instant::now()) {
            return Ok(None);
        }
        let packs = list::<Pack>(location, timeline, None).await?;
        // Retention may have gone by another member's clock.
        let latest_ms = heads.iter().map(|(head, _)| head.time_ms).fold(now_ms(), u64::max);
        let retained_ms = context.options.retention.as_millis() as u64 / 10 * 9;
        let kept_since_ms = if retained_ms == 0 { 0 } else { latest_ms.saturating_sub(retained_ms) };
        if let Some((writer, sequence)) = self.lost_pack(&packs, started_ms(timeline, &versions), kept_since_ms) {
            return missing(format!("{}/{writer:016x}-{sequence:020}", Pack::directory(timeline)));
        }
        let writers = packs.chunk_by(|(a, _), (b, _)| a.writer == b.writer);
        self.last_packs = writers.filter_map(<[_]>::last).map(|(pack, _)| *pack).collect();
        self.packs_due = Some(Instant::now() + INTERVAL * (packs.len() / PACKS_PER_INTERVAL) as u32);
        Ok(None)
    }

    /// The writer and sequence of a pack that has gone, although it is too recent for retention. `packs` are sorted.
    fn lost_pack(&self, packs: &[Stored<Pack>], created_ms: u64, kept_since_ms: u64) -> Option<(u64, u64)> {
        for of_writer in packs.chunk_by(|(a, _), (b, _)| a.writer == b.writer) {
            let mut next = 0;
            let mut previous_ms = created_ms;
            for (pack, _) in of_writer {
                if pack.sequence > next && previous_ms > kept_since_ms {
                    return Some((pack.writer, next));
                }
                next = pack.sequence + 1;
                previous_ms = pack.time_ms;
            }
        }
        let is_lost = |last: &&Pack| {
            last.time_ms > kept_since_ms && packs.binary_search_by_key(*last, |(pack, _)| *pack).is_err()
        };
        self.last_packs.iter().find(is_lost).map(|pack| (pack.writer, pack.sequence))
    }
}

/// A time before the timeline's first pack, or before retention's cutoff. The ID alone is not enough: it sorts after its
/// predecessor's, and so can have the time of a clock that was once ahead.
fn started_ms(timeline: TimelineId, versions: &[Stored<CatalogVersion>]) -> u64 {
    versions.iter().map(|(version, _)| version.time_ms).fold(timeline.created_ms(), u64::min)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::ClusterId;

    #[test]
    fn the_first_pack_may_expire_although_an_earlier_timeline_began_in_the_future() {
        let cluster = ClusterId::new(1);
        let timeline = TimelineId::new(cluster, 100, Some(TimelineId::new(cluster, 9000, None)));
        let started_ms = started_ms(timeline, &[(CatalogVersion { next: 1, time_ms: 100, table_bytes: 0 }, 0)]);
        let packs = [(Pack { writer: 7, sequence: 1, time_ms: 300, table_bytes: 0 }, 0)];
        for (kept_since_ms, lost) in [(50, Some((7, 0))), (200, None)] {
            assert_eq!(KeyspaceAudit::default().lost_pack(&packs, started_ms, kept_since_ms), lost);
        }
    }
}
