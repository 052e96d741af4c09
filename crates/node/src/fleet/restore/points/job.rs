//! Replays one point, without taking the CPU, disk space or memory that the member needs for serving.

use super::{Period, Replayed};
use crate::common::config::Config;
use crate::env::{Env, blocking, bulkhead};
use crate::fleet::restore::staging::{Files, Staged, is_disk_low};
use crate::fleet::storage::ReplicaStorage;
use crate::replica::Replica;
use crate::snapshot::archive_reader::{
    ArchiveError, ArchiveReader, ArchivedLog, Incarnation, Moment, NO_BACKUP, PointError,
};
use crate::snapshot::replay::BaseInstall;
use quorate_core::View;
use quorate_crypto::Keyring;
use quorate_proto::quorate_v1::ReplayProgress;
use quorate_storage::Store;
use std::path::{Path, PathBuf};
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

impl Job {
    /// The memory of a second index of the size that the keyspace has now, and of the copy's write buffer.
    pub fn memory_bytes(replica: &Replica) -> u64 {
        replica.group.state.store.metrics().index_bytes + WRITE_BUFFER_BYTES as u64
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
            config: Config {
                data_dir,
                engine: storage.config.engine,
                tail_bytes_max: WRITE_BUFFER_BYTES,
                ..Config::default()
            },
            keyring: storage.config.options.encryption.clone(),
            neighbour: Arc::downgrade(store),
        }
    }

    /// Holds `turn` during the replay, and reports the progress to `state`.
    pub async fn run(mut self, turn: &Mutex<()>, state: &watch::Sender<Replayed>) -> Replayed {
        let work = async {
            let log = self.find_log().await?;
            let _turn = turn.lock().await;
            tracing::info!(keyspace = self.name, point = ?self.moment, "replaying the backup to read the past");
            self.replay(log.as_ref(), state).await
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

    async fn replay(&self, log: &dyn ArchivedLog, state: &watch::Sender<Replayed>) -> Result<Period, PointError> {
        self.check_room()?;
        let create = || Files::create(&self.env, &self.dir, self.config.data_dir.clone());
        let (files, _) = blocking(create).map_err(unreadable)?;
        let disk = self.neighbour.upgrade().and_then(|store| store.last_engine_disk());
        let history_bytes_max = disk.map_or(HISTORY_BYTES_MAX, |disk| HISTORY_BYTES_MAX.min(disk.free_bytes / 4));
        let begin = |header: &[u8]| {
            let install = BaseInstall::new(&self.config, self.keyring.as_ref(), self.env.clone(), header)?;
            Ok(install.keeping_history(history_bytes_max))
        };
        let mut replay = log.replay(Box::new(begin), Box::new(|_, _, _| {}));
        let mut replay = loop {
            let began = Instant::now();
            let step = std::future::poll_fn(|task| match blocking(|| replay.as_mut().poll(task)) {
                Poll::Pending if began.elapsed() < STEP => Poll::Pending,
                outcome => Poll::Ready(outcome),
            });
            if let Poll::Ready(outcome) = step.await {
                break outcome.map_err(unreadable)?;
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
        let engine = Staged { store: blocking(|| replay.into_store()).map_err(unreadable)?, files };
        let period = Period { view, first, _engine: engine };
        if is_time && !period.has_times_at(period.view.revision()) {
            return Err(refused(BEFORE_ITS_DATA));
        }
        Ok(period)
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
