//! Asks the members at some addresses for their views. A starting member can do so before its Raft runs.

use crate::common::error::Error;
use crate::env::Env;
use crate::peer::{Peers, fleet_call};
use crate::raft::{self, Stored};
use crate::recovery::picture::View;
use crate::recovery::rpc::{self, call_at};
use crate::released;
use crate::timeline::relation::{Relation, relation};
use futures::future::join_all;
use quorate_proto::fleet_v1::recovery_request::Step;
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::fleet_v1::{Empty, MemberAddress, MemberView, RecoveryResponse, Standing, ViewRequest};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a member that is connected may take to describe all its replicas.
const DETAIL_TIMEOUT: Duration = Duration::from_secs(5);

/// The most addresses that one round dials. A cluster and its rivals have far fewer members.
const ADDRESSES_MAX: usize = 1024;

/// What the members at some addresses have said.
#[derive(Default)]
pub(in crate::recovery) struct Answers {
    pub views: Vec<View>,
    /// From members of this cluster that run a version before timelines. They have only the default keyspace's state.
    pub of_earlier_versions: Vec<View>,
}

pub(super) enum Answer {
    Current(MemberView),
    Earlier(MemberView),
}

pub(super) async fn ask(env: &dyn Env, urls: &[String], is_detailed: bool, timeout: Duration) -> Option<Answer> {
    let info = Peers::cluster_info(env, urls, false, timeout).await.ok()?;
    let request = rpc::encode(Step::View(ViewRequest { is_detailed }));
    match fleet_call::decode_as::<RecoveryResponse>(call_at(env, info.cluster_id, urls, request, DETAIL_TIMEOUT).await)
    {
        Ok(response) => response.view.map(Answer::Current),
        Err(Error::NotCapable) if is_detailed => {
            ask_earlier_version(env, info.cluster_id, urls).await.map(Answer::Earlier)
        }
        Err(_) => None,
    }
}

async fn ask_earlier_version(env: &dyn Env, cluster_id: u64, urls: &[String]) -> Option<MemberView> {
    let request = fleet_call::encode(Kind::ClusterState(Empty {}));
    let state = fleet_call::decode(call_at(env, cluster_id, urls, request, DETAIL_TIMEOUT).await).ok()?.cluster_state?;
    released::recovery::member_view(cluster_id, urls, state)
}

/// Asks the members at `addresses` for every detail, and then the members that their relatives know.
pub(super) async fn ask_in_detail(env: &dyn Env, me: u64, own: &Standing, mut addresses: Vec<Vec<String>>) -> Answers {
    let mut answers = Answers::default();
    let mut dialled = BTreeSet::new();
    let mut answered = BTreeSet::from([(own.cluster_id, me)]);
    loop {
        addresses.retain(|urls| dialled.len() < ADDRESSES_MAX && dialled.insert(urls.clone()));
        if addresses.is_empty() {
            return answers;
        }
        let asked =
            addresses.drain(..).map(async |urls| Some((ask(env, &urls, true, rpc::CONNECT_TIMEOUT).await?, urls)));
        let asked = join_all(asked).await;
        for (answer, urls) in asked.into_iter().flatten() {
            let (view, is_current) = match answer {
                Answer::Current(view) => (view, true),
                Answer::Earlier(view) => (view, false),
            };
            let Ok(view) = View::decode(view, Some(urls)) else { continue };
            if !answered.insert((view.standing.cluster_id, view.member.id)) {
                continue;
            }
            let is_related = relation(own, &view.standing) != Relation::Unrelated;
            if is_related {
                let is_new = |member: &&MemberAddress| !answered.contains(&(view.standing.cluster_id, member.id));
                addresses.extend(view.members.iter().filter(is_new).map(|member| member.peer_urls.clone()));
            }
            if is_current {
                answers.views.push(view);
            } else if is_related {
                answers.of_earlier_versions.push(view);
            }
        }
    }
}

/// Asks the members that a replica of the default keyspace knows, before its Raft runs. Its engine may be behind its
/// log, so also asks at `peer_urls`.
pub(in crate::recovery) async fn ask_at_start(
    env: &dyn Env,
    replica: Stored<'_>,
    peer_urls: &[String],
) -> Result<(Standing, Answers), Error> {
    let own = replica.standing().map_err(Error::fatal)?;
    let me = replica.member.get();
    let others = raft::addresses_of(&replica.store.membership())?.into_iter().filter(|member| member.id != me);
    let answers = ask_in_detail(
        env,
        me,
        &own,
        others.map(|member| member.peer_urls).chain(peer_urls.chunks(1).map(Vec::from)).collect(),
    )
    .await;
    Ok((own, answers))
}

/// Whether a peer is on another timeline. Different data is then no sign of corruption.
pub(crate) async fn has_other_timeline(env: &dyn Env, replica: Stored<'_>) -> Result<bool, Error> {
    let (own, answers) = ask_at_start(env, replica, &[]).await?;
    Ok(answers.views.iter().any(|view| relation(&own, &view.standing) != Relation::Same))
}
