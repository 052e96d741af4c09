//! Chooses the members that `member scale-down` removes. Does no I/O.

use std::collections::BTreeSet;

use quorate_proto::quorum::{Vote, Votes};

/// Learners are promoted to keep this many voters. A fixed number, so that repeating an interrupted run adds no more.
const VOTERS_KEPT: usize = 3;

/// The properties of a member that determine the removal order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Candidate {
    pub id: u64,
    /// Empty if the member has never started.
    pub name: String,
    /// Members without a known zone count as one zone.
    pub zone: Option<String>,
    pub is_learner: bool,
    pub is_leader: bool,
    pub is_healthy: bool,
}

/// A named keyspace, and how many replicas it must have.
pub struct Keyspace {
    pub name: String,
    pub replicas: usize,
}

/// The membership changes, in order.
#[derive(Debug, Default)]
pub struct Plan {
    /// Learners that can take over the votes of removed members. The cluster makes its own choice.
    pub promotions: Vec<u64>,
    pub removals: Vec<Candidate>,
}

/// Why the cluster cannot be scaled down as requested.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("--keep names {0:?}, which is not a member; see `quorate member list`")]
    UnknownMember(String),
    #[error("--keep names {kept} members, but only {size} are to remain")]
    TooManyKept { kept: usize, size: usize },
    #[error("no voter would remain; promote a learner with `quorate member promote`, or change --keep")]
    NoVoter,
    #[error(
        "only {healthy} of the {voters} remaining voters are healthy, which is not a quorum; start the others, or \
         change --keep"
    )]
    NoQuorum { healthy: usize, voters: usize },
    #[error(
        "keyspace {name:?} needs {replicas} members, but only {size} would remain; lower its replicas with `quorate \
         keyspace update`"
    )]
    TooManyReplicas { name: String, replicas: usize, size: usize },
}

/// The changes that leave `size` members.
///
/// Unhealthy members go first, so every intermediate membership has a healthy quorum if the first and the last do.
pub fn plan(
    members: &[Candidate],
    size: usize,
    keep: &BTreeSet<String>,
    keyspaces: &[Keyspace],
) -> Result<Plan, Rejection> {
    // A cluster that has yet to grow to `size` cannot have all the members in `keep`, and loses none either way.
    if members.len() < size {
        return Ok(Plan::default());
    }
    if let Some(unknown) = keep.iter().find(|name| !members.iter().any(|member| member.name == **name)) {
        return Err(Rejection::UnknownMember(unknown.clone()));
    }
    let mut remaining = members.to_vec();
    let mut removals = Vec::new();
    while remaining.len() > size {
        let removable = (0..remaining.len()).filter(|index| !keep.contains(&remaining[*index].name));
        let Some(index) = removable.max_by_key(|index| priority(&remaining[*index], &remaining)) else {
            return Err(Rejection::TooManyKept { kept: remaining.len(), size });
        };
        removals.push(remaining.remove(index));
    }
    if removals.is_empty() {
        return Ok(Plan::default());
    }
    if let Some(Keyspace { name, replicas }) = keyspaces.iter().find(|keyspace| keyspace.replicas > size) {
        return Err(Rejection::TooManyReplicas { name: name.clone(), replicas: *replicas, size });
    }
    // With named keyspaces, learners are full members, and `keep` may name them without regard to who votes.
    let voters = if keyspaces.is_empty() { 0 } else { count_voters(members).min(VOTERS_KEPT) };
    let promotions = promote(&mut remaining, voters);
    check_quorum(&remaining)?;
    Ok(Plan { promotions, removals })
}

fn count_voters(members: &[Candidate]) -> usize {
    members.iter().filter(|member| !member.is_learner).count()
}

/// Promotes healthy learners, from the zones with the fewest voters, until there are `voters`. Returns their IDs.
fn promote(members: &mut [Candidate], voters: usize) -> Vec<u64> {
    let mut promotions = Vec::new();
    while count_voters(members) < voters {
        let zone_voters = |zone| members.iter().filter(|other| !other.is_learner && other.zone == zone).count();
        let learners = (0..members.len()).filter(|index| members[*index].is_learner && members[*index].is_healthy);
        let Some(index) = learners.min_by_key(|index| zone_voters(members[*index].zone.clone())) else { break };
        members[index].is_learner = false;
        promotions.push(members[index].id);
    }
    promotions
}

/// The member with the greatest priority is removed next.
fn priority<'a>(member: &'a Candidate, members: &[Candidate]) -> impl Ord + use<'a> {
    let class = match member {
        Candidate { is_healthy: false, is_learner: false, .. } => 4,
        Candidate { is_healthy: false, .. } => 3,
        Candidate { is_learner: true, .. } => 2,
        Candidate { is_leader: false, .. } => 1,
        Candidate { .. } => 0,
    };
    // Learners do not make a zone crowded with voters.
    let counts = |other: &&Candidate| other.is_healthy && (member.is_learner || !other.is_learner);
    let zone_size = members.iter().filter(counts).filter(|other| other.zone == member.zone).count();
    // Orchestrators remove the highest ordinal first; comparing lengths puts `n10` after `n9`.
    (class, zone_size, member.name.len(), &member.name, member.id)
}

/// Whether the healthy voters among `members` are a majority of their voters.
pub fn check_quorum(members: &[Candidate]) -> Result<(), Rejection> {
    let votes: Votes<_> =
        members.iter().map(|member| (member.id, Vote::new(!member.is_learner, member.is_healthy))).collect();
    match count_voters(members) {
        0 => Err(Rejection::NoVoter),
        voters if !votes.has_quorum() => Err(Rejection::NoQuorum { healthy: votes.count(Vote::Up), voters }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each member is its name, followed by any of `@zone`, `/leader`, `/learner` and `/down`.
    fn members(cluster: &str) -> Vec<Candidate> {
        let member = |(id, text): (u64, &str)| {
            let head = text.split('/').next().unwrap();
            Candidate {
                id,
                name: head.split('@').next().unwrap().into(),
                zone: head.split_once('@').map(|(_, zone)| zone.into()),
                is_learner: text.contains("/learner"),
                is_leader: text.contains("/leader"),
                is_healthy: !text.contains("/down"),
            }
        };
        (1..).zip(cluster.split(' ')).map(member).collect()
    }

    fn removals(cluster: &str, size: usize, keep: &[&str]) -> Result<String, Rejection> {
        let plan = plan(&members(cluster), size, &keep.iter().map(|name| (*name).to_owned()).collect(), &[])?;
        assert!(plan.promotions.is_empty());
        Ok(plan.removals.into_iter().map(|member| member.name).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn with_keyspaces_kept_learners_replace_removed_voters() {
        let keyspaces = [Keyspace { name: "orders".into(), replicas: 1 }];
        for (cluster, keep, expected) in [
            ("a/leader b c d/learner e/learner", "a b c d", &[][..]),
            ("a/learner b/learner c/learner d/leader e f", "a b c", &[1, 2, 3]),
            ("a/learner b/learner c/leader", "a b", &[1]),
            ("a@x/leader b@y c@x/learner d@z/learner/down e@z/learner f@z", "a b c d e", &[5]),
            // The first run was interrupted after its promotion.
            ("a/leader b c d/learner e", "a b c d", &[]),
        ] {
            let keep: BTreeSet<_> = keep.split(' ').map(str::to_owned).collect();
            assert_eq!(
                plan(&members(cluster), keep.len(), &keep, &keyspaces).unwrap().promotions,
                expected,
                "{cluster}"
            );
        }
    }

    #[test]
    fn members_are_chosen_by_health_role_zone_and_name() {
        for (cluster, size, keep, expected) in [
            ("a/leader b c", 3, &[][..], ""),
            ("a/leader b c", 5, &["a", "b", "c", "d", "e"], ""),
            ("n8/leader n9 n10", 1, &[], "n10 n9"),
            ("a b c/leader", 1, &[], "b a"),
            ("a b c/leader", 1, &["a"], "b c"),
            ("a/down b/learner/down c/learner d e/leader", 1, &[], "a b c d"),
            ("a@x b@x c@x d@y e@z/leader", 3, &[], "c b"),
            ("a@x b@x/leader c@y d@y e@z", 3, &[], "d a"),
            ("a@x b@x c@y/leader d@z e@z/learner f@z/learner", 5, &["e", "f"], "b"),
            ("a@x b@x c@y/leader d@z e@z/down", 4, &["e"], "b"),
            ("a/leader b c/down d e", 3, &["c"], "e d"),
        ] {
            assert_eq!(removals(cluster, size, keep).as_deref(), Ok(expected), "{cluster} to {size}, keeping {keep:?}");
        }
    }

    #[test]
    fn unsafe_or_impossible_requests_are_rejected() {
        for (cluster, size, keep, expected) in [
            ("a/leader b", 2, &["c"][..], Rejection::UnknownMember("c".into())),
            ("a/leader b c", 1, &["a", "b"], Rejection::TooManyKept { kept: 2, size: 1 }),
            ("a/leader b b", 1, &["b"], Rejection::TooManyKept { kept: 2, size: 1 }),
            ("a/leader b/learner", 1, &["b"], Rejection::NoVoter),
            ("a/leader b c/down", 2, &["c"], Rejection::NoQuorum { healthy: 1, voters: 2 }),
            ("a/leader b c/down", 1, &["c"], Rejection::NoQuorum { healthy: 0, voters: 1 }),
        ] {
            assert_eq!(removals(cluster, size, keep), Err(expected), "{cluster} to {size}, keeping {keep:?}");
        }
    }
}
