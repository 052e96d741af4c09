//! Derives the options of a Raft group and of its maintenance from the configuration.

use crate::common::config::Config;
use crate::env::Env;
use crate::keyspace::purge::LogRetention;
use crate::keyspace::watch::WatchOptions;
use crate::keyspace::{GroupOptions, MaintenanceOptions, Resources};
use crate::raft::RaftOptions;
use std::sync::Arc;
use std::time::Duration;

/// The engine is flushed after this many bytes, or after the flush interval if that comes first.
const FLUSH_BYTES: usize = 32 << 20;

/// The engine is flushed after this long without a write, so that a restart has nothing to replay.
const IDLE_FLUSH_DELAY: Duration = Duration::from_secs(1);

/// Write-back starts once the write buffer holds this fraction of its limit: 1 MiB of 32.
const WRITE_BACK_FRACTION: usize = 32;

pub(crate) fn group_options(config: &Config, env: &Arc<dyn Env>, resources: &Resources) -> GroupOptions {
    let jitter = env.clone();
    GroupOptions {
        raft: RaftOptions {
            heartbeat: config.heartbeat_interval,
            election: config.election_timeout,
            pre_vote: config.pre_vote,
            uses_pulses: false,
        },
        // As in etcd, allow extra time to detect a dead leader and elect another.
        write_timeout: config.write_timeout + config.election_timeout * 2,
        read_timeout: config.read_timeout + config.election_timeout * 2,
        slow_apply: config.slow_apply,
        inflight_bytes_max: config.inflight_bytes_max,
        waiting_max: config.waiting_max,
        token_ttl: config.auth_token_ttl,
        tokens_max: config.auth_tokens_max,
        quota_bytes: u64::try_from(config.quota_bytes).ok().filter(|quota| *quota > 0),
        alarm_sticky: config.alarm_sticky,
        log_retention: LogRetention::of(config),
        watch: WatchOptions {
            progress_interval: config.watch_progress_interval,
            stream_watchers_max: config.watch_stream_watchers_max,
            hub_watchers_max: config.watchers_max,
            queue_events_max: config.watch_queue_events_max,
            hub_queue_bytes_max: config.watch_queues_bytes_max,
            budget: resources.client_budget.clone(),
            ..WatchOptions::default()
        },
        // As in etcd, add up to 10% so that streams do not all send progress notifications at once.
        watch_jitter: Arc::new(move |interval| interval.mul_f64((jitter.random_u64() % 100) as f64 / 1000.0)),
        early_commit: !config.options.disable_early_commit,
        cluster_store: None,
        share: resources.fair_share.clone(),
        budget: resources.budget.clone(),
    }
}

pub(crate) fn maintenance_options(config: &Config, resources: &Resources) -> MaintenanceOptions {
    MaintenanceOptions {
        flush_interval: config.flush_interval,
        flush_bytes: FLUSH_BYTES,
        turns: resources.turns.clone(),
        write_back_bytes_min: config.tail_bytes_max / WRITE_BACK_FRACTION,
        quiet: config.flush_interval.min(IDLE_FLUSH_DELAY),
        compaction_batch: config.compaction_batch,
        compaction_pause: config.compaction_pause,
        flush_observer: config.flush_observer.clone(),
    }
}
