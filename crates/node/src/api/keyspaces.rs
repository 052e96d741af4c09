//! Selects and manages named keyspaces.

use super::local::LocalKeyspace;
use crate::api::{Confirmation, Keyspace, Node};
use crate::cluster::catalog::has_keyspaces;
use crate::cluster::membership;
use crate::common::error::Error;
use crate::common::fair_share::{self, Bulk};
use crate::common::ids::KeyspaceId;
use crate::common::keyspace_kind::KeyspaceKind;
use crate::condition::rank_targets;
use crate::env::{ByteStream, in_real_time};
use crate::fleet::listed::staying;
use crate::fleet::{self, Fleet, KeyspaceError};
use crate::raft::RaftMember;
use crate::replica::Replica;
use quorate_core::auth::PasswordHash;
use quorate_core::{Caller, MemberId};
use quorate_proto::fleet_v1 as pb;
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::quorate_v1::{KeyspaceSettings, KeyspaceStatus};
use quorate_proto::quorate_v1::{KeyspaceUpdateRequest, MemberDrainRequest, MemberDrainResponse};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a creation waits for the keyspace to serve.
const CREATE_TIMEOUT: Duration = Duration::from_secs(12);

/// How long the first creation then waits for the standbys to become catalog-only.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(3);

/// How long opening a keyspace waits for the local replica, and how often it looks.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
const OPEN_POLL: Duration = Duration::from_millis(20);

/// How long a read of the catalog waits for the leader before it uses this member's copy.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// A watch response costs about as much as this many keys of a list.
const WATCH_MESSAGE_KEYS: usize = 4;

impl Node {
    pub(super) fn fleet(&self) -> &Fleet {
        &self.running().fleet
    }

    /// As [`Node::check_manager`], for calls that also work while the member is held out of service.
    pub(super) async fn check_observer(&self, confirmation: Confirmation) -> Result<(), Error> {
        self.confirm_cluster_admin(confirmation).await?;
        self.default.check_intact()
    }

    pub(super) async fn check_manager(&self) -> Result<(), Error> {
        self.confirm_cluster_admin(Confirmation::Required).await?;
        self.default.check_running()
    }

    /// Creates a keyspace, and waits until it serves requests. If that takes long, its state is still `creating`.
    ///
    /// With `root_password`, it starts with authentication on. That is required if the default keyspace has it on,
    /// unless the settings declare the keyspace [open](KeyspaceSettings::open()).
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// let node = quorate_node::Node::open(dir.path()).await?;
    /// let mut settings = quorate_node::KeyspaceSettings::default();
    /// settings.quota_bytes = Some(2 << 30);
    /// node.create_keyspace("orders", settings, None).await?;
    ///
    /// let orders = node.open_keyspace("orders").await?;
    /// orders.put("k", "v").await?;
    /// assert!(node.keyspace().get("k").await?.is_none());
    /// # node.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`KeyspaceError::Exists`], [`KeyspaceError::Invalid`], [`KeyspaceError::Placement`]; no leader in time.
    pub async fn create_keyspace(
        &self,
        name: &str,
        settings: KeyspaceSettings,
        root_password: Option<PasswordHash>,
    ) -> Result<KeyspaceStatus, KeyspaceError> {
        self.check_manager().await?;
        self.default.check_not_lost().await?;
        self.fleet().keyspaces.check_members_allow(&settings).await?;
        self.fleet().keyspaces.check_name_before_forwarding(name, &settings).await?;
        let root_password_hash = root_password.map(|hash| hash.expose().to_owned().into()).unwrap_or_default();
        let create =
            pb::Create { name: name.to_owned(), settings: Some(settings), root_password_hash, ..Default::default() };
        let is_first = !self.has_named_keyspaces();
        self.fleet().submit(Kind::Create(create)).await?;
        let is_creating = || self.fleet().catalog().is_ok_and(|it| it.find(name).is_some_and(|it| !it.is_ready));
        let mut changes = self.group().state.watch_membership();
        // After a timeout, the status tells what is missing.
        let created = tokio::time::timeout(CREATE_TIMEOUT, changes.wait_for(|_| !is_creating()));
        let _ = in_real_time(self.running().env.as_ref(), created).await;
        if is_first && self.running().autopilot.is_some() {
            self.wait_for_standbys().await;
        }
        self.status_of(name).await
    }

    /// Fails if creating a keyspace with one of these names would need [`KeyspaceSettings::reuse_name`].
    #[doc(hidden)]
    pub async fn check_new_keyspace_names(&self, names: &[String]) -> Result<(), KeyspaceError> {
        self.check_observer(Confirmation::IfStale).await?;
        self.refresh_catalog().await;
        let catalog = self.fleet().catalog()?;
        let survey = self.fleet().surveyor.survey_members().await?;
        let mut free = names.iter().filter(|name| catalog.find(name).is_none());
        free.try_for_each(|name| fleet::admin::checks::check_name_is_new(name, &catalog, &survey))
    }

    /// Gives autopilot time to make the standbys catalog-only, so that the caller's next write does not reach them.
    async fn wait_for_standbys(&self) {
        let is_standby = |it: &RaftMember| !it.voter && !it.node.promote && !it.node.catalog_only;
        let has_standby = || membership::raft_members(self.group()).is_ok_and(|it| it.iter().any(is_standby));
        let mut changes = self.group().state.watch_membership();
        // Autopilot leaves them alone while a voter is unhealthy.
        let _ = tokio::time::timeout(STANDBY_TIMEOUT, changes.wait_for(|_| !has_standby())).await;
    }

    /// Changes the settings that `settings` has. Replicas move afterwards, in the background. The default keyspace has
    /// only `leader_zone`.
    ///
    /// # Errors
    /// [`KeyspaceError::NotFound`], [`KeyspaceError::Invalid`], [`KeyspaceError::Placement`]; no leader in time.
    pub async fn update_keyspace(
        &self,
        name: &str,
        settings: KeyspaceSettings,
    ) -> Result<KeyspaceStatus, KeyspaceError> {
        self.update_keyspace_with_id(name, 0, settings).await
    }

    /// As [`Node::update_keyspace`], but fails if `cluster_id` is neither 0 nor that of the named keyspace.
    ///
    /// # Errors
    /// As [`Node::update_keyspace`].
    #[doc(hidden)]
    pub async fn update_keyspace_with_id(
        &self,
        name: &str,
        cluster_id: u64,
        settings: KeyspaceSettings,
    ) -> Result<KeyspaceStatus, KeyspaceError> {
        self.check_manager().await?;
        self.fleet().keyspaces.check_members_allow(&settings).await?;
        let mut request = KeyspaceUpdateRequest::default();
        request.name = name.to_owned();
        request.cluster_id = cluster_id;
        request.settings = Some(settings);
        self.fleet().submit(Kind::Update(request)).await?;
        self.status_of(name).await
    }

    /// Queries all members for the state of all keyspaces. The default comes first, and the others by name.
    ///
    /// # Errors
    /// The caller lacks the root role of the default keyspace.
    pub async fn keyspaces(&self) -> Result<Vec<KeyspaceStatus>, KeyspaceError> {
        self.check_observer(Confirmation::IfStale).await?;
        self.refresh_catalog().await;
        self.fleet().statuses.list(None).await
    }

    /// As [`Node::keyspaces`], but a caller without the root role gets redacted statuses, which describe only health.
    ///
    /// # Errors
    /// This is the handle of a named keyspace, whose users must not learn of the others.
    #[doc(hidden)]
    pub async fn keyspace_health(&self) -> Result<Vec<KeyspaceStatus>, KeyspaceError> {
        let statuses = self.on_behalf_of(Caller::System).keyspaces().await?;
        let is_admin = self.check_cluster_admin().is_ok();
        Ok(if is_admin { statuses } else { statuses.into_iter().map(fleet::redact).collect() })
    }

    /// As [`Node::keyspaces`], for one.
    ///
    /// # Errors
    /// [`KeyspaceError::NotFound`]; as [`Node::keyspaces`].
    pub async fn keyspace_status(&self, name: &str) -> Result<KeyspaceStatus, KeyspaceError> {
        self.check_observer(Confirmation::IfStale).await?;
        let updated = self.update_catalog().await;
        let status = self.status_of(name).await;
        if matches!(status, Err(KeyspaceError::NotFound(_))) {
            updated?;
        }
        status
    }

    pub(super) async fn status_of(&self, name: &str) -> Result<KeyspaceStatus, KeyspaceError> {
        self.fleet().statuses.list(Some(name)).await?.pop().ok_or_else(|| KeyspaceError::NotFound(name.to_owned()))
    }

    /// Starts or stops moving all named keyspaces off a member, and returns those that remain. Can be repeated.
    ///
    /// # Errors
    /// [`Error::MemberNotFound`]; no leader in time.
    pub async fn set_draining(&self, id: MemberId, is_draining: bool) -> Result<MemberDrainResponse, KeyspaceError> {
        self.check_manager().await?;
        let mut request = MemberDrainRequest::default();
        request.member_id = id.get();
        request.cancel = !is_draining;
        self.refresh_catalog().await;
        let was_draining = self.fleet().catalog()?.is_drained_by_operator(id.get());
        self.fleet().submit(Kind::Drain(request)).await?;
        let catalog = self.fleet().catalog()?;
        let mut progress = fleet::drain_progress(&catalog, &self.fleet().surveyor.survey(None).await?, &[id.get()]);
        progress.was_draining = was_draining;
        Ok(progress)
    }

    /// Opens a keyspace, on any member. If it has a replica here, this waits a while for that to be ready.
    ///
    /// A user of one keyspace is anonymous in any other.
    ///
    /// # Errors
    /// [`KeyspaceError::NotFound`], or [`Error::NoLeader`] if this member cannot tell whether the keyspace exists.
    pub async fn open_keyspace(&self, name: &str) -> Result<Keyspace, KeyspaceError> {
        if !KeyspaceKind::of_name(name).is_in_catalog() {
            return Ok(self.with_replica(self.fleet().default.clone()).keyspace());
        }
        match self.find_keyspace(name).await {
            Ok(_) => {}
            Err(KeyspaceError::NotServedHere { .. }) => self.refresh_catalog().await,
            Err(error) => return Err(error),
        }
        let deadline = Instant::now() + OPEN_TIMEOUT;
        loop {
            let catalog = self.fleet().catalog()?;
            let record = catalog.find(name).ok_or_else(|| KeyspaceError::NotFound(name.to_owned()))?;
            let id = KeyspaceId::new(record.id);
            let running = self.default.running.clone();
            let keyspace = Keyspace { running, id, name: name.into(), caller: self.caller_in(id) };
            let is_expected_here = staying(record).any(|replica| replica.member_id == self.member_id().get());
            if keyspace.is_local() || !is_expected_here || Instant::now() >= deadline {
                return Ok(keyspace);
            }
            in_real_time(self.running().env.as_ref(), tokio::time::sleep(OPEN_POLL)).await;
        }
    }

    /// Returns a handle whose data, users, alarms, status and snapshots are those of another keyspace. It cannot change
    /// the membership or manage keyspaces. A user of one keyspace is anonymous in any other.
    ///
    /// Uses this member's copy of the catalog; see [`Node::refresh_catalog`].
    ///
    /// # Errors
    /// [`KeyspaceError::NotFound`], [`KeyspaceError::NotServedHere`].
    pub fn in_keyspace(&self, name: &str) -> Result<Self, KeyspaceError> {
        let not_found = || KeyspaceError::NotFound(name.to_owned());
        let id = self.fleet().catalog()?.id_of(name).ok_or_else(not_found)?;
        if let Some(replica) = self.fleet().replicas.serving(id) {
            return Ok(self.with_replica(replica));
        }
        let mut members = self.fleet().catalog.holders(id)?.ok_or_else(not_found)?;
        members.retain(|member| *member != self.member_id());
        Err(KeyspaceError::NotServedHere { name: name.to_owned(), members })
    }

    /// Puts the members to which a call can be forwarded in the order in which they are tried. Those behind a broken
    /// link are left out, except as a last resort.
    #[doc(hidden)]
    pub fn rank_targets(&self, keyspace: &str, members: &mut Vec<MemberId>, is_last_resort: bool) {
        let Some(id) = self.fleet().catalog().ok().and_then(|catalog| catalog.id_of(keyspace)) else { return };
        let conditions = &self.running().group.peers().conditions;
        *members =
            rank_targets(members.iter().map(|member| (*member, conditions.suitability(*member, id))), is_last_resort);
    }

    /// Whether this member stores none of the default keyspace's keys and leases. A [`Keyspace`] then forwards requests on
    /// those, and a `Node` fails them with [`Error::NotSupportedForLearner`]. [Autopilot](crate::Autopilot)'s learners
    /// become catalog-only once the cluster has a named keyspace.
    #[doc(hidden)]
    pub fn is_catalog_only(&self) -> bool {
        self.running().group.state.is_catalog_only()
    }

    /// Whether the cluster has a named keyspace, according to this member's copy of the catalog.
    #[doc(hidden)]
    pub fn has_named_keyspaces(&self) -> bool {
        has_keyspaces(&self.running().group.state.store)
    }

    /// Identifies this replica's history, and changes with each recovery. 0 if it is not known.
    #[doc(hidden)]
    pub fn history_id(&self) -> u64 {
        self.running().group.history_id()
    }

    fn with_replica(&self, replica: Arc<Replica>) -> Self {
        let caller = self.caller_in(replica.group.state.keyspace_id);
        let is_confirmed = self.is_confirmed && Arc::ptr_eq(&replica, &self.default.replica);
        Self { default: LocalKeyspace { running: self.default.running.clone(), replica, caller }, is_confirmed }
    }

    fn caller_in(&self, keyspace: KeyspaceId) -> Caller {
        let keeps_caller = *self.caller() == Caller::System || keyspace == self.group().state.keyspace_id;
        if keeps_caller { self.caller().clone() } else { Caller::Anonymous }
    }

    /// Brings this member's copy of the catalog up to date, if the default keyspace has a leader that responds soon.
    pub async fn refresh_catalog(&self) {
        // Keyspaces stay usable with an older catalog.
        let _ = self.update_catalog().await;
    }

    async fn update_catalog(&self) -> Result<(), Error> {
        let cluster = &self.running().group;
        if !cluster.has_leader() {
            return Err(Error::NoLeader);
        }
        // Not a timeout, after which a client could not know that its request had no effect.
        let updated = tokio::time::timeout(CATCH_UP_TIMEOUT, cluster.linearize()).await;
        updated.ok().and_then(Result::ok).ok_or(Error::NoLeader)
    }

    /// As [`Node::in_keyspace`], but only an up-to-date catalog says that a keyspace does not exist.
    ///
    /// # Errors
    /// Also [`Error::NoLeader`], if this member does not know the keyspace and cannot catch up soon.
    #[doc(hidden)]
    pub async fn find_keyspace(&self, name: &str) -> Result<Self, KeyspaceError> {
        match self.in_keyspace(name) {
            Err(KeyspaceError::NotFound(_)) => {
                Box::pin(self.update_catalog()).await?;
                self.in_keyspace(name)
            }
            found => found,
        }
    }

    /// The name of this handle's keyspace.
    #[doc(hidden)]
    pub fn keyspace_name(&self) -> &str {
        &self.default.replica.keyspace
    }

    /// The settings of this handle's keyspace. The default keyspace has none.
    #[doc(hidden)]
    pub fn keyspace_settings(&self) -> KeyspaceSettings {
        self.default.replica.settings()
    }

    /// A keyspace's client CA in PEM, according to this member's copy of the catalog.
    #[doc(hidden)]
    pub fn client_ca_of(&self, keyspace: &str) -> Option<String> {
        self.fleet().catalog().ok()?.find(keyspace)?.settings.as_ref()?.client_ca.clone()
    }

    /// Notes that client certificates name users on this member, so that a deleted keyspace's name must not pass to
    /// another tenant. Only the server calls it.
    #[doc(hidden)]
    pub fn note_client_cert_auth(&self) {
        self.fleet().reporter.has_client_cert_auth.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Counts a client's request if the keyspace's rate limit allows it now, and returns whether it does. Only the server
    /// calls it.
    #[doc(hidden)]
    pub fn admit_request(&self) -> bool {
        self.default.replica.rate_limit.admit()
    }

    /// Counts a request that the rate limit has delayed or rejected. Only the server calls it.
    #[doc(hidden)]
    pub fn count_throttled_request(&self) {
        self.default.replica.rate_limit.count_throttled();
    }

    /// Counts watch responses that the server has sent, and waits until the keyspace's share of the member allows more.
    #[doc(hidden)]
    pub async fn pace_watch(&self, messages: usize, bytes: usize) {
        let share = &self.group().state.share;
        let cost = fair_share::cost_bytes(messages * WATCH_MESSAGE_KEYS, bytes);
        share.record(cost);
        if let Some(turn) = share.turn(Bulk::Watch).await {
            turn.end_with_response(cost);
        }
    }

    /// Whether this handle's replica can still serve clients. It could when [`Node::in_keyspace`] returned the handle.
    #[doc(hidden)]
    pub fn is_replica_serving(&self) -> bool {
        self.default.replica.can_serve()
    }

    /// Whether this handle's replica has long had no leader or applied nothing, or is unfit because of a full disk.
    #[doc(hidden)]
    pub fn is_stalled(&self) -> bool {
        self.group().stall().is_some()
    }

    /// A handle for each replica of a named keyspace that runs here, serving or not, with the replica's unique ID.
    #[doc(hidden)]
    pub fn local_replicas(&self) -> Vec<(u32, Self)> {
        self.fleet().replicas.named().into_iter().map(|replica| (replica.id, self.with_replica(replica))).collect()
    }

    /// A keyspace that this member has yet to rejoin after its start, or in which it has yet to replace a lost member.
    /// Until this is `None`, stopping another member may cost that keyspace its quorum.
    #[doc(hidden)]
    pub fn rejoining_keyspace(&self) -> Option<String> {
        self.fleet().rejoin.rejoining_keyspace()
    }

    /// The replicas of named keyspaces that have failed here, by ID, each with the reason.
    #[doc(hidden)]
    pub fn failed_replicas(&self) -> BTreeMap<u32, String> {
        self.fleet().replicas.failures()
    }

    /// Changes whenever [`Node::local_replicas`], their settings or the catalog have.
    #[doc(hidden)]
    pub fn watch_local_replicas(&self) -> tokio::sync::watch::Receiver<()> {
        self.fleet().replicas.watch_changes()
    }

    /// Opens a stream to a member's [tunnel handler](Node::set_tunnel_handler), through its peer port.
    ///
    /// # Errors
    /// The member cannot be reached.
    #[doc(hidden)]
    pub async fn open_tunnel(&self, member: MemberId) -> io::Result<Box<dyn ByteStream>> {
        self.running().group.peers().open_tunnel(member).await.map_err(io::Error::other)
    }

    /// Reports that a tunnel to `member` has stopped responding, so that this member tests the path.
    #[doc(hidden)]
    pub fn report_late_tunnel(&self, member: MemberId) {
        self.running().group.peers().report_late_tunnel(member);
    }

    /// Receives the streams that other members open. `handler` must not block. Only the first call has an effect.
    #[doc(hidden)]
    pub fn set_tunnel_handler(&self, handler: impl Fn(Box<dyn ByteStream>) + Send + Sync + 'static) {
        self.running().tunnel_handler.get_or_init(|| Box::new(handler));
    }
}
