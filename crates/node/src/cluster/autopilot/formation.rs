//! Decides what a candidate does next, from one round of responses. Pure.
//!
//! A cluster forms only if every known address responds as a candidate and all of them have voted, directly or through
//! another candidate, for the same founder. Votes are durable and final, so two founders never share a candidate.

use super::rpc::{Address, RpcError};
use pb::response::State;
use quorate_proto::autopilot_v1 as pb;
use std::collections::BTreeMap;

/// The outcome of contacting each known address. It includes the candidate itself.
pub(super) type Survey = BTreeMap<Address, Result<pb::Response, RpcError>>;

/// Peer URLs by member ID.
pub(super) type Voters = BTreeMap<u64, Vec<String>>;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Do nothing, for this reason.
    Wait(String),
    /// Start as one of the first voters of a cluster that another candidate has founded.
    Adopt(Voters),
    /// Ask the leader for admission.
    Join { cluster_id: u64, leader_urls: Vec<String> },
    /// No cluster exists. Take this step once the set of candidates has settled.
    Form { candidates: Voters, step: FormStep },
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum FormStep {
    Vote(u64),
    /// The chosen founder came back with an empty disk. Start again under a new ID.
    Restart,
    AwaitVotes,
    Found(Voters),
}

struct Candidate<'a> {
    description: &'a pb::Response,
    state: &'a pb::Candidate,
}

/// The members that responded.
pub(super) fn members(survey: &Survey) -> impl Iterator<Item = (&Address, &pb::Member)> {
    survey.iter().filter_map(|(address, response)| match response.as_ref().ok()?.state.as_ref()? {
        State::Member(member) => Some((address, member)),
        State::Candidate(_) => None,
    })
}

pub(super) fn decide(me: u64, survey: &Survey) -> Decision {
    match members(survey).next() {
        Some((address, member)) => join(me, survey, address, member.cluster_id),
        None => form(me, survey).unwrap_or_else(|obstacle| Decision::Wait(obstacle.to_string())),
    }
}

fn join(me: u64, survey: &Survey, first: &Address, cluster_id: u64) -> Decision {
    // Checked first: a founder is counting on this candidate's vote.
    if let Some((_, founder)) = members(survey).find(|(_, m)| m.initial_members.iter().any(|voter| voter.id == me)) {
        return Decision::Adopt(founder.initial_members.iter().map(|m| (m.id, m.peer_urls.clone())).collect());
    }
    if let Some((address, other)) = members(survey).find(|(_, member)| member.cluster_id != cluster_id) {
        return Decision::Wait(format!(
            "{first} is in cluster {cluster_id:x}, but {address} is in cluster {:x}; --join must lead to one cluster",
            other.cluster_id
        ));
    }
    match members(survey).find(|(_, member)| !member.leader_urls.is_empty()) {
        Some((_, member)) => Decision::Join { cluster_id, leader_urls: member.leader_urls.clone() },
        None => Decision::Wait(format!(
            "cluster {cluster_id:x} at {first} has no leader; this member can join once that cluster has a quorum"
        )),
    }
}

/// Why the candidates cannot form a cluster now.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("found {found} of the {size} members that a new cluster needs")]
    TooFew { found: usize, size: usize },
    #[error(
        "a new cluster forms only when every address responds, because any of them may hold data: {}",
        .failures.join("; ")
    )]
    Silent { failures: Vec<String> },
    #[error("{address} sent a response that this version does not understand")]
    UnknownResponse { address: Address },
    #[error(
        "no member of the cluster responds, and {address} has seen one before or runs with \
         --initial-cluster-state existing; to start a new, empty cluster, drop that flag and empty every \
         data directory"
    )]
    ExpectsCluster { address: Address },
    #[error("{address} advertises {url}, which leads to another member; each needs its own URL")]
    SharedUrl { address: Address, url: String },
}

fn form(me: u64, survey: &Survey) -> Result<Decision, Obstacle> {
    let candidates = unanimous_candidates(survey)?;
    let size = candidates.values().map(|c| c.description.cluster_size as usize).max().unwrap_or_default();
    if candidates.len() < size {
        return Err(Obstacle::TooFew { found: candidates.len(), size });
    }
    let voted_for = |id: &u64| candidates.get(id).map(|c| c.state.voted_for).filter(|founder| *founder != 0);
    // Votes go to lower IDs, so every chain ends. `take` guards against a malformed response.
    let root = |id: &u64| std::iter::successors(Some(*id), voted_for).take(candidates.len() + 1).last();
    let lowest = candidates.keys().next().copied().unwrap_or(me);
    let step = match voted_for(&me) {
        Some(founder) if !candidates.contains_key(&founder) => FormStep::Restart,
        Some(_) => FormStep::AwaitVotes,
        None if lowest != me => FormStep::Vote(lowest),
        None if candidates.keys().all(|id| root(id) == Some(me)) => {
            FormStep::Found(first_voters(me, size, &candidates))
        }
        None => FormStep::AwaitVotes,
    };
    let candidates = candidates.iter().map(|(id, c)| (*id, c.description.peer_urls.clone())).collect();
    Ok(Decision::Form { candidates, step })
}

/// The candidates by ID, provided that nothing suggests an existing cluster or a misconfiguration.
fn unanimous_candidates(survey: &Survey) -> Result<BTreeMap<u64, Candidate<'_>>, Obstacle> {
    let failures: Vec<_> =
        survey.iter().filter_map(|(address, r)| Some(format!("{address}: {}", r.as_ref().err()?))).collect();
    if !failures.is_empty() {
        return Err(Obstacle::Silent { failures });
    }
    let mut candidates = BTreeMap::new();
    for (address, description) in survey.iter().filter_map(|(address, r)| Some((address, r.as_ref().ok()?))) {
        let Some(State::Candidate(state)) = &description.state else {
            return Err(Obstacle::UnknownResponse { address: address.clone() });
        };
        if state.expects_cluster {
            return Err(Obstacle::ExpectsCluster { address: address.clone() });
        }
        for url in &description.peer_urls {
            let owner = survey.get(&Address::of(url)).and_then(|response| response.as_ref().ok());
            if owner.is_none_or(|owner| {
                (owner.member_id, &owner.peer_urls) != (description.member_id, &description.peer_urls)
            }) {
                return Err(Obstacle::SharedUrl { address: address.clone(), url: url.clone() });
            }
        }
        candidates.insert(description.member_id, Candidate { description, state });
    }
    Ok(candidates)
}

/// The founder, and others from as many zones as possible.
fn first_voters(founder: u64, size: usize, candidates: &BTreeMap<u64, Candidate<'_>>) -> Voters {
    let zone = |id: &u64| candidates[id].description.zone.as_str();
    let mut voters = Voters::new();
    let mut next = Some(founder);
    while let Some(id) = next.filter(|_| voters.len() < size) {
        voters.insert(id, candidates[&id].description.peer_urls.clone());
        let others = candidates.keys().filter(|id| !voters.contains_key(id)).map(|id| (*id, zone(id)));
        next = least_crowded(others, &voters.keys().map(zone).collect::<Vec<_>>());
    }
    voters
}

/// The choice whose zone occurs least often in `taken`. Labelled ones, then lower ones, win ties.
pub(crate) fn least_crowded<'a, T: Ord + Copy>(
    choices: impl Iterator<Item = (T, &'a str)>,
    taken: &[&str],
) -> Option<T> {
    let crowding = |zone: &str| taken.iter().filter(|other| **other == zone).count();
    choices.min_by_key(|(id, zone)| (crowding(zone), zone.is_empty(), *id)).map(|(id, _)| id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    type Entry = (Address, Result<pb::Response, RpcError>);

    fn url(id: u64) -> String {
        format!("http://m{id}:2380")
    }

    fn entry(id: u64, zone: &str, state: State) -> Entry {
        let peer_urls = vec![url(id)];
        let zone = zone.to_owned();
        let state = Some(state);
        let response =
            pb::Response { member_id: id, peer_urls, zone, cluster_size: 3, state, ..pb::Response::default() };
        (Address::of(&url(id)), Ok(response))
    }

    fn zoned(id: u64, voted_for: u64, zone: &str) -> Entry {
        entry(id, zone, State::Candidate(pb::Candidate { voted_for, ..pb::Candidate::default() }))
    }

    fn candidate(id: u64, voted_for: u64) -> Entry {
        zoned(id, voted_for, "")
    }

    fn member(id: u64, cluster_id: u64, leader: Option<u64>, initial: &[u64]) -> Entry {
        let initial_members =
            initial.iter().map(|id| pb::InitialMember { id: *id, peer_urls: vec![url(*id)] }).collect();
        let leader_urls = leader.map(url).into_iter().collect();
        entry(id, "", State::Member(pb::Member { cluster_id, leader_urls, initial_members }))
    }

    fn voters(ids: &[u64]) -> Voters {
        ids.iter().map(|id| (*id, vec![url(*id)])).collect()
    }

    #[test]
    fn a_founder_needs_every_vote() {
        let crowded = vec![zoned(1, 0, "a"), zoned(2, 1, "a"), zoned(3, 1, "b"), zoned(4, 1, "b"), zoned(5, 1, "c")];
        for (me, survey, expected) in [
            (2, vec![candidate(1, 0), candidate(2, 0), candidate(3, 0)], FormStep::Vote(1)),
            (1, vec![candidate(1, 0), candidate(2, 1), candidate(3, 0)], FormStep::AwaitVotes),
            (1, vec![candidate(1, 0), candidate(2, 1), candidate(3, 2)], FormStep::Found(voters(&[1, 2, 3]))),
            // Candidate 4 has voted for a founder that this one does not know.
            (2, vec![candidate(2, 0), candidate(3, 2), candidate(4, 1)], FormStep::AwaitVotes),
            (3, vec![candidate(1, 0), candidate(2, 0), candidate(3, 2)], FormStep::AwaitVotes),
            (3, vec![candidate(2, 0), candidate(3, 1), candidate(4, 0)], FormStep::Restart),
            (1, crowded, FormStep::Found(voters(&[1, 3, 5]))),
        ] {
            let Decision::Form { step, .. } = decide(me, &survey.into_iter().collect()) else { panic!("{expected:?}") };
            assert_eq!(step, expected);
        }
    }

    #[test]
    fn any_sign_of_an_existing_cluster_or_misconfiguration_prevents_a_new_one() {
        let suspicious = State::Candidate(pb::Candidate { voted_for: 1, expects_cluster: true, addresses: Vec::new() });
        let mut impostor = candidate(4, 1);
        impostor.1.as_mut().unwrap().peer_urls = vec![url(2)];
        for (fourth, reason) in [
            (vec![(Address::of(&url(4)), Err(RpcError::Rejected("timed out".into())))], "http://m4:2380: timed out"),
            (vec![entry(4, "", suspicious)], "has seen one before"),
            (vec![member(4, 7, None, &[])], "cluster 7 at http://m4:2380 has no leader"),
            (vec![member(4, 7, Some(4), &[]), member(5, 8, Some(5), &[])], "--join must lead to one cluster"),
            (vec![impostor], "each needs its own URL"),
        ] {
            let survey = [candidate(1, 0), candidate(2, 1), candidate(3, 1)].into_iter().chain(fourth).collect();
            let decision = decide(1, &survey);
            assert_matches!(&decision, Decision::Wait(why) if why.contains(reason));
        }
        let too_few = decide(1, &[candidate(1, 0), candidate(2, 1)].into());
        assert_eq!(too_few, Decision::Wait("found 2 of the 3 members that a new cluster needs".into()));
    }

    #[test]
    fn one_member_is_enough_to_join() {
        let dead = (Address::of(&url(9)), Err(RpcError::Rejected("timed out".into())));
        let survey = [candidate(3, 0), candidate(4, 0), member(1, 7, Some(2), &[1, 2, 3]), dead].into();
        assert_eq!(decide(3, &survey), Decision::Adopt(voters(&[1, 2, 3])));
        assert_eq!(decide(4, &survey), Decision::Join { cluster_id: 7, leader_urls: vec![url(2)] });
    }
}
