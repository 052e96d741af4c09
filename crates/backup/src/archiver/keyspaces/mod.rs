//! Archives the named keyspaces into the timeline of the default keyspace.
//!
//! Their segments and bases are encoded by the same code as the default keyspace's, but the number of requests must not
//! grow with the number of keyspaces. Each member therefore puts the new segments of all keyspaces that it leads into
//! one [pack](packs) a second, and records how far each has come in one head, from which the next leader continues. The
//! leader of the default keyspace also archives the [catalog], and applies [retention].

pub(super) mod catalog;
mod fork;
mod heads;
mod leader;
mod packs;
mod replicas;
pub(super) mod retention;
mod stream;

use super::context::Context;
use super::status::StatusReader;
use leader::Leader;
use parking_lot::Mutex;
use replicas::Replicas;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval, sleep};

/// How often to look for new replicas, unarchived writes and bases that are due. None of that needs a request.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// One poll in this many includes the replicas that [rest](stream::Stream::rests). Polling hundreds of them each time would be
/// much of an idle member's CPU time.
const RESTING_POLLS: u32 = 20;

/// The backup of this member's replicas of named keyspaces.
pub(super) struct KeyspaceArchiver<'a> {
    replicas: Arc<Replicas<'a>>,
    leader: Leader<'a>,
}

impl<'a> KeyspaceArchiver<'a> {
    pub(super) fn new(context: &'a Context) -> Self {
        let replicas = Arc::new(Replicas {
            context,
            streams: Mutex::default(),
            ledger: Mutex::default(),
            log: StatusReader::default(),
        });
        Self { leader: Leader::new(replicas.clone()), replicas }
    }

    pub(super) async fn run(&mut self) -> ! {
        let Self { replicas, leader } = self;
        let upload_log = async {
            let mut ticks = interval(super::log::UPLOAD_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                while leader.round(false).await == Ok(false) {}
            }
        };
        let upload_bases = async {
            loop {
                sleep(POLL_INTERVAL).await;
                replicas.upload_bases(replicas.active_streams()).await;
            }
        };
        // Runs beside the uploads, so that the lag grows while one hangs.
        let observe = async {
            let mut changes = replicas.context.node.watch_local_replicas();
            let mut poll = 0;
            loop {
                if changes.borrow_and_update().has_changed() || poll == 0 {
                    replicas.observe_all();
                } else {
                    replicas.active_streams().iter().for_each(|stream| replicas.observe(stream));
                }
                poll = (poll + 1) % RESTING_POLLS;
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            never = observe => never,
            never = upload_log => never,
            never = upload_bases => never,
        }
    }

    /// Uploads what is left, including the first base of a keyspace that is only seconds old.
    pub(super) async fn flush(&mut self) -> Result<(), String> {
        self.replicas.observe_all();
        while !self.leader.round(true).await? {}
        if self.replicas.upload_bases(self.replicas.streams()).await {
            self.leader.round(true).await?;
        }
        Ok(())
    }
}
