//! Node configuration, including all limits.

use crate::common::config_error::ConfigError;
use crate::common::error::Error;
use crate::common::options::NodeOptions;
use crate::common::start_stage::StartProgress;
use crate::common::urls;
pub use quorate_storage::EngineKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The ceiling of [`Config::request_bytes_max`], 128 MiB: half of what a WAL record or a peer message can hold.
pub const REQUEST_BYTES_MAX: usize = quorate_wal::RECORD_BODY_BYTES_MAX as usize / 2;

pub(crate) const WAL_KEEP_BYTES_DEFAULT: u64 = 64 << 20;
pub(crate) const WAL_SEGMENT_BYTES_DEFAULT: u64 = 64 << 20;

const WRITE_BUFFER_BYTES_DEFAULT: usize = 32 << 20;
const READ_AHEAD_BYTES_MAX: usize = 96 << 20;

/// A size of the WAL. Its default shrinks to the share of a small disk, in whole MiB, but a chosen size stays.
pub(crate) fn fitted(bytes: u64, default_bytes: u64, share_bytes: Option<u64>) -> u64 {
    match share_bytes {
        Some(share) if bytes == default_bytes => bytes.min((share >> 20).max(1) << 20),
        Some(_) | None => bytes,
    }
}

/// Larger than any count or size that is reached in practice, but safe to multiply and to use as semaphore permits.
const LIMIT_MAX: usize = usize::MAX >> (usize::BITS / 8);

/// About 136 years, which can be added to an `Instant` without overflow.
const DURATION_MAX: Duration = Duration::from_secs(u32::MAX as u64);

/// Below this, a member might be unable to propose its own name and URLs, and would never become ready.
const INFLIGHT_BYTES_MIN: usize = 1 << 10;

/// How a node without data finds its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InitialClusterState {
    /// All members of `initial_cluster` are starting for the first time.
    #[default]
    New,
    /// This member was added to a running cluster.
    Existing,
}

/// A callback that receives the duration of each fsync.
#[derive(Clone)]
pub struct FsyncObserver(pub Arc<dyn Fn(Duration) + Send + Sync>);

impl std::fmt::Debug for FsyncObserver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FsyncObserver")
    }
}

/// Configuration of one node. `Config::default()` follows etcd's defaults. It gains fields over time, so end a literal
/// with `..Config::default()`.
#[derive(Clone, Debug)]
pub struct Config {
    /// Human-readable name; must be in `initial_cluster`.
    pub name: String,
    /// Directory that this node owns.
    pub data_dir: PathBuf,
    /// Directory of the write-ahead log. Defaults to `wal` in `data_dir`.
    pub wal_dir: Option<PathBuf>,
    /// URLs to accept peers on, such as `http://host:port`. May be empty for a single embedded node.
    pub listen_peer_urls: Vec<String>,
    /// The URLs that other members dial. The member id is derived from them.
    pub initial_advertise_peer_urls: Vec<String>,
    /// The URLs that this member advertises to clients.
    pub advertise_client_urls: Vec<String>,
    /// `(name, peer URL)` of every member at bootstrap. A member with several URLs has one pair for each.
    pub initial_cluster: Vec<(String, String)>,
    /// Whether to bootstrap a new cluster or join an existing one.
    pub initial_cluster_state: InitialClusterState,
    /// Distinguishes clusters with the same configuration. Member and cluster ids are derived from it.
    pub initial_cluster_token: String,
    /// How often the leader sends heartbeats.
    pub heartbeat_interval: Duration,
    /// The minimum time without leader contact before an election.
    pub election_timeout: Duration,
    /// Runs a pre-vote before each election, so that a partitioned member does not disrupt the others.
    pub pre_vote: bool,
    /// Rejects membership changes that would lose the quorum.
    pub strict_reconfig_check: bool,
    /// Turns this member and its existing data into a one-member cluster. Takes effect once, and is then ignored until
    /// the member has been started without it.
    pub force_new_cluster: bool,
    /// How many revisions `force_new_cluster` skips ahead, after which all earlier ones count as compacted. With 0, it
    /// skips to a revision that [follows the clock](crate::revision_at), and the earlier ones stay readable.
    pub force_new_cluster_bump: u64,
    /// Maximum number of learners.
    pub learners_max: usize,
    /// The storage engine.
    pub engine: EngineKind,
    /// Size of the engine's page cache. 0, the default, gives redb 8 MiB, and sled 32 MiB. The named keyspaces then share
    /// another 32 MiB. All three are smaller if [the member's memory](NodeOptions::memory_bytes) is.
    pub engine_cache_bytes: usize,
    /// Size of the cache of frequently read records, which all keyspaces share.
    pub record_cache_bytes: usize,
    /// Capacity of the write buffer, which holds records not yet written to the engine. Apply waits while it is full.
    /// The default, 32 MiB, shrinks to 1/32 of [the member's memory](NodeOptions::memory_bytes).
    pub tail_bytes_max: usize,
    /// How often the engine is flushed. Writes are always durable in the log before they are acknowledged. Each flush
    /// briefly delays writes, and a restart replays the log since the last one. Named keyspaces take turns, so with
    /// dozens of busy ones, each is flushed less often.
    pub flush_interval: Duration,
    /// The size that segments of the write-ahead log grow to.
    pub wal_segment_bytes: u64,
    /// How much log is retained for lagging members. Members that are further behind get a snapshot. A large keyspace
    /// retains more, unless this is below its default or [`wal_dir`](Self::wal_dir) is set.
    pub wal_keep_bytes: u64,
    /// Size of the engine's rows at which NOSPACE is raised. 0, the default, means the disk's capacity, and a negative
    /// value means no limit.
    pub quota_bytes: i64,
    /// Memory use of the key index at which NOSPACE is raised, unless `quota_bytes` is negative. A member briefly holds
    /// two indexes while it installs a snapshot. A member's keyspaces share this limit, and the largest stops first.
    /// The default is half of the memory that the process may use. With sled, a quarter of
    /// [`NodeOptions::memory_bytes`] also limits it.
    pub index_bytes_max: u64,
    /// Whether NOSPACE stays raised until it is disarmed, as in etcd, instead of clearing when space is freed.
    pub alarm_sticky: bool,
    /// Maximum operations in one transaction.
    pub txn_ops_max: usize,
    /// Maximum request size. Values above [`REQUEST_BYTES_MAX`] are clamped to it.
    pub request_bytes_max: usize,
    /// Maximum total size of proposals in flight. Further writes wait, for at most their timeout.
    pub inflight_bytes_max: usize,
    /// Maximum queued client commands, and separately, reads waiting for the leader. More are rejected. At least 1.
    pub waiting_max: usize,
    /// Maximum memory for building large responses, both individually and in total. A read or write whose response
    /// would exceed it is rejected, and a watch that needs more for one revision is canceled.
    pub answer_bytes_max: usize,
    /// Maximum concurrent hashes, defragmentations and snapshot preparations. More are rejected. At least 1.
    pub heavy_max: usize,
    /// How long a write may take, in addition to twice the election timeout, before it fails with an unknown outcome.
    pub write_timeout: Duration,
    /// How long a linearizable read may wait for a leader.
    pub read_timeout: Duration,
    /// Entries that take longer than this to apply are logged.
    pub slow_apply: Duration,
    /// How often an idle watch gets a progress notification, if it requested them.
    pub watch_progress_interval: Duration,
    /// Maximum watchers on one stream.
    pub watch_stream_watchers_max: usize,
    /// Maximum watchers on this member.
    pub watchers_max: usize,
    /// Maximum events queued for one watcher. A watcher that exceeds it catches up from history.
    pub watch_queue_events_max: usize,
    /// Maximum total size of events queued for all watchers. A watcher that would exceed it catches up from history.
    pub watch_queues_bytes_max: usize,
    /// Maximum keys deleted in one step of background compaction. A step deletes fewer if they are large or scattered.
    pub compaction_batch: usize,
    /// Time from the start of one step of background compaction to the start of the next.
    pub compaction_pause: Duration,
    /// How long an unused auth token stays valid.
    pub auth_token_ttl: Duration,
    /// Maximum number of auth tokens. At the limit, the least recently used one is evicted.
    pub auth_tokens_max: usize,
    /// Size limit for the startup corruption checks. A member whose rows fit within it compares its data with its
    /// peers' before serving, and one whose redb file fits verifies every page. 0 disables both checks.
    pub initial_corrupt_check_bytes_max: u64,
    /// How often the leader compares the data of all members. Zero disables the check.
    pub corrupt_check_interval: Duration,
    /// How often the leader checks for a new compaction and compares members at its revision. Zero disables the check.
    pub compact_hash_check_interval: Duration,
    /// Whether a member with divergent or corrupt data stops serving and rebuilds from its peers. Otherwise it raises
    /// CORRUPT.
    pub self_rebuild: bool,
    /// The rate at which the scrubber rereads data on disk. 0 disables scrubbing.
    pub scrub_bytes_per_second: u64,
    /// The minimum time between the starts of two scrub passes.
    pub scrub_interval: Duration,
    /// How often the leader checks whether the members agree on a cluster version or a downgrade.
    pub version_check_interval: Duration,
    /// Disables fsync, so a crash loses data. Only for testing applications.
    pub unsafe_no_fsync: bool,
    /// Receives the duration of each WAL fsync, for metrics.
    pub fsync_observer: Option<FsyncObserver>,
    /// Receives the duration of each engine flush, which makes written-back data durable, for metrics.
    pub flush_observer: Option<FsyncObserver>,
    /// Reports the current startup stage.
    pub start_progress: StartProgress,
    /// Optional features, such as encryption, autopilot and retention.
    pub options: NodeOptions,
}

impl Config {
    /// One and a half election timeouts, as in etcd.
    #[doc(hidden)]
    pub fn lease_ttl_seconds_min(&self) -> i64 {
        (self.election_timeout.as_millis() * 3 / 2).div_ceil(1000) as i64
    }

    /// The size of the engine's cache. redb reads single pages from the system's cache cheaply, so it needs little.
    pub(crate) fn effective_engine_cache_bytes(&self) -> usize {
        match (self.engine_cache_bytes, self.engine) {
            (0, EngineKind::Sled) => self.within_memory(32 << 20, 32),
            (0, EngineKind::Redb | EngineKind::Memory) => self.within_memory(8 << 20, 64),
            (bytes, _) => bytes,
        }
    }

    /// The limit on the key indexes. At its peaks, sled takes about as much memory again for the same keys.
    pub(crate) fn state_bytes_max(&self) -> usize {
        if self.quota_bytes < 0 {
            return usize::MAX;
        }
        let bytes = self.index_bytes_max.try_into().unwrap_or(usize::MAX);
        match self.engine {
            EngineKind::Sled => self.within_memory(bytes, 4),
            EngineKind::Redb | EngineKind::Memory => bytes,
        }
    }

    /// `bytes`, or the member's memory divided by `divisor` if that is less.
    pub(crate) fn within_memory(&self, bytes: usize, divisor: u64) -> usize {
        let share = self.options.memory_bytes.and_then(|memory| usize::try_from(memory / divisor).ok());
        share.map_or(bytes, |share| bytes.min(share))
    }

    /// How much a download from the backup may hold that has not been read yet.
    #[doc(hidden)]
    pub fn read_ahead_bytes(&self) -> usize {
        self.within_memory(READ_AHEAD_BYTES_MAX, 64)
    }

    /// Validates the settings as a start would, without reading the data directory. `peers_authenticated` is
    /// [`Env::authenticates_peers`](crate::env::Env::authenticates_peers).
    ///
    /// # Errors
    /// [`Error::InvalidConfig`], naming the flag at fault.
    pub fn check(&self, peers_authenticated: bool) -> Result<(), Error> {
        for (name, value, min) in [
            ("waiting_max", self.waiting_max, 1),
            ("heavy_max", self.heavy_max, 1),
            ("tail_bytes_max (--write-buffer-bytes)", self.tail_bytes_max, 1),
            ("compaction_batch", self.compaction_batch, 1),
            ("inflight_bytes_max (--max-proposal-bytes)", self.inflight_bytes_max, INFLIGHT_BYTES_MIN),
        ] {
            if value < min {
                return Err(ConfigError::TooSmall { name, min }.into());
            }
        }
        for url in self.listen_peer_urls.iter().chain(&self.initial_advertise_peer_urls) {
            urls::parse(url).map_err(ConfigError::PeerUrl)?;
        }
        let election = self.election_timeout;
        let heartbeat = self.heartbeat_interval;
        if election < heartbeat.saturating_mul(5) {
            return Err(ConfigError::ShortElection { election, heartbeat }.into());
        }
        if !self.engine.is_available() {
            return Err(ConfigError::MissingFeature(self.engine.name()).into());
        }
        Ok(self.options.check(self, peers_authenticated)?)
    }

    /// Clamps the values that stand for "no limit", such as `usize::MAX`, and fits the default write buffer to the memory.
    pub(crate) fn clamped(mut self) -> Self {
        if self.tail_bytes_max == WRITE_BUFFER_BYTES_DEFAULT {
            self.tail_bytes_max = self.within_memory(WRITE_BUFFER_BYTES_DEFAULT, 32).max(1);
        }
        self.request_bytes_max = self.request_bytes_max.min(REQUEST_BYTES_MAX);
        for limit in [
            &mut self.engine_cache_bytes,
            &mut self.record_cache_bytes,
            &mut self.tail_bytes_max,
            &mut self.inflight_bytes_max,
            &mut self.waiting_max,
            &mut self.heavy_max,
            &mut self.compaction_batch,
        ] {
            *limit = LIMIT_MAX.min(*limit);
        }
        self.wal_keep_bytes = self.wal_keep_bytes.min(u64::MAX >> 8);
        for duration in [
            &mut self.flush_interval,
            &mut self.write_timeout,
            &mut self.read_timeout,
            &mut self.watch_progress_interval,
            &mut self.compaction_pause,
            &mut self.auth_token_ttl,
            &mut self.corrupt_check_interval,
            &mut self.compact_hash_check_interval,
            &mut self.scrub_interval,
            &mut self.version_check_interval,
        ] {
            *duration = DURATION_MAX.min(*duration);
        }
        self
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            name: "default".into(),
            data_dir: "default.etcd".into(),
            wal_dir: None,
            listen_peer_urls: vec!["http://localhost:2380".into()],
            initial_advertise_peer_urls: vec!["http://localhost:2380".into()],
            advertise_client_urls: vec!["http://localhost:2379".into()],
            initial_cluster: vec![("default".into(), "http://localhost:2380".into())],
            initial_cluster_state: InitialClusterState::New,
            initial_cluster_token: "etcd-cluster".into(),
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_millis(1000),
            pre_vote: true,
            strict_reconfig_check: true,
            force_new_cluster: false,
            force_new_cluster_bump: 0,
            learners_max: 1,
            engine: EngineKind::Redb,
            engine_cache_bytes: 0,
            record_cache_bytes: 32 << 20,
            tail_bytes_max: WRITE_BUFFER_BYTES_DEFAULT,
            flush_interval: Duration::from_secs(5),
            wal_segment_bytes: WAL_SEGMENT_BYTES_DEFAULT,
            wal_keep_bytes: WAL_KEEP_BYTES_DEFAULT,
            quota_bytes: 0,
            index_bytes_max: quorate_os::allowed_memory_bytes().map_or(u64::MAX, |bytes| bytes / 2),
            alarm_sticky: false,
            txn_ops_max: 128,
            request_bytes_max: 1_572_864,
            inflight_bytes_max: 64 << 20,
            waiting_max: 65_536,
            // The maximum size of a protobuf message.
            answer_bytes_max: (1 << 31) - 1,
            heavy_max: 3,
            write_timeout: Duration::from_secs(5),
            read_timeout: Duration::from_secs(5),
            slow_apply: Duration::from_millis(100),
            watch_progress_interval: Duration::from_secs(600),
            watch_stream_watchers_max: 100_000,
            watchers_max: 1_000_000,
            watch_queue_events_max: 1024,
            watch_queues_bytes_max: 256 << 20,
            compaction_batch: 10_000,
            compaction_pause: Duration::from_millis(10),
            auth_token_ttl: Duration::from_secs(300),
            auth_tokens_max: 65_536,
            initial_corrupt_check_bytes_max: 256 << 20,
            corrupt_check_interval: Duration::from_secs(3600),
            compact_hash_check_interval: Duration::from_secs(60),
            self_rebuild: true,
            scrub_bytes_per_second: 2 << 20,
            scrub_interval: Duration::from_hours(24),
            version_check_interval: Duration::from_secs(5),
            unsafe_no_fsync: false,
            fsync_observer: None,
            flush_observer: None,
            start_progress: StartProgress::default(),
            options: NodeOptions::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[tokio::test]
    async fn limits_that_would_hang_or_panic_are_rejected_before_anything_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let base = Config { data_dir: dir.path().join("data"), listen_peer_urls: Vec::new(), ..Config::default() };
        for (config, name) in [
            (Config { waiting_max: 0, ..base.clone() }, "waiting_max"),
            (Config { tail_bytes_max: 0, ..base.clone() }, "--write-buffer-bytes"),
            (Config { listen_peer_urls: vec!["htp://a:1".into()], ..base.clone() }, "htp://a:1"),
            (Config { inflight_bytes_max: 1, ..base.clone() }, "--max-proposal-bytes"),
        ] {
            let error = crate::api::Node::start(config).await.err();
            assert_matches!(&error, Some(Error::InvalidConfig(text)) if text.contains(name), "{name}: {error:?}");
            assert!(!base.data_dir.exists());
        }
    }

    #[test]
    fn sled_halves_the_memory_for_keys() {
        let mut config = Config { index_bytes_max: 500, ..Config::default() };
        config.options.memory_bytes = Some(1000);
        assert_eq!(config.state_bytes_max(), 500);
        config.engine = EngineKind::Sled;
        assert_eq!(config.state_bytes_max(), 250);
    }
}
