//! A model of the two shortcuts around Raft: `raft/early_commit.rs` and `raft/read_quorum.rs` in `quorate-node`.
//!
//! Member 0 leads the voters 0, 1 and 2 at first. Any leader may replace 2 with the learner 3, through a joint
//! configuration. Entries are sent before they are synced, and a crash loses the unsynced ones. Elections and appends
//! are atomic. Acknowledgements, announcements and read requests can be delayed for any time, or lost.
//!
//! The product also waits for the leader's first entry and its membership to commit before it announces anything. The
//! model announces without that wait, which only adds behaviours.

use crate::check::{Checkable, assert_fails, assert_holds, is_deep};
use stateright::{Model, Property};

const MEMBERS: usize = 4;
const TERMS_MAX: usize = 3;
const ENTRIES_MAX: usize = 6;

const DURABLE: &str = "the latest leader has every committed entry";
const LINEARIZABLE: &str = "a read sees every write that was acknowledged before it";

/// A set of members, with one bit for each.
type Members = u8;

const OLD_VOTERS: Members = 0b0111;
const NEW_VOTERS: Members = 0b1011;

/// A condition in the product, which a test can take out of the model.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Guard {
    LeaderHasSynced,
    FollowerHasSynced,
    AnnouncementIsOfSameTerm,
    PartnerCompletesMajority,
    PartnerIsOfLatestMembership,
    ReadCoversAnnounced,
    ReadCoversFirstEntry,
    ReadAsksActingLeader,
    EvidenceIsOfSameTerm,
    EvidenceFollowsArrival,
    EvidenceIsMajority,
    EvidenceIsOfLatestMembership,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
enum Payload {
    #[default]
    Blank,
    Write,
    JointVoters,
    NewVoters,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
struct Entry {
    term: u8,
    payload: Payload,
}

/// Indexes start at 1. The first leader's blank entry is committed everywhere, and left out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
struct Log {
    slots: [Entry; ENTRIES_MAX],
    len: u8,
}

impl Log {
    fn entries(&self) -> &[Entry] {
        &self.slots[..self.len.into()]
    }

    fn push(&mut self, entry: Entry) {
        self.slots[usize::from(self.len)] = entry;
        self.len += 1;
    }

    fn prefix(mut self, len: u8) -> Self {
        self.slots[len.into()..].fill(Entry::default());
        Self { len, ..self }
    }

    fn shared_len(&self, other: &Self) -> u8 {
        self.entries().iter().zip(other.entries()).take_while(|(ours, theirs)| ours == theirs).count() as u8
    }

    fn last_index_of(&self, payload: Payload) -> Option<u8> {
        self.entries().iter().rposition(|entry| entry.payload == payload).map(|offset| offset as u8 + 1)
    }

    fn recency(&self) -> (u8, u8) {
        (self.entries().last().map_or(0, |entry| entry.term), self.len)
    }

    fn voters(&self) -> [Members; 2] {
        let set_after = |payload| if self.last_index_of(payload).is_some() { NEW_VOTERS } else { OLD_VOTERS };
        [set_after(Payload::NewVoters), set_after(Payload::JointVoters)]
    }
}

fn is_majority(voters: [Members; 2], members: Members) -> bool {
    voters.iter().all(|set| (set & members).count_ones() * 2 > set.count_ones())
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
struct Replica {
    term: u8,
    log: Log,
    synced: u8,
}

/// What the leader of one term has done, and the messages that may still be on their way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
struct Leadership {
    leader: u8,
    has_ended: bool,
    first_index: u8,
    committed: u8,
    acknowledged: [u8; MEMBERS],
    announced: [u8; MEMBERS],
}

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
enum Read {
    /// The request carries the reader's term. A correct index is at least `needed`.
    Sent { reader: u8, term: u8, needed: u8 },
    /// The leader of `term` has taken too low an index, so the evidence must never suffice.
    Stale { term: u8, voters: [Members; 2], evidence: Members },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
struct State {
    replicas: [Replica; MEMBERS],
    terms: [Leadership; TERMS_MAX],
    latest_term: u8,
    has_written: bool,
    read: Option<Read>,
    /// What any member has committed, and so may have acknowledged to a client.
    committed: Log,
    has_replaced_committed: bool,
}

impl State {
    fn commit(&mut self, log: Log) {
        self.has_replaced_committed |= log.shared_len(&self.committed) < log.len.min(self.committed.len);
        if log.len > self.committed.len {
            self.committed = log;
        }
    }

    fn latest_leader_is_complete(&self) -> bool {
        let leadership = &self.terms[usize::from(self.latest_term)];
        let log = &self.replicas[usize::from(leadership.leader)].log;
        leadership.has_ended || log.shared_len(&self.committed) == self.committed.len
    }

    fn sync(&mut self, member: usize) {
        let replica = &mut self.replicas[member];
        replica.synced = replica.log.len;
        if replica.log.recency().0 == replica.term {
            self.terms[usize::from(replica.term)].acknowledged[member] = replica.log.len;
        }
    }

    fn step_down(&mut self, member: usize) {
        let leadership = &mut self.terms[usize::from(self.replicas[member].term)];
        leadership.has_ended |= usize::from(leadership.leader) == member;
    }

    fn enter_term(&mut self, member: usize, term: u8) {
        if self.replicas[member].term < term {
            self.step_down(member);
            self.replicas[member].term = term;
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Campaign { voters: Members },
    Propose(Payload),
    Append { to: usize },
    Sync,
    Crash,
    Commit,
    Announce,
    CommitEarly { announced_in: u8 },
    ReceiveRead,
    TakeReadIndex { term: u8 },
    AnswerTermCheck,
}

struct Shortcuts {
    terms: u8,
    changes_members: bool,
    /// Otherwise only leaders have unsynced entries.
    followers_sync_late: bool,
    without: Option<Guard>,
}

impl Shortcuts {
    fn has(&self, guard: Guard) -> bool {
        self.without != Some(guard)
    }

    fn voters(&self, log: &Log, is_latest: Guard) -> [Members; 2] {
        if self.has(is_latest) { log.voters() } else { [OLD_VOTERS; 2] }
    }

    fn evidence(&self, member: usize, stated_term: u8, term: u8) -> Members {
        Members::from(stated_term == term || !self.has(Guard::EvidenceIsOfSameTerm)) << member
    }

    fn has_served_stale_read(&self, state: &State) -> bool {
        let Some(Read::Stale { voters, evidence, .. }) = state.read else { return false };
        if self.has(Guard::EvidenceIsMajority) { is_majority(voters, evidence) } else { evidence.count_ones() > 1 }
    }

    fn campaign(state: &mut State, me: usize, voters: Members) -> Option<()> {
        let log = state.replicas[me].log;
        state.latest_term += 1;
        let term = state.latest_term;
        for voter in (0..MEMBERS).filter(|voter| voters & (1 << voter) != 0) {
            (state.replicas[voter].log.recency() <= log.recency()).then_some(())?;
            state.enter_term(voter, term);
            // The vote follows the entries in one WAL.
            state.replicas[voter].synced = state.replicas[voter].log.len;
        }
        state.replicas[me].log.push(Entry { term, payload: Payload::Blank });
        state.terms[usize::from(term)] =
            Leadership { leader: me as u8, first_index: log.len + 1, ..Leadership::default() };
        Some(())
    }

    fn announce(&self, own: &Replica, leadership: &mut Leadership) -> Option<()> {
        let index = if self.has(Guard::LeaderHasSynced) { own.synced } else { own.log.len };
        (index >= leadership.first_index && index > leadership.committed).then_some(())?;
        let voters = self.voters(&own.log, Guard::PartnerIsOfLatestMembership);
        for follower in (0..MEMBERS).filter(|follower| *follower != usize::from(leadership.leader)) {
            let pair = (1 << leadership.leader) | (1 << follower);
            if is_majority(voters, pair) || !self.has(Guard::PartnerCompletesMajority) {
                leadership.announced[follower] = index;
            }
        }
        Some(())
    }

    fn commit_early(&self, state: &mut State, me: usize, announced_in: u8) -> Option<()> {
        let own = state.replicas[me];
        let is_follower = usize::from(state.terms[usize::from(own.term)].leader) != me;
        (is_follower && (announced_in == own.term || !self.has(Guard::AnnouncementIsOfSameTerm))).then_some(())?;
        let acknowledged = state.terms[usize::from(own.term)].acknowledged[me];
        let stored = if self.has(Guard::FollowerHasSynced) { acknowledged } else { own.log.len };
        let log = own.log.prefix(stored.min(state.terms[usize::from(announced_in)].announced[me]));
        (log.recency().0 == own.term).then(|| state.commit(log))
    }

    fn read_index(&self, leadership: &Leadership) -> Option<u8> {
        let mut index = leadership.committed;
        if self.has(Guard::ReadCoversFirstEntry) {
            index = index.max(leadership.first_index);
        }
        if self.has(Guard::ReadCoversAnnounced) {
            index = leadership.announced.into_iter().fold(index, u8::max);
        }
        (!leadership.has_ended || !self.has(Guard::ReadAsksActingLeader)).then_some(index)
    }

    fn take_read_index(&self, state: &mut State, me: usize, term: u8) -> Option<()> {
        let Read::Sent { reader, term: stated_term, needed } = state.read? else { return None };
        let leadership = state.terms[usize::from(term)];
        let voters = self.voters(&state.replicas[me].log, Guard::EvidenceIsOfLatestMembership);
        let evidence = (1 << me) | self.evidence(reader.into(), stated_term, term);
        let is_stale = usize::from(leadership.leader) == me && self.read_index(&leadership)? < needed;
        is_stale.then(|| state.read = Some(Read::Stale { term, voters, evidence }))
    }

    /// Drops the messages that can no longer have an effect, so that they do not tell states apart.
    fn drop_spent_messages(&self, state: &mut State) {
        for (term, leadership) in (0..).zip(&mut state.terms) {
            for (member, replica) in state.replicas.iter().enumerate() {
                let is_over = leadership.has_ended && replica.term > term && self.without.is_none();
                for index in [&mut leadership.acknowledged[member], &mut leadership.announced[member]] {
                    if is_over || *index <= leadership.committed {
                        *index = 0;
                    }
                }
            }
        }
        // A read index never decreases, and a later leader's follows every committed entry.
        let mut indexes = state.terms[..=state.latest_term.into()].iter().filter_map(|term| self.read_index(term));
        if matches!(state.read, Some(Read::Sent { needed, .. }) if indexes.all(|index| index >= needed)) {
            state.read = None;
        }
    }
}

impl Checkable for Shortcuts {}

impl Model for Shortcuts {
    type State = State;
    type Action = (usize, Step);

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Self::Action>) {
        for (me, own) in state.replicas.iter().enumerate() {
            let mut add = |step| actions.push((me, step));
            if own.synced < own.log.len {
                add(Step::Sync);
                add(Step::Crash);
            }
            for term in (0..=state.latest_term).filter(|term| state.terms[usize::from(*term)].announced[me] > 0) {
                add(Step::CommitEarly { announced_in: term });
            }
            match state.read {
                None => add(Step::ReceiveRead),
                Some(Read::Sent { .. }) => (0..=state.latest_term).for_each(|term| add(Step::TakeReadIndex { term })),
                Some(Read::Stale { .. }) => add(Step::AnswerTermCheck),
            }
            if state.latest_term + 1 < self.terms {
                let sets = own.log.voters();
                let elects =
                    |voters: &Members| voters & (sets[0] | sets[1]) & (1 << me) != 0 && is_majority(sets, *voters);
                // Further votes only spread the term, as an append does.
                let is_minimal = |voters: &Members| {
                    (0..MEMBERS).all(|voter| voters & (1 << voter) == 0 || !elects(&(voters ^ (1 << voter))))
                };
                (0..1 << MEMBERS).filter(elects).filter(is_minimal).for_each(|voters| add(Step::Campaign { voters }));
            }
            let leadership = &state.terms[usize::from(own.term)];
            if usize::from(leadership.leader) != me || leadership.has_ended {
                continue;
            }
            add(Step::Commit);
            add(Step::Announce);
            (0..MEMBERS).filter(|to| *to != me).for_each(|to| add(Step::Append { to }));
            if !state.has_written {
                add(Step::Propose(Payload::Write));
            }
            let joint = own.log.last_index_of(Payload::JointVoters);
            let is_settled = leadership.committed >= leadership.first_index.max(joint.unwrap_or(0));
            if self.changes_members && is_settled && own.log.voters() != [NEW_VOTERS; 2] {
                add(Step::Propose(if joint.is_some() { Payload::NewVoters } else { Payload::JointVoters }));
            }
        }
    }

    fn next_state(&self, before: &State, (me, step): Self::Action) -> Option<State> {
        let mut state = *before;
        let own = state.replicas[me];
        let leadership = &mut state.terms[usize::from(own.term)];
        match step {
            Step::Campaign { voters } => Self::campaign(&mut state, me, voters)?,
            Step::Propose(payload) => {
                state.has_written |= payload == Payload::Write;
                state.replicas[me].log.push(Entry { term: own.term, payload });
            }
            Step::Append { to } => {
                (state.replicas[to].term <= own.term).then_some(())?;
                state.enter_term(to, own.term);
                let follower = &mut state.replicas[to];
                follower.synced = follower.synced.min(follower.log.shared_len(&own.log));
                follower.log = own.log;
                if !self.followers_sync_late {
                    state.sync(to);
                }
            }
            Step::Sync => state.sync(me),
            Step::Crash => {
                state.step_down(me);
                state.replicas[me].log = own.log.prefix(own.synced);
            }
            Step::Commit => {
                let holders =
                    |index| (0..MEMBERS).map(|id| Members::from(leadership.acknowledged[id] >= index) << id).sum();
                let mut uncommitted = leadership.committed + 1..=own.log.len;
                let index = uncommitted.rfind(|index| is_majority(own.log.voters(), holders(*index)))?;
                leadership.committed = index;
                state.commit(own.log.prefix(index));
            }
            Step::Announce => self.announce(&own, leadership)?,
            Step::CommitEarly { announced_in } => self.commit_early(&mut state, me, announced_in)?,
            Step::ReceiveRead => {
                let term = if self.has(Guard::EvidenceFollowsArrival) { own.term } else { 0 };
                let needed = state.committed.last_index_of(Payload::Write)?;
                state.read = Some(Read::Sent { reader: me as u8, term, needed });
            }
            Step::TakeReadIndex { term } => self.take_read_index(&mut state, me, term)?,
            Step::AnswerTermCheck => {
                let Read::Stale { term, evidence, .. } = state.read.as_mut()? else { return None };
                *evidence |= self.evidence(me, own.term, *term);
            }
        }
        self.drop_spent_messages(&mut state);
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(DURABLE, |_, state| {
                !state.has_replaced_committed && state.latest_leader_is_complete()
            }),
            Property::<Self>::always(LINEARIZABLE, |model, state| !model.has_served_stale_read(state)),
            Property::<Self>::sometimes("a follower commits before its leader", |_, state| {
                state.terms.iter().all(|leadership| leadership.committed < state.committed.len)
            }),
            Property::<Self>::sometimes("a deposed leader takes a read", |_, state| {
                matches!(state.read, Some(Read::Stale { .. }))
            }),
            Property::<Self>::sometimes("the membership change completes", |model, state| {
                !model.changes_members || state.committed.voters() == [NEW_VOTERS; 2]
            }),
        ]
    }
}

#[test]
fn the_shortcuts_are_safe_during_a_membership_change() {
    assert_holds(Shortcuts { terms: 2, changes_members: true, followers_sync_late: is_deep(), without: None });
}

#[test]
fn the_shortcuts_are_safe_across_elections() {
    assert_holds(Shortcuts { terms: 2, changes_members: false, followers_sync_late: true, without: None });
    if is_deep() {
        assert_holds(Shortcuts { terms: 3, changes_members: false, followers_sync_late: false, without: None });
    }
}

#[test]
fn every_guard_is_needed() {
    for (guard, property) in [
        (Guard::LeaderHasSynced, DURABLE),
        (Guard::FollowerHasSynced, DURABLE),
        (Guard::AnnouncementIsOfSameTerm, DURABLE),
        (Guard::PartnerCompletesMajority, DURABLE),
        (Guard::PartnerIsOfLatestMembership, DURABLE),
        (Guard::ReadCoversAnnounced, LINEARIZABLE),
        (Guard::ReadCoversFirstEntry, LINEARIZABLE),
        (Guard::ReadAsksActingLeader, LINEARIZABLE),
        (Guard::EvidenceIsOfSameTerm, LINEARIZABLE),
        (Guard::EvidenceFollowsArrival, LINEARIZABLE),
        (Guard::EvidenceIsMajority, LINEARIZABLE),
        (Guard::EvidenceIsOfLatestMembership, LINEARIZABLE),
    ] {
        let changes_members = matches!(guard, Guard::PartnerIsOfLatestMembership | Guard::EvidenceIsOfLatestMembership);
        let terms = if guard == Guard::AnnouncementIsOfSameTerm { 3 } else { 2 };
        let followers_sync_late = guard == Guard::FollowerHasSynced;
        let model = Shortcuts { terms, changes_members, followers_sync_late, without: Some(guard) };
        assert_fails(model, property, &format!("without {guard:?}"));
    }
}
