//! Compares this member's timelines with its peers', and recovers keyspaces from a lost quorum or a split brain.
//!
//! Everything here starts from the same input: the [`views`] that members give of themselves without a quorum,
//! gathered into a [`picture`]. The [`watcher`] uses that to hold replicas out of service or to let them
//! [`follow`]. The [`command`] turns it into a [`plan`] for an operator, and [`force`] checks a
//! forced start against it. The decisions on timelines are in [`crate::timeline`].

mod archive_calls;
mod archive_plan;
mod command;
mod follow;
pub(crate) mod force;
mod named;
mod picture;
mod plan;
mod restore_plan;
mod rivals_file;
pub(crate) mod rollback;
mod rpc;
mod sides;
mod strangers;
mod survivor;
mod trash_calls;
mod trash_listing;
mod trash_transfer;
mod undelete;
mod views;
mod watcher;

pub(crate) use views::has_other_timeline;

use crate::cluster::expulsion::Expulsion;
use crate::common::error::Error;
use crate::data_dir::identity::DataIdentity;
use crate::fleet::Fleet;
use crate::raft::Hold;
use parking_lot::Mutex;
use quorate_proto::fleet_v1::Rivals;
use rivals_file::RivalsFile;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::Instant;

/// One member's part in recoveries.
pub(crate) struct Recovery {
    fleet: Arc<Fleet>,
    identity: DataIdentity,
    expulsion: Expulsion,
    rivals: RivalsFile,
    /// Locked while holds are decided or a timeline begins.
    pause: tokio::sync::Mutex<Option<survivor::Pause>>,
    /// Held while this member coordinates a recovery.
    coordinating: tokio::sync::Mutex<()>,
    /// When an operator made this member the survivor.
    chosen_at: Mutex<Option<Instant>>,
    transfers: trash_transfer::Transfers,
    /// Held while an entry of this member's trash is restored, because its engine can be open only once.
    restoring: tokio::sync::Mutex<()>,
}

impl Recovery {
    /// Holds the default keyspace's replica until the first [comparison](Self::compare). Blocks on the disk.
    pub fn new(
        fleet: Arc<Fleet>,
        identity: DataIdentity,
        expulsion: Expulsion,
        is_forced: bool,
    ) -> Result<Arc<Self>, Error> {
        let lineage = &fleet.cluster().raft.lineage;
        lineage.set_hold(lineage.fork_id(), Some(Hold::Unchecked));
        let rivals = RivalsFile::open(&fleet.config.data_dir, fleet.env().disk())?;
        fleet.is_contested.store(*rivals.get() != Rivals::default(), Ordering::Release);
        Ok(Arc::new(Self {
            restoring: tokio::sync::Mutex::default(),
            fleet,
            identity,
            expulsion,
            rivals,
            pause: tokio::sync::Mutex::default(),
            coordinating: tokio::sync::Mutex::default(),
            chosen_at: Mutex::new(is_forced.then(Instant::now)),
            transfers: trash_transfer::Transfers::default(),
        }))
    }
}
