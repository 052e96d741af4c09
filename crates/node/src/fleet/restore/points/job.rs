//! Replays one point, without taking the CPU, disk space or memory that the member needs for serving.

use super::{NO_MEMORY, Period, Place, Replayed};
use crate::common::budget::Charge;
use crate::common::config::Config;
use crate::env::{Env, blocking, bulkhead};
use crate::fleet::restore::staging::{Files, Staged, copy_config, grow_copy, is_disk_low};
use crate::fleet::storage::ReplicaStorage;
use crate::replica::Replica;
use crate::snapshot::archive_reader::{
    ArchiveError, ArchiveReader, ArchivedLog, Incarnation, Moment, NO_BACKUP, PointError,
};
use crate::snapshot::replay::{BaseInstall, cache_bytes};
use quorate_core::View;
use quorate_crypto::Keyring;
use quorate_proto::quorate_v1::ReplayProgress;
use quorate_storage::Store;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep};

/// After working for this long, a replay rests for a quarter of that time.
const STEP: Duration = Duration::from_millis(40);

/// The most log whose revisions a replay keeps, unless that is more than a quarter of the free disk space.
const HISTORY_BYTES_MAX: u64 = 2 << 30;

const WRITE_BUFFER_BYTES: usize = 8 << 20;
/// The part of the backup that is being read, and its content once it is decoded.
const READING_BYTES: usize = 12 << 20;

const BEFORE_ITS_DATA: &str =
    "the backup shows that it was still new, or that `migrate` was still copying into it; give a revision instead";
const MADE_UP: &str =
    "the backup shows that `migrate` was still copying into it, and the source had compacted its history";

pub(in crate::fleet::restore) struct Job {
    /// The running keyspace, and then those that it continues.
    keyspaces: Vec<Incarnation>,
    name: String,
    moment: Moment,
    /// The keyspace's own archive, and then the cluster's.
    readers: Vec<Arc<dyn ArchiveReader>>,
    env: Arc<dyn Env>,
    dir: PathBuf,
    config: Config,
    keyring: Option<Keyring>,
    /// The replica's store, which is on the same disk.
    neighbour: Weak<Store>,
}

fn refused(reason: &str) -> PointError {
    PointError::Refused(reason.into())
}

fn unreadable(error: impl Into<ArchiveError>) -> PointError {
    PointError::Unreadable(error.into())
}

fn write_buffer_bytes(config: &Config) -> usize {
    config.within_memory(WRITE_BUFFER_BYTES, 128)
}

/// What a replay takes besides its index. A write-back encodes the write buffer, and then encrypts it.
fn buffer_bytes(config: &Config) -> usize {
    3 * write_buffer_bytes(config) + 2 * cache_bytes(config) + config.read_ahead_bytes() + READING_BYTES
}

impl Job {
    /// The memory of a replay whose index has the size that the keyspace has now. A larger one asks for more as it grows.
    pub fn memory_bytes(member: &Config, replica: &Replica) -> usize {
        replica.group.state.store.metrics().index_bytes as usize + buffer_bytes(member)
    }

    pub fn new(
        storage: &ReplicaStorage,
        dir: &Path,
        readers: Vec<Arc<dyn ArchiveReader>>,
        replica: &Replica,
        keyspaces: Vec<Incarnation>,
        moment: Moment,
    ) -> Self {
        let store = &replica.group.state.store;
        let data_dir = dir.join(format!("{:016x}", storage.env.random_u64()));
        Self {
            keyspaces,
            name: replica.keyspace.as_str().into(),
            moment,
            readers,
            env: storage.env.clone(),
            dir: dir.to_owned(),
            config: copy_config(&storage.config, data_dir, write_buffer_bytes(&storage.config)),
            keyring: storage.config.options.encryption.clone(),
            neighbour: Arc::downgrade(store),
        }
    }

    /// Holds `turn` during the replay, and reports the progress to `state`.
    pub(super) async fn run(mut self, place: Place, turn: &Mutex<()>, state: &watch::Sender<Replayed>) -> Replayed {
        let work = async {
            let log = self.find_log().await?;
            let _turn = turn.lock().await;
            tracing::info!(keyspace = self.name, point = ?self.moment, "replaying the backup to read the past");
            self.replay(log.as_ref(), place, state).await
        };
        match bulkhead::run_async(Box::pin(work)).await.unwrap_or_else(|panicked| Err(unreadable(panicked))) {
            Ok(period) => {
                let revision = period.view.revision();
                Replayed::Ready(Arc::new(period), revision)
            }
            Err(PointError::Refused(reason)) => Replayed::Failed(reason),
            Err(PointError::Unreadable(error)) => {
                tracing::warn!(keyspace = self.name, %error, "cannot read the past from the backup");
                Replayed::Failed("the member cannot read the backup; its log has the cause".into())
            }
        }
    }

    async fn find_log(&mut self) -> Result<Box<dyn ArchivedLog>, PointError> {
        let mut first_error = None;
        // A reader keeps the node alive, so it is not kept for longer.
        let readers = std::mem::take(&mut self.readers);
        for keyspace in &self.keyspaces {
            for reader in &readers {
                match reader.log_until(keyspace, self.moment).await {
                    Ok(log) => return Ok(log),
                    Err(error) => first_error = first_error.or(Some(error)),
                }
            }
        }
        Err(first_error.unwrap_or_else(|| refused(NO_BACKUP)))
    }

    async fn replay(
        &self,
        log: &dyn ArchivedLog,
        place: Place,
        state: &watch::Sender<Replayed>,
    ) -> Result<Period, PointError> {
        let Place { count, memory } = place;
        self.check_room()?;
        let create = || Files::create(&self.env, &self.dir, self.config.data_dir.clone());
        let (files, _) = blocking(create).map_err(unreadable)?;
        let disk = self.neighbour.upgrade().and_then(|store| store.last_engine_disk());
        let history_bytes_max = disk.map_or(HISTORY_BYTES_MAX, |disk| HISTORY_BYTES_MAX.min(disk.free_bytes / 4));
        // Kept revisions stay in the index, where each can take twice the size of its entry.
        let history_bytes_max = history_bytes_max.min(memory.budget().room_beside_state() as u64 / 2);
        let index_bytes = Arc::new(AtomicU64::new(0));
        let begin = |header: &[u8]| {
            let install = BaseInstall::new(&self.config, self.keyring.as_ref(), self.env.clone(), header)?;
            Ok(install.keeping_history(history_bytes_max).reporting_index_bytes(index_bytes.clone()))
        };
        let mut replay = log.replay(Box::new(begin), Box::new(|_, _, _| {}));
        let mut replay = loop {
            let began = Instant::now();
            let step = std::future::poll_fn(|task| {
                if let Err(error) = self.check_memory(&memory, index_bytes.load(Relaxed)) {
                    return Poll::Ready(Poll::Ready(Err(error)));
                }
                match blocking(|| replay.as_mut().poll(task)) {
                    Poll::Pending if began.elapsed() < STEP => Poll::Pending,
                    outcome => Poll::Ready(outcome.map_err(unreadable)),
                }
            });
            if let Poll::Ready(outcome) = step.await {
                break outcome?;
            }
            let mut progress = ReplayProgress::default();
            (progress.done_bytes, progress.total_bytes) = log.progress();
            state.send_replace(Replayed::Pending(progress));
            self.check_room()?;
            sleep(began.elapsed() / 4).await;
        };
        if matches!(self.moment, Moment::Revision(revision) if revision != replay.revision()) {
            return Err(refused("the keyspace never had that revision, because a recovery or a restore skipped it"));
        }
        let is_time = matches!(self.moment, Moment::TimeMillis(_));
        let (view, first) =
            replay.take_history().ok_or_else(|| refused(if is_time { BEFORE_ITS_DATA } else { MADE_UP }))?;
        let store = blocking(|| replay.into_store()).map_err(unreadable)?;
        memory.resize(store.metrics().index_bytes as usize + 2 * cache_bytes(&self.config));
        let period = Period { view, first, _engine: Staged { store, files, _memory: memory }, _place: count };
        if is_time && !period.has_times_at(period.view.revision()) {
            return Err(refused(BEFORE_ITS_DATA));
        }
        Ok(period)
    }

    fn check_memory(&self, memory: &Charge, index_bytes: u64) -> Result<(), PointError> {
        grow_copy(memory, index_bytes as usize + buffer_bytes(&self.config)).map_err(|_| refused(NO_MEMORY))
    }

    fn check_room(&self) -> Result<(), PointError> {
        let neighbour =
            self.neighbour.upgrade().ok_or_else(|| refused("the keyspace has left this member; try again"))?;
        if blocking(|| is_disk_low(&neighbour)).map_err(unreadable)? {
            return Err(refused("the member lacks the disk space for a temporary copy of the keyspace"));
        }
        Ok(())
    }
}
