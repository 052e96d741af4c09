//! Starts a restored member as a cluster of its own, and checks what it holds against the ledger.

use super::verify::dump_member;
use super::{config, process_kind};
use crate::history::KeyState;
use crate::machine::{Machine, MachineHandle, MachineHandles};
use crate::network::Network;
use crate::oracle::{Ledger, state};
use crate::plan::Plan;
use crate::random::Random;
use parking_lot::Mutex;
use quorate_node::DEFAULT_KEYSPACE;
use std::sync::Arc;
use std::time::Duration;

/// Time limit for a restored keyspace to start serving.
const START_MAX: Duration = Duration::from_secs(20);

const TICK: Duration = Duration::from_millis(5);

/// A machine outside the world, with an empty disk to restore into.
pub(super) struct LoneMachine {
    pub machine: Machine,
    handles: MachineHandles,
    now: Duration,
}

/// The keys of a restored keyspace.
pub(super) struct RestoredState {
    /// What was restored, for messages.
    source: String,
    revision: i64,
    keys: Vec<KeyState>,
}

impl LoneMachine {
    pub fn new(plan: &Plan) -> LoneMachine {
        let root = Random::new(plan.seed).fork("restored");
        let network = Network::new(1, &plan.link, root.fork("network"));
        let handles: MachineHandles = Arc::new(vec![Arc::new(MachineHandle::default())]);
        let single_member = Plan { members: 1, learners: 0, ..plan.clone() };
        let machine = Machine::new(
            0,
            network,
            handles.clone(),
            config(&single_member, 0),
            process_kind(&single_member),
            root.fork("machine").number(),
        );
        LoneMachine { machine, handles, now: Duration::ZERO }
    }

    /// Starts the member if it is off, and reads a keyspace that was restored to `revision`.
    pub fn read(&mut self, source: String, keyspace: &str, revision: i64) -> Result<RestoredState, String> {
        if !self.machine.is_up() {
            self.machine.start(self.now);
        }
        let handle = &self.handles[0];
        let dump = Arc::new(Mutex::new(None));
        let end = self.now + START_MAX;
        let mut is_requested = false;
        while dump.lock().is_none() && self.now < end {
            if let Some(failure) = handle.fatal().or(handle.failure()) {
                return Err(format!("the member restored from {source} failed to start: {failure}"));
            }
            if !is_requested && let Some(replica) = handle.replica(keyspace).filter(|it| it.has_leader()) {
                let slot = dump.clone();
                is_requested = handle.send(Box::new(move |_| {
                    Box::pin(async move { *slot.lock() = Some(dump_member(replica, revision).await) })
                }));
            }
            self.machine.tick(self.now, TICK);
            self.now += TICK;
        }
        let dump = dump.lock().take().ok_or(format!("{keyspace} does not respond after restoring {source}"))??;
        Ok(RestoredState { source, revision, keys: dump.state })
    }
}

impl RestoredState {
    /// # Errors
    /// A description of the mismatch.
    pub fn check(&self, ledger: &Ledger) -> Result<(), String> {
        let RestoredState { source, revision, keys } = self;
        let expected = state(ledger, *revision);
        // Ignore leased keys, which may have expired since the restore.
        let is_unleased = |kv: &&KeyState| kv.lease == 0;
        let found: Vec<_> = keys.iter().filter(is_unleased).collect();
        let expected: Vec<_> = expected.iter().filter(is_unleased).collect();
        if ledger.compacted < *revision && found != expected {
            return Err(format!("{source} at revision {revision} contains {found:?}, expected {expected:?}"));
        }
        Ok(())
    }
}

/// # Errors
/// A description of the failure.
pub(super) fn restore_snapshot(snapshot: &[u8], plan: &Plan) -> Result<RestoredState, String> {
    let mut lone = LoneMachine::new(plan);
    let restored = lone.machine.restore(snapshot).map_err(|text| format!("snapshot restore failed: {text}"))?;
    lone.read("a snapshot".into(), DEFAULT_KEYSPACE, restored.revision.get())
}
