//! Decides whether restarting members, one at a time, would cost a keyspace its quorum.

use quorate_client::{KeyspaceStatus, Member, ReplicaStatus};
use quorate_proto::quorum::{Loss, Vote, Votes};
use quorate_proto::state::ReplicaRole;

/// The replicas of one keyspace, by member name.
#[derive(Debug, Default)]
pub struct Quorum {
    keyspace: String,
    votes: Votes<String>,
}

impl Quorum {
    /// `members` tells the default keyspace's voters from its learners. In a named keyspace, a replica that does not
    /// run counts as a voter, which is the safe assumption.
    pub fn new(keyspace: &KeyspaceStatus, members: &[Member]) -> Self {
        let votes = keyspace.replicas.iter().map(|replica| {
            let is_learner = if keyspace.name == "default" {
                members.iter().any(|member| member.id == replica.member_id && member.is_learner)
            } else {
                replica.role() == ReplicaRole::Learner
            };
            let vote = Vote::new(!is_learner, is_running(replica) && !replica.is_stalled);
            (replica.member_name.clone(), if vote == Vote::Up && replica.is_stopping { Vote::Stopping } else { vote })
        });
        Self { keyspace: keyspace.name.clone(), votes: votes.collect() }
    }

    /// Whether the keyspace keeps its quorum, and so every acknowledged write, without the data of `member`.
    pub fn can_lose_disk(&self, member: &str) -> bool {
        self.votes.can_lose(&member.to_owned(), Loss::Disk)
    }
}

/// Whether the replica responds, whatever its role.
pub fn is_running(replica: &ReplicaStatus) -> bool {
    replica.is_running()
}

/// Describes the first unsafe restart in `order`. Each member is taken to be back before the next one stops.
pub fn first_hazard(quorums: &[Quorum], order: &[String]) -> Option<String> {
    let mut votes: Vec<_> = quorums.iter().map(|quorum| quorum.votes.clone()).collect();
    for member in order {
        for (quorum, votes) in quorums.iter().zip(&mut votes) {
            if !votes.can_lose(member, Loss::Restart) {
                let awaited: Vec<_> = votes.awaited().cloned().collect();
                return Some(format!(
                    "keyspace {} would lose its quorum without {member}; first bring back {}",
                    quorum.keyspace,
                    awaited.join(" or ")
                ));
            }
            votes.bring_back(member);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_is_unsafe_only_if_waiting_can_help() {
        let names = |letters: &str| letters.chars().map(String::from).collect::<Vec<_>>();
        // The voters that are up, those that are down, the learners, the order, and the member that must not stop.
        for (up, down, learners, order, expected) in [
            ("abc", "", "", "cba", None),
            ("bc", "a", "", "cba", Some('c')),
            ("ab", "c", "", "cba", None),
            ("bc", "a", "", "ed", None),
            ("bc", "a", "", "edcba", Some('c')),
            ("bcde", "a", "", "edcba", None),
            ("bcd", "a", "", "d", Some('d')),
            ("c", "ab", "", "c", None),
            ("a", "", "bc", "a", None),
            ("ab", "", "", "ba", None),
            ("ab", "", "c", "cba", Some('b')),
        ] {
            let groups = [(up, Vote::Up), (down, Vote::Down), (learners, Vote::Learner)].into_iter();
            let votes = groups.flat_map(|(letters, vote)| letters.chars().map(move |name| (name.to_string(), vote)));
            let quorum = Quorum { keyspace: "orders".into(), votes: votes.collect() };
            let hazard = first_hazard(&[quorum], &names(order));
            let member = hazard.and_then(|text| text.split_once("without ")?.1.chars().next());
            assert_eq!(member, expected, "up: {up}, down: {down}, learners: {learners}, order: {order}");
        }
    }
}
