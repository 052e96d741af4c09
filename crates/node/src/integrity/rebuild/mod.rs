//! Rebuilds a member with corrupt or diverged data from its peers.
//!
//! - [`IntegrityMonitor`] detects the problem: a read or the [scrubber](crate::integrity::scrub) hits a corrupt row,
//!   or CORRUPT is raised for this member and a hash comparison confirms it. The member quarantines itself, transfers
//!   leadership, requests a permit from the leader, and stops with [`Error::Rebuild`].
//! - At the next start, before the member joins Raft, [`pull()`] replaces its storage engine with a peer's snapshot.
//! - Back in service, the [`IntegrityMonitor`] compares hashes again and clears this member's CORRUPT alarm if a
//!   majority has the same data.
//!
//! INVARIANT(rebuild-keeps-log): a rebuild changes neither the vote nor the log entries beyond the new state. Every
//! entry that this member acknowledged is still in its log or its state, so any quorum that included it remains valid.
//!
//! Only one member rebuilds at a time, and only while all others are active ([`RebuildPermit`]). A member makes at most
//! [`ATTEMPTS_MAX`] consecutive attempts.

mod error;
mod marker;
mod peers_file;
mod permit;
mod pull;

pub(crate) use marker::RebuildMarker;
pub(crate) use peers_file::{PeersFile, others};
pub(crate) use permit::RebuildPermit;
pub(crate) use pull::{Outgoing, PullServer, Puller, align_log, gap_before_log, pull};

use crate::cluster::membership;
use crate::cluster::successor::find_successor;
use crate::common::config::{Config, EngineKind};
use crate::common::error::Error;
use crate::common::settings::Settings;
use crate::condition::Suitability;
use crate::env::Env;
use crate::integrity::corruption::{self, HashComparison, HashRunner};
use crate::integrity::rebuild::error::RebuildError;
use crate::keyspace::Group;
use crate::peer::error::ProtocolError;
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_core::{Alarm, AlarmKind, Command};
use quorate_proto::peer as pb;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// If a file of this name is in the data directory, a member that has peers checks every page of its engines at the
/// next start, whatever their size. Meant to be created by a panic hook: an engine that panics again while unwinding
/// aborts the process before the corruption is recorded, and would do so after every restart.
pub const SUSPECT_FILE: &str = "SUSPECT";

/// Limit on consecutive rebuilds. Rewriting the data does not help if the disk keeps corrupting it.
pub(crate) const ATTEMPTS_MAX: u32 = 3;

/// After this long in service, a rebuilt member counts as healthy and its attempt count is reset.
const HEALTHY_AFTER: Duration = Duration::from_secs(3600);

/// How often the monitor runs its checks.
const TICK: Duration = Duration::from_millis(500);

/// Minimum interval between hash comparisons.
const COMPARE_INTERVAL: Duration = Duration::from_secs(5);

/// Timeout for the leader's response to a permit request.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether this configuration allows automatic rebuilds.
pub(crate) fn is_enabled(config: &Config) -> bool {
    config.self_rebuild && config.engine != EngineKind::Memory
}

/// Records that the member in `config.data_dir` must be rebuilt before it rejoins.
///
/// # Errors
/// [`Error::Fatal`] if the attempt limit is reached or the disk fails.
pub(crate) fn schedule(config: &Config, env: &dyn Env, reason: &str, peer_urls: Vec<String>) -> Result<(), Error> {
    let before = RebuildMarker::read(&config.data_dir, env)?.unwrap_or_default();
    if before.attempts >= ATTEMPTS_MAX {
        return Err(RebuildError::TooManyAttempts {
            dir: config.data_dir.clone(),
            reason: reason.to_owned(),
            attempts: ATTEMPTS_MAX,
        }
        .into());
    }
    let marker = RebuildMarker { attempts: before.attempts + 1, due: Some(reason.to_owned()), peer_urls };
    marker.write(&config.data_dir, env)
}

/// Monitors this member's data for corruption. Runs until the group is dropped.
pub(crate) struct IntegrityMonitor {
    group: Weak<Group>,
    hashing: HashRunner,
    config: Arc<Settings>,
    env: Arc<dyn Env>,
    stopped: watch::Sender<Option<Error>>,
    /// Consecutive rebuilds before this start.
    attempts: u32,
    started: Instant,
    next_compare: Instant,
    last_logged: String,
}

impl IntegrityMonitor {
    pub(crate) fn new(
        group: &Arc<Group>,
        hashing: HashRunner,
        config: Arc<Settings>,
        env: Arc<dyn Env>,
        stopped: watch::Sender<Option<Error>>,
        attempts: u32,
    ) -> Self {
        let now = Instant::now();
        let group = Arc::downgrade(group);
        let last_logged = String::new();
        Self { group, hashing, config, env, stopped, attempts, started: now, next_compare: now, last_logged }
    }

    pub(crate) async fn run(mut self) {
        loop {
            tokio::time::sleep(TICK).await;
            let Some(group) = self.group.upgrade() else { return };
            let outcome = self.check(&group).await;
            if let Err(error) = outcome {
                self.log_deferred(&error.to_string());
            }
        }
    }

    async fn check(&mut self, group: &Arc<Group>) -> Result<(), Error> {
        if let Some(reason) = group.state.quarantine_reason() {
            let reason = reason.to_owned();
            return self.stop_for_rebuild(group, &reason).await;
        }
        if let Some(corruption) = group.state.store.corruption() {
            return self.on_corruption(group, corruption).await;
        }
        if group.state.store.alarms().contains(&alarm(group)) && Instant::now() >= self.next_compare {
            self.next_compare = Instant::now() + COMPARE_INTERVAL;
            return self.on_alarm(group).await;
        }
        if self.attempts > 0 && self.started.elapsed() >= HEALTHY_AFTER {
            self.attempts = 0;
            RebuildMarker::remove(&self.config.data_dir, self.env.as_ref())?;
        }
        Ok(())
    }

    /// Logs why the rebuild is deferred, unless the reason is unchanged.
    fn log_deferred(&mut self, text: &str) {
        if self.last_logged != text {
            tracing::warn!(text, "rebuild deferred");
            text.clone_into(&mut self.last_logged);
        }
    }

    /// Handles a corrupt row: quarantines the member if it can be rebuilt, and otherwise raises CORRUPT.
    async fn on_corruption(&mut self, group: &Arc<Group>, corruption: String) -> Result<(), Error> {
        if self.may_rebuild(group)? {
            group.state.quarantine(corruption);
            return Ok(());
        }
        let alarm = alarm(group);
        if group.state.store.alarms().contains(&alarm) {
            return Ok(());
        }
        tracing::error!(
            damage = corruption,
            "this member's data is corrupt and will not be rebuilt automatically; raising CORRUPT. If there are \
             other members, remove this one and add it again with an empty data directory. Otherwise restore a \
             snapshot, or copy the readable keys to a new cluster"
        );
        group.write(Command::AlarmActivate(alarm)).await.map(drop)
    }

    /// Handles a CORRUPT alarm for this member. A hash comparison shows whether the alarm is right, or whether a
    /// rebuild has fixed the data. Without a majority the result is unknown and the alarm stays.
    async fn on_alarm(&mut self, group: &Arc<Group>) -> Result<(), Error> {
        let me = group.state.member;
        if group.state.is_catalog_only() {
            tracing::info!("this member no longer stores the data in question; clearing CORRUPT");
            return group.write(Command::AlarmDeactivate(alarm(group))).await.map(drop);
        }
        match corruption::compare_now(group, &self.hashing).await? {
            HashComparison::Wrong(wrong) if wrong.contains(&me) && self.may_rebuild(group)? => {
                group.state.quarantine("its data differs from that of a majority of the members".into());
            }
            HashComparison::Wrong(_) => {}
            HashComparison::Equal { members } => {
                let quorum = membership::data_members(group)?.len() / 2 + 1;
                if self.attempts > 0 && members >= quorum {
                    tracing::info!(members, "this member's data matches the majority again; clearing CORRUPT");
                    group.write(Command::AlarmDeactivate(alarm(group))).await?;
                }
            }
        }
        Ok(())
    }

    fn may_rebuild(&self, group: &Group) -> Result<bool, Error> {
        let alone = membership::members(group)?.len() <= 1;
        Ok(is_enabled(&self.config) && !alone && self.attempts < ATTEMPTS_MAX)
    }

    /// Stops the member for a rebuild once the leader grants a permit.
    async fn stop_for_rebuild(&mut self, group: &Arc<Group>, reason: &str) -> Result<(), Error> {
        let me = group.state.member;
        let role = group.role();
        if role.is_leader {
            // The leader's data is copied to the others, so a quarantined member must not lead. A quarantined
            // successor passes leadership on in the same way.
            let successor = find_successor(group, &self.config, Suitability::Unreachable).ok_or(Error::NoLeader)?;
            group.record_handover(successor, "it has to rebuild its data");
            group.transfer_leadership(successor, membership::STEP_DOWN_TIMEOUT).await;
            return Ok(());
        }
        let leader = role.leader.ok_or(Error::NoLeader)?;
        let request = PeerRequest::Rebuild(pb::RebuildRequest { member_id: me.get() });
        let response = group.peers().call(leader, group.state.keyspace_id.into(), request, PERMIT_TIMEOUT).await;
        match response {
            Ok(PeerResponse::Rebuild(reply)) if reply.refusal.is_empty() => {}
            Ok(PeerResponse::Rebuild(reply)) => {
                self.log_deferred(&reply.refusal);
                return Ok(());
            }
            Ok(_) => return Err(ProtocolError::UnexpectedPermitResponse.into()),
            Err(error) => {
                self.log_deferred(&error.to_string());
                return Ok(());
            }
        }
        let others = membership::members(group)?.into_iter().filter(|member| member.id != me);
        schedule(&self.config, self.env.as_ref(), reason, others.flat_map(|member| member.peer_urls).collect())?;
        crate::common::stop_signal::stop(
            &self.stopped,
            Error::Rebuild(format!("the member rebuilds itself from the others: {reason}")),
        );
        Ok(())
    }
}

fn alarm(group: &Group) -> Alarm {
    Alarm { member: group.state.member, kind: AlarmKind::Corrupt }
}
