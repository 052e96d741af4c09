//! Executes a plan's operations on the named keyspaces.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use quorate_proto::quorate_v1::KeyspaceStatus;
use tokio::task::JoinHandle;

use super::admin::{self, Admin, holder, holders};
use super::layout::{Keyspace, Layout, REPLICAS};
use super::{Crowd, checks, scratch};
use crate::chaos::plan::Operation;
use crate::chaos::timeline::Timeline;
use crate::client::Target;
use crate::cluster::Cluster;

/// An operation begins up to this long before its fault, so that faults interrupt it at different stages.
const HEAD_START_MAX_MS: usize = 400;

/// Manages the named keyspaces of one episode. It must run on a [`tokio::task::LocalSet`].
#[derive(Debug)]
pub struct Operator {
    layout: Layout,
    admin: Admin,
    timeline: Arc<Timeline>,
}

/// An operation that has begun.
#[derive(Debug)]
pub enum Pending {
    /// A member is draining.
    Drain {
        /// The member's ID.
        member_id: u64,
        /// Whether the member must become empty before the drain is cancelled.
        must_complete: bool,
    },
    /// The keyspace with this name is changing its number of replicas.
    Resize(String),
    /// The request that creates the scratch keyspace.
    CreateScratch(JoinHandle<Result<()>>),
    /// The request that deletes the scratch keyspace.
    DeleteScratch(JoinHandle<Result<()>>),
}

/// The members that hold a keyspace.
#[derive(Debug, PartialEq, Eq)]
pub struct Placement {
    /// The keyspace's name.
    pub keyspace: String,
    /// Each replica's member ID, and whether it is leaving.
    replicas: Vec<(u64, bool)>,
}

impl Placement {
    fn of(status: &KeyspaceStatus) -> Placement {
        let replicas = status.replicas.iter().map(|replica| (replica.member_id, replica.is_leaving)).collect();
        Placement { keyspace: status.name.clone(), replicas }
    }
}

impl Operator {
    /// Creates an operator for the cluster whose default keyspace is `default`.
    pub fn new(layout: Layout, default: &Target, timeline: Arc<Timeline>) -> Operator {
        Operator { layout, admin: Admin { default: default.clone() }, timeline }
    }

    /// The named keyspaces without a workload, except the scratch keyspace.
    pub fn crowd(&self) -> Crowd {
        Crowd { targets: self.layout.crowd.iter().map(|name| self.admin.default.named(name)).collect() }
    }

    /// The named keyspaces that have a workload.
    pub fn targets(&self) -> impl Iterator<Item = Target> {
        self.layout.keyspaces.iter().map(|keyspace| self.admin.default.named(&keyspace.name))
    }

    /// The keyspaces that may be stored in any zone, starting with the default. The cluster's backup covers these.
    pub fn unrestricted_targets(&self) -> Vec<Target> {
        let named = self.layout.keyspaces.iter().filter(|keyspace| keyspace.zones.is_empty());
        let named = named.map(|keyspace| self.admin.default.named(&keyspace.name));
        [self.admin.default.clone()].into_iter().chain(named).collect()
    }

    /// Creates the keyspaces, and waits until they are healthy.
    ///
    /// # Errors
    /// When a creation fails or does not complete.
    pub async fn create_keyspaces(&self) -> Result<()> {
        for Keyspace { name, zones } in &self.layout.keyspaces {
            self.admin.create(name, zones).await?;
        }
        for name in &self.layout.crowd {
            self.admin.create(name, &[]).await?;
        }
        self.wait_healthy().await
    }

    async fn wait_healthy(&self) -> Result<()> {
        let all = self.admin.wait_healthy().await?;
        let named = all.iter().skip(1).filter(|status| !self.layout.crowd.contains(&status.name));
        let named: Vec<String> = named.map(|it| format!("{} on {:?}", it.name, holders(it))).collect();
        self.timeline.log(&format!("  healthy: {}", named.join(", ")));
        Ok(())
    }

    /// Begins an operation. `variant` selects its keyspace, member and timing.
    ///
    /// # Errors
    /// When the cluster rejects it.
    pub async fn begin(&self, operation: Operation, variant: usize) -> Result<Pending> {
        let count = self.layout.keyspaces.len();
        let keyspace = &self.layout.keyspaces[variant % count];
        let choice = variant / count;
        let admin = self.admin.clone();
        let pending = match operation {
            Operation::Drain | Operation::CancelledDrain => {
                let replicas = admin.status(&keyspace.name).await?.replicas;
                let present: Vec<_> = replicas.iter().filter(|replica| holder(replica).is_some()).collect();
                let replica = present.iter().cycle().nth(choice).context("a keyspace has no replica")?;
                self.timeline.log(&format!("draining {}", replica.member_name));
                admin.set_draining(replica.member_id, true).await?;
                Pending::Drain { member_id: replica.member_id, must_complete: operation == Operation::Drain }
            }
            Operation::Resize => {
                let replicas = keyspace.other_sizes()[choice % keyspace.other_sizes().len()];
                self.timeline.log(&format!("changing {} to {replicas} replicas", keyspace.name));
                admin.set_replicas(&keyspace.name, replicas).await?;
                Pending::Resize(keyspace.name.clone())
            }
            Operation::CreateScratch => {
                self.timeline.log("creating the scratch keyspace");
                Pending::CreateScratch(tokio::task::spawn_local(async move { admin.create(scratch::NAME, &[]).await }))
            }
            Operation::DeleteScratch => {
                scratch::check_filled(&admin).await?;
                self.timeline.log("deleting the scratch keyspace");
                Pending::DeleteScratch(tokio::task::spawn_local(async move { admin.delete(scratch::NAME).await }))
            }
        };
        tokio::time::sleep(Duration::from_millis((variant % HEAD_START_MAX_MS) as u64)).await;
        Ok(pending)
    }

    /// Completes an operation after its fault. It does not wait for the moves that undo a drain or a resize, so those
    /// overlap the next fault.
    ///
    /// # Errors
    /// When the operation fails or does not complete.
    pub async fn complete(&self, pending: Pending) -> Result<()> {
        let outcome = match pending {
            Pending::Drain { member_id, must_complete } => {
                if must_complete {
                    self.admin.drain(member_id).await?;
                }
                let left = self.admin.set_draining(member_id, false).await?.keyspaces;
                format!("cancelled the drain, with {} replicas left", left.len())
            }
            Pending::Resize(name) => {
                self.wait_healthy().await?;
                self.admin.set_replicas(&name, REPLICAS).await?;
                format!("changing {name} back to {REPLICAS} replicas")
            }
            Pending::CreateScratch(request) => {
                request.await??;
                scratch::fill(&self.admin).await?;
                "created the scratch keyspace".to_owned()
            }
            Pending::DeleteScratch(request) => {
                request.await??;
                scratch::wait_deleted(&self.admin).await?;
                "deleted the scratch keyspace".to_owned()
            }
        };
        self.timeline.log(&format!("  {outcome}"));
        Ok(())
    }

    /// Waits until no keyspace needs `member` for its quorum. With `drain`, also moves all replicas off it.
    ///
    /// # Errors
    /// When that does not complete.
    pub async fn prepare_removal(&self, member: usize, drain: bool) -> Result<()> {
        if !drain {
            return self.wait_healthy().await;
        }
        let everyone = self.admin.status("default").await?.replicas;
        let replica = everyone.iter().find(|it| holder(it) == Some(member)).context("the member is not listed")?;
        self.admin.drain(replica.member_id).await?;
        self.timeline.log(&format!("  drained m{member}"));
        Ok(())
    }

    /// The member that leads a keyspace, if any.
    pub async fn leader(&self, keyspace: &str) -> Option<usize> {
        self.admin.status(keyspace).await.ok()?.replicas.iter().find(|it| it.role == "leader").and_then(holder)
    }

    /// The members that hold a keyspace now.
    ///
    /// # Errors
    /// When no member lists the keyspace.
    pub async fn placement(&self, keyspace: &str) -> Result<Placement> {
        Ok(Placement::of(&self.admin.status(keyspace).await?))
    }

    /// The healthy named keyspaces with an odd number of replicas. Every partition leaves each a connected majority.
    ///
    /// # Errors
    /// When no member lists the keyspaces.
    pub async fn odd_placements(&self) -> Result<Vec<Placement>> {
        let is_odd = |it: &&KeyspaceStatus| it.state == "healthy" && !it.replicas.len().is_multiple_of(2);
        let has_workload = |it: &&KeyspaceStatus| self.layout.keyspaces.iter().any(|known| known.name == it.name);
        Ok(self.admin.list().await?.iter().filter(has_workload).filter(is_odd).map(Placement::of).collect())
    }

    /// Whether no member knows of a move since `placement`.
    pub async fn is_unchanged(&self, placement: &Placement) -> bool {
        for client in self.admin.default.clients(Duration::from_secs(5)) {
            if admin::list(&client).await.is_ok_and(|all| all.iter().all(|it| Placement::of(it) != *placement)) {
                return false;
            }
        }
        true
    }

    /// Deletes the scratch keyspace if it exists, and waits until all keyspaces are healthy.
    ///
    /// # Errors
    /// When that does not complete.
    pub async fn settle(&self) -> Result<()> {
        if self.admin.list().await?.iter().any(|status| status.name == scratch::NAME) {
            self.complete(self.begin(Operation::DeleteScratch, 0).await?).await?;
        }
        self.wait_healthy().await
    }

    /// Records a violation for each replica on a disk outside its keyspace's zones.
    ///
    /// # Errors
    /// When a data directory cannot be read.
    pub fn check_zones(&self, cluster: &Cluster) -> Result<()> {
        checks::replicas_are_in_zones(&self.layout, cluster, &self.timeline)
    }

    /// Runs the final checks on all replicas, once the workloads have stopped.
    ///
    /// # Errors
    /// When the keyspaces do not converge.
    pub async fn check_replicas(&self, cluster: &Cluster) -> Result<()> {
        checks::converged(&self.admin, cluster, &self.timeline).await?;
        self.check_zones(cluster)
    }

    /// Records a violation for each value on a disk outside its keyspace's zones. The disks must not be encrypted.
    ///
    /// # Errors
    /// When the search fails.
    pub fn check_values(&self, cluster: &Cluster) -> Result<()> {
        checks::values_are_in_zones(&self.layout, &self.admin.default, cluster, &self.timeline)
    }
}
