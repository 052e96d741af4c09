//! Runs write-back during log replay at startup, before maintenance is available.
//!
//! Without it, replaying a log larger than the write buffer would block forever.

use super::GroupState;
use super::maintenance::WRITE_BACK_BYTES;
use crate::common::DISK_FULL_BACKOFF;
use crate::env::Env;
use std::sync::Arc;
use tokio::sync::oneshot;
use tracing::Instrument;

/// Runs write-back until dropped.
pub(super) struct ReplayWriteBack {
    _running: oneshot::Sender<!>,
}

impl ReplayWriteBack {
    pub(super) fn start(env: &dyn Env, state: Arc<GroupState>) -> Self {
        let (running, dropped) = oneshot::channel();
        env.spawn_dedicated("quorate-replay", Box::pin(run(state, dropped).in_current_span()));
        Self { _running: running }
    }
}

async fn run(state: Arc<GroupState>, mut dropped: oneshot::Receiver<!>) {
    loop {
        let mut disk_full = false;
        while state.store.write_buffer_is_full() {
            match state.store.write_back(WRITE_BACK_BYTES) {
                Ok(_) => {}
                // Exiting would not help, because the next start would fail at the same point.
                Err(error) if error.is_disk_full() => {
                    tracing::error!(%error, "the disk is full; startup is waiting for free space");
                    disk_full = true;
                    break;
                }
                Err(error) => return state.fail_storage(&error),
            }
        }
        // A write-back that ran out of space partway may still have freed some of the buffer.
        if !state.store.write_buffer_is_full() {
            state.write_buffer_freed.notify_waiters();
        }
        // Apply signals `write_back_wanted` before it blocks. `Notify` stores the permit, so no wakeup is lost.
        tokio::select! {
            _ = &mut dropped => break,
            () = state.write_back_wanted.notified() => {}
            () = tokio::time::sleep(DISK_FULL_BACKOFF), if disk_full => {}
        }
    }
    // Pass on any notification consumed here to maintenance.
    state.write_back_wanted.notify_one();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::ids::KeyspaceId;
    use crate::env::OsEnv;
    use crate::keyspace::StoreHistory;
    use crate::keyspace::lease_time::LeaseTime;
    use crate::keyspace::tokens::Tokens;
    use crate::keyspace::watch::{WatchHub, WatchOptions};
    use crate::raft::ApplyHooks;
    use crate::raft::LogId;
    use bytes::Bytes;
    use quorate_core::{Change, Delta, GroupId, LeaseId, MemberId, Record, Rev, Revision};
    use quorate_storage::engine::{MemoryEngine, ProgressFn, Visit};
    use quorate_storage::{Applied, Batch, Engine, EngineError, EngineUsage, Store, StoreConfig};
    use std::ops::ControlFlow;
    use std::time::Duration;
    use tokio::sync::mpsc;

    /// An engine that only has space for small batches.
    struct NearlyFullEngine(MemoryEngine);

    impl Engine for NearlyFullEngine {
        fn name(&self) -> &'static str {
            "nearly-full"
        }
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
            self.0.get(key)
        }
        fn scan(&self, from: &[u8], until: &[u8], visit: Visit<'_, ControlFlow<()>>) -> Result<(), EngineError> {
            self.0.scan(from, until, visit)
        }
        fn write(&self, batch: &Batch) -> Result<(), EngineError> {
            if batch.bytes() > 2000 {
                return Err(EngineError::NoSpace { path: "nearly-full".into() });
            }
            self.0.write(batch)
        }
        fn flush(&self) -> Result<(), EngineError> {
            self.0.flush()
        }
        fn usage(&self) -> Result<EngineUsage, EngineError> {
            self.0.usage()
        }
        fn compact(&self, progress: ProgressFn<'_>) -> Result<(), EngineError> {
            self.0.compact(progress)
        }
    }

    fn put(store: &Store) {
        let before = store.revision();
        let index = store.applied().index + 1;
        let change = Change::Put {
            create_revision: Revision::INITIAL.next(),
            version: index as i64,
            lease: LeaseId::new(0),
            value: Bytes::new(),
        };
        let replaces = (index > 1).then(|| Rev::new(before, 0));
        let record = Record { rev: Rev::new(before.next(), 0), key: Bytes::from_static(b"key"), change, replaces };
        let mut writer = store.writer();
        writer.commit(Delta { records: vec![record], ..Delta::default() }, Applied { term: 1, index });
        writer.publish();
    }

    #[tokio::test(start_paused = true)]
    async fn replay_continues_when_records_fit_but_the_checkpoint_does_not() {
        let config = StoreConfig { tail_bytes_max: 1000, lag_records_max: 2, ..StoreConfig::default() };
        let engine = Arc::new(NearlyFullEngine(MemoryEngine::default()));
        let store = Arc::new(Store::open(engine, GroupId::DEFAULT, config).unwrap());
        // The key's checkpoint row holds all its versions, so it eventually becomes too large.
        put(&store);
        while store.write_back(usize::MAX).is_ok() {
            put(&store);
        }
        while !store.write_buffer_is_full() {
            put(&store);
        }
        let history = Arc::new(StoreHistory(store.clone()));
        let hub = WatchHub::new(store.revision(), history, WatchOptions::default(), Arc::new(|interval| interval / 10));
        let state = GroupState::new(
            KeyspaceId::DEFAULT,
            MemberId::new(1),
            Arc::new(OsEnv::new()),
            store,
            hub,
            Tokens::new(Duration::from_secs(1), 1),
            LogId::default(),
            mpsc::unbounded_channel().0,
            Duration::from_secs(1),
            LeaseTime::new(Duration::from_secs(1), Duration::from_secs(1)),
            crate::common::fair_share::Share::new(1),
        );
        let (_running, dropped) = oneshot::channel();
        tokio::select! {
            biased;
            () = state.wait_for_write_buffer() => {}
            () = run(state.clone(), dropped) => panic!("write-back stopped early"),
            () = tokio::time::sleep(Duration::from_secs(60)) => panic!("apply was never woken"),
        }
    }
}
