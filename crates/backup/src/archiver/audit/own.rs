//! Audits a timeline's own objects: the newest base, and the segments from there to the end.

use super::super::context::Context;
use super::super::expected::Expected;
use super::super::{encryption, tip};
use super::finding::Finding;
use crate::catalog::{list, members};
use crate::error::Result;
use crate::format::{Base, Member, Name, Segment};
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct OwnAudit {
    /// Where the listing of the segments starts. The newest base needs none that begins earlier.
    first_index: u64,
}

impl OwnAudit {
    pub(super) async fn inspect(&mut self, context: &Context, expected: &Expected) -> Result<Option<Finding>> {
        let location = &context.location;
        let timeline = expected.timeline;
        let missing = |what: String| Ok(Some(Finding::Damage(format!("{what} is missing"))));
        if let Some(id) = expected.members.difference(&members(location, timeline).await?).next() {
            return missing(Member(*id).path(timeline));
        }
        let segments = list::<Segment>(location, timeline, Some(&format!("{:020}", self.first_index))).await?;
        // After the segments, because retention deletes those only once there is a base after them.
        let bases = list::<Base>(location, timeline, None).await?;
        if encryption::check_bases(context, bases.iter().map(|(base, _)| base)).is_err() {
            return Ok(Some(Finding::Encrypted));
        }
        let base_next = bases.last().map(|(base, _)| base.next);
        if base_next < expected.base_next {
            return missing(format!("the newest base in {}", Base::directory(timeline)));
        }
        let base_next = base_next.unwrap_or(0);

        // Keyed by their ends. After the walk, only side branches and the very latest uploads remain.
        let needed = segments.into_iter().map(|(segment, _)| segment).filter(|segment| segment.next > base_next);
        let mut others = BTreeMap::new();
        for segment in needed {
            others.insert((segment.next, segment.last_hash), segment);
        }
        let mut end = expected.segment.map(|segment| (segment.next, segment.last_hash));
        let mut first_index = expected.segment.map_or(self.first_index, |segment| segment.first);
        while let Some((next, hash)) = end.filter(|(next, hash)| *next > base_next && *hash != 0) {
            let Some(segment) = others.remove(&(next, hash)) else {
                return missing(format!("the segment before entry {next} in {}", Segment::directory(timeline)));
            };
            first_index = segment.first;
            end = Some((segment.first, segment.previous_hash));
        }
        if let Some(segment) = tip::find_foreign(context, others.into_values().collect()).await? {
            let path = segment.path(timeline);
            return Ok(Some(Finding::Diverged(format!("{path} was written by a copy of a data directory"))));
        }
        self.first_index = first_index;
        Ok(None)
    }
}
