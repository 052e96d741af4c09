//! Decides whether restarting members, one at a time, would cost a keyspace its quorum.
//!
//! A restart is unsafe only if waiting could make it safe. A keyspace that has no quorum has none to lose, and one with
//! a single replica is interrupted by every restart.

use std::collections::BTreeSet;

use quorate_client::{KeyspaceStatus, Member, ReplicaStatus};

/// The replicas of one keyspace, by member name.
#[derive(Debug, Default)]
pub struct Quorum {
    keyspace: String,
    voters_up: Vec<String>,
    voters_down: Vec<String>,
    learners: Vec<String>,
}

impl Quorum {
    /// `members` tells the default keyspace's voters from its learners. In a named keyspace, a replica that does not
    /// run counts as a voter, which is the safe assumption.
    pub fn new(keyspace: &KeyspaceStatus, members: &[Member]) -> Self {
        let mut quorum = Self { keyspace: keyspace.name.clone(), ..Self::default() };
        for replica in &keyspace.replicas {
            let is_learner = if keyspace.name == "default" {
                members.iter().any(|member| member.id == replica.member_id && member.is_learner)
            } else {
                replica.role == "learner"
            };
            let group = if is_learner {
                &mut quorum.learners
            } else if is_running(replica) && !replica.is_stalled {
                &mut quorum.voters_up
            } else {
                &mut quorum.voters_down
            };
            group.push(replica.member_name.clone());
        }
        quorum
    }

    /// The replicas that must be up before `member` can stop. The `restarted` members count as up.
    fn awaited(&self, member: &str, restarted: &BTreeSet<&str>) -> Vec<&str> {
        let voters = self.voters_up.len() + self.voters_down.len();
        let down = self.voters_down.iter().map(String::as_str).filter(|name| !restarted.contains(name));
        let down: Vec<&str> = down.collect();
        let has_bare_majority = voters - down.len() == voters / 2 + 1;
        if !has_bare_majority || !self.voters_up.iter().any(|name| name == member) {
            return Vec::new();
        }
        // Two voters and a learner are three replicas of which one is being replaced.
        if voters == 2 { self.learners.iter().map(String::as_str).collect() } else { down }
    }
}

/// Whether the replica responds, whatever its role.
pub fn is_running(replica: &ReplicaStatus) -> bool {
    matches!(replica.role.as_str(), "leader" | "follower" | "learner")
}

/// Describes the first unsafe restart in `order`. Each member is taken to be back before the next one stops.
pub fn first_hazard(quorums: &[Quorum], order: &[String]) -> Option<String> {
    let mut restarted = BTreeSet::new();
    for member in order {
        for quorum in quorums {
            let awaited = quorum.awaited(member, &restarted);
            if !awaited.is_empty() {
                return Some(format!(
                    "keyspace {} would lose its quorum without {member}; first bring back {}",
                    quorum.keyspace,
                    awaited.join(" or ")
                ));
            }
        }
        restarted.insert(member.as_str());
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
            let quorum = Quorum {
                keyspace: "orders".into(),
                voters_up: names(up),
                voters_down: names(down),
                learners: names(learners),
            };
            let hazard = first_hazard(&[quorum], &names(order));
            let member = hazard.and_then(|text| text.split_once("without ")?.1.chars().next());
            assert_eq!(member, expected, "up: {up}, down: {down}, learners: {learners}, order: {order}");
        }
    }
}
