//! Describes this member to others, and asks them to describe themselves. Neither needs a quorum.
//!
//! Only what a member says when it is dialled at a recorded address counts. A copy of a machine that runs elsewhere can
//! call its peers, but is never asked.

use super::Recovery;
use super::picture::{Picture, View};
use super::rpc::{self, call_at};
use crate::cluster::autopilot::Rpc;
use crate::cluster::membership;
use crate::common::error::Error;
use crate::common::ids::{Recipient, ReplicaId};
use crate::env::{Env, blocking};
use crate::peer::{PeerError, Peers, fleet_call};
use crate::raft::{self, Stored};
use crate::released;
use crate::replica::Replica;
use crate::timeline::history::{self, fork_id};
use crate::timeline::relation::{Relation, relation};
use futures::future::join_all;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::recovery_request::Step;
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::fleet_v1::{
    Activity, Empty, ForkCause, MemberAddress, MemberView, RecoveryResponse, ReplicaView, Standing, ViewRequest,
};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a member that is connected may take to describe all its replicas.
const DETAIL_TIMEOUT: Duration = Duration::from_secs(5);

/// A survivor counts as serving for this many election timeouts, in which it elects itself.
const CHOSEN_ELECTIONS: u32 = 10;

/// The most addresses that one round dials. A cluster and its rivals have far fewer members.
const ADDRESSES_MAX: usize = 1024;

/// What the members at some addresses have said.
#[derive(Default)]
pub(super) struct Answers {
    pub views: Vec<View>,
    /// From members of this cluster that run a version before timelines. They have only the default keyspace's state.
    pub of_earlier_versions: Vec<View>,
}

enum Answer {
    Current(MemberView),
    Earlier(MemberView),
}

async fn ask(env: &dyn Env, urls: &[String], is_detailed: bool, timeout: Duration) -> Option<Answer> {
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
pub(super) async fn ask_at_start(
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

impl Recovery {
    pub(super) fn view(&self, is_detailed: bool) -> Result<MemberView, Error> {
        let fleet = &self.fleet;
        let peer_urls = fleet.config.initial_advertise_peer_urls.clone();
        let mut view = MemberView {
            member: Some(MemberAddress { id: fleet.me(), name: fleet.config.name.clone(), peer_urls }),
            default_replica: Some(self.replica_view(&fleet.default, is_detailed)?),
            ..MemberView::default()
        };
        if is_detailed {
            // One unreadable replica must not hide the others.
            let named =
                || fleet.named_replicas().iter().filter_map(|replica| self.replica_view(replica, true).ok()).collect();
            view.named_replicas = blocking(named);
            let state = fleet.cluster_state();
            view.membership = state.membership;
            view.catalog = state.catalog;
            view.members = self.members()?;
            view.report = Some(fleet.report(None)?);
        }
        Ok(view)
    }

    fn replica_view(&self, replica: &Replica, is_detailed: bool) -> Result<ReplicaView, Error> {
        let group = &replica.group;
        let lineage = &group.raft.lineage;
        let standing = if is_detailed { lineage.stored().standing() } else { lineage.stored().brief_standing() };
        let standing = standing.map_err(Error::fatal)?;
        let leader = group.role().leader.filter(|leader| leader.get() != 0 && group.has_leader());
        let grace = self.fleet.config.election_timeout * CHOSEN_ELECTIONS;
        let is_chosen =
            replica.kind().represents_member() && self.chosen_at.lock().is_some_and(|at| at.elapsed() < grace);
        let activity = if leader.is_some() && lineage.has_acknowledged_write() {
            Activity::Writing
        } else if leader.is_some() || is_chosen {
            Activity::Serving
        } else {
            Activity::Waiting
        };
        Ok(ReplicaView {
            id: replica.id,
            keyspace_id: group.state.keyspace_id.get(),
            keyspace: replica.keyspace.clone(),
            activity: self.rivals.activity(replica.id, fork_id(history::of(&standing))).unwrap_or(activity).into(),
            standing: Some(standing),
            is_held: lineage.is_held(),
            keys: if is_detailed { group.state.store.metrics().keys } else { 0 },
            leader_id: leader.map_or(0, MemberId::get),
        })
    }

    /// The cluster's members, including this one, each with the URLs at which it may be.
    pub(super) fn members(&self) -> Result<Vec<MemberAddress>, Error> {
        let cluster = self.fleet.cluster();
        let members = membership::members(cluster)?.into_iter().map(|member| {
            let peer_urls = Some(cluster.peers().urls(member.id)).filter(|urls| !urls.is_empty());
            let name = if member.name.is_empty() { format!("{:x}", member.id) } else { member.name };
            MemberAddress { id: member.id.get(), name, peer_urls: peer_urls.unwrap_or(member.peer_urls) }
        });
        Ok(members.collect())
    }

    /// Where a relative may be that is not a member: at the addresses of earlier timelines and of the configuration.
    async fn outside_addresses(&self, own: &Standing, members: &[MemberAddress], is_alerted: bool) -> Vec<Vec<String>> {
        let config = &self.fleet.config;
        let cluster = self.fleet.cluster();
        let is_outside = |url: &String| {
            !config.initial_advertise_peer_urls.contains(url)
                && !members.iter().any(|member| member.peer_urls.contains(url))
        };
        let mut urls = self.recorded_urls(own);
        // A working group of several members knows better than the flags of its first start.
        let is_in_doubt = is_alerted || members.len() <= 1 || !cluster.has_leader() || cluster.raft.lineage.is_held();
        if is_in_doubt {
            urls.extend(
                config.initial_cluster.iter().filter(|(name, _)| *name != config.name).map(|(_, url)| url.clone()),
            );
        }
        // Autopilot removes a member that is cut off, which may have been recovered meanwhile.
        if let Some(rpc) = Rpc::new(config, self.fleet.env()).filter(|_| is_in_doubt || cluster.role().is_leader) {
            let mut lookups = Vec::new();
            for url in
                config.options.autopilot.iter().flat_map(|autopilot| &autopilot.join).filter(|url| is_outside(url))
            {
                lookups.push(rpc.urls_behind(&self.identity, url, config.election_timeout / 2));
            }
            urls.extend(join_all(lookups).await.into_iter().flatten());
        }
        urls.into_iter().filter(is_outside).map(|url| vec![url]).collect()
    }

    /// Those of the members of earlier timelines, and of the rivals.
    fn recorded_urls(&self, own: &Standing) -> BTreeSet<String> {
        let suitor = self.fleet.cluster().raft.lineage.suitor();
        let rivals = self.rivals.get();
        let forks = [own].into_iter().chain(&suitor).flat_map(|standing| {
            history::of(standing).forks.iter().rev().take_while(|fork| fork.cause() != ForkCause::Copied)
        });
        let remembered = rivals.members.iter().filter_map(|view| view.member.as_ref());
        forks
            .flat_map(|fork| &fork.parent_members)
            .chain(remembered)
            .flat_map(|member| member.peer_urls.clone())
            .collect()
    }

    fn own_standing(&self) -> Result<Standing, Error> {
        self.fleet.cluster().raft.lineage.stored().brief_standing().map_err(Error::fatal)
    }

    /// Asks every relative that this member can find.
    pub(super) async fn ask_everyone(&self) -> Result<Answers, Error> {
        let own = self.own_standing()?;
        let members = self.members()?;
        let outside = self.outside_addresses(&own, &members, true).await;
        let me = self.fleet.me();
        let addresses = members.into_iter().filter(|member| member.id != me).map(|member| member.peer_urls);
        Ok(ask_in_detail(self.fleet.env().as_ref(), me, &own, addresses.chain(outside).collect()).await)
    }

    /// Asks only about the default keyspace's timeline, over the members' links. Returns `None` if a relative is on
    /// another one.
    pub(super) async fn ask_briefly(&self) -> Result<Option<Vec<View>>, Error> {
        let own = self.own_standing()?;
        let mut members = self.members()?;
        let outside = self.outside_addresses(&own, &members, false).await;
        members.retain(|member| member.id != self.fleet.me());
        members.extend(outside.into_iter().map(|peer_urls| MemberAddress { peer_urls, ..MemberAddress::default() }));
        let views = join_all(members.into_iter().map(|member| self.ask_one_briefly(member))).await;
        let views: Vec<View> = views.into_iter().flatten().collect();
        let is_calm =
            views.iter().all(|view| matches!(relation(&own, &view.standing), Relation::Same | Relation::Unrelated));
        Ok(is_calm.then_some(views))
    }

    async fn ask_one_briefly(&self, member: MemberAddress) -> Option<View> {
        let timeout = self.fleet.config.election_timeout;
        let request = rpc::encode(Step::View(ViewRequest { is_detailed: false }));
        let view = match self
            .fleet
            .cluster()
            .peers()
            .call(MemberId::new(member.id), Recipient::DEFAULT, request, timeout)
            .await
        {
            // Whatever runs there may not accept this member.
            Err(PeerError::Refused(_) | PeerError::NotConnected(_)) => {
                let (Answer::Current(view) | Answer::Earlier(view)) =
                    ask(self.fleet.env().as_ref(), &member.peer_urls, false, timeout).await?;
                view
            }
            response => fleet_call::decode_as::<RecoveryResponse>(response).ok()?.view?,
        };
        View::decode(view, Some(member.peer_urls)).ok()
    }

    /// Puts this member's view before `others`, and adds the rivals that it remembers and that did not answer.
    pub(super) fn picture(&self, others: Vec<View>, is_detailed: bool) -> Result<Picture, Error> {
        let mut views =
            vec![View::decode(self.view(is_detailed)?, Some(self.fleet.config.initial_advertise_peer_urls.clone()))?];
        views.extend(others);
        let rivals = self.rivals.get();
        let current = views[0].fork_id();
        let has_moved_on =
            rivals.held.iter().any(|held| held.id == ReplicaId::DEFAULT.get() && held.fork_id != current);
        for remembered in rivals.members.iter().filter(|_| !has_moved_on) {
            let remembered = View::decode(remembered.clone(), None)?;
            let shares_url =
                |view: &View| view.member.peer_urls.iter().any(|url| remembered.member.peer_urls.contains(url));
            // Another database at its address says nothing about the rival's data.
            let mut relatives =
                views[1..].iter().filter(|view| relation(&views[0].standing, &view.standing) != Relation::Unrelated);
            if !relatives.any(|view| view.member.id == remembered.member.id || shares_url(view)) {
                views.push(remembered);
            }
        }
        Ok(Picture { views })
    }
}
