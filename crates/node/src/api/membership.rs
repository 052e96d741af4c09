//! Membership changes, leadership transfer, member health and downgrades.

use crate::api::{Confirmation, Node, WithHeader};
use crate::cluster::health::MemberHealth;
use crate::cluster::membership::{self, ChangeOutcome};
use crate::cluster::{Member, health};
use crate::common::error::Error;
use crate::common::error_code;
use crate::peer::PeerError;
use futures::future::BoxFuture;
use pb::member_change::Change;
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_core::{ClusterVersion, Command, MemberId, Rejection, check_downgrade};
use quorate_proto::peer as pb;
use std::time::Duration;

/// How long a leader transfer may take.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// A downgrade action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Downgrade {
    /// Check that a downgrade to this version could start.
    Validate(ClusterVersion),
    /// Start a downgrade to this version.
    Enable(ClusterVersion),
    /// Cancel the downgrade and keep the original version.
    Cancel,
}

/// The member that a change added, if any, and all members after it.
type Changed = (Option<MemberId>, WithHeader<Vec<Member>>);

impl Node {
    /// The members, sorted by id.
    ///
    /// # Errors
    /// No leader, or no response in time.
    pub async fn members(&self, linearizable: bool) -> Result<WithHeader<Vec<Member>>, Error> {
        if linearizable {
            self.default.reject_on_learner()?;
            self.group().linearize().await?;
        }
        Ok(self.response(membership::members(self.group())?))
    }

    /// Adds a member. Returns the new member and the full list. A new voter starts voting once it has caught up.
    ///
    /// # Errors
    /// [`Error::MemberBadUrls`], [`Error::PeerUrlExists`], [`Error::TooManyLearners`],
    /// [`Error::NotEnoughStartedMembers`]; no leader in time.
    pub async fn member_add(
        &self,
        peer_urls: Vec<String>,
        learner: bool,
    ) -> Result<WithHeader<(Member, Vec<Member>)>, Error> {
        let (added, response) = self.member_change(Change::Add(pb::MemberAdd { peer_urls, learner })).await?;
        let member = response.body.iter().find(|m| Some(m.id) == added).cloned().ok_or(Error::MemberNotFound)?;
        Ok(WithHeader { header: response.header, body: (member, response.body) })
    }

    /// Removes a member and returns the remaining ones. The removed member stops once it learns of its removal.
    ///
    /// # Errors
    /// [`Error::MemberNotFound`], [`Error::NotEnoughStartedMembers`]; no leader in time.
    pub async fn member_remove(&self, id: MemberId) -> Result<WithHeader<Vec<Member>>, Error> {
        Ok(self.member_change(Change::Remove(id.get())).await?.1)
    }

    /// Has a member fail its readiness checks, and waits for its drain delay. Only the server calls it, before
    /// [`Node::member_remove`]. The member becomes ready again if no removal follows.
    ///
    /// # Errors
    /// The caller may not change the membership.
    #[doc(hidden)]
    pub fn drain_before_removal(&self, id: MemberId) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.default.reject_on_learner()?;
            self.confirm_cluster_admin(Confirmation::Required).await?;
            self.fleet().drain_before_removal(id).await
        })
    }

    /// Changes a member's peer URLs.
    ///
    /// # Errors
    /// [`Error::MemberNotFound`], [`Error::MemberBadUrls`], [`Error::PeerUrlExists`]; no leader in time.
    pub async fn member_update(&self, id: MemberId, peer_urls: Vec<String>) -> Result<WithHeader<Vec<Member>>, Error> {
        let update = pb::MemberUpdate { id: id.get(), peer_urls };
        Ok(self.member_change(Change::Update(update)).await?.1)
    }

    /// Makes a learner a voter. A [catalog-only](Node::is_catalog_only) one starts voting once it has copied the data.
    ///
    /// # Errors
    /// [`Error::MemberNotFound`], [`Error::MemberNotLearner`], [`Error::LearnerNotReady`]; no leader in time.
    pub async fn member_promote(&self, id: MemberId) -> Result<WithHeader<Vec<Member>>, Error> {
        Ok(self.member_change(Change::Promote(id.get())).await?.1)
    }

    /// Only the default keyspace's root manages the cluster.
    pub(super) fn check_cluster_admin(&self) -> Result<(), Rejection> {
        if self.default.replica.kind().manages_cluster() {
            self.default.check_root()
        } else {
            Err(Rejection::PermissionDenied)
        }
    }

    /// As [`Node::check_cluster_admin`], also according to a current replica.
    pub(super) async fn confirm_cluster_admin(&self, confirmation: Confirmation) -> Result<(), Error> {
        self.check_cluster_admin()?;
        self.confirm_root(confirmation).await
    }

    /// Submits a membership change to the leader and waits until this member has applied it.
    fn member_change(&self, change: Change) -> BoxFuture<'_, Result<Changed, Error>> {
        // Unboxed, this would be compiled again in each crate that awaits it.
        Box::pin(self.submit_member_change(change))
    }

    async fn submit_member_change(&self, change: Change) -> Result<Changed, Error> {
        self.default.reject_on_learner()?;
        self.confirm_cluster_admin(Confirmation::Required).await?;
        let group = self.group();
        if let (Change::Remove(id), Some(agent)) = (&change, &self.running().autopilot) {
            agent.retire(group, MemberId::new(*id)).await;
        }
        let timeout = group.options.write_timeout;
        let removes_me = matches!(change, Change::Remove(id) if id == self.member_id().get());
        let complete_change = async {
            let ChangeOutcome { added, index } = match tokio::time::timeout(timeout, self.request_change(change)).await
            {
                Ok(result) => result?,
                // The leader may have accepted the change, so the error must leave the outcome unknown.
                Err(_elapsed) => return Err(group.timeout_error()),
            };
            match tokio::time::timeout(timeout, group.state.wait_applied(index)).await {
                Ok(result) => result.map(|()| added),
                Err(_elapsed) => Err(Error::TimeoutWaitAppliedIndex),
            }
        };
        let result = tokio::select! {
            result = complete_change => result,
            reason = self.stopped() => Err(reason),
        };
        let added = match result {
            // A member that removes itself may be rejected by its peers before it applies the removal.
            Err(Error::Removed(_)) if removes_me => None,
            result => result?,
        };
        let mut members = membership::members(group)?;
        if removes_me {
            members.retain(|m| m.id != self.member_id());
        }
        Ok((added, self.response(members)))
    }

    /// Retries until a leader accepts the change. Never retries a change that may already have been accepted.
    async fn request_change(&self, change: Change) -> Result<ChangeOutcome, Error> {
        let group = self.group();
        let mut role = group.watch_role();
        loop {
            self.default.check_running()?;
            let current = role.borrow_and_update().clone();
            let result = match current.leader {
                Some(_) if current.is_leader => self.running().fleet.members.change_membership(change.clone()).await,
                Some(leader) => self.forward_change(leader, change.clone()).await,
                None => Err(Error::NotLeader),
            };
            match result {
                Err(Error::NotLeader) => {
                    let _ = tokio::time::timeout(Duration::from_millis(100), role.changed()).await;
                }
                result => return result,
            }
        }
    }

    /// Uses a dedicated connection, because a slow change would make the shared one time out.
    async fn forward_change(&self, leader: MemberId, change: Change) -> Result<ChangeOutcome, Error> {
        let group = self.group();
        let urls = membership::members(group)?.into_iter().find(|m| m.id == leader).map(|m| m.peer_urls);
        let request = PeerRequest::MemberChange(pb::MemberChange { change: Some(change) });
        let connect_timeout = group.options.raft.election;
        let timeout = group.options.write_timeout;
        let response = group
            .peers()
            .call_once(
                leader,
                &urls.unwrap_or_default(),
                group.state.keyspace_id.into(),
                request,
                connect_timeout,
                timeout,
            )
            .await;
        match response {
            Ok(PeerResponse::MemberChange(pb::MemberChangeReply { added, index })) => {
                Ok(ChangeOutcome { added: (added != 0).then_some(MemberId::new(added)), index })
            }
            Err(PeerError::Failed(f)) => Err(error_code::from_code(f.code).unwrap_or(Error::LeaderChanged)),
            Err(PeerError::NotConnected(_) | PeerError::Refused(_) | PeerError::Overloaded) => Err(Error::NotLeader),
            Ok(_) | Err(PeerError::Lost | PeerError::Timeout) => Err(Error::TimeoutConnectionLost),
        }
    }

    /// Transfers leadership to `target`. Must be called on the leader.
    ///
    /// # Errors
    /// [`Error::NotLeader`], [`Error::BadLeaderTransferee`], [`Error::LeaderTransferTimeout`].
    pub async fn move_leader(&self, target: MemberId) -> Result<(), Error> {
        self.confirm_root(Confirmation::Required).await?;
        let group = self.group();
        if !group.role().is_leader {
            return Err(Error::NotLeader);
        }
        if target == self.member_id() {
            return Ok(());
        }
        let members = membership::members(group)?;
        if !members.iter().any(|m| m.id == target && !m.is_learner) {
            return Err(Error::BadLeaderTransferee);
        }
        group.record_handover(target, "`move-leader` asked for it");
        let moved = membership::move_leader(group, target, TRANSFER_TIMEOUT).await;
        if moved { Ok(()) } else { Err(Error::LeaderTransferTimeout) }
    }

    /// Queries the health of all members concurrently. A member that does not respond within a second is reported with
    /// an error. Sorted by id.
    ///
    /// # Errors
    /// [`Error::Fatal`] if this member does not know its own membership.
    pub async fn cluster_health(&self) -> Result<Vec<MemberHealth>, Error> {
        let members = health::query_all(self.group(), self.config(), pb::StatusRequest::default()).await?;
        Ok(members.into_iter().map(|(health, _)| health).collect())
    }

    /// As [`Node::cluster_health`], with what each other member's [reporter](Node::set_reporter) returned.
    #[doc(hidden)]
    pub async fn cluster_reports(&self) -> Result<Vec<(MemberHealth, Option<bytes::Bytes>)>, Error> {
        health::query_all(self.group(), self.config(), pb::StatusRequest { with_report: true, with_activity: false })
            .await
    }

    /// As [`Node::cluster_reports`], for the [activity reporters](Node::set_activity_reporter).
    #[doc(hidden)]
    pub async fn cluster_activity(&self) -> Result<Vec<(MemberHealth, Option<bytes::Bytes>)>, Error> {
        health::query_all(self.group(), self.config(), pb::StatusRequest { with_report: false, with_activity: true })
            .await
    }

    /// As [`Node::set_reporter`], for the load that the server's clients cause.
    #[doc(hidden)]
    pub fn set_activity_reporter(&self, reporter: impl Fn(&str) -> bytes::Bytes + Send + Sync + 'static) {
        self.default.running.reporter.activity.get_or_init(|| Box::new(reporter));
    }

    /// Lets the server describe itself to the other members. `reporter` gets the name of the keyspace, and may block.
    /// Only the first call has an effect.
    #[doc(hidden)]
    pub fn set_reporter(&self, reporter: impl Fn(&str) -> bytes::Bytes + Send + Sync + 'static) {
        self.default.running.reporter.health.get_or_init(|| Box::new(reporter));
    }

    /// Validates, starts or cancels a downgrade. Returns the current cluster version.
    ///
    /// # Errors
    /// [`Rejection::DowngradeTarget`], [`Rejection::DowngradeInProcess`]; [`Rejection::VersionUnknown`] if the members
    /// have not agreed on a version; as [`Keyspace::execute`](crate::Keyspace::execute).
    #[doc(hidden)]
    pub async fn downgrade(&self, request: Downgrade) -> Result<WithHeader<ClusterVersion>, Error> {
        self.default.reject_on_learner()?;
        self.confirm_cluster_admin(Confirmation::Required).await?;
        let group = self.group();
        let version = group.cluster_version().await.map_err(|_| Rejection::VersionUnknown)?;
        group.linearize().await?;
        let command = match request {
            Downgrade::Validate(target) => {
                check_downgrade(&group.state.store.view(), target)?;
                None
            }
            Downgrade::Enable(target) => Some(Command::DowngradeEnable(target)),
            Downgrade::Cancel => Some(Command::DowngradeCancel),
        };
        if let Some(command) = command {
            match self.default.write(command).await {
                // As in etcd, canceling succeeds even if no downgrade is in progress.
                Ok(_) | Err(Error::Rejected(Rejection::NoDowngrade)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(WithHeader { header: self.default.header(), body: version })
    }
}
