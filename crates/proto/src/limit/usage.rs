//! Measurements of limits, and their wording.

use super::{Kind, Limit, Unit};
use crate::quorate_v1::LimitUsage;
use crate::state::Holder;
use std::cmp::Reverse;
use std::time::Duration;

/// From this usage of a [capacity](Kind::Capacity), the health check gives a note.
pub const NOTE_PERCENT: u64 = 80;

/// From this usage, it warns.
pub const WARNING_PERCENT: u64 = 90;

/// A limit counts as reached for this long after it has rejected a call.
pub const RECENT: Duration = Duration::from_secs(60);

const HISTORY_REMEDY: &str = "Run `quorate compaction` (with `--keyspace NAME` for a named keyspace), which discards \
                              the history that a revert needs, and set a shorter --auto-compaction-retention, or the \
                              keyspace's own. Or raise the limit";

fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100).checked_div(whole).unwrap_or(0)
}

/// For each limit that this version knows, the item that is closest to it. The fullest comes first.
pub fn fullest<T>(items: impl IntoIterator<Item = T>, usage: impl Fn(&T) -> &LimitUsage) -> Vec<(Limit, T)> {
    let mut known: Vec<_> = items.into_iter().filter_map(|item| Some((usage(&item).limit()?, item))).collect();
    let closeness = |item: &T| Reverse((usage(item).is_reached, usage(item).percent()));
    known.sort_by_key(|(limit, item)| (*limit, closeness(item)));
    known.dedup_by_key(|(limit, _)| *limit);
    known.sort_by_key(|(_, item)| closeness(item));
    known
}

impl Limit {
    /// A measurement of this limit. Pass zeros if there is none.
    pub fn usage(self, used: u64, max: u64, is_reached: bool) -> LimitUsage {
        LimitUsage { limit: self.label().to_owned(), used, max, is_reached, ..LimitUsage::default() }
    }
}

#[doc(hidden)]
impl LimitUsage {
    /// Records that `holder` has `part` of `whole`, unless that is nothing.
    #[must_use]
    pub fn held_by(mut self, holder: Holder, name: &str, part: u64, whole: u64) -> Self {
        if part > 0 {
            self.holder = holder.to_string();
            name.clone_into(&mut self.holder_name);
            self.holder_percent = percent(part, whole).min(100) as u32;
        }
        self
    }

    pub fn limit(&self) -> Option<Limit> {
        Limit::parse(&self.limit)
    }

    /// Rounded down. 0 without a measurement.
    pub fn percent(&self) -> u64 {
        percent(self.used, self.max)
    }

    /// Whether it is reached, or is a capacity that soon may be.
    pub fn needs_attention(&self) -> bool {
        let is_capacity = self.limit().is_some_and(|limit| limit.description().kind == Kind::Capacity);
        self.is_reached || is_capacity && self.percent() >= NOTE_PERCENT
    }

    /// Keeps only the percentage, for a caller who may not know the size of the keyspace.
    pub fn hide_amount(&mut self) {
        self.used = self.percent();
        self.max = 100;
        self.is_percentage = true;
    }

    /// Such as "920 of 1000". `None` without a measurement.
    pub fn describe_amount(&self) -> Option<String> {
        if self.is_percentage {
            return Some(format!("{}%", self.used));
        }
        let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        Some(match self.limit().filter(|_| self.max > 0)?.description().unit {
            Unit::Bytes => format!("{:.1} of {:.1} MiB", mib(self.used), mib(self.max)),
            Unit::Items => format!("{} of {}", self.used, self.max),
        })
    }

    /// A clause that says what uses most of it.
    pub fn describe_holder(&self) -> Option<String> {
        let Self { holder_name: name, holder_percent: percent, .. } = self;
        Some(match Holder::parse(&self.holder) {
            Holder::History => format!("old versions are {percent}% of the records"),
            Holder::Keys => format!("current keys are {percent}% of the records"),
            Holder::Leases => format!("leases and users take {percent}%"),
            Holder::Keyspace | Holder::Client if name.is_empty() => format!("one {} holds {percent}%", self.holder),
            Holder::Keyspace | Holder::Client => format!("{} {name} holds {percent}%", self.holder),
            Holder::Unknown => return None,
        })
    }

    /// The limit's remedy, or a better one for its holder.
    pub fn remedy(&self) -> &'static str {
        match self.limit() {
            Some(_) if Holder::parse(&self.holder) == Holder::History => HISTORY_REMEDY,
            Some(limit) => limit.description().remedy,
            None => "",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_remedy_sends_the_operator_of_a_named_keyspace_to_compact_the_default_one() {
        let remedies = Limit::ALL.map(|limit| limit.description().remedy);
        for remedy in remedies.into_iter().chain([HISTORY_REMEDY]) {
            assert!(!remedy.contains("quorate compaction") || remedy.contains("`--keyspace NAME`"), "{remedy}");
        }
    }

    #[test]
    fn the_fullest_measurement_of_each_known_limit_is_kept() {
        let later = LimitUsage { limit: "of-a-later-version".into(), ..Limit::Leases.usage(1, 1, true) };
        let usages = [
            Limit::Leases.usage(1, 10, false),
            Limit::Watchers.usage(9, 10, false),
            Limit::Leases.usage(5, 10, false),
            Limit::Watchers.usage(0, 10, true),
            later,
        ];
        let kept = fullest(&usages, |usage| *usage);
        assert_eq!(kept, [(Limit::Watchers, &usages[3]), (Limit::Leases, &usages[2])]);
    }
}
