//! Finds the likeliest mistake in a list of changes: the burst of deletions whose revert brings back the most keys.
//!
//! A key that was created during a burst does not return with it, and so does not count. That passes over work queues.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use quorate_proto::quorate_v1::RevisionChanges;

use super::history_rows::common_prefix;
use crate::connection_flags::connection_flags;
use crate::context::Context;
use crate::output::shell_word;

/// Deletions under one prefix form a burst if they are at most this far apart.
const GAP_SECONDS_MAX: u64 = 5;
/// How many bursts may overlap. Beyond that, the one that has been quiet for longest ends.
const OPEN_BURSTS_MAX: usize = 64;
/// How many create revisions a burst remembers. Beyond that, its oldest keys count wherever it begins.
const CREATIONS_MAX: usize = 16_384;

#[derive(Default)]
pub struct Bursts {
    /// Those that an earlier change may continue, with the most recently extended one first.
    open: VecDeque<Burst>,
    /// The likeliest of the others.
    ended: Option<Burst>,
}

struct Burst {
    /// Merged into one change, with the revision and the time of the oldest. It counts only keys from before that.
    whole: RevisionChanges,
    /// Those keys, counted by their create revision.
    creations: BTreeMap<i64, u64>,
    /// `whole` when its count was highest. A mistake may come in the middle of a queue's routine deletions.
    peak: RevisionChanges,
    /// Whether it has deleted a key that was created during it.
    is_queue: bool,
}

impl Burst {
    fn new(change: &RevisionChanges) -> Self {
        let creations = BTreeMap::from([(change.create_revision, change.deletions)]);
        Self { whole: change.clone(), creations, peak: change.clone(), is_queue: false }
    }

    fn extend(&mut self, earlier: &RevisionChanges) {
        let later = std::mem::replace(&mut self.whole, earlier.clone());
        let created_since: u64 = self.creations.split_off(&earlier.revision).values().sum();
        self.is_queue |= created_since > 0;
        self.whole.deletions += later.deletions - created_since;
        self.whole.first_key = later.first_key.min(earlier.first_key.clone());
        self.whole.last_key = later.last_key.max(earlier.last_key.clone());
        *self.creations.entry(earlier.create_revision).or_default() += earlier.deletions;
        if self.creations.len() > CREATIONS_MAX {
            self.creations.pop_first();
        }
        if self.whole.deletions > self.peak.deletions {
            self.peak = self.whole.clone();
        }
    }

    fn likelihood(&self) -> impl Ord + use<> {
        (self.peak.deletions, !self.is_queue, self.peak.revision)
    }
}

impl Bursts {
    /// Takes the changes newest first.
    pub fn add(&mut self, change: &RevisionChanges) {
        // Keys with a lease come and go, and a revert skips them.
        if change.deletions == 0 || change.was_leased {
            return;
        }
        let position = self.open.iter().position(|later| continues(&later.whole, change));
        let burst = match position.and_then(|position| self.open.remove(position)) {
            Some(mut burst) => {
                burst.extend(change);
                burst
            }
            None => Burst::new(change),
        };
        self.open.push_front(burst);
        if self.open.len() > OPEN_BURSTS_MAX {
            self.ended = self.ended.take().into_iter().chain(self.open.pop_back()).max_by_key(Burst::likelihood);
        }
    }

    fn likeliest(&self) -> Option<&RevisionChanges> {
        self.open.iter().chain(&self.ended).max_by_key(|burst| burst.likelihood()).map(|burst| &burst.peak)
    }

    pub fn suggest_revert(&self, context: &Context) {
        let Some(burst) = self.likeliest() else { return };
        let is_one_key = burst.first_key == burst.last_key;
        let keys = if is_one_key { &burst.first_key[..] } else { common_prefix(burst) };
        // No argument can hold a zero byte.
        if keys.contains(&0) {
            return;
        }
        let word = shell_word(OsStr::from_bytes(keys));
        let exact = if is_one_key { "--exact " } else { "" };
        let flags: String = connection_flags(context).iter().flat_map(|flag| [" ", flag]).collect();
        let options = format!("{exact}--only-missing --to-revision {}{flags}", burst.revision - 1);
        let arguments =
            if keys.starts_with(b"-") { format!("{options} -- {word}") } else { format!("{word} {options}") };
        let revision = burst.revision;
        let what = if is_one_key { word } else { format!("the keys that {word} had before revision {revision}") };
        eprintln!("To bring back {what}: quorate revert {arguments}");
    }
}

fn continues(later: &RevisionChanges, earlier: &RevisionChanges) -> bool {
    let is_soon = earlier.time_seconds > 0 && later.time_seconds <= earlier.time_seconds + GAP_SECONDS_MAX;
    is_soon && common_prefix(earlier).ends_with(b"/") && common_prefix(earlier) == common_prefix(later)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes the revision, the second, the key and its create revision of each deletion. Describes the likeliest burst.
    fn likeliest(deletions: impl IntoIterator<Item = (i64, u64, &'static str, i64)>) -> String {
        let mut bursts = Bursts::default();
        for (revision, time_seconds, key, create_revision) in deletions {
            let mut change = RevisionChanges::default();
            change.revision = revision;
            change.time_seconds = time_seconds;
            change.deletions = 1;
            change.first_key = key.into();
            change.last_key = key.into();
            change.create_revision = create_revision;
            bursts.add(&change);
        }
        let burst = bursts.likeliest().unwrap();
        format!("{} under {} from {}", burst.deletions, common_prefix(burst).escape_ascii(), burst.revision)
    }

    /// Each job is deleted right after its creation.
    fn queue(revisions: std::ops::Range<i64>) -> impl Iterator<Item = (i64, u64, &'static str, i64)> {
        revisions.rev().step_by(2).map(|revision| (revision, 9, "jobs/x", revision - 1))
    }

    #[test]
    fn only_deletions_under_one_prefix_and_close_in_time_form_a_burst() {
        let deletions =
            [(9, 60, "a/1"), (8, 59, "u/3"), (7, 58, "u/1"), (6, 55, "u/2"), (5, 40, "u/0"), (4, 40, "b/1")];
        assert_eq!(likeliest(deletions.map(|(revision, time, key)| (revision, time, key, 2))), "3 under u/ from 6");
    }

    #[test]
    fn a_work_queue_does_not_outweigh_one_deleted_key() {
        assert_eq!(likeliest(queue(20..40).chain([(10, 9, "config/a", 2)])), "1 under config/ from 10");
    }

    #[test]
    fn a_work_queue_does_not_split_a_burst() {
        let deletions = [(40, 9, "u/2", 3)].into_iter().chain(queue(20..40)).chain([(10, 9, "u/1", 2)]);
        assert_eq!(likeliest(deletions), "2 under u/ from 10");
    }

    #[test]
    fn a_mistake_within_a_queue_is_reverted_to_when_its_keys_existed() {
        let mistake = [(35, 9, "jobs/a", 30), (34, 9, "jobs/b", 31), (33, 9, "jobs/c", 32)];
        assert_eq!(likeliest(queue(40..60).chain(mistake).chain(queue(10..30))), "3 under jobs/ from 33");
    }

    #[test]
    fn a_burst_outlasts_the_limit_on_open_ones() {
        let others = (10..12 + OPEN_BURSTS_MAX as i64).rev().map(|revision| (revision, 9, "flat", 2));
        let deletions = [(901, 9, "u/2", 3), (900, 9, "u/1", 2)].into_iter().chain(others);
        assert_eq!(likeliest(deletions), "2 under u/ from 900");
    }
}
