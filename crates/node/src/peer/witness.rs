//! Detects a member whose disk went back in time, such as one that was restored from a VM snapshot.
//!
//! Such a member has forgotten votes and acknowledged entries, but looks as if it had only restarted. So members send
//! the position of their WAL with their messages, remember each other's, and compare them in every handshake. A member
//! is found out by the first peer that has seen it further along. The marks are kept only in memory.
//!
//! A copy of a machine has the original's identity, and can dial its peers from anywhere. A position is therefore
//! evidence only if it comes from a run that has answered at the member's own address.

use parking_lot::Mutex;
use quorate_core::MemberId;
use quorate_proto::peer::DiskMark;
use quorate_wal::DurableEnd;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;

/// The most members whose marks are remembered. Those of removed members are dropped.
const MEMBERS_MAX: usize = 256;

/// This member's own mark, and the latest of each peer.
#[derive(Debug)]
pub(crate) struct Witness {
    at_start: DiskMark,
    wal_end: DurableEnd,
    seen: Mutex<BTreeMap<MemberId, Runs>>,
    /// The mark that has shown this member's own disk to be rolled back.
    rollback: watch::Sender<Option<DiskMark>>,
}

/// The latest runs of one peer.
#[derive(Debug, Default)]
struct Runs {
    /// The one that answered when this member dialled.
    dialled: Option<Arc<Seen>>,
    /// The one that called. Its positions count once it has been dialled too.
    caller: Option<Arc<Seen>>,
}

/// Which member opened a connection.
#[derive(Clone, Copy)]
pub(super) enum Direction {
    Dialled,
    Accepted,
}

/// One run of a peer.
#[derive(Debug)]
struct Seen {
    first: DiskMark,
    position: AtomicU64,
}

impl Seen {
    fn mark(&self) -> DiskMark {
        DiskMark { position: self.position.load(Ordering::Relaxed), ..self.first }
    }
}

/// Sends and receives the positions on one connection. The default does neither, for a peer that sent no mark.
#[derive(Clone, Default)]
pub(super) struct Positions(Option<(DurableEnd, Arc<Seen>)>);

impl Positions {
    /// The value for `wal_position`. It covers every write that the messages which are already queued acknowledge.
    pub fn own(&self) -> u64 {
        self.0.as_ref().map_or(0, |(wal_end, _)| wal_end.position())
    }

    pub fn record(&self, wal_position: u64) {
        if let Some((_, seen)) = self.0.as_ref().filter(|_| wal_position != 0) {
            seen.position.fetch_max(wal_position, Ordering::Relaxed);
        }
    }
}

/// Whether a member that is at `now` has lost writes that it had at `earlier`.
fn is_rolled_back(earlier: &DiskMark, now: &DiskMark) -> bool {
    // Writes since the start do not make up for those of an earlier run.
    let position = if earlier.run_id == now.run_id { now.position } else { now.start_position };
    earlier.data_dir_id == now.data_dir_id && (earlier.generation, earlier.position) > (now.generation, position)
}

impl Witness {
    /// `position` is that of the WAL as this run found it.
    pub fn new(data_dir_id: u64, run_id: u64, generation: u64, position: u64, wal_end: DurableEnd) -> Arc<Self> {
        let at_start = DiskMark { data_dir_id, run_id, generation, start_position: position, position };
        Arc::new(Self { at_start, wal_end, seen: Mutex::default(), rollback: watch::Sender::new(None) })
    }

    pub(super) fn own_mark(&self) -> DiskMark {
        DiskMark { position: self.wal_end.position(), ..self.at_start }
    }

    pub(super) fn known_mark(&self, member: MemberId) -> Option<DiskMark> {
        self.seen.lock().get(&member)?.dialled.as_ref().map(|seen| seen.mark())
    }

    pub(super) fn forget(&self, member: MemberId) {
        self.seen.lock().remove(&member);
    }

    /// Set once a peer has shown that this member's disk was rolled back.
    pub fn watch_rollback(&self) -> watch::Receiver<Option<DiskMark>> {
        self.rollback.subscribe()
    }

    /// Checks what a peer knows about this member. After a rollback, every handshake fails.
    pub(super) fn check_own(&self, known: Option<DiskMark>) -> Result<(), RolledBack> {
        if known.is_some_and(|known| is_rolled_back(&known, &self.own_mark())) {
            self.rollback.send_replace(known);
        }
        match *self.rollback.borrow() {
            Some(_) => Err(RolledBack::ThisMember),
            None => Ok(()),
        }
    }

    /// Checks a peer's mark, and follows its position from now on.
    pub(super) fn check_peer(
        &self,
        member: MemberId,
        mark: Option<DiskMark>,
        direction: Direction,
    ) -> Result<Positions, RolledBack> {
        let Some(mark) = mark else { return Ok(Positions::default()) };
        let mut members = self.seen.lock();
        if members.len() >= MEMBERS_MAX && !members.contains_key(&member) {
            return Ok(Positions::default());
        }
        let runs = members.entry(member).or_default();
        let is_this_run = |seen: &&Arc<Seen>| seen.first.run_id == mark.run_id;
        // A handshake may be older than what other connections have delivered, so only the peer can judge its own run.
        if runs.dialled.iter().any(|seen| !is_this_run(&seen) && is_rolled_back(&seen.mark(), &mark)) {
            return Err(RolledBack::Peer(member));
        }
        let known = runs.dialled.iter().chain(&runs.caller).find(is_this_run).cloned();
        let seen = known.unwrap_or_else(|| Arc::new(Seen { first: mark, position: AtomicU64::new(mark.position) }));
        match direction {
            Direction::Dialled => runs.dialled = Some(seen.clone()),
            Direction::Accepted => runs.caller = Some(seen.clone()),
        }
        Ok(Positions(Some((self.wal_end.clone(), seen))))
    }
}

/// Whose rollback makes a handshake fail.
#[derive(Debug, thiserror::Error)]
pub(super) enum RolledBack {
    #[error("this member's disk was restored from an old copy; it is about to rebuild itself")]
    ThisMember,
    #[error("the disk of member {0:x} was restored from an old copy")]
    Peer(MemberId),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rollback_is_a_lower_position_in_the_same_directory_and_generation() {
        let earlier = DiskMark { data_dir_id: 1, run_id: 1, generation: 5, start_position: 10, position: 20 };
        let restarted = |start_position, position| DiskMark { run_id: 2, start_position, position, ..earlier };
        for (case, now, expected) in [
            ("an ordinary restart", restarted(20, 20), false),
            ("an old copy", restarted(10, 10), true),
            ("an old copy that has written more since", restarted(10, 30), true),
            ("the same run", DiskMark { position: 25, ..earlier }, false),
            ("a resumed memory snapshot", DiskMark { position: 15, ..earlier }, true),
            ("after the rebuild", DiskMark { generation: 6, ..restarted(10, 10) }, false),
            ("a copy from before a rebuild", DiskMark { generation: 4, ..restarted(30, 30) }, true),
            ("another directory", DiskMark { data_dir_id: 2, ..restarted(10, 10) }, false),
        ] {
            assert_eq!(is_rolled_back(&earlier, &now), expected, "{case}");
        }
    }
}
