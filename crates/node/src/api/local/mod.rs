//! [`LocalKeyspace`]: executes requests on one replica of this member. The methods of [`Keyspace`] that
//! have the same names document them.
//!
//! Every request is validated here or below, so gRPC, JSON, embedded and forwarded calls get the same checks.

mod browse;
mod execute;
mod leases;
mod lost_cluster;
mod past;
mod read;
mod serving;

pub use read::RangeReader;

use crate::api::{Header, Keyspace, WithHeader};
use crate::cluster::membership;
use crate::common::budget::Use;
use crate::common::error::Error;
use crate::common::stages::{self, Stage};
use crate::keyspace::watch::{WatchControl, WatchCreate, WatchStream};
use crate::keyspace::{Group, Written};
use crate::lifecycle::Running;
use crate::replica::Replica;
use quorate_core::{AuthState, Caller, Command, KeyRange, Rejection, Revision};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How often to check whether a physical compaction has finished.
const COMPACTION_POLL: Duration = Duration::from_millis(10);

/// Internal: this is public only for `quorate-server`, and may change in any release.
#[doc(hidden)]
#[derive(Clone)]
pub struct LocalKeyspace {
    pub(super) running: Arc<Running>,
    pub(super) replica: Arc<Replica>,
    pub(super) caller: Caller,
}

impl LocalKeyspace {
    pub(super) fn group(&self) -> &Arc<Group> {
        &self.replica.group
    }

    pub(super) fn with_caller(&self, caller: Caller) -> Self {
        Self { running: self.running.clone(), replica: self.replica.clone(), caller }
    }

    /// The same keyspace, through the handle that forwards calls if this replica stops serving.
    pub fn forwarding(&self) -> Keyspace {
        let Self { running, replica, caller } = self.clone();
        Keyspace { running, id: replica.group.state.keyspace_id, name: replica.keyspace.as_str().into(), caller }
    }

    pub fn check_read(&self, range: &KeyRange) -> Result<(), Rejection> {
        self.auth().check_read(&self.caller, range)
    }

    /// As [`Self::check_read`], for a watch that is already open. A change to other users or roles does not fail it.
    pub(super) fn check_continued_read(&self, range: &KeyRange) -> Result<(), Rejection> {
        let auth = self.auth();
        auth.check_user(&self.caller)?;
        match &self.caller {
            Caller::User { name, .. } => auth.check_read(&auth.authenticated_caller(name), range),
            Caller::System | Caller::Anonymous => auth.check_read(&self.caller, range),
        }
    }

    /// Signaled after users, roles or the authentication switch may have changed, or a token was revoked.
    pub fn watch_auth(&self) -> tokio::sync::watch::Receiver<()> {
        self.group().state.watch_auth()
    }

    pub fn header(&self) -> Header {
        self.header_at(self.group().state.store.revision())
    }

    /// The leader that this replica knows of.
    pub fn leader(&self) -> Option<quorate_core::MemberId> {
        self.group().role().leader
    }

    pub fn header_at(&self, revision: Revision) -> Header {
        Header {
            cluster_id: self.replica.cluster_id,
            member_id: self.group().state.member,
            revision,
            raft_term: self.group().role().term,
        }
    }

    pub async fn catch_up(&self) -> Result<(), Error> {
        self.check_running()?;
        self.group().linearize().await
    }

    pub async fn compact(&self, revision: Revision, physical: bool) -> Result<WithHeader<()>, Error> {
        self.check_serves_data()?;
        let written = self.write(Command::Compact { revision }).await?;
        let began = Instant::now();
        while physical && !self.group().state.store.compaction_done(revision) {
            self.check_running()?;
            tokio::time::sleep(COMPACTION_POLL).await;
        }
        if physical {
            // The next status must show the freed space. Maintenance reports a failure to measure it.
            let store = self.group().state.store.clone();
            crate::env::disk_reads::run(move || drop(store.engine_usage())).await?;
            stages::record(Stage::Engine, began.elapsed());
        }
        Ok(WithHeader { header: self.header_at(written.revision), body: () })
    }

    pub fn watch_stream(&self) -> (WatchControl, WatchStream) {
        self.group().state.hub.stream()
    }

    pub(super) fn check_watch(&self, create: &WatchCreate) -> Result<(), Error> {
        self.check_running()?;
        self.check_serves_data()?;
        Ok(self.check_read(&create.range)?)
    }

    pub(super) fn check_resumed_watch(&self, create: &WatchCreate) -> Result<(), Error> {
        self.check_running()?;
        self.check_serves_data()?;
        Ok(self.check_continued_read(&create.range)?)
    }

    pub(super) async fn write(&self, command: Command) -> Result<Written, Error> {
        self.check_running()?;
        self.group().write_as(&self.caller, command).await
    }

    /// Writes a command on users, roles or alarms that adds `cost` bytes to the quota's usage.
    pub(super) async fn write_system_rows(&self, command: Command, cost: usize) -> Result<Written, Error> {
        if cost == 0 {
            return self.write(command).await;
        }
        self.check_running()?;
        // Apply checks this too, but by then an unauthorized caller could have raised the alarm.
        self.check_root()?;
        let _reservation = self.group().admit_system_rows(cost).await?;
        self.write(command).await
    }

    pub(super) fn reject_on_learner(&self) -> Result<(), Error> {
        let me = self.group().state.member.get();
        // A member awaiting automatic promotion serves like a voter. Its reads get their index from the leader as
        // usual.
        let learner = self.group().role().is_learner
            && !self.serves_as_learner()
            && membership::members(self.group())?.iter().any(|m| m.id.get() == me && m.is_learner);
        if learner { Err(Error::NotSupportedForLearner) } else { Ok(()) }
    }

    /// Fails unless this member serves requests on keys and leases.
    pub(super) fn check_serves_data(&self) -> Result<(), Error> {
        self.group().state.check_has_data()?;
        self.reject_on_learner()
    }

    /// Clients find autopilot's learners in the member list, and some never leave a member that rejects them as one.
    pub(super) fn serves_as_learner(&self) -> bool {
        self.group().state.is_catalog_only() || self.running.autopilot.is_some()
    }

    /// Fails if the group has stopped or this member is out of service.
    pub(super) fn check_running(&self) -> Result<(), Error> {
        self.check_intact()?;
        self.group().check_not_held()
    }

    /// Fails if the group has stopped or this member is quarantined.
    pub(super) fn check_intact(&self) -> Result<(), Error> {
        if let Some(error) = self.group().state.failure() {
            return Err(error);
        }
        self.quarantine_message().map_or(Ok(()), |reason| Err(Error::Rebuild(reason)))
    }

    /// If this member rejects clients, returns the reason.
    pub(super) fn out_of_service(&self) -> Option<String> {
        self.quarantine_message().or_else(|| self.group().hold_message())
    }

    fn quarantine_message(&self) -> Option<String> {
        let reason = self.group().state.quarantine_reason()?;
        Some(format!("etcdserver: the member is out of service until it has rebuilt itself: {reason}"))
    }

    pub(super) fn auth(&self) -> Arc<AuthState> {
        self.group().state.store.auth()
    }

    /// Checks that the caller has the root role, according to this member's state.
    pub(super) fn check_root(&self) -> Result<(), Rejection> {
        self.auth().check_root(&self.caller)
    }

    /// Runs a scan of the whole store on a dedicated thread. Fails if too many such scans are running.
    pub(super) async fn spawn_full_scan<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let permit = self.replica.resources.budget.try_reserve(Use::Scans, 1).ok_or(Error::TooManyHeavy)?;
        let work = move |is_canceled: &dyn Fn() -> bool| {
            let _permit = permit;
            work(is_canceled)
        };
        self.spawn_blocking(name, work).await
    }

    /// Runs long blocking work on a dedicated thread. `work` receives a function that reports whether it was canceled.
    pub(super) async fn spawn_blocking<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let task = async move {
            let outcome = work(&|| sender.is_closed());
            // The caller may have given up.
            let _ = sender.send(outcome);
        };
        self.running.env.spawn_dedicated(name, Box::pin(task));
        receiver.await.map_err(|_| Error::Stopped)
    }
}
