//! Samples the server's calls for the node's journal, and tells it when they fail, hit a limit, or are not backed up.

use crate::grpc::{SharedState, limit_usage};
use crate::request::limits::Limit;
use quorate_node::DEFAULT_KEYSPACE;
use quorate_node::journal::{Event, EventKind, INTERVAL, Mention, Problem};
use quorate_proto::limit::{Kind, RECENT, WARNING_PERCENT};
use quorate_proto::quorate_v1::LimitUsage;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An episode ends after this many samples without an error.
const QUIET_SAMPLES: u32 = 3;

/// A time in which one kind of error keeps occurring.
#[derive(Default)]
struct Episode {
    errors: u64,
    quiet_samples: u32,
}

impl Episode {
    /// Takes the errors of one sample. Returns the problem for as long as the episode lasts.
    fn observe(&mut self, errors: u64, describe: impl FnOnce() -> (String, String)) -> Option<Problem> {
        self.errors += errors;
        self.quiet_samples = if errors == 0 { self.quiet_samples + 1 } else { 0 };
        if self.errors == 0 || self.quiet_samples == QUIET_SAMPLES {
            *self = Self::default();
            return None;
        }
        let (start, end) = describe();
        // The peers' copies keep the first count.
        let start = Event::warning(start).detail(format!("at least {}", self.errors));
        Some(start.until(end).end_age(INTERVAL * (QUIET_SAMPLES - 1)))
    }
}

#[derive(Default)]
struct KeyspaceEpisodes {
    failures: Episode,
    rejections: Episode,
    /// The errors of the current sample.
    failed: u64,
    rejected: u64,
}

/// The background task.
pub struct TrafficWatch {
    shared: Arc<SharedState>,
    me: Mention,
    /// By keyspace, while it has an episode.
    keyspaces: BTreeMap<String, KeyspaceEpisodes>,
    /// By limit: its rejections until the last sample, and its episode.
    limits: BTreeMap<usize, (u64, Episode)>,
    /// The named keyspaces that were near a limit at the last sample, or have had calls since.
    active: BTreeSet<String>,
}

impl TrafficWatch {
    pub fn new(shared: Arc<SharedState>) -> Self {
        Self {
            me: Mention(shared.system.member_id()),
            shared,
            keyspaces: BTreeMap::new(),
            limits: BTreeMap::new(),
            active: BTreeSet::new(),
        }
    }

    /// Runs until it is dropped.
    pub async fn run(mut self) {
        loop {
            tokio::time::sleep(self.shared.system.until_next_traffic_sample()).await;
            let samples = self.shared.budgets.take_call_counts();
            for (keyspace, sample) in samples.iter().filter(|(_, sample)| sample.failed + sample.rejected > 0) {
                let episodes = self.keyspaces.entry(keyspace.clone()).or_default();
                episodes.failed += sample.failed;
                episodes.rejected += sample.rejected;
            }
            self.active.extend(samples.iter().map(|(name, _)| name).filter(|name| *name != DEFAULT_KEYSPACE).cloned());
            self.shared.system.record_traffic(samples);
            self.report_limits();
            self.report_keyspace_limits();
            self.report_errors();
            self.report_backup();
        }
    }

    fn report_errors(&mut self) {
        let me = self.me;
        self.keyspaces.retain(|keyspace, episodes| {
            let failing = episodes.failures.observe(std::mem::take(&mut episodes.failed), || {
                (format!("calls to {me} fail or time out"), format!("no call to {me} has failed lately"))
            });
            let rejecting = episodes.rejections.observe(std::mem::take(&mut episodes.rejected), || {
                (
                    format!("calls to {me} are rejected at a limit or quota"),
                    format!("no call to {me} has been rejected lately"),
                )
            });
            let problems: Vec<Problem> = failing.into_iter().chain(rejecting).collect();
            let has_problems = !problems.is_empty();
            self.shared.system.report_problems(keyspace, EventKind::Errors, problems);
            has_problems
        });
    }

    fn report_limits(&mut self) {
        let me = self.me;
        let mut problems = near_limits(me, &limit_usage::measure(&self.shared, &self.shared.system));
        for limit in Limit::ALL {
            let (before, episode) = self.limits.entry(limit as usize).or_default();
            let rejected = self.shared.metrics.rejected[limit as usize].get();
            problems.extend(episode.observe(rejected - std::mem::replace(before, rejected), || {
                let cause =
                    if limit == Limit::Backlog { "an overload".to_owned() } else { format!("--{}", limit.flag()) };
                (
                    format!("{me} rejects calls because of {cause}"),
                    format!("{me} has rejected no call lately because of {cause}"),
                )
            }));
        }
        self.shared.system.report_problems(DEFAULT_KEYSPACE, EventKind::Limit, problems);
    }

    fn report_keyspace_limits(&mut self) {
        let system = &self.shared.system;
        self.active.retain(|keyspace| {
            let usages = system.in_keyspace(keyspace).map(|replica| replica.limits()).unwrap_or_default();
            let problems = near_limits(self.me, &usages);
            let has_problems = !problems.is_empty();
            system.report_problems(keyspace, EventKind::Limit, problems);
            has_problems
        });
    }

    fn report_backup(&self) {
        let Some(report) = self.shared.backup.get().map(|report| report()) else { return };
        let me = self.me;
        let failing = (!report.error.is_empty()).then(|| {
            let start = Event::warning(format!("the backup on {me} fails")).detail(report.error);
            start.until(format!("the backup on {me} no longer fails"))
        });
        self.shared.system.report_problems(DEFAULT_KEYSPACE, EventKind::Backup, failing.into_iter().collect());
    }
}

/// The limits that hold calls back without rejecting them, or soon may. No count of rejections shows those.
fn near_limits(me: Mention, usages: &[LimitUsage]) -> Vec<Problem> {
    let problem = |usage: &LimitUsage| {
        let limit = usage.limit()?;
        if limit == Limit::Rate && usage.is_reached {
            let start = Event::warning(format!("{me} delays calls because of the keyspace's --rate-limit"));
            return Some(start.until(format!("calls to {me} are within the rate limit again")).end_age(RECENT));
        }
        let description = limit.description();
        let resource = description.resource;
        (description.kind == Kind::Capacity && usage.percent() >= WARNING_PERCENT).then(|| {
            let start = Event::warning(format!("{me} is at or near its limit on {resource}"));
            start.detail(format!("{}%", usage.percent())).until(format!("{me} is below its limit on {resource} again"))
        })
    };
    usages.iter().filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_episode_outlasts_short_pauses() {
        let mut episode = Episode::default();
        let lasts = [0, 5, 0, 0, 1, 0, 0, 0, 0].map(|errors| episode.observe(errors, Default::default).is_some());
        assert_eq!(lasts, [false, true, true, true, true, true, true, false, false]);
    }
}
