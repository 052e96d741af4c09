//! [`Lineage`]: keeps other timelines away from a running replica's Raft, and holds the replica out of service.
//!
//! Raft assumes that all replicas share one history, so every vote, append and snapshot passes here first. A message
//! can only be refused. The [watcher](crate::recovery) decides on holds, from what members at recorded addresses say.

use super::codec::{self, last_of};
use super::liveness::Liveness;
use super::standing::Stored;
use super::types::LogId;
use crate::common::ids::ReplicaId;
use crate::common::revision_clock::revision_after;
use crate::peer::Peers;
use crate::timeline::history::{self, fork_id, timeline_id};
use crate::timeline::jump;
use crate::timeline::relation::{Relation, relation};
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::Standing;
use quorate_storage::Store;
use quorate_wal::GroupLog;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Why a replica serves no clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Hold {
    /// It has not asked its peers yet. Unlike the other holds, this leaves it in its Raft group.
    Unchecked,
    /// A recovery is about to begin a timeline.
    Paused,
    /// It stays out until the cause ends.
    Out { reason: String },
    /// It moves to another timeline, whose snapshot it takes once `fork_id` is set.
    Following { fork_id: Option<u64> },
}

/// Why a message does not reach Raft.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the replica is on another timeline than the sender")]
    OtherTimeline,
    #[error("the replica is out of service")]
    Held,
    #[error("the replica has to compare timelines with the sender again")]
    Unverified,
    #[error("the sender's group lost its quorum, and was recovered without it")]
    Fenced,
    #[error(
        "the leader lacks entries that this replica has applied, so another member's disk must have been restored \
         from an old copy; this replica keeps its data and does not follow that leader"
    )]
    LostEntries,
    #[error(transparent)]
    Io(#[from] io::Error),
}

#[derive(Default)]
struct State {
    fork_id: u64,
    hold: Option<Hold>,
    /// Describes the split brain, on the side that serves too.
    split_brain: Option<String>,
    /// The latest sender that was refused although its timeline continues this one.
    suitor: Option<Standing>,
}

pub(crate) struct Lineage {
    member: MemberId,
    store: Arc<Store>,
    log: GroupLog,
    peers: Arc<Peers>,
    state: Mutex<State>,
    /// Spares requests the lock.
    is_held: AtomicBool,
    /// A replica that is held must stop sending and accepting pulses.
    pub(super) liveness: Arc<Liveness>,
    /// Advances whenever a sender that was admitted might now be refused.
    epoch: AtomicU64,
    has_acknowledged_write: AtomicBool,
}

impl Lineage {
    pub(super) fn new(member: MemberId, store: Arc<Store>, log: GroupLog, peers: Arc<Peers>) -> io::Result<Arc<Self>> {
        let lineage = Self {
            member,
            store,
            log,
            peers,
            state: Mutex::default(),
            is_held: AtomicBool::new(false),
            liveness: Arc::default(),
            epoch: AtomicU64::new(0),
            has_acknowledged_write: AtomicBool::new(false),
        };
        lineage.history_changed()?;
        Ok(Arc::new(lineage))
    }

    pub fn stored(&self) -> Stored<'_> {
        Stored { cluster_id: self.peers.cluster_id(), member: self.member, store: &self.store, log: &self.log }
    }

    pub fn fork_id(&self) -> u64 {
        self.state.lock().fork_id
    }

    pub fn is_held(&self) -> bool {
        self.is_held.load(Ordering::Acquire)
    }

    pub fn hold(&self) -> Option<Hold> {
        self.is_held().then(|| self.state.lock().hold.clone()).flatten()
    }

    /// What clients are told while the replica is held.
    pub fn hold_reason(&self) -> Option<String> {
        Some(match self.hold()? {
            Hold::Unchecked => "it is comparing its timeline with the other members'".into(),
            Hold::Paused => "a recovery is in progress".into(),
            Hold::Following { .. } => "it is moving to the timeline of a recovery".into(),
            Hold::Out { reason } => reason,
        })
    }

    /// Whether the replica neither sends nor accepts its own timeline's messages.
    pub(super) fn has_left_group(&self) -> bool {
        self.is_held() && self.state.lock().hold != Some(Hold::Unchecked)
    }

    /// Does nothing if the replica has left the timeline of `fork_id` since the caller looked.
    pub fn set_hold(&self, fork_id: u64, hold: Option<Hold>) {
        let mut state = self.state.lock();
        if state.fork_id == fork_id && state.hold != hold {
            self.is_held.store(hold.is_some(), Ordering::Release);
            self.epoch.fetch_add(u64::from(state.hold != Some(Hold::Unchecked) || hold.is_some()), Ordering::AcqRel);
            state.hold = hold;
            drop(state);
            self.liveness.wake();
        }
    }

    pub fn split_brain(&self) -> Option<String> {
        self.state.lock().split_brain.clone()
    }

    /// Returns the previous description.
    pub fn set_split_brain(&self, description: Option<String>) -> Option<String> {
        std::mem::replace(&mut self.state.lock().split_brain, description)
    }

    pub fn suitor(&self) -> Option<Standing> {
        self.state.lock().suitor.clone()
    }

    pub fn record_acknowledged_write(&self) {
        if !self.has_acknowledged_write() {
            self.has_acknowledged_write.store(true, Ordering::Relaxed);
        }
    }

    pub fn has_acknowledged_write(&self) -> bool {
        self.has_acknowledged_write.load(Ordering::Relaxed)
    }

    pub(super) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// Call it after the stored history has changed. A hold ends with the timeline that it was set on.
    pub(super) fn history_changed(&self) -> io::Result<()> {
        let history = history::read(&self.store.membership())?;
        if ReplicaId::new(self.log.id()).kind().represents_member() {
            self.peers.set_timeline(timeline_id(&history));
        }
        let mut state = self.state.lock();
        if state.fork_id != fork_id(&history) {
            *state = State { fork_id: fork_id(&history), ..State::default() };
            self.is_held.store(false, Ordering::Release);
            self.has_acknowledged_write.store(false, Ordering::Relaxed);
            self.epoch.fetch_add(1, Ordering::AcqRel);
        }
        Ok(())
    }

    /// The body for a blank entry, if it is the first of this member's own term.
    pub(super) fn stamp(&self, id: LogId) -> io::Result<Option<Bytes>> {
        let vote = self.log.state().vote.as_ref().map(codec::vote_from_bytes).transpose()?;
        let vote = vote.as_ref().map(codec::vote_to_pb);
        if !vote.is_some_and(|vote| vote.node_id == self.member.get() && vote.term == id.term.get() && vote.committed) {
            return Ok(None);
        }
        let nonce = self.peers.env().random_u64().max(1);
        let history = history::read(&self.store.membership())?;
        let mut stamp = history::stamp(&history, id.index, nonce);
        if history.awaits_bump {
            stamp.first_revision = revision_after(self.store.revision(), self.peers.env().wall_clock_ms()).get();
        }
        Ok(Some(codec::stamp_body(&stamp)))
    }

    /// What this replica's messages say of it.
    pub(super) fn introduction(&self) -> io::Result<Bytes> {
        Ok(self.stored().brief_standing()?.encode_to_vec().into())
    }

    /// Checks the sender of a message. `sender` is `None` if the message does not name its timeline. The sender's
    /// log reaches `index`.
    pub(crate) fn admit(&self, sender: Option<&Standing>, index: u64) -> Result<(), Refusal> {
        if let Some(sender) = sender {
            let relation = relation(&self.stored().brief_standing()?, sender);
            if relation != Relation::Same {
                return self.admit_other_timeline(sender, relation);
            }
        }
        if self.has_left_group() {
            return Err(Refusal::Held);
        }
        let applied = last_of(self.store.applied()).unwrap_or_default();
        if jump::is_fenced(applied.index, index) { Err(Refusal::Fenced) } else { Ok(()) }
    }

    fn admit_other_timeline(&self, sender: &Standing, relation: Relation) -> Result<(), Refusal> {
        let mut state = self.state.lock();
        let is_later = matches!(relation, Relation::Successor | Relation::Winner);
        if is_later && state.hold == Some(Hold::Following { fork_id: Some(fork_id(history::of(sender))) }) {
            return Ok(());
        }
        if is_later {
            state.suitor = Some(sender.clone());
        }
        self.peers.timeline_alert.notify_one();
        Err(Refusal::OtherTimeline)
    }
}
