//! What a replica stores, and the [`Standing`] that `raft/standing.rs` would read from it.
//!
//! Unlike a real replica, it keeps every entry since the keyspace began. The properties look at those entries, while
//! the product's rules see only the standing.

use crate::timeline::history;
use quorate_proto::fleet_v1::{Discard, Fork, ForkCause, History, LogPosition, Stamp, Standing, TermMark};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

/// A set of client writes, with one bit for each.
pub type Writes = u8;

/// Far more than the model's clients write.
const REVISION_BUMP: u64 = 100;

/// What a client writes to.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub enum Target {
    Key,
    /// Or a role. It counts in `Standing::writes`, but has no revision.
    User,
    /// Or the auth switch. Neither counts in `Standing::writes`.
    Catalog,
    /// The catalog, on members of 0.4.0, which take the entry for housekeeping.
    UnrecordedCatalog,
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub enum Payload {
    Blank {
        nonce: u64,
    },
    Write(Writes, Target),
    /// The leader has moved a replica, which changes the catalog without a client.
    Placement,
    /// A lease has expired. Earlier versions do not record that no client asked for this.
    Expiry {
        is_recorded: bool,
    },
    /// An operator has removed this member.
    Retirement(usize),
    /// A drill is a database of its own, whatever `cause` the restore has inferred.
    Fork {
        id: u64,
        cause: ForkCause,
        voter: usize,
        discards: Vec<Discard>,
        is_drill: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Entry {
    pub position: LogPosition,
    pub payload: Payload,
}

pub fn writes_in(entries: &[Entry]) -> Writes {
    entries.iter().map(|entry| if let Payload::Write(write, _) = entry.payload { write } else { 0 }).sum()
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Contents {
    pub entries: Vec<Entry>,
    pub applied_len: usize,
    /// The ID of a fork that a crash has interrupted, and `Standing::writes` when it began.
    pub unfinished_fork: Option<(u64, u64)>,
}

impl Contents {
    pub fn applied(&self) -> &[Entry] {
        &self.entries[..self.applied_len]
    }

    pub fn last(&self) -> LogPosition {
        self.entries.last().map(|entry| entry.position).unwrap_or_default()
    }

    /// The entries up to the latest fork, which only a snapshot can transfer.
    pub fn base(&self) -> &[Entry] {
        let fork = self.entries.iter().rposition(|entry| matches!(entry.payload, Payload::Fork { .. }));
        &self.entries[..fork.map_or(0, |fork| fork + 1)]
    }

    /// `None` on the first timeline, where all members vote.
    pub fn sole_voter(&self) -> Option<usize> {
        if let Payload::Fork { voter, .. } = self.base().last()?.payload { Some(voter) } else { None }
    }

    /// The drill that this data belongs to. A drill is a database of its own.
    pub fn drill(&self) -> Option<&Entry> {
        self.entries.iter().rfind(|entry| matches!(entry.payload, Payload::Fork { is_drill: true, .. }))
    }

    /// Whether Raft cannot bring two replicas of one database to the same state.
    pub fn has_diverged_from(&self, other: &Self) -> bool {
        let have_same_forks = self.base() == other.base() && self.unfinished_fork == other.unfinished_fork;
        let agree = self.applied().iter().zip(other.applied()).all(|(ours, theirs)| ours == theirs);
        self.drill() == other.drill() && !(have_same_forks && agree)
    }

    pub fn push(&mut self, term: u64, payload: Payload) {
        self.entries.push(Entry { position: LogPosition { term, index: self.last().index + 1 }, payload });
    }

    pub fn apply_all(&mut self) {
        self.applied_len = self.entries.len();
    }

    fn read_standing(&self) -> Standing {
        let mut standing = Standing {
            cluster_id: 1,
            revision: 1,
            writes: 1,
            last_log: Some(self.last()),
            knows_changes: true,
            ..Standing::default()
        };
        let mut history = History::default();
        for entry in self.applied() {
            apply(entry, &mut standing, &mut history);
        }
        for entry in &self.entries[self.applied_len..] {
            let position = Some(entry.position);
            match entry.payload {
                Payload::Blank { nonce } => {
                    standing.unapplied_terms.push(TermMark { position, nonce, ..TermMark::default() })
                }
                Payload::Write(_, Target::UnrecordedCatalog) | Payload::Placement => {}
                Payload::Write(..) | Payload::Expiry { .. } | Payload::Retirement(_) => {
                    standing.unapplied_write = position
                }
                Payload::Fork { .. } => unreachable!("a fork is flushed"),
            }
        }
        if let Some((id, parent_writes)) = self.unfinished_fork {
            let start = Some(LogPosition { term: u64::MAX, index: u64::MAX });
            let fork = Fork { id, parent_end: standing.last_log, parent_writes, start, ..Fork::default() };
            history::push_fork(&mut history, fork);
        }
        Standing { history: Some(history), ..standing }
    }
}

fn apply(entry: &Entry, standing: &mut Standing, history: &mut History) {
    let position = Some(entry.position);
    match &entry.payload {
        Payload::Write(_, Target::Key) | Payload::Expiry { is_recorded: false } => add_revisions(1, standing),
        Payload::Write(_, Target::User) => {
            standing.writes += 1;
            history::record_change(history, entry.position);
        }
        Payload::Write(_, Target::Catalog) => history::record_change(history, entry.position),
        Payload::Write(_, Target::UnrecordedCatalog) | Payload::Placement => {}
        Payload::Expiry { is_recorded: true } => write_automatically(1, standing, history),
        Payload::Retirement(member) => {
            let stamp = Stamp { retired_urls: vec![member.to_string()], ..Stamp::default() };
            history::apply_stamp(history, stamp, TermMark::default());
            history::record_change(history, entry.position);
        }
        Payload::Blank { nonce } => {
            let previous_term = standing.applied.unwrap_or_default().term;
            let mark = TermMark { position, previous_term, writes: standing.writes, nonce: 0 };
            history::apply_stamp(history, history::stamp(history, entry.position.index, *nonce), mark);
        }
        Payload::Fork { id, cause, voter, discards, .. } => {
            let mut fork = Fork { id: *id, start: position, discards: discards.clone(), ..Fork::default() };
            fork.set_cause(*cause);
            if matches!(cause, ForkCause::Restored | ForkCause::Copied) {
                history.terms.clear();
                fork.changes_end = Some(std::mem::take(&mut history.changes).pop().unwrap_or_default());
                standing.cluster_id = *id;
                fork.shared_urls.extend((*cause == ForkCause::Restored).then(|| voter.to_string()));
            } else {
                fork.parent_end = standing.applied;
                fork.parent_writes = standing.writes;
            }
            if *cause == ForkCause::Recovered {
                write_automatically(REVISION_BUMP, standing, history);
            }
            history::push_fork(history, fork);
        }
    }
    standing.applied = position;
}

fn write_automatically(count: u64, standing: &mut Standing, history: &mut History) {
    history::record_automatic_writes(history, standing.writes, standing.writes + count);
    add_revisions(count, standing);
}

fn add_revisions(count: u64, standing: &mut Standing) {
    standing.revision += count as i64;
    standing.writes += count;
}

/// Immutable [`Contents`], which many states share.
#[derive(Clone)]
pub struct Disk(Arc<Shared>);

struct Shared {
    contents: Contents,
    standing: Standing,
    fingerprint: u64,
}

impl Disk {
    pub fn new(contents: Contents) -> Self {
        let mut hasher = DefaultHasher::new();
        contents.hash(&mut hasher);
        Self(Arc::new(Shared { standing: contents.read_standing(), fingerprint: hasher.finish(), contents }))
    }

    pub fn edit(&mut self, change: impl FnOnce(&mut Contents)) {
        let mut contents = self.0.contents.clone();
        change(&mut contents);
        if contents != self.0.contents {
            *self = Self::new(contents);
        }
    }

    pub fn standing(&self) -> &Standing {
        &self.0.standing
    }

    pub fn fork_id(&self) -> u64 {
        history::fork_id(history::of(self.standing()))
    }

    pub fn fingerprint(&self) -> u64 {
        self.0.fingerprint
    }
}

impl Deref for Disk {
    type Target = Contents;

    fn deref(&self) -> &Contents {
        &self.0.contents
    }
}

impl PartialEq for Disk {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint() == other.fingerprint()
    }
}

impl Hash for Disk {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.fingerprint().hash(hasher);
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (offset, Entry { position, payload }) in self.entries.iter().enumerate() {
            let mark = if offset < self.applied_len { "" } else { " unapplied" };
            write!(f, "[{:x}.{:x} {payload:?}{mark}]", position.term, position.index)?;
        }
        self.unfinished_fork.map_or(Ok(()), |_| write!(f, "[unfinished fork]"))
    }
}
