//! What a bucket with versions, Object Lock and a lifecycle rule keeps besides its current objects.

use object_store::path::Path;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

pub struct Versions {
    lock: Duration,
    /// How long a listing takes for each delete marker in its range.
    marker_cost: Duration,
    keys: BTreeMap<Path, Key>,
    /// The objects and delete markers that listings have passed over.
    listed: usize,
}

struct Key {
    /// When the newest version was written. The older ones expire before it.
    written: Instant,
    is_deleted: bool,
}

impl Versions {
    pub fn put(&mut self, path: &Path) {
        self.keys.insert(path.clone(), Key { written: Instant::now(), is_deleted: false });
    }

    pub fn delete(&mut self, path: &Path) {
        if let Some(key) = self.keys.get_mut(path) {
            key.is_deleted = true;
        }
    }

    /// Counts a listing, and returns the time that its delete markers add.
    pub fn list(&mut self, prefix: Option<&Path>, offset: Option<&Path>) -> Duration {
        self.expire();
        let start = offset.or(prefix).cloned().unwrap_or_default();
        let in_range = |path: &Path| prefix.is_none_or(|prefix| path.prefix_matches(prefix));
        let passed = self.keys.range(start..).filter(|(path, _)| Some(*path) != offset);
        let mut markers = 0;
        for (_, key) in passed.take_while(|(path, _)| in_range(path)) {
            self.listed += 1;
            markers += u32::from(key.is_deleted);
        }
        self.marker_cost * markers
    }

    /// The lifecycle rule removes a delete marker once the locks of the versions behind it have ended.
    fn expire(&mut self) {
        let now = Instant::now();
        self.keys.retain(|_, key| !key.is_deleted || now - key.written < self.lock);
    }
}

#[cfg(test)]
impl Versions {
    pub fn new(lock: Duration) -> Self {
        Self { lock, marker_cost: Duration::ZERO, keys: BTreeMap::new(), listed: 0 }
    }

    pub fn set_marker_cost(&mut self, cost: Duration) {
        self.marker_cost = cost;
    }

    pub fn is_locked(&self, path: &Path) -> bool {
        self.keys.get(path).is_some_and(|key| key.written.elapsed() < self.lock)
    }

    /// Removes the delete markers of the objects that were written in this last period.
    pub fn forget_markers_within(&mut self, period: Duration) {
        self.keys.retain(|_, key| !key.is_deleted || key.written.elapsed() > period);
    }

    pub fn listed(&self) -> usize {
        self.listed
    }

    /// The number of delete markers whose path contains `text`.
    pub fn markers(&mut self, text: &str) -> usize {
        self.expire();
        self.keys.iter().filter(|(path, key)| key.is_deleted && path.as_ref().contains(text)).count()
    }
}
