//! Compares what several endpoints say about the keyspaces. In a partition, a client may reach members that cannot reach
//! each other, and so knows more than any of them.

use std::collections::BTreeMap;

use futures::future::join_all;
use quorate_proto::etcdserverpb::{ResponseHeader, StatusRequest};
use quorate_proto::quorate_v1::KeyspaceStatus;
use quorate_proto::state::{KeyspaceState, SPLIT_BRAIN};
use tokio::sync::watch;

use crate::{Client, Error};

impl Client {
    /// As [`Client::keyspace_list`], but asks every endpoint. A keyspace has a leader if any endpoint reaches one, and a
    /// split brain if they reach leaders of different histories.
    ///
    /// # Errors
    /// If no endpoint lists the keyspaces, as for [`Client::keyspace_list`].
    #[doc(hidden)]
    pub async fn compare_keyspaces(&self) -> Result<Vec<KeyspaceStatus>, Error> {
        let answers = self.ask_each(|endpoint, _| async move { endpoint.keyspace_list().await }).await;
        let mut answers: Vec<_> = answers.into_iter().map(|answer| answer?).collect();
        // The default keyspace comes first. A member that reaches its leader has the latest catalog.
        answers.sort_by_key(|answer| answer.as_ref().map_or(2, |list| u8::from(!list.first().is_some_and(has_leader))));
        let own = answers.remove(0)?;
        Ok(merge(own, &answers.into_iter().flatten().flatten().collect::<Vec<_>>()))
    }

    /// Runs `ask` concurrently for each endpoint that responds, with a client that is pinned to it. Leaves out those that
    /// are still silent a connect timeout after another has responded, so the result is never empty.
    pub(crate) async fn ask_each<F: Future>(
        &self,
        ask: impl Fn(Self, ResponseHeader) -> F,
    ) -> Vec<Result<F::Output, Error>> {
        let has_response = &watch::Sender::new(false);
        let ask = &ask;
        let mut calls = Vec::new();
        for url in self.endpoints() {
            calls.push(async move {
                let endpoint = self.at(&url)?;
                let maintenance = endpoint.maintenance();
                let is_overdue = async {
                    // The sender outlives this call.
                    let _ = has_response.subscribe().wait_for(|has_response| *has_response).await;
                    tokio::time::sleep(self.transport.options.connect_timeout).await;
                };
                let status = tokio::select! {
                    status = maintenance.status(StatusRequest {}) => status?,
                    () = is_overdue => return Ok(None),
                };
                has_response.send_replace(true);
                Ok(Some(ask(endpoint, status.header.unwrap_or_default()).await))
            });
        }
        join_all(calls).await.into_iter().filter_map(Result::transpose).collect()
    }
}

pub(crate) fn has_leader(keyspace: &KeyspaceStatus) -> bool {
    keyspace.leader().is_some()
}

/// Each of `own`, together with what `others` say about the same keyspace.
pub(crate) fn group<'a>(
    own: &'a [KeyspaceStatus],
    others: impl IntoIterator<Item = &'a KeyspaceStatus>,
) -> Vec<Vec<&'a KeyspaceStatus>> {
    let mut by_id: BTreeMap<u64, Vec<&KeyspaceStatus>> = BTreeMap::new();
    for other in others {
        by_id.entry(other.cluster_id).or_default().push(other);
    }
    own.iter().map(|own| [vec![own], by_id.remove(&own.cluster_id).unwrap_or_default()].concat()).collect()
}

/// Corrects one endpoint's list with what the others have seen.
pub(crate) fn merge(own: Vec<KeyspaceStatus>, others: &[KeyspaceStatus]) -> Vec<KeyspaceStatus> {
    if others.is_empty() {
        return own;
    }
    let merge_one = |statuses: Vec<&KeyspaceStatus>| {
        let mut merged = statuses.iter().copied().find(|status| has_leader(status)).unwrap_or(statuses[0]).clone();
        let reported = statuses.iter().map(|status| &status.split_brain).find(|text| !text.is_empty()).cloned();
        if merged.split_brain.is_empty()
            && let Some(description) = reported.or_else(|| live_split_brain(&statuses))
        {
            merged.problems.insert(0, description.clone());
            merged.split_brain = description;
            if matches!(merged.state(), KeyspaceState::Healthy | KeyspaceState::Moving) {
                merged.state = KeyspaceState::Degraded.to_string();
            }
        }
        merged
    };
    group(&own, others).into_iter().map(merge_one).collect()
}

/// Describes the split brain, if these statuses of one keyspace have leaders of different histories.
pub(crate) fn live_split_brain(statuses: &[&KeyspaceStatus]) -> Option<String> {
    let sightings = statuses.iter().filter_map(|status| {
        let running = status.replicas.iter().filter(|replica| replica.is_running());
        Some(Sighting {
            history_id: status.history_id,
            leader_id: status.leader()?.member_id,
            members: running.map(|replica| replica.member_name.as_str()).collect(),
        })
    });
    describe_rivals(&sightings.collect::<Vec<_>>())
}

/// A keyspace that an endpoint has seen with a quorum.
pub(crate) struct Sighting<'a> {
    /// 0 if the version does not report it.
    pub history_id: u64,
    pub leader_id: u64,
    /// The names of the members that are known to be with that leader.
    pub members: Vec<&'a str>,
}

/// Describes the split brain, unless the sightings are of one history. Two leaders alone may be an election.
pub(crate) fn describe_rivals(sightings: &[Sighting]) -> Option<String> {
    let known = || sightings.iter().filter(|sighting| sighting.history_id != 0);
    if !known().any(|a| known().any(|b| a.history_id != b.history_id && a.leader_id != b.leader_id)) {
        return None;
    }
    let mut members: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
    for sighting in known() {
        members.entry(sighting.history_id).or_default().extend(&sighting.members);
    }
    let describe = |mut members: Vec<&str>| {
        members.sort_unstable();
        members.dedup();
        format!("the side on {}", members.join(", "))
    };
    let mut sides: Vec<String> = members.into_values().map(describe).collect();
    sides.sort();
    Some(format!(
        "{SPLIT_BRAIN} {} each take writes, and cannot reach each other. Keep clients away from all but one side, \
         repair the network, and then choose with `quorate recover`",
        sides.join(" and ")
    ))
}

#[cfg(test)]
pub(crate) mod tests {
    use quorate_proto::quorate_v1::ReplicaStatus;

    use super::*;

    /// A keyspace whose members are named with one letter. The one that leads is written in capitals.
    pub(crate) fn status(name: &str, history_id: u64, members: &str) -> KeyspaceStatus {
        let replica = |letter: char| {
            let mut replica = ReplicaStatus::default();
            replica.member_id = letter.to_ascii_lowercase().into();
            replica.member_name = letter.to_ascii_lowercase().into();
            replica.role = if letter.is_uppercase() { "leader" } else { "follower" }.into();
            replica
        };
        let mut status = KeyspaceStatus::default();
        status.name = name.into();
        status.cluster_id = name.bytes().map(u64::from).sum();
        status.history_id = history_id;
        status.replicas = members.chars().map(replica).collect();
        status.state = if has_leader(&status) { "healthy" } else { "unavailable" }.into();
        status
    }

    #[test]
    fn only_leaders_of_different_histories_are_a_split_brain() {
        let own = |history_id, members| status("team", history_id, members);
        for (case, own, other, state, is_split) in [
            ("two sides", own(2, "A"), own(1, "Bc"), "degraded", true),
            ("an election", own(1, "Abc"), own(1, "aBc"), "healthy", false),
            ("a recovery between the answers", own(1, "Abc"), own(2, "Abc"), "healthy", false),
            ("an earlier version", own(2, "A"), own(0, "Bc"), "healthy", false),
            ("another keyspace", own(2, "A"), status("other", 1, "Bc"), "healthy", false),
            ("a member that is cut off", own(0, "a"), own(1, "Bc"), "healthy", false),
            ("an outage", own(0, "a"), own(0, "b"), "unavailable", false),
        ] {
            let [merged] = &merge(vec![own], &[other])[..] else { panic!("{case}") };
            assert_eq!((merged.state.as_str(), !merged.split_brain.is_empty()), (state, is_split), "{case}");
            assert_eq!(merged.split_brain.contains("the side on a and the side on b, c each take"), is_split, "{case}");
        }
    }
}
