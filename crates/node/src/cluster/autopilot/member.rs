//! Autopilot on a running member: serves calls, admits candidates when it leads, and announces the cluster.

use super::MEMBERS_MAX;
use super::rpc::{Address, Rpc, RpcError, rejected};
use crate::cluster::catalog::{Catalog, has_keyspaces};
use crate::cluster::membership;
use crate::common::error::Error;
use crate::common::settings::Settings;
use crate::data_dir::identity::DataIdentity;
use crate::data_dir::retired;
use crate::keyspace::Group;
use crate::raft::MemberNode;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use pb::response::State;
use quorate_core::MemberId;
use quorate_proto::autopilot_v1 as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// How often the leader, and any member without one, contacts the join addresses and the other members.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);

/// How long a member's description is used after it was received.
const DESCRIPTION_TTL: Duration = Duration::from_secs(10);

/// A removal that has not happened this long after its notice has failed.
const RETIRE_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Agent {
    pub rpc: Arc<Rpc>,
    config: Arc<Settings>,
    group: Weak<Group>,
    identity: DataIdentity,
    /// The latest response of each other member, and when it arrived.
    descriptions: Mutex<BTreeMap<MemberId, (pb::Response, Instant)>>,
    /// When the retirement notice arrived, or the start if it was found on disk.
    retiring_since: Mutex<Option<Instant>>,
    /// Other clusters that were found at the join addresses, each logged once.
    other_clusters: Mutex<BTreeSet<u64>>,
}

impl Agent {
    pub fn new(rpc: Arc<Rpc>, config: Arc<Settings>, group: &Arc<Group>, identity: DataIdentity) -> Arc<Self> {
        let retiring = retired::is_recorded(&config.data_dir, rpc.env.as_ref());
        Arc::new(Self {
            rpc,
            config,
            group: Arc::downgrade(group),
            identity,
            descriptions: Mutex::default(),
            retiring_since: Mutex::new(retiring.then(Instant::now)),
            other_clusters: Mutex::default(),
        })
    }

    /// Whether an operator has removed this member, or is about to.
    pub fn is_retiring(&self) -> bool {
        self.retiring_since.lock().is_some()
    }

    /// Notifies a member that an operator is about to remove it. One that cannot be reached may rejoin later.
    pub async fn retire(&self, group: &Group, id: MemberId) {
        let Ok(member) = membership::find(group, id) else { return };
        let notified = if id == self.identity.member_id {
            self.mark_retiring()
        } else {
            let request = pb::Request { target_id: id.get(), ..self.request(pb::Action::Retire) };
            self.rpc.call_any(&member.node.peer_urls, &request).await.map(drop)
        };
        if let Err(error) = notified {
            tracing::info!(
                member = format!("{id:x}"),
                error = error.to_string(),
                "autopilot: cannot notify a member of its removal"
            );
        }
    }

    pub async fn serve(&self, group: &Arc<Group>, envelope: pb::Envelope) -> pb::Envelope {
        self.rpc.serve(envelope, |request| self.handle(group, request)).await
    }

    /// What a member has recently reported about itself. `None` if it does not run autopilot or cannot be reached.
    pub fn description(&self, group: &Group, id: MemberId) -> Option<pb::Response> {
        if id == self.identity.member_id {
            return Some(self.describe(group));
        }
        self.descriptions.lock().get(&id).map(|(description, _)| description.clone())
    }

    fn request(&self, action: pb::Action) -> pb::Request {
        self.rpc.request(action, Some(self.identity.cluster_id), self.identity.member_id.get())
    }

    fn describe(&self, group: &Group) -> pb::Response {
        let leader = group.role().leader.filter(|_| group.has_leader());
        let leader_urls = match leader {
            // The membership may hold an address that this member no longer has.
            Some(id) if id == self.identity.member_id => self.rpc.peer_urls.clone(),
            Some(id) => membership::find(group, id).map(|leader| leader.node.peer_urls).unwrap_or_default(),
            None => Vec::new(),
        };
        let initial = self.identity.initial_members.iter();
        let initial_members =
            initial.map(|(id, urls)| pb::InitialMember { id: id.get(), peer_urls: urls.clone() }).collect();
        let member = pb::Member { cluster_id: self.identity.cluster_id.get(), leader_urls, initial_members };
        self.rpc.response(self.identity.member_id.get(), State::Member(member))
    }

    async fn handle(&self, group: &Arc<Group>, request: pb::Request) -> Result<pb::Response, RpcError> {
        let same_cluster = request.cluster_id == self.identity.cluster_id.get();
        if same_cluster {
            group.peers().set_reported_urls(MemberId::new(request.member_id), &request.peer_urls);
        }
        let mut sender_removed = false;
        match request.action() {
            pb::Action::Describe => {}
            pb::Action::Join if same_cluster || request.cluster_id == 0 => {
                sender_removed = group.state.store.is_member_removed(MemberId::new(request.member_id));
                if !sender_removed {
                    self.admit(group, MemberId::new(request.member_id), &request.peer_urls, request.cluster_id == 0)
                        .await?;
                }
            }
            pb::Action::Retire if same_cluster && request.target_id == self.identity.member_id.get() => {
                self.mark_retiring()?
            }
            pb::Action::Join | pb::Action::Retire => {
                return Err(rejected("the request is for another cluster or member"));
            }
        }
        let mut released_replica_ids = if same_cluster { request.replica_ids } else { Vec::new() };
        if !released_replica_ids.is_empty() {
            let catalog = Catalog::decode(group.state.store.catalog())?;
            released_replica_ids.retain(|id| catalog.has_released(*id));
        }
        Ok(pb::Response { sender_removed, released_replica_ids, ..self.describe(group) })
    }

    /// Adds a candidate as a learner, or records a member's new URLs. Repeating a request changes nothing.
    ///
    /// A member that had the same URL stays. It may only have moved, and the reconciler replaces it if it has not.
    async fn admit(&self, group: &Group, id: MemberId, urls: &[String], is_candidate: bool) -> Result<(), RpcError> {
        if !group.role().is_leader {
            return Err(Error::NotLeader.into());
        }
        // An operator may have given the member other URLs than those it advertises.
        if let Some(listed) =
            membership::find(group, id).ok().map(|it| it.node.peer_urls).filter(|listed| listed != urls)
            && self
                .rpc
                .call_any(&listed, &self.request(pb::Action::Describe))
                .await
                .is_ok_and(|it| it.member_id == id.get())
        {
            return Ok(());
        }
        let found = self.rpc.call_any(urls, &self.request(pb::Action::Describe)).await;
        if found.map_err(|error| rejected(format!("cannot reach the advertised peer URL {error}")))?.member_id
            != id.get()
        {
            return Err(rejected(format!("the advertised peer URL {} leads to another member", urls.join(","))));
        }
        let _changing = group.changing.lock().await;
        group.linearize().await?;
        let members = membership::raft_members(group)?;
        let is_active = membership::active(group, &self.config);
        let known = members.iter().find(|member| member.id == id);
        match known {
            Some(member) if member.node.peer_urls == urls => return Ok(()),
            None if !is_candidate || membership::is_known(group, id) => {
                return Err(rejected("this member is being removed"));
            }
            Some(_) | None => {}
        }
        let shares_url = |other: &[String]| other.iter().any(|url| urls.contains(url));
        let displaced: Vec<_> = members.iter().filter(|m| m.id != id && shares_url(&m.node.peer_urls)).collect();
        if let Some(member) = displaced.iter().find(|member| known.is_none() && is_active(member.id)) {
            return Err(rejected(format!("member {:x} has the same peer URL and responded recently", member.id)));
        }
        if known.is_none() && members.len() - displaced.len() >= MEMBERS_MAX {
            return Err(rejected(format!("the cluster has {MEMBERS_MAX} members, which is the limit")));
        }
        let change = if known.is_some() { "updating a member's peer URLs" } else { "adding a learner" };
        tracing::info!(member = format!("{id:x}"), urls = urls.join(","), "autopilot: {change}");
        let node = match known {
            Some(member) => member.node.clone(),
            None => MemberNode { catalog_only: has_keyspaces(&group.state.store), ..MemberNode::default() },
        };
        let node = MemberNode { peer_urls: urls.to_vec(), ..node };
        let proposed = membership::proposed(group.raft.set_nodes([(id, node)].into(), known.is_none()).await);
        proposed?.map(drop).ok_or_else(change_in_progress)
    }

    fn mark_retiring(&self) -> Result<(), RpcError> {
        *self.retiring_since.lock() = Some(Instant::now());
        Ok(crate::env::blocking(|| retired::record(&self.config.data_dir, self.rpc.env.as_ref()))?)
    }

    /// Withdraws a retirement notice if the removal did not follow.
    fn expire_retirement(&self, group: &Group) {
        let mut since = self.retiring_since.lock();
        if since.is_some_and(|since| since.elapsed() >= RETIRE_TIMEOUT) && group.has_leader() {
            *since = None;
            if let Err(error) = retired::withdraw(&self.config.data_dir, self.rpc.env.as_ref()) {
                tracing::warn!(%error, "autopilot: cannot withdraw the notice of a removal");
            }
        }
    }

    /// Contacts the join addresses and the other members at a fixed interval, until the group is gone.
    ///
    /// This stops candidates from forming a second cluster, gives the leader each member's zone, and lets a member that
    /// hears from no leader report a new address or learn of its removal. Members that have all moved find each other
    /// this way, and can then elect a leader.
    pub async fn announce(self: Arc<Self>) {
        let mut calls = FuturesUnordered::new();
        let mut next = Instant::now();
        loop {
            tokio::select! {
                Some(()) = calls.next() => continue,
                () = tokio::time::sleep_until(next) => next = Instant::now() + ANNOUNCE_INTERVAL,
            }
            let Some(group) = self.group.upgrade() else { return };
            self.expire_retirement(&group);
            self.descriptions.lock().retain(|_, (_, received)| received.elapsed() < DESCRIPTION_TTL);
            if group.has_leader() && !group.role().is_leader {
                calls.push(self.report_move().boxed());
                continue;
            }
            let members = membership::raft_members(&group).unwrap_or_default();
            let urls = self.rpc.with_join_urls(members.into_iter().flat_map(|member| member.node.peer_urls));
            // Not awaited here: an address that times out must not delay the next announcement to the others.
            calls.extend(urls.into_iter().map(|url| self.announce_to(url).boxed()));
            calls.push(self.record_move(self.identity.member_id, self.rpc.peer_urls.clone()).boxed());
        }
    }

    /// On a follower, asks the leader to update the membership if this member has moved.
    ///
    /// The leader may reach it only through a URL that it reported before the election. The leader does not announce
    /// itself there, and the other members may not know that URL at all.
    async fn report_move(&self) {
        let Some(group) = self.group.upgrade() else { return };
        let listed_urls = |id| membership::find(&group, id).ok().map(|member| member.node.peer_urls);
        let has_moved = listed_urls(self.identity.member_id).is_some_and(|listed| listed != self.rpc.peer_urls);
        let leader_urls = group.role().leader.and_then(listed_urls);
        drop(group);
        if has_moved
            && let Some(leader_urls) = leader_urls
            && let Err(error) = self.rpc.call_any(&leader_urls, &self.request(pb::Action::Join)).await
        {
            tracing::info!(%error, "autopilot: cannot update this member's peer URLs yet");
        }
    }

    /// On the leader, updates the membership if a member has moved to `urls`.
    async fn record_move(&self, id: MemberId, urls: Vec<String>) {
        let Some(group) = self.group.upgrade().filter(|group| group.role().is_leader && group.has_leader()) else {
            return;
        };
        if membership::find(&group, id).is_ok_and(|member| member.node.peer_urls != urls)
            && let Err(error) = self.admit(&group, id, &urls, false).await
        {
            tracing::info!(member = format!("{id:x}"), %error, "autopilot: cannot update a member's peer URLs yet");
        }
    }

    async fn announce_to(&self, url: String) {
        let addresses = self.rpc.resolve(&url).await.unwrap_or_default();
        join_all(addresses.iter().map(|address| self.contact(address))).await;
    }

    async fn contact(&self, address: &Address) {
        let Ok(response) = self.rpc.call(address, &self.request(pb::Action::Describe)).await else { return };
        let Some(State::Member(member)) = &response.state else { return };
        if member.cluster_id != self.identity.cluster_id.get() {
            let mut logged = self.other_clusters.lock();
            if logged.len() < MEMBERS_MAX && logged.insert(member.cluster_id) {
                let cluster = format!("{:x}", member.cluster_id);
                tracing::warn!(%address, cluster, "autopilot: a join address belongs to another cluster");
            }
            return;
        }
        let leader_urls = member.leader_urls.clone();
        let id = MemberId::new(response.member_id);
        let urls = response.peer_urls.clone();
        self.descriptions.lock().insert(id, (response, Instant::now()));
        self.group.upgrade().iter().for_each(|group| group.peers().set_reported_urls(id, &urls));
        self.record_move(id, urls).await;
        if leader_urls.is_empty() || self.group.upgrade().is_none_or(|group| group.has_leader()) {
            return;
        }
        match self.rpc.call_any(&leader_urls, &self.request(pb::Action::Join)).await {
            Ok(response) if response.sender_removed => {
                // Only the handshake tells whether that leader is on this member's timeline.
                let Some(peers) = self.group.upgrade().map(|group| group.peers().clone()) else { return };
                join_all(leader_urls.iter().map(|url| peers.introduce(url))).await;
            }
            Ok(_) => {}
            Err(error) => {
                tracing::info!(
                    error = error.to_string(),
                    "autopilot: the cluster has a leader that does not contact this member"
                )
            }
        }
    }
}

fn change_in_progress() -> RpcError {
    rejected("another membership change is in progress")
}
