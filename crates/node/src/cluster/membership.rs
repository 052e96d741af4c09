//! Reads and changes the cluster membership. Reads use the applied membership; changes run on the leader.
//!
//! Changes are checked and applied one at a time, so two conflicting changes never both succeed. A new voter joins as a
//! learner and is promoted once it has caught up, so adding a member that never starts cannot cost the quorum.

use crate::cluster::Member;
use crate::cluster::catalog::Catalog;
use crate::cluster::catch_up::may_vote;
use crate::cluster::successor::find_successor;
use crate::common::config::Config;
use crate::common::error::Error;
use crate::common::settings::Settings;
use crate::condition::Suitability;
use crate::env::in_real_time;
use crate::keyspace::Group;
use crate::raft::{MemberNode, ProposeError, RaftMember, stamp_body};
use futures::future::join_all;
use pb::member_change::Change;
use quorate_core::{Command, MemberAttributes, MemberId};
use quorate_endpoint::Backoff;
use quorate_proto::fleet_v1::{Replica, Stamp};
use quorate_proto::peer as pb;
use quorate_proto::quorum::{Loss, Vote, Votes};
use quorate_proto::state::SHUTTING_DOWN;
use quorate_storage::Store;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// How long a leader that steps down waits for the transferee to take over.
pub(crate) const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// A member is active if it has responded within this many election timeouts.
const ACTIVE_ELECTIONS: u32 = 2;

/// How long a promotion waits for an active learner to catch up.
const LEARNER_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a check of the quorum waits for an active member to say whether it is about to stop.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// How long the caller waits for a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(7);

/// The members in the applied membership, sorted by id.
pub(crate) fn members(group: &Group) -> Result<Vec<Member>, Error> {
    let raft = raft_members(group)?;
    let Some(cluster) = &group.options.cluster_store else { return Ok(describe(raft, &group.state.store)) };
    let nodes = crate::raft::members_of(&cluster.membership())?;
    let urls = |id| nodes.iter().find(|node| node.id == id).map(|it| it.node.peer_urls.clone()).unwrap_or_default();
    let with_urls = |it: RaftMember| RaftMember { node: MemberNode { peer_urls: urls(it.id), ..it.node }, ..it };
    Ok(describe(raft.into_iter().map(with_urls).collect(), cluster))
}

/// As [`members`], without the catalog-only ones.
pub(crate) fn data_members(group: &Group) -> Result<Vec<Member>, Error> {
    let raft = raft_members(group)?;
    let has_data = |member: &Member| raft.iter().any(|it| it.id == member.id && !it.node.catalog_only);
    Ok(members(group)?.into_iter().filter(has_data).collect())
}

fn describe(raft: Vec<RaftMember>, cluster: &Store) -> Vec<Member> {
    let attributes = published_attributes(cluster);
    raft.into_iter()
        .map(|member| {
            let id = member.id;
            let published = attributes.get(&id);
            Member {
                id,
                name: published.map(|a| a.name.clone()).unwrap_or_default(),
                client_urls: published.map(|a| a.client_urls.clone()).unwrap_or_default(),
                peer_urls: member.node.peer_urls,
                // A member added as a voter is reported as one, even while it is still catching up.
                is_learner: !member.voter && !member.node.promote,
            }
        })
        .collect()
}

/// The attributes that members have published, without tombstones.
pub(crate) fn published_attributes(store: &Store) -> BTreeMap<MemberId, MemberAttributes> {
    store.members().into_iter().filter(|(_, attributes)| !is_tombstone(attributes)).collect()
}

/// A member removed before it published anything has empty attributes; see [`write_tombstone`].
fn is_tombstone(attributes: &MemberAttributes) -> bool {
    attributes.data_dir_id == 0
}

pub(crate) fn raft_members(group: &Group) -> Result<Vec<RaftMember>, Error> {
    Ok(crate::raft::members_of(&group.state.store.membership())?)
}

/// A membership change that the leader has applied.
pub(crate) struct ChangeOutcome {
    pub added: Option<MemberId>,
    /// The log index to wait for.
    pub index: u64,
}

/// Changes the membership. Leader only.
pub(crate) async fn change(group: &Arc<Group>, config: &Arc<Settings>, change: Change) -> Result<ChangeOutcome, Error> {
    let (reply, outcome) = oneshot::channel();
    let queued = QueuedChange { group: Arc::clone(group), config: Arc::clone(config), change, reply };
    tokio::spawn(queued.run());
    match tokio::time::timeout(CHANGE_TIMEOUT, in_real_time(group.state.env.as_ref(), outcome)).await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(_)) => Err(Error::Stopped),
        Err(_) => Err(Error::Timeout),
    }
}

/// One membership change, from its checks to its log entry. It runs as a separate task because the caller may cancel
/// midway, and the next change must not be checked until Raft has applied or abandoned this one. The task ends then, or
/// when Raft stops.
struct QueuedChange {
    group: Arc<Group>,
    config: Arc<Settings>,
    change: Change,
    reply: oneshot::Sender<Result<ChangeOutcome, Error>>,
}

impl QueuedChange {
    async fn run(self) {
        if let Change::Promote(id) = self.change {
            await_learner(&self.group, &self.config, MemberId::new(id)).await;
        }
        let _guard = self.group.changing.lock().await;
        let mut backoff = Backoff::URGENT;
        let outcome = loop {
            // The caller is gone and the change has not started.
            if self.reply.is_closed() {
                return;
            }
            match self.attempt().await {
                // A previous leader's change is not committed yet.
                Ok(None) => backoff.wait().await,
                Ok(Some(done)) => break Ok(done),
                Err(error) => break Err(error),
            }
        };
        let _ = self.reply.send(outcome);
    }

    /// Returns `None` if another change is in progress.
    async fn attempt(&self) -> Result<Option<ChangeOutcome>, Error> {
        let group = &self.group;
        let config = &self.config;
        // The checks read the applied membership, so it must be current.
        group.linearize().await?;
        let index = match self.change.clone() {
            Change::Add(add) => return self::add(group, config, add).await,
            Change::Remove(id) => remove(group, config, MemberId::new(id)).await?,
            Change::Update(update) => self::update(group, update).await?,
            Change::Promote(id) => promote(group, config, MemberId::new(id)).await?,
        };
        Ok(index.map(|index| ChangeOutcome { added: None, index }))
    }
}

async fn add(group: &Group, config: &Config, mut add: pb::MemberAdd) -> Result<Option<ChangeOutcome>, Error> {
    add.peer_urls = normalize_urls(&add.peer_urls)?;
    let current = members(group)?;
    reject_url_in_use(&current, &add.peer_urls, None)?;
    if add.learner && current.iter().filter(|m| m.is_learner).count() >= config.learners_max {
        return Err(Error::TooManyLearners);
    }
    if !add.learner && config.strict_reconfig_check {
        if !may_add_voter(&current) {
            return Err(Error::NotEnoughStartedMembers);
        }
        if !has_active_quorum_after_add(&current, dependable(group, config).await) {
            return Err(Error::UnhealthyCluster);
        }
    }
    let time_s = group.state.env.wall_clock_ms() / 1000;
    let id = MemberId::new(crate::data_dir::identity::member_id(
        &add.peer_urls,
        &config.initial_cluster_token,
        Some(time_s),
    ));
    if current.iter().any(|m| m.id == id) || group.state.store.is_member_removed(id) {
        return Err(Error::MemberExists);
    }
    let node = MemberNode { peer_urls: add.peer_urls, promote: !add.learner, ..MemberNode::default() };
    let index = proposed(group.raft.set_nodes(BTreeMap::from([(id, node)]), true).await)?;
    Ok(index.map(|index| ChangeOutcome { added: Some(id), index }))
}

/// Transfers leadership to `target` if it is a voter or becomes one in time. Returns whether it is then the leader.
/// Raft accepts any target and blocks writes until there is a new leader, which for a non-voter would be forever.
pub(crate) async fn move_leader(group: &Group, target: MemberId, timeout: Duration) -> bool {
    let deadline = tokio::time::Instant::now() + timeout;
    let is_voter = async {
        let mut backoff = Backoff::URGENT;
        loop {
            // Keep a concurrent change from removing the target's vote.
            let queued = group.changing.lock().await;
            if group.raft.voters_in_log().contains(&target) {
                return queued;
            }
            drop(queued);
            backoff.wait().await;
        }
    };
    let Ok(_queued) = tokio::time::timeout_at(deadline, is_voter).await else { return false };
    group.transfer_leadership(target, deadline.saturating_duration_since(tokio::time::Instant::now())).await
}

async fn remove(group: &Group, config: &Config, id: MemberId) -> Result<Option<u64>, Error> {
    let member = find(group, id)?;
    let me = group.state.member;
    let is_dependable = dependable(group, config).await;
    let is_active = active(group, config);
    // The member itself may be stopping because of this removal.
    let is_up = |other| if other == id { is_active(other) } else { is_dependable(other) };
    if config.strict_reconfig_check && member.voter {
        let current = members(group)?;
        if !may_remove_voter(&current, id) {
            return Err(Error::NotEnoughStartedMembers);
        }
        if !leaves_active_quorum(&current, id, is_up) {
            return Err(Error::UnhealthyCluster);
        }
    }
    if config.strict_reconfig_check
        && let Some(keyspace) = dependent_keyspace(group, id, is_up)?
    {
        tracing::warn!(
            keyspace,
            member = format!("{id:x}"),
            "not removing a member that a keyspace needs; drain it first"
        );
        return Err(Error::UnhealthyCluster);
    }
    if id == me {
        // A leader cannot complete its own removal, so let its successor do it.
        if let Some(successor) = find_successor(group, config, Suitability::Unreachable) {
            group.record_handover(successor, "it is being removed");
            group.transfer_leadership(successor, STEP_DOWN_TIMEOUT).await;
        }
        return Err(Error::NotLeader);
    }
    let Some(index) = remove_from_raft(group, &member).await? else { return Ok(None) };
    record_retirement(group, member).await;
    // From now on the id is never reused, and any peer that the member contacts reports the removal to it.
    group.write(Command::MemberForget { member: id }).await?;
    Ok(Some(index))
}

/// Records that an operator has no more use for the member's machine, so that a restore there counts as a drill.
///
/// During a split brain the machine may hold a rival, which must not begin to serve because of this.
async fn record_retirement(group: &Group, member: RaftMember) {
    if group.raft.lineage.split_brain().is_none() {
        let stamp = Stamp { retired_urls: member.node.peer_urls, ..Stamp::default() };
        // If this fails, such a restore counts as a replacement, which is the safer mistake.
        group.raft.propose(stamp_body(&stamp), group.role().term, drop).await;
    }
}

/// A named keyspace that would have no quorum without this member. Leader only.
fn dependent_keyspace(group: &Group, id: MemberId, is_up: impl Fn(MemberId) -> bool) -> Result<Option<String>, Error> {
    let working = group.working_replicas.lock().clone();
    let is_available = |replica: &Replica| is_up(MemberId::new(replica.member_id)) && working.contains(&replica.id);
    Ok(Catalog::decode(group.state.store.catalog())?.depending_on(id.get(), is_available).map(str::to_owned))
}

/// The first half of a removal: the Raft membership change. If this leader does not finish the second half, the next
/// one does (`forget_removed` in `reconcile`).
pub(crate) async fn remove_from_raft(group: &Group, member: &RaftMember) -> Result<Option<u64>, Error> {
    write_tombstone(group, member.id).await?;
    proposed(group.raft.remove(member.id, member.voter).await)
}

/// Records that the member existed, so that the next leader knows of it even if it never published its attributes. If
/// it publishes them concurrently, the tombstone may overwrite them, and it publishes again (`attributes::publish`).
pub(crate) async fn write_tombstone(group: &Group, member: MemberId) -> Result<(), Error> {
    if is_known(group, member) {
        return Ok(());
    }
    group.write(Command::MemberPublish { member, attributes: MemberAttributes::default() }).await.map(drop)
}

/// Whether the ID belongs to a member that has published its attributes, is being removed, or was removed.
pub(crate) fn is_known(group: &Group, id: MemberId) -> bool {
    let store = &group.state.store;
    store.members().iter().any(|(member, _)| *member == id) || store.is_member_removed(id)
}

/// Whether the applied membership is a joint configuration.
pub(crate) fn is_joint(group: &Group) -> Result<bool, Error> {
    Ok(crate::raft::is_joint(&group.state.store.membership())?)
}

async fn update(group: &Group, mut update: pb::MemberUpdate) -> Result<Option<u64>, Error> {
    let id = MemberId::new(update.id);
    let member = find(group, id)?;
    update.peer_urls = normalize_urls(&update.peer_urls)?;
    reject_url_in_use(&members(group)?, &update.peer_urls, Some(id))?;
    let node = MemberNode { peer_urls: update.peer_urls, ..member.node };
    proposed(group.raft.set_nodes(BTreeMap::from([(id, node)]), false).await)
}

async fn promote(group: &Group, config: &Config, id: MemberId) -> Result<Option<u64>, Error> {
    let member = find(group, id)?;
    if member.voter || member.node.promote {
        return Err(Error::MemberNotLearner);
    }
    if !may_vote(group, config, id).await {
        return Err(Error::LearnerNotReady);
    }
    if config.strict_reconfig_check && !may_promote(&members(group)?) {
        return Err(Error::NotEnoughStartedMembers);
    }
    if member.node.catalog_only {
        // Like a member that is added as a voter, it votes once it has the data.
        let node = MemberNode { promote: true, catalog_only: false, ..member.node };
        return proposed(group.raft.set_nodes(BTreeMap::from([(id, node)]), false).await);
    }
    proposed(group.raft.add_voters(BTreeSet::from([id])).await)
}

pub(crate) fn find(group: &Group, id: MemberId) -> Result<RaftMember, Error> {
    raft_members(group)?.into_iter().find(|m| m.id == id).ok_or(Error::MemberNotFound)
}

fn normalize_urls(urls: &[String]) -> Result<Vec<String>, Error> {
    let normalize = |url: &String| {
        quorate_endpoint::normalize_advertised(url).ok().filter(|url| crate::common::urls::parse(url).is_ok())
    };
    urls.iter().map(normalize).collect::<Option<Vec<_>>>().filter(|urls| !urls.is_empty()).ok_or(Error::MemberBadUrls)
}

fn reject_url_in_use(members: &[Member], urls: &[String], except: Option<MemberId>) -> Result<(), Error> {
    let in_use =
        members.iter().filter(|m| Some(m.id) != except).any(|m| m.peer_urls.iter().any(|url| urls.contains(url)));
    if in_use { Err(Error::PeerUrlExists) } else { Ok(()) }
}

/// Returns a predicate for whether the leader has recently heard from a member.
pub(crate) fn active(group: &Group, config: &Config) -> impl Fn(MemberId) -> bool + use<> {
    let me = group.state.member;
    let since_response = group.raft.since_response();
    let recent = config.election_timeout * ACTIVE_ELECTIONS;
    move |id| id == me || since_response.get(&id).is_some_and(|since| *since <= recent)
}

/// Returns a predicate for whether a member is [`active`] and not about to stop. A check that a quorum survives a change
/// counts only on those.
pub(crate) async fn dependable(group: &Group, config: &Config) -> impl Fn(MemberId) -> bool + use<> {
    let is_active = active(group, config);
    let queries = group.raft.members_in_log().into_iter().filter(|id| is_active(*id)).map(|id| async move {
        if id == group.state.member {
            return group.peers().stop_notice.is_stopping().then_some(id);
        }
        let status = tokio::time::timeout(STATUS_TIMEOUT, group.status_of(id)).await.ok()??;
        is_stopping(&status).then_some(id)
    });
    let stopping: BTreeSet<MemberId> = join_all(queries).await.into_iter().flatten().collect();
    move |id| is_active(id) && !stopping.contains(&id)
}

pub(crate) fn is_stopping(status: &pb::MemberStatus) -> bool {
    status.errors.iter().any(|error| error == SHUTTING_DOWN)
}

/// etcd's strict check: would the started voters still be a quorum after adding a voter that has not started?
fn may_add_voter(members: &[Member]) -> bool {
    let (voters, started) = count(members);
    // A single-member cluster could never grow otherwise.
    (voters == 1 && started == 1) || started > voters.div_ceil(2)
}

/// The strict check for promoting a learner, which has already started.
fn may_promote(members: &[Member]) -> bool {
    let (voters, started) = count(members);
    started >= voters.div_ceil(2)
}

/// The strict check for removing a voter.
fn may_remove_voter(members: &[Member], id: MemberId) -> bool {
    votes(members, |member| !member.name.is_empty()).can_lose(&id, Loss::Removal)
}

/// Whether the active voters alone are a quorum of the cluster with one more voter. A single member may always grow.
fn has_active_quorum_after_add(members: &[Member], is_active: impl Fn(MemberId) -> bool) -> bool {
    let (voters, _) = count(members);
    let active = members.iter().filter(|m| !m.is_learner && is_active(m.id)).count();
    voters == 1 || active > voters.div_ceil(2)
}

/// Whether the active voters are still a quorum after removing `id`. An inactive member is not part of the active
/// quorum and can always be removed.
fn leaves_active_quorum(members: &[Member], id: MemberId, is_active: impl Fn(MemberId) -> bool) -> bool {
    !is_active(id) || votes(members, |member| is_active(member.id)).can_lose(&id, Loss::Removal)
}

fn votes(members: &[Member], is_up: impl Fn(&Member) -> bool) -> Votes<MemberId> {
    members.iter().map(|member| (member.id, Vote::new(!member.is_learner, is_up(member)))).collect()
}

fn count(members: &[Member]) -> (usize, usize) {
    let voters = members.iter().filter(|m| !m.is_learner);
    let started = voters.clone().filter(|m| !m.name.is_empty()).count();
    (voters.count(), started)
}

/// A learner reports that it is ready slightly before the leader sees that, and a promotion in between must not be
/// rejected. Waits for the leader to notice, but only while the learner is active.
async fn await_learner(group: &Group, config: &Config, id: MemberId) {
    let caught_up = async {
        let mut backoff = Backoff::URGENT;
        while !may_vote(group, config, id).await && active(group, config)(id) {
            backoff.wait().await;
        }
    };
    // On timeout, `promote` rejects the request.
    let _ = tokio::time::timeout(LEARNER_CATCH_UP_TIMEOUT, caught_up).await;
}

/// The log index of a change, or `None` if another change is in progress.
pub(crate) fn proposed(result: Result<u64, ProposeError>) -> Result<Option<u64>, Error> {
    match result {
        Ok(index) => Ok(Some(index)),
        Err(ProposeError::ChangeInProgress) => Ok(None),
        Err(ProposeError::NotLeader | ProposeError::Unknown) => Err(Error::LeaderChanged),
        Err(ProposeError::Stopped) => Err(Error::Stopped),
        Err(ProposeError::BadChange(reason)) => {
            tracing::warn!(reason, "membership change rejected");
            Err(Error::UnhealthyCluster)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Node;
    use crate::common::config::InitialClusterState;
    use crate::reconcile::completion::INTERVAL as PROMOTE_INTERVAL;
    use futures::FutureExt;
    use quorate_core::{Alarm, AlarmKind};
    use quorate_testkit::wait::eventually;

    async fn start_alone(dir: &tempfile::TempDir) -> Node {
        let config = Config { data_dir: dir.path().to_owned(), listen_peer_urls: Vec::new(), ..Config::default() };
        let node = Node::start(config).await.unwrap();
        node.wait_ready().await.unwrap();
        node
    }

    fn free_urls() -> [String; 2] {
        [(); 2].map(|()| format!("http://127.0.0.1:{}", quorate_testkit::free_port().unwrap()))
    }

    fn config(dir: &tempfile::TempDir, url: &str, cluster: &[String]) -> Config {
        Config {
            name: url.to_owned(),
            data_dir: dir.path().to_owned(),
            listen_peer_urls: vec![url.to_owned()],
            initial_advertise_peer_urls: vec![url.to_owned()],
            initial_cluster: cluster.iter().map(|url| (url.clone(), url.clone())).collect(),
            ..Config::default()
        }
    }

    /// Starts two members. The leader is returned last.
    async fn start_two(dirs: &[tempfile::TempDir; 2]) -> Vec<Node> {
        let urls = free_urls();
        let mut nodes = Vec::new();
        for (dir, url) in dirs.iter().zip(&urls) {
            nodes.push(Node::start(config(dir, url, &urls)).await.unwrap());
        }
        for node in &nodes {
            node.wait_ready().await.unwrap();
        }
        nodes.sort_by_key(Node::leads);
        nodes
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_unstarted_member_is_forgotten_after_an_interrupted_removal() {
        let dir = tempfile::tempdir().unwrap();
        let node = start_alone(&dir).await;
        let added = node.member_add(vec!["http://127.0.0.1:1".into()], true).await.unwrap().body.0.id;
        let group = node.group();
        let member = find(group, added).unwrap();
        let store = &group.state.store;
        let alarm = |member| Alarm { member, kind: AlarmKind::NoSpace };
        for member in [added, node.member_id()] {
            group.write(Command::AlarmActivate(alarm(member))).await.unwrap();
        }
        // Simulate a leader that fails before it forgets the member.
        remove_from_raft(group, &member).await.unwrap();
        let is_forgotten = async || store.is_member_removed(added) && !store.alarms().contains(&alarm(added));
        eventually("the leader to forget the member", is_forgotten).await;
        assert_eq!(store.alarms(), [alarm(node.member_id())], "other members' alarms remain");
        node.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn links_to_a_member_whose_addition_never_committed_are_closed() {
        let dir = tempfile::tempdir().unwrap();
        let node = start_alone(&dir).await;
        let added = node.member_add(vec!["http://127.0.0.1:1".into()], true).await.unwrap().body.0.id;
        let peers = node.group().peers();
        // Raft does this when it starts adding a member.
        peers.set_urls(MemberId::new(7), vec!["http://127.0.0.1:1".into()]);
        eventually("links to members only", async || peers.linked() == BTreeSet::from([added])).await;
        node.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn leadership_is_not_transferred_to_a_member_awaiting_promotion() {
        let dir = tempfile::tempdir().unwrap();
        let node = start_alone(&dir).await;
        let added = node.member_add(vec!["http://127.0.0.1:1".into()], false).await.unwrap().body.0;
        assert!(!added.is_learner);
        assert!(!move_leader(node.group(), added.id, Backoff::URGENT.longest() * 3).await);
        node.group().write(Command::LeaseCheckpoint { remaining: Vec::new() }).await.expect("still the leader");
        node.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_change_through_a_follower_may_take_longer_than_an_election() {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let nodes = start_two(&dirs).await;
        // Simulate another change in progress.
        let queued = nodes[1].group().changing.lock().await;
        let later = async {
            tokio::time::sleep(Config::default().election_timeout * 5 / 2).await;
            drop(queued);
        };
        let (added, ()) = tokio::join!(nodes[0].member_add(vec!["http://127.0.0.1:1".into()], true), later);
        added.expect("the follower waits for the change");
        for node in &nodes {
            node.shutdown().await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_member_that_was_half_removed_is_gone_after_the_next_change() {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let nodes = start_two(&dirs).await;
        let group = nodes[1].group();
        let other = nodes[0].member_id();
        let queued = group.changing.lock().await;
        {
            // Simulate a leader that fails between the two steps.
            let mut removal = std::pin::pin!(group.raft.remove(other, true));
            assert!(removal.as_mut().now_or_never().is_none());
            eventually("joint consensus", async || crate::raft::is_joint(&group.state.store.membership()).unwrap())
                .await;
        }
        // The next change is the first in the queue.
        let later = async {
            tokio::time::sleep(Backoff::URGENT.longest() * 5).await;
            drop(queued);
        };
        let (added, ()) = tokio::join!(nodes[1].member_add(vec!["http://127.0.0.1:1".into()], true), later);
        added.unwrap();
        assert_eq!(find(group, other).unwrap_err(), Error::MemberNotFound);
        for node in &nodes {
            node.shutdown().await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn promotion_waits_for_a_change_in_progress() {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let urls = free_urls();
        let first = Node::start(config(&dirs[0], &urls[0], &urls[..1])).await.unwrap();
        first.wait_ready().await.unwrap();
        let added = first.member_add(vec![urls[1].clone()], false).await.unwrap().body.0.id;
        let group = first.group();
        let queued = group.changing.lock().await;
        let second =
            Config { initial_cluster_state: InitialClusterState::Existing, ..config(&dirs[1], &urls[1], &urls) };
        let second = Node::start(second).await.unwrap();
        eventually("the member to catch up", async || may_vote(group, &Config::default(), added).await).await;
        tokio::time::sleep(PROMOTE_INTERVAL * 5).await;
        assert!(!find(group, added).unwrap().voter, "the change may be between its two steps");
        drop(queued);
        eventually("the promotion", async || find(group, added).unwrap().voter).await;
        for node in [second, first] {
            node.shutdown().await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_member_republishes_attributes_overwritten_by_a_tombstone() {
        let dir = tempfile::tempdir().unwrap();
        let node = start_alone(&dir).await;
        let group = node.group();
        let me = node.member_id();
        // The tombstone was proposed before the leader applied the member's attributes.
        let attributes = MemberAttributes::default();
        group.write(Command::MemberPublish { member: me, attributes }).await.unwrap();
        assert_eq!(super::members(group).unwrap()[0].name, "", "a tombstone has no name");
        eventually("the name", async || super::members(group).unwrap()[0].name == "default").await;
        node.shutdown().await;
    }

    fn members(started: usize, unstarted: usize) -> Vec<Member> {
        (0..started + unstarted)
            .map(|i| Member {
                id: MemberId::new(i as u64 + 1),
                name: if i < started { format!("m{i}") } else { String::new() },
                peer_urls: vec![],
                client_urls: vec![],
                is_learner: false,
            })
            .collect()
    }

    #[test]
    fn strict_checks_match_etcd() {
        // (started, unstarted) -> may a voter be added?
        for (started, unstarted, expected) in
            [(1, 0, true), (2, 0, true), (3, 0, true), (3, 1, true), (1, 1, false), (2, 1, false), (2, 2, false)]
        {
            let voters = started + unstarted + 1;
            let etcd = (started == 1 && voters == 2) || started > voters / 2;
            assert_eq!(etcd, expected, "the table itself, {started} {unstarted}");
            assert_eq!(may_add_voter(&members(started, unstarted)), expected, "{started} started, {unstarted} not");
        }
        assert!(may_promote(&members(2, 1)), "with the learner three of four have started");
        assert!(!may_promote(&members(1, 2)));
        assert!(!may_remove_voter(&members(1, 0), MemberId::new(1)), "the last one");
        assert!(may_remove_voter(&members(3, 0), MemberId::new(1)));
        assert!(!may_remove_voter(&members(2, 1), MemberId::new(1)), "the other has not started");
        assert!(may_remove_voter(&members(2, 1), MemberId::new(3)));
    }

    #[test]
    fn adding_a_voter_needs_an_active_quorum_of_the_larger_cluster() {
        for (voters, needed) in [(1, 1), (2, 2), (3, 3), (4, 3), (5, 4), (7, 5)] {
            for active in 1..=voters as u64 {
                let allowed = has_active_quorum_after_add(&members(voters, 0), |id| id <= MemberId::new(active));
                assert_eq!(allowed, active >= needed, "{active} of {voters}");
            }
        }
    }

    #[test]
    fn an_active_voter_is_not_removed_if_that_would_lose_the_quorum() {
        // (voters, active voters) -> may an active voter be removed?
        for (voters, active, expected) in
            [(1, 1, false), (2, 2, true), (3, 3, true), (3, 2, false), (4, 3, true), (5, 3, false), (5, 4, true)]
        {
            let is_active = |id: MemberId| id <= MemberId::new(active);
            assert_eq!(
                leaves_active_quorum(&members(voters, 0), MemberId::new(1), is_active),
                expected,
                "{active} of {voters}"
            );
            assert!(
                leaves_active_quorum(&members(voters, 0), MemberId::new(active + 1), is_active),
                "an inactive voter, of {voters}"
            );
        }
    }
}
