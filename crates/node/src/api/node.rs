//! [`Node`]: starting, observing and stopping a member.

use super::local::LocalKeyspace;
use crate::api::{Keyspace, WithHeader};
use crate::cluster::membership;
use crate::common::config::Config;
use crate::common::error::Error;
use crate::common::settings::Settings;
use crate::env::{Env, OsEnv, in_real_time};
use crate::keyspace::Group;
use crate::lifecycle::{self, Running};
use crate::replica::Replica;
#[cfg(doc)]
use quorate_core::Rejection;
use quorate_core::{Caller, ClusterId, MemberId};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::RuntimeMetrics;

/// A running node: its write-ahead log, peer connections, membership and maintenance. The data is in its
/// [`Keyspace`]. Clones are cheap and share the node, which stops with [`Node::shutdown`]. The data directory stays
/// locked until all `Node` and `Keyspace` handles are dropped.
///
/// A handle acts for one [`Caller`]. The handle from [`Node::start`] acts for the embedding program and has every
/// permission. A handle from [`Node::on_behalf_of`] has only its caller's permissions, and otherwise fails with
/// [`Rejection::PermissionDenied`] or a similar rejection.
#[derive(Clone)]
pub struct Node {
    /// The default keyspace, unless [`Node::in_keyspace`] has selected another.
    pub(super) default: LocalKeyspace,
    /// See [`Node::on_behalf_of_confirmed`].
    pub(super) is_confirmed: bool,
}

impl Node {
    /// Opens the data directory, joins the cluster, and returns once the node serves peers. There may be no leader yet;
    /// see [`Node::wait_ready`]. Needs a tokio runtime with timers. Raft, peer connections and the node's other tasks
    /// run on a separate runtime, so a busy caller cannot starve them.
    ///
    /// With [autopilot](crate::Autopilot) and no data, it returns only once this member has joined or formed a cluster;
    /// drop the future to give up.
    ///
    /// # Errors
    /// - [`Error::InvalidConfig`]: a setting is invalid, or the directory has another engine.
    /// - [`Error::Fatal`], with the cause and the fix: the directory is in use, corrupt or in another format; its key is
    ///   missing or wrong; a port is in use; or the cluster rejects this member's identity.
    /// - [`Error::Removed`]: the member was removed before it could rebuild itself. With autopilot, treat that as
    ///   [`Node::should_rejoin`].
    pub async fn start(config: Config) -> Result<Self, Error> {
        Self::start_in(config, Arc::new(OsEnv::new())).await
    }

    /// As [`Node::start`], with a custom environment, such as a simulated one.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub async fn start_in(config: Config, env: Arc<dyn Env>) -> Result<Self, Error> {
        let settings = Settings::new(config, env.authenticates_peers())?;
        let running = lifecycle::start(Arc::new(settings), env).await?;
        super::forward::accept_calls(&running);
        let default = LocalKeyspace { replica: running.fleet.default.clone(), running, caller: Caller::System };
        Ok(Self { default, is_confirmed: false })
    }

    /// The default keyspace, or the one [selected](Node::in_keyspace), with the permissions of this handle's caller.
    pub fn keyspace(&self) -> Keyspace {
        self.default.forwarding()
    }

    /// This member's replica of that keyspace.
    #[doc(hidden)]
    pub fn local(&self) -> &LocalKeyspace {
        &self.default
    }

    /// Returns a handle to the same node that has the permissions of `caller`.
    #[must_use]
    pub fn on_behalf_of(&self, caller: Caller) -> Self {
        Self { default: self.default.with_caller(caller), is_confirmed: false }
    }

    /// The caller that this handle acts for.
    pub fn caller(&self) -> &Caller {
        &self.default.caller
    }

    /// If this member rejects clients, returns the reason: it has to be rebuilt from its peers, takes part in a
    /// [recovery](Node::recover), or is on a side of a split brain that stays out.
    #[doc(hidden)]
    pub fn out_of_service(&self) -> Option<String> {
        self.default.out_of_service()
    }

    /// Whether this member is a learner that fails writes, renewals and linearizable reads with
    /// [`Error::NotSupportedForLearner`]. A learner that runs autopilot is not.
    #[doc(hidden)]
    pub fn rejects_as_learner(&self) -> bool {
        self.default.reject_on_learner() == Err(Error::NotSupportedForLearner)
    }

    pub(super) fn running(&self) -> &Arc<Running> {
        &self.default.running
    }

    pub(crate) fn group(&self) -> &Arc<Group> {
        self.default.group()
    }

    pub(super) fn response<T>(&self, body: T) -> WithHeader<T> {
        WithHeader { header: self.default.header(), body }
    }

    /// This member's [zone](crate::NodeOptions::zone).
    pub fn zone(&self) -> Option<&str> {
        self.running().config.options.zone.as_deref()
    }

    /// Whether this member stopped because it was removed, and should start again with an empty data directory. That is
    /// the case with autopilot, unless an operator removed the member while it was reachable. Such a member stops only
    /// once no named keyspace counts on its replicas.
    pub fn should_rejoin(&self) -> bool {
        matches!(*self.running().stopped.borrow(), Some(Error::Removed(_)))
            && self.running().autopilot.as_ref().is_some_and(|agent| !agent.is_retiring())
    }

    /// Sets how long this member's removal waits for load balancers to leave it. Only the server calls it.
    #[doc(hidden)]
    pub fn set_drain_delay(&self, delay: Duration) {
        self.running().group.peers().stop_notice.set_drain_delay(delay);
    }

    /// Keeps every check of a quorum from counting on this member from now on. Only the server calls it.
    #[doc(hidden)]
    pub fn announce_shutdown(&self) {
        self.running().group.peers().stop_notice.announce_shutdown();
    }

    /// Whether this member is about to shut down or to be removed. Only the server calls it.
    #[doc(hidden)]
    pub fn is_stopping(&self) -> bool {
        self.running().group.peers().stop_notice.is_stopping()
    }

    /// Transfers every leadership that this member has to the most up-to-date voter. Gives up after two seconds.
    pub async fn step_down(&self) {
        self.running().fleet.replicas.step_down(self.config()).await;
    }

    /// Waits until this member knows a leader, has applied everything committed before it started, and has published
    /// its name and client URLs. A member that stays out of a split brain is not ready until that ends.
    ///
    /// # Errors
    /// The reason the node stopped, if it stops first.
    pub async fn wait_ready(&self) -> Result<(), Error> {
        let state = &self.running().group.state;
        let ready = async {
            // Before recovery, even a serializable read could return older state than this member has already served.
            let mut recovered = std::pin::pin!(Replica::catch_up(Arc::downgrade(&self.running().fleet.default)));
            loop {
                match tokio::time::timeout(Duration::from_secs(10), &mut recovered).await {
                    Ok(true) => break,
                    // `stopped` reports the cause.
                    Ok(false) => return std::future::pending().await,
                    Err(_elapsed) if self.has_leader() => tracing::info!("catching up with the leader"),
                    Err(_elapsed) => tracing::info!("waiting for a leader"),
                }
            }
            while self.running().group.raft.lineage.is_held() {
                tokio::time::sleep(self.config().heartbeat_interval).await;
            }
            let mut applied = state.watch_applied();
            let me = self.running().identity.member_id;
            while !membership::published_attributes(&state.store).contains_key(&me) {
                if applied.changed().await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            () = in_real_time(self.running().env.as_ref(), ready) => Ok(()),
            error = self.stopped() => Err(error),
        }
    }

    /// The configuration that the node runs with.
    pub fn config(&self) -> &Config {
        &self.running().config
    }

    /// The budget of the whole member.
    #[doc(hidden)]
    #[expect(clippy::misnamed_getters, reason = "the replica's own budget is only its keyspace's share")]
    pub fn budget(&self) -> &crate::budget::Budget {
        &self.default.replica.resources.member_budget
    }

    /// This member's id.
    pub fn member_id(&self) -> MemberId {
        self.running().identity.member_id
    }

    /// The cluster's id. Each named keyspace has its own.
    pub fn cluster_id(&self) -> ClusterId {
        self.default.replica.cluster_id
    }

    pub(crate) fn wal(&self) -> &quorate_wal::Wal {
        &self.running().wal
    }

    /// Whether this member knows of a leader. A leader that has lost its quorum does not count.
    pub fn has_leader(&self) -> bool {
        self.group().has_leader()
    }

    /// Whether this member is a learner that load balancers should leave out. With autopilot, a learner is an ordinary
    /// member once the cluster has a named keyspace. Before that it only waits to replace a voter, although it serves
    /// the clients that reach it.
    #[doc(hidden)]
    pub fn is_standby(&self) -> bool {
        let may_hold_replicas =
            self.is_catalog_only() || self.running().autopilot.is_some() && self.has_named_keyspaces();
        self.status().is_learner && !may_hold_replicas
    }

    /// Whether this member believes that it is the leader.
    pub fn leads(&self) -> bool {
        self.group().role().is_leader
    }

    /// About how long a write spends on the network between the members.
    #[doc(hidden)]
    pub fn transit_time(&self) -> Duration {
        self.group().raft.transit_time()
    }

    /// Resolves when the node has stopped, with the reason: removed from the cluster, a fatal error, or
    /// [`Error::Stopped`] after [`Node::shutdown`].
    pub async fn stopped(&self) -> Error {
        let mut stopped = self.running().stopped.subscribe();
        match stopped.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or(Error::Stopped),
            Err(_) => Error::Stopped,
        }
    }

    /// Transfers leadership if possible, flushes the engine and stops the node. Once it has been polled, this continues even
    /// if the future is dropped.
    pub async fn shutdown(&self) {
        self.running().shutdown().await;
    }

    /// Metrics of the runtime that runs the node's own tasks.
    #[doc(hidden)]
    pub fn runtime_metrics(&self) -> RuntimeMetrics {
        self.running().runtime.metrics()
    }
}
