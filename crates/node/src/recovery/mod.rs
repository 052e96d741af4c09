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

/// One member's jobs in recoveries. It only connects them; none of them refers back to it.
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
        let lineage = &fleet.cluster().raft.lineage;
        lineage.set_hold(lineage.fork_id(), Some(Hold::Unchecked));
        let rivals = Arc::new(RivalsFile::open(&fleet.config.data_dir, fleet.env().disk())?);
        fleet.is_contested.store(*rivals.get() != Rivals::default(), Ordering::Release);

        let own = Arc::new(OwnView::new(fleet.clone(), rivals.clone()));
        if is_forced {
            own.mark_chosen();
        }
        let scout = Arc::new(Scout {
            config: fleet.config.clone(),
            env: fleet.env().clone(),
            identity: identity.clone(),
            cluster: fleet.cluster().clone(),
            rivals: rivals.clone(),
        });

        let cluster_id = identity.cluster_id;
        let pause = PauseLock::default();
        let trash_steps = Arc::new(TrashSteps::new(fleet.clone(), identity.data_key.is_some()));
        let steps = Arc::new(Steps {
            fleet: fleet.clone(),
            cluster_id,
            own: own.clone(),
            participant: Participant { fleet: fleet.clone(), own: own.clone(), pause: pause.clone() },
            trash: trash_steps.clone(),
        });

        let coordinator = Arc::new(Coordinator {
            config: fleet.config.clone(),
            env: fleet.env().clone(),
            own: own.clone(),
            scout: scout.clone(),
            steps: steps.clone(),
            archive: ArchiveCalls { fleet: fleet.clone(), steps: steps.clone() },
            coordinating: Arc::default(),
        });
        let strangers = Arc::new(Strangers { fleet: fleet.clone(), identity: identity.clone() });
        let watcher = Arc::new(Watcher {
            fleet: fleet.clone(),
            own: own.clone(),
            scout: scout.clone(),
            rivals,
            pause,
            strangers: strangers.clone(),
            follower: Follower { fleet: fleet.clone(), expulsion, coordinating: coordinator.coordinating.clone() },
        });
        let trash = TrashCommands { fleet: fleet.clone(), cluster_id, steps: steps.clone() };
        let departure = Arc::new(Departure {
            fleet,
            identity,
            own,
            scout,
            watcher: watcher.clone(),
            steps: steps.clone(),
            trash_steps,
        });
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
