//! Compares this member's timelines with its peers', before it serves and from time to time afterwards, and puts each
//! replica on the [`Course`] that follows.

pub(super) mod follow;
mod round;
pub(super) mod strangers;

use super::picture::{Picture, View};
use super::rpc;
use super::steps::survivor::PauseLock;
use super::views::member_addresses;
use super::views::own::OwnView;
use super::views::rivals_file::RivalsFile;
use super::views::scout::Scout;
use crate::common::error::Error;
use crate::common::settings::Settings;
use crate::env::blocking;
use crate::fleet::replicas::Replicas;
use crate::keyspace::Group;
use crate::raft::{self, Hold};
use crate::timeline::course::Course;
use crate::timeline::history;
use follow::Follower;
use futures::future::join_all;
use quorate_proto::fleet_v1::{History, Stamp};
use round::Round;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use strangers::Strangers;

/// The interval between comparisons while all is well, in election timeouts. A message from another timeline starts
/// one at once.
const CALM_ELECTIONS: u32 = 5;

pub(crate) struct Watcher {
    pub(super) config: Arc<Settings>,
    pub(super) cluster: Arc<Group>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) is_contested: Arc<AtomicBool>,
    pub(super) has_started_replicas: Arc<AtomicBool>,
    pub(super) own: Arc<OwnView>,
    pub(super) scout: Arc<Scout>,
    pub(super) rivals: Arc<RivalsFile>,
    pub(super) pause: PauseLock,
    pub(super) strangers: Arc<Strangers>,
    pub(super) follower: Follower,
}

impl Watcher {
    /// Runs until the watcher is dropped.
    pub async fn run(watcher: Weak<Self>) {
        let Some(started) = watcher.upgrade() else { return };
        let alert = started.cluster.peers().timeline_alert.clone();
        let election = started.config.election_timeout;
        let mut is_contested = started.is_contested.load(Ordering::Acquire);
        drop(started);
        let mut last_error = None;
        loop {
            let interval = if is_contested { election / 4 } else { election * CALM_ELECTIONS };
            let is_alerted = tokio::time::timeout(interval, alert.notified()).await.is_ok();
            let Some(watcher) = watcher.upgrade() else { return };
            let error = watcher.compare_after(is_alerted).await.err();
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                tracing::warn!(%error, "cannot settle this member's timeline yet");
            }
            last_error = error;
            is_contested = watcher.is_contested.load(Ordering::Acquire);
            let is_following = matches!(watcher.cluster.raft.lineage.hold(), Some(Hold::Following { .. }));
            drop(watcher);
            // A rival raises the alert with every message.
            tokio::time::sleep(if is_following { election / 10 } else { election / 2 }).await;
        }
    }

    /// Asks at every recorded address, and sets the holds.
    pub async fn compare(&self) -> Result<(), Error> {
        self.compare_after(false).await
    }

    async fn compare_after(&self, is_alerted: bool) -> Result<(), Error> {
        let lineage = &self.cluster.raft.lineage;
        let before = (lineage.fork_id(), lineage.hold());
        let has_started_replicas = self.has_started_replicas.load(Ordering::Acquire);
        let is_calm = !is_alerted && !self.is_contested.load(Ordering::Acquire);
        let brief = if is_calm { self.scout.ask_briefly().await? } else { None };
        let is_detailed = brief.is_none();
        let others = match brief {
            Some(views) => views,
            None => self.scout.ask_everyone().await?,
        };
        let mut pause = self.pause.lock().await;
        // The answers are from before a step of a recovery.
        if before != (lineage.fork_id(), lineage.hold()) {
            return Ok(());
        }
        pause.take_if(|pause| pause.has_ended() || lineage.hold() != Some(Hold::Paused));
        let picture = self.own.picture(others, is_detailed)?;
        let obstacle = self.strangers.report(&picture)?;
        let obstacle = obstacle.map(|reason| Hold::Out { reason });
        if !is_detailed && !history::is_forking(&picture.own().standing) {
            lineage.set_hold(before.0, obstacle);
            drop(pause);
            return self.begin_history(&picture).await;
        }
        let default = blocking(|| picture.default_kin());
        let course = default.family.course(0);
        let successor = match course {
            Course::Follow { replica, .. } => Some(&picture.views[replica]),
            Course::Serve | Course::Prevail | Course::StayOut(_) => None,
        };
        if pause.is_some() && successor.is_none() {
            return Ok(());
        }
        // Whether two timelines are rivals also depends on their named keyspaces.
        let is_undecided = !has_started_replicas && default.dissenters().next().is_some();
        let obstacle = obstacle.or(before.1.clone().filter(|hold| is_undecided && *hold == Hold::Unchecked));
        let mut round = Round::new(&self.replicas, &self.rivals);
        blocking(|| {
            round.steer(&self.replicas.default, &default, course, obstacle);
            round.steer_named(&picture, &default, successor);
        });
        round.finish(has_started_replicas, &self.is_contested)?;
        drop(pause);
        if lineage.split_brain().is_some() {
            // Sides that have removed each other exchange no other messages.
            let unaware = default.dissenters().filter(|view| view.has_answered && !view.sees_split_brain());
            let timeline = history::timeline_id(history::of(&picture.own().standing));
            let alerts: Vec<_> =
                unaware.map(|view| rpc::alert(self.cluster.state.env.as_ref(), view, timeline)).collect();
            join_all(alerts).await;
        }
        // The standing is final only if the replica had left its group before it was read.
        let is_final = !matches!(before.1, None | Some(Hold::Unchecked)) && has_started_replicas;
        match course {
            Course::Follow { replica, needs_trash } if is_final => {
                self.follower.follow(picture.own(), &picture.views[replica], needs_trash).await
            }
            Course::Serve | Course::Prevail => self.follower.adopt_keyspaces(&picture, &default).await,
            Course::Follow { .. } | Course::StayOut(_) => Ok(()),
        }
    }

    /// Gives a cluster from before timelines its root, once every member has said that it knows no other.
    async fn begin_history(&self, picture: &Picture) -> Result<(), Error> {
        let cluster = &self.cluster;
        let role = cluster.role();
        let own = &picture.own().standing;
        if !role.is_leader
            || history::of(own).root != 0
            || own.applied.is_none_or(|applied| applied.term != role.term.get())
        {
            return Ok(());
        }
        let mut known = History::default();
        for member in member_addresses(cluster)? {
            let is_member = |view: &&View| view.member.id == member.id && view.standing.cluster_id == own.cluster_id;
            let is_current =
                |view: &&View| view.standing.applied.is_some_and(|applied| applied.term == role.term.get());
            let Some(view) = picture.views.iter().find(is_member).filter(is_current) else { return Ok(()) };
            let stamp = Stamp { history: view.standing.history.clone(), ..Stamp::default() };
            history::apply_stamp(&mut known, stamp, Default::default());
        }
        if known.root == 0 {
            known.root = cluster.state.env.random_u64().max(1);
        }
        // The next round repeats a proposal that fails.
        let stamp = Stamp { history: Some(known), ..Stamp::default() };
        cluster.raft.propose(raft::stamp_body(&stamp), role.term, drop).await;
        Ok(())
    }
}
