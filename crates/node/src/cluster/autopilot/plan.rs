//! Chooses the leader's next membership change. Pure.

/// A member as the leader sees it.
#[derive(Clone, Debug)]
pub(super) struct MemberView {
    pub id: u64,
    pub role: Role,
    pub health: Health,
    pub data: Data,
    /// `None` unless the member runs autopilot and has recently reported its zone, which may be empty.
    pub zone: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Leader,
    Follower,
    Learner,
    /// Added as a voter by an operator. It is promoted without autopilot once it has caught up.
    PendingVoter,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    /// Unreachable for longer than the dead member timeout.
    Dead,
    Unreachable,
    /// Responding, but lagging or only recently caught up.
    Reachable,
    Stable,
}

/// What a member has of the default keyspace, in order of preference for a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Data {
    Full,
    /// A learner that is receiving the data, and is worth waiting for.
    Copying,
    CatalogOnly,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Promote(u64),
    /// Removes a dead voter and promotes a learner, in one change.
    Replace {
        voter: u64,
        learner: u64,
    },
    /// Demotes a voter and promotes a learner from a zone with fewer voters, in one change.
    Rebalance {
        voter: u64,
        learner: u64,
    },
    Remove(u64),
    /// Gives a catalog-only learner the data, so that it can vote.
    CopyData(u64),
    /// Makes learners catalog-only.
    DropData(Vec<u64>),
}

impl MemberView {
    pub fn is_voter(&self) -> bool {
        matches!(self.role, Role::Leader | Role::Follower)
    }

    /// Whether it is stable, or lags only because of the copy.
    fn is_steady(&self) -> bool {
        self.health == Health::Stable || self.data == Data::Copying
    }
}

/// The next step towards `size` healthy voters that are spread over zones.
///
/// No step lowers the number of reachable voters, and none is taken unless they are a majority. With `has_keyspaces`,
/// learners that are not about to vote become catalog-only.
pub(super) fn next_step(members: &[MemberView], size: usize, has_keyspaces: bool) -> Option<Step> {
    let Some(step) = membership_step(members, size) else { return has_keyspaces.then(|| drop_data(members))? };
    let (Step::Promote(learner) | Step::Replace { learner, .. } | Step::Rebalance { learner, .. }) = step else {
        return Some(step);
    };
    match members.iter().find(|member| member.id == learner)?.data {
        Data::Full => Some(step),
        Data::Copying => None,
        Data::CatalogOnly => Some(Step::CopyData(learner)),
    }
}

/// A spare copy is kept until every voter is stable, because it may be needed soon.
fn drop_data(members: &[MemberView]) -> Option<Step> {
    let is_spare = |it: &&MemberView| it.role == Role::Learner && it.data != Data::CatalogOnly && it.zone.is_some();
    let is_settled = members.iter().all(|member| !member.is_voter() || member.health == Health::Stable);
    let spare: Vec<u64> = members.iter().filter(is_spare).map(|member| member.id).collect();
    (is_settled && !spare.is_empty()).then_some(Step::DropData(spare))
}

/// The next step, if every learner had the data.
fn membership_step(members: &[MemberView], size: usize) -> Option<Step> {
    let voters: Vec<_> = members.iter().filter(|member| member.is_voter()).collect();
    let reachable = voters.iter().filter(|voter| voter.health >= Health::Reachable).count();
    if reachable <= voters.len() / 2 {
        return None;
    }
    let ready = members.iter().filter(|member| member.role == Role::Learner && member.is_steady());
    let zones: Vec<_> = voters.iter().filter_map(|voter| voter.zone.as_deref()).collect();
    let choices = ready.filter_map(|member| Some(((member.data, member.id), member.zone.as_deref()?)));
    let learner = least_crowded(choices, &zones).map(|(_, id)| id);
    let dead_voter = voters.iter().find(|voter| voter.health == Health::Dead).map(|voter| voter.id);
    let pending = members.iter().filter(|member| member.role == Role::PendingVoter).count();
    let dead_learner = members.iter().find(|member| !member.is_voter() && member.health == Health::Dead);
    match (dead_voter, learner) {
        (Some(voter), _) if reachable >= size => Some(Step::Remove(voter)),
        (Some(voter), Some(learner)) => Some(Step::Replace { voter, learner }),
        (None, Some(learner)) if voters.len() + pending < size => Some(Step::Promote(learner)),
        _ => dead_learner.map(|member| Step::Remove(member.id)).or_else(|| rebalance(members, &voters, learner?)),
    }
}

/// Moves a vote to the learner if that evens out the zones. Only while every voter is stable and labelled.
fn rebalance(members: &[MemberView], voters: &[&MemberView], learner: u64) -> Option<Step> {
    fn label(member: &MemberView) -> Option<&str> {
        member.zone.as_deref().filter(|zone| !zone.is_empty() && member.is_steady())
    }
    let zones: Vec<&str> = voters.iter().map(|voter| label(voter)).collect::<Option<_>>()?;
    let voters_beside = |member: &MemberView| zones.iter().filter(|zone| Some(**zone) == label(member)).count();
    let target = members.iter().find(|member| member.id == learner && label(member).is_some())?;
    let voter = voters.iter().filter(|voter| voter.role == Role::Follower).max_by_key(|voter| voters_beside(voter))?;
    (voters_beside(voter) > voters_beside(target) + 1).then_some(Step::Rebalance { voter: voter.id, learner })
}

/// The choice whose zone occurs least often in `taken`. Labelled ones, then lower ones, win ties.
pub(super) fn least_crowded<'a, T: Ord + Copy>(
    choices: impl Iterator<Item = (T, &'a str)>,
    taken: &[&str],
) -> Option<T> {
    let crowding = |zone: &str| taken.iter().filter(|other| **other == zone).count();
    choices.min_by_key(|(id, zone)| (crowding(zone), zone.is_empty(), *id)).map(|(id, _)| id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One word per member, with IDs from 1: role (`L`eader, `f`ollower, `l`earner, `p`ending), health (`+` stable,
    /// `~` reachable, `?` unreachable, `x` dead), zone (`-` for a member that reports nothing) and data (`0`
    /// catalog-only, `%` copying).
    fn members(text: &str) -> Vec<MemberView> {
        let member = |(word, id): (&str, u64)| MemberView {
            id,
            role: [Role::Leader, Role::Follower, Role::Learner, Role::PendingVoter]["Lflp".find(&word[..1]).unwrap()],
            health: [Health::Stable, Health::Reachable, Health::Unreachable, Health::Dead]
                ["+~?x".find(&word[1..2]).unwrap()],
            data: "0%".find(&word[word.len() - 1..]).map_or(Data::Full, |it| [Data::CatalogOnly, Data::Copying][it]),
            zone: Some(word[2..].replace(['0', '%'], "")).filter(|zone| zone != "-"),
        };
        text.split(' ').zip(1..).map(member).collect()
    }

    #[test]
    fn steps() {
        for (cluster, size, expected) in [
            ("L+ f+ f+ l+", 3, None),
            ("L+ f+ l+", 3, Some(Step::Promote(3))),
            ("L+ f+ l~", 3, None),
            ("L+ f+ l+-", 3, None),
            ("L+ f+ p~- l+", 3, None),
            ("L+a f+b l+a l+c", 3, Some(Step::Promote(4))),
            // A dead voter stays until its replacement is ready.
            ("L+ f+ fx-", 3, None),
            ("L+ f+ fx- l~", 3, None),
            ("L+ f+ f?- l+", 3, None),
            ("L+a f+b fx- l+b l+c", 3, Some(Step::Replace { voter: 3, learner: 5 })),
            ("L+ f?- fx- l+", 3, None),
            ("L+ f+ f+ fx- fx-", 5, None),
            ("L+ f+ f+ fx- fx-", 3, Some(Step::Remove(4))),
            ("L+ f+ f+ f+ f+", 3, None),
            ("L+ f+ f+ lx-", 3, Some(Step::Remove(4))),
            ("L+a f+a f+b l+c", 3, Some(Step::Rebalance { voter: 2, learner: 4 })),
            ("L+a f+a f+b l+b", 3, None),
            ("L+a f+a f~b l+c", 3, None),
            ("L+ f+ f+ l+c", 3, None),
            ("L+a f+a f+a l+", 3, None),
        ] {
            assert_eq!(next_step(&members(cluster), size, false), expected, "{cluster} with size {size}");
        }
    }

    #[test]
    fn with_keyspaces_only_a_learner_that_is_about_to_vote_has_the_data() {
        for (cluster, expected) in [
            ("L+ f+ f+ l+0 l+ l+", Some(Step::DropData(vec![5, 6]))),
            ("L+ f+ f+ l~%", Some(Step::DropData(vec![4]))),
            ("L+ f+ f+ l+- p~", None),
            ("L+ f+ f?- l+", None),
            ("L+ f+ l+0 l+0", Some(Step::CopyData(3))),
            ("L+ f+ l+0 l~%", None),
            ("L+ f+ l+0 l+", Some(Step::Promote(4))),
            // Another learner is tried once a copy has taken too long.
            ("L+ f+ l~ l+0", Some(Step::CopyData(4))),
            ("L+a f+b fx- l+b l+c0", Some(Step::CopyData(5))),
            ("L+a f+b fx- l+b0 l~c%", None),
            ("L+a f+b fx- l+b0 l+c", Some(Step::Replace { voter: 3, learner: 5 })),
            ("L+a f+a f+b l+c0", Some(Step::CopyData(4))),
            ("L+a f+a f+b l~c%", None),
            ("L+a f+a f~b l+c", None),
            ("L+a f+a f+b l+c", Some(Step::Rebalance { voter: 2, learner: 4 })),
        ] {
            assert_eq!(next_step(&members(cluster), 3, true), expected, "{cluster}");
        }
    }
}
