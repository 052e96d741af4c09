//! Decides whether a keyspace can do without one of its members. Pure.
//!
//! The node, the command line and the operator know of the replicas in different ways, and all ask this one rule.

/// What becomes of the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Loss {
    /// It stops and comes back, as in an upgrade or an eviction. That is refused only if waiting could make it safe:
    /// a keyspace without a quorum has none to lose, and one with a single replica is interrupted by every restart.
    Restart,
    /// Its data is gone while it still counts as a voter. Only a majority is sure to have every acknowledged write.
    Disk,
    /// It leaves the group, which then needs a majority only of the others.
    Removal,
}

/// A replica's part in its keyspace's quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Vote {
    /// A voter that works.
    Up,
    /// A voter that works, but is about to stop. It is part of today's quorum, and of no later one.
    Stopping,
    /// A voter that does not work.
    Down,
    /// It has no vote.
    Learner,
}

impl Vote {
    /// The vote of a replica whose role is known.
    pub fn new(is_voter: bool, is_up: bool) -> Self {
        match (is_voter, is_up) {
            (true, true) => Self::Up,
            (true, false) => Self::Down,
            (false, _) => Self::Learner,
        }
    }
}

/// The replicas of one keyspace. `M` identifies a member.
#[derive(Clone, Debug, Default)]
pub struct Votes<M>(Vec<(M, Vote)>);

impl<M> FromIterator<(M, Vote)> for Votes<M> {
    fn from_iter<I: IntoIterator<Item = (M, Vote)>>(replicas: I) -> Self {
        Self(replicas.into_iter().collect())
    }
}

impl<M: PartialEq> Votes<M> {
    /// The members whose replicas have this vote.
    pub fn members(&self, vote: Vote) -> impl Iterator<Item = &M> {
        self.0.iter().filter(move |(_, other)| *other == vote).map(|(member, _)| member)
    }

    /// The number of those members.
    pub fn count(&self, vote: Vote) -> usize {
        self.members(vote).count()
    }

    /// Whether a majority of the voters is up.
    pub fn has_quorum(&self) -> bool {
        self.count(Vote::Up) + self.count(Vote::Stopping) > self.count(Vote::Down)
    }

    /// Whether the keyspace can lose `member` in this way now.
    pub fn can_lose(&self, member: &M, how: Loss) -> bool {
        if self.0.iter().all(|(holder, _)| holder != member) {
            return true;
        }
        let others = |vote| self.members(vote).filter(|other| *other != member).count();
        let voters = self.0.len() - self.count(Vote::Learner);
        let keeps_quorum = others(Vote::Up) > voters / 2;
        match how {
            Loss::Restart => keeps_quorum || !self.has_quorum() || self.awaited().all(|awaited| awaited == member),
            Loss::Disk => keeps_quorum,
            Loss::Removal => others(Vote::Up) > others(Vote::Down) + others(Vote::Stopping),
        }
    }

    /// The members that would let the keyspace tolerate another failure, once they are up and vote.
    pub fn awaited(&self) -> impl Iterator<Item = &M> {
        // Two voters and a learner are three replicas of which one is being replaced.
        let is_pair = self.count(Vote::Up) == 2 && self.count(Vote::Down) + self.count(Vote::Stopping) == 0;
        self.members(if is_pair { Vote::Learner } else { Vote::Down }).chain(self.members(Vote::Stopping))
    }

    /// Counts the member's voter as up from now on.
    pub fn bring_back(&mut self, member: &M) {
        for (_, vote) in self.0.iter_mut().filter(|(holder, vote)| holder == member && *vote != Vote::Learner) {
            *vote = Vote::Up;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_keyspace_can_lose_depends_on_how() {
        // The first replica is the one to lose: by a restart, with its disk, and by a removal.
        for (replicas, expected) in [
            ("uuu", [true, true, true]),
            ("duu", [true, true, true]),
            ("uud", [false, false, false]),
            ("uuud", [false, false, true]),
            ("uul", [false, false, true]),
            ("uu", [true, false, true]),
            ("u", [true, false, false]),
            ("udd", [true, false, false]),
            ("ddu", [true, false, false]),
            ("luud", [true, true, true]),
            ("suu", [true, true, true]),
            ("uus", [false, false, false]),
            ("uss", [false, false, false]),
            ("usd", [false, false, false]),
            ("sud", [false, false, false]),
            ("uuuus", [true, true, true]),
            ("s", [true, false, false]),
        ] {
            let vote = |letter| if letter == 's' { Vote::Stopping } else { Vote::new(letter != 'l', letter == 'u') };
            let votes: Votes<_> = replicas.chars().map(vote).enumerate().collect();
            let ways = [Loss::Restart, Loss::Disk, Loss::Removal];
            assert_eq!(ways.map(|how| votes.can_lose(&0, how)), expected, "{replicas}");
            assert_eq!(ways.map(|how| votes.can_lose(&9, how)), [true; 3], "{replicas}");
        }
    }
}
