//! Compares this member's timelines with its peers', and recovers keyspaces from a lost quorum or a split brain.
//!
//! Everything here starts from the same input: the [`views`] that members give of themselves without a quorum,
//! gathered into a [`picture`]. The [`watcher`] uses that to hold replicas out of service or to let them follow another
//! timeline. The [`command`] turns it into a [`plan`] for an operator, and has the members execute its [`steps`].
//! [`force`] checks a forced start against it. The decisions on timelines are in [`crate::timeline`].

mod command;
pub(crate) mod departure;
pub(crate) mod force;
pub(crate) mod keyspace_command;
mod picture;
mod plan;
pub(crate) mod rollback;
mod rpc;
mod sides;
pub(crate) mod steps;
mod trash;
pub(crate) mod views;
pub(crate) mod watcher;

use crate::cluster::expulsion::Expulsion;
use crate::common::error::Error;
use crate::data_dir::identity::DataIdentity;
use crate::fleet::Fleet;
use crate::raft::Hold;
use command::Coordinator;
use command::archive::ArchiveCalls;
use departure::Departure;
use quorate_proto::fleet_v1::Rivals;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use steps::Steps;
use steps::survivor::{Participant, PauseLock};
use steps::trash::TrashSteps;
use trash::TrashCommands;
use views::own::OwnView;
use views::rivals_file::RivalsFile;
use views::scout::Scout;
use watcher::Watcher;
use watcher::follow::Follower;
use watcher::strangers::Strangers;

/// One member's jobs in recoveries. It only connects them; none of them refers back to it. Only the jobs
/// that send the fleet's requests hold the [`Fleet`].
pub(crate) struct Recovery {
    pub coordinator: Arc<Coordinator>,
    pub departure: Arc<Departure>,
    pub steps: Arc<Steps>,
    pub strangers: Arc<Strangers>,
    pub trash: TrashCommands,
    pub watcher: Arc<Watcher>,
}

impl Recovery {
    /// Holds the default keyspace's replica until the first [comparison](Watcher::compare). Blocks on the disk.
    pub fn new(
        fleet: Arc<Fleet>,
        identity: DataIdentity,
        expulsion: Expulsion,
        is_forced: bool,
    ) -> Result<Self, Error> {
        let Fleet { config, catalog, replicas, retirement, trash, archive, is_contested, .. } = &*fleet;
        let cluster = fleet.cluster();
        let env = fleet.env();
        let lineage = &cluster.raft.lineage;
        lineage.set_hold(lineage.fork_id(), Some(Hold::Unchecked));
        let rivals = Arc::new(RivalsFile::open(&config.data_dir, env.disk())?);
        is_contested.store(*rivals.get() != Rivals::default(), Ordering::Release);

        let own = Arc::new(OwnView::new(config.clone(), replicas.clone(), fleet.reporter.clone(), rivals.clone()));
        if is_forced {
            own.mark_chosen();
        }
        let scout = Arc::new(Scout {
            config: config.clone(),
            env: env.clone(),
            identity: identity.clone(),
            cluster: cluster.clone(),
            rivals: rivals.clone(),
        });

        let cluster_id = identity.cluster_id;
        let pause = PauseLock::default();
        let trash_steps = Arc::new(TrashSteps::new(fleet.clone(), identity.data_key.is_some()));
        let steps = Arc::new(Steps {
            config: config.clone(),
            cluster: cluster.clone(),
            catalog: catalog.clone(),
            reconciler: fleet.edited.clone(),
            archive: archive.clone(),
            trash: trash.clone(),
            cluster_id,
            own: own.clone(),
            participant: Participant {
                config: config.clone(),
                cluster: cluster.clone(),
                archive: archive.clone(),
                is_contested: is_contested.clone(),
                own: own.clone(),
                pause: pause.clone(),
            },
            trash_steps: trash_steps.clone(),
        });

        let coordinator = Arc::new(Coordinator {
            config: config.clone(),
            env: env.clone(),
            own: own.clone(),
            scout: scout.clone(),
            steps: steps.clone(),
            archive: ArchiveCalls {
                config: config.clone(),
                env: env.clone(),
                archive: archive.clone(),
                steps: steps.clone(),
            },
            coordinating: Arc::default(),
        });
        let strangers = Arc::new(Strangers {
            config: config.clone(),
            cluster: cluster.clone(),
            reports: fleet.strangers.clone(),
            identity: identity.clone(),
        });
        let watcher = Arc::new(Watcher {
            config: config.clone(),
            cluster: cluster.clone(),
            replicas: replicas.clone(),
            is_contested: is_contested.clone(),
            has_started_replicas: fleet.has_started_replicas.clone(),
            own: own.clone(),
            scout: scout.clone(),
            rivals,
            pause,
            strangers: strangers.clone(),
            follower: Follower {
                cluster: cluster.clone(),
                catalog: catalog.clone(),
                retirement: retirement.clone(),
                trash: trash.clone(),
                expulsion,
                coordinating: coordinator.coordinating.clone(),
            },
        });
        let departure = Arc::new(Departure {
            cluster: cluster.clone(),
            replicas: replicas.clone(),
            retirement: retirement.clone(),
            trash: trash.clone(),
            identity,
            own,
            scout,
            watcher: watcher.clone(),
            steps: steps.clone(),
            trash_steps,
        });
        let trash = TrashCommands { fleet, cluster_id, steps: steps.clone() };
        Ok(Self { coordinator, departure, steps, strangers, trash, watcher })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn modules_import_in_no_cycle() {
        for folder in ["recovery", "recovery/plan", "recovery/steps", "recovery/views", "recovery/watcher"] {
            quorate_testkit::assert_no_import_cycles(concat!(env!("CARGO_MANIFEST_DIR"), "/src"), folder);
        }
    }
}
