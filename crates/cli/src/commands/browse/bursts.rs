//! Finds the likeliest mistake in a list of changes: the burst of deletions that removed the most keys.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use quorate_proto::quorate_v1::RevisionChanges;

use super::history_rows::common_prefix;
use crate::connection_flags::connection_flags;
use crate::context::Context;
use crate::output::shell_word;

/// Deletions under one prefix form a burst if they are at most this far apart.
const GAP_SECONDS_MAX: u64 = 5;

#[derive(Default)]
pub struct Bursts {
    /// Each is merged into one change, with the revision and the time of its oldest.
    current: Option<RevisionChanges>,
    largest: Option<RevisionChanges>,
}

impl Bursts {
    /// Takes the changes newest first.
    pub fn add(&mut self, change: &RevisionChanges) {
        // Keys with a lease come and go, and a revert skips them.
        if change.deletions == 0 || change.was_leased {
            return;
        }
        let mut burst = change.clone();
        if let Some(later) = self.current.take().filter(|later| continues(later, change)) {
            burst.deletions += later.deletions;
            burst.first_key = burst.first_key.min(later.first_key);
            burst.last_key = burst.last_key.max(later.last_key);
        }
        if self.largest.as_ref().is_none_or(|largest| burst.deletions > largest.deletions) {
            self.largest = Some(burst.clone());
        }
        self.current = Some(burst);
    }

    pub fn suggest_revert(&self, context: &Context) {
        let Some(burst) = &self.largest else { return };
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

    #[test]
    fn only_deletions_under_one_prefix_and_close_in_time_form_a_burst() {
        let mut bursts = Bursts::default();
        for (revision, time_seconds, key) in
            [(9, 60, "a/1"), (8, 59, "u/3"), (7, 58, "u/1"), (6, 55, "u/2"), (5, 40, "u/0"), (4, 40, "b/1")]
        {
            let mut change = RevisionChanges::default();
            change.revision = revision;
            change.time_seconds = time_seconds;
            change.deletions = 1;
            change.first_key = key.into();
            change.last_key = key.into();
            bursts.add(&change);
        }
        let burst = bursts.largest.unwrap();
        assert_eq!((burst.revision, burst.deletions, common_prefix(&burst)), (6, 3, &b"u/"[..]));
    }
}
