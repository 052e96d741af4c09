//! Asks the members at some addresses for their views. A starting member can do so before its Raft runs.

use crate::common::error::Error;
use crate::env::Env;
use crate::peer::{Peers, fleet_call};
use crate::raft::{self, Stored};
use crate::recovery::picture::View;
use crate::recovery::rpc::{self, call_at};
use crate::timeline::relation::{Relation, relation};
use futures::future::join_all;
use quorate_proto::fleet_v1::recovery_request::Step;
use quorate_proto::fleet_v1::{MemberAddress, MemberView, RecoveryResponse, Standing, ViewRequest};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a member that is connected may take to describe all its replicas.
const DETAIL_TIMEOUT: Duration = Duration::from_secs(5);

/// The most addresses that one round dials. A cluster and its rivals have far fewer members.
const ADDRESSES_MAX: usize = 1024;

pub(super) async fn ask(env: &dyn Env, urls: &[String], is_detailed: bool, timeout: Duration) -> Option<MemberView> {
    let info = Peers::cluster_info(env, urls, false, timeout).await.ok()?;
    let request = rpc::encode(Step::View(ViewRequest { is_detailed }));
    let response = call_at(env, info.cluster_id, urls, request, DETAIL_TIMEOUT).await;
    fleet_call::decode_as::<RecoveryResponse>(response).ok()?.view
}

/// Asks the members at `addresses` for every detail, and then the members that their relatives know.
pub(super) async fn ask_in_detail(
    env: &dyn Env,
    me: u64,
    own: &Standing,
    mut addresses: Vec<Vec<String>>,
) -> Vec<View> {
    let mut views = Vec::new();
    let mut dialled = BTreeSet::new();
    let mut answered = BTreeSet::from([(own.cluster_id, me)]);
    loop {
        addresses.retain(|urls| dialled.len() < ADDRESSES_MAX && dialled.insert(urls.clone()));
        if addresses.is_empty() {
            return views;
        }
        let asked =
            addresses.drain(..).map(async |urls| Some((ask(env, &urls, true, rpc::CONNECT_TIMEOUT).await?, urls)));
        let asked = join_all(asked).await;
        for (view, urls) in asked.into_iter().flatten() {
            let Ok(view) = View::decode(view, Some(urls)) else { continue };
            if !answered.insert((view.standing.cluster_id, view.member.id)) {
                continue;
            }
            if relation(own, &view.standing) != Relation::Unrelated {
                let is_new = |member: &&MemberAddress| !answered.contains(&(view.standing.cluster_id, member.id));
                addresses.extend(view.members.iter().filter(is_new).map(|member| member.peer_urls.clone()));
            }
            views.push(view);
        }
    }
}

/// Asks the members that a replica of the default keyspace knows, before its Raft runs. Its engine may be behind its
/// log, so also asks at `peer_urls`.
pub(in crate::recovery) async fn ask_at_start(
    env: &dyn Env,
    replica: Stored<'_>,
    peer_urls: &[String],
) -> Result<(Standing, Vec<View>), Error> {
    let own = replica.standing().map_err(Error::fatal)?;
    let me = replica.member.get();
    let others = raft::addresses_of(&replica.store.membership())?.into_iter().filter(|member| member.id != me);
    let views = ask_in_detail(
        env,
        me,
        &own,
        others.map(|member| member.peer_urls).chain(peer_urls.chunks(1).map(Vec::from)).collect(),
    )
    .await;
    Ok((own, views))
}

/// Whether a peer is on another timeline. Different data is then no sign of corruption.
pub(crate) async fn has_other_timeline(env: &dyn Env, replica: Stored<'_>) -> Result<bool, Error> {
    let (own, views) = ask_at_start(env, replica, &[]).await?;
    Ok(views.iter().any(|view| relation(&own, &view.standing) != Relation::Same))
}
