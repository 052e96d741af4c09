//! Compares this member's timelines with its peers', before it serves and from time to time afterwards, and puts each
//! replica on the [`Course`] that follows.

use super::picture::{Kin, Picture, View};
use super::{Recovery, rpc};
use crate::common::error::Error;
use crate::common::ids::ReplicaId;
use crate::common::rare_path;
use crate::env::blocking;
use crate::raft::{self, Hold};
use crate::replica::Replica;
use crate::timeline::course::Course;
use crate::timeline::history::{self, fork_id};
use crate::timeline::relation::{Relation, relation};
use futures::future::join_all;
use quorate_proto::fleet_v1::{Activity, HeldReplica, History, Rivals, Stamp};
use std::sync::Weak;
use std::sync::atomic::Ordering;

/// The interval between comparisons while all is well, in election timeouts. A message from another timeline starts
/// one at once.
const CALM_ELECTIONS: u32 = 5;

impl Recovery {
    /// Runs until the recovery is dropped.
    pub async fn watch(recovery: Weak<Self>) {
        let Some(fleet) = recovery.upgrade().map(|recovery| recovery.fleet.clone()) else { return };
        let alert = fleet.cluster().peers().timeline_alert.clone();
        let election = fleet.config.election_timeout;
        let mut is_contested = fleet.is_contested.load(Ordering::Acquire);
        drop(fleet);
        let mut last_error = None;
        loop {
            let interval = if is_contested { election / 4 } else { election * CALM_ELECTIONS };
            let is_alerted = tokio::time::timeout(interval, alert.notified()).await.is_ok();
            let Some(recovery) = recovery.upgrade() else { return };
            let error = recovery.compare_after(is_alerted).await.err();
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                tracing::warn!(%error, "cannot settle this member's timeline yet");
            }
            last_error = error;
            is_contested = recovery.fleet.is_contested.load(Ordering::Acquire);
            let is_following = matches!(recovery.fleet.cluster().raft.lineage.hold(), Some(Hold::Following { .. }));
            drop(recovery);
            // A rival raises the alert with every message.
            tokio::time::sleep(if is_following { election / 10 } else { election / 2 }).await;
        }
    }

    /// Asks at every recorded address, and sets the holds.
    pub async fn compare(&self) -> Result<(), Error> {
        self.compare_after(false).await
    }

    async fn compare_after(&self, is_alerted: bool) -> Result<(), Error> {
        let fleet = &self.fleet;
        let lineage = &fleet.cluster().raft.lineage;
        let before = (lineage.fork_id(), lineage.hold());
        let has_started_replicas = fleet.has_started_replicas.load(Ordering::Acquire);
        let is_calm = !is_alerted && !fleet.is_contested.load(Ordering::Acquire);
        let brief = if is_calm { self.ask_briefly().await? } else { None };
        let is_detailed = brief.is_none();
        let others = match brief {
            Some(views) => views,
            None => self.ask_everyone().await?.views,
        };
        let mut pause = self.pause.lock().await;
        // The answers are from before a step of a recovery.
        if before != (lineage.fork_id(), lineage.hold()) {
            return Ok(());
        }
        pause.take_if(|pause| pause.has_ended() || lineage.hold() != Some(Hold::Paused));
        let picture = self.picture(others, is_detailed)?;
        let obstacle = self.report_strangers(&picture)?;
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
        let mut round = Round { recovery: self, rivals: Rivals::default(), is_contested: false };
        blocking(|| {
            round.steer(&fleet.default, &default, course, obstacle);
            round.steer_named(&picture, &default, successor);
        });
        round.finish(has_started_replicas)?;
        drop(pause);
        if lineage.split_brain().is_some() {
            // Sides that have removed each other exchange no other messages.
            let unaware = default.dissenters().filter(|view| view.has_answered && !view.sees_split_brain());
            let timeline = history::timeline_id(history::of(&picture.own().standing));
            let alerts: Vec<_> = unaware.map(|view| rpc::alert(fleet.env().as_ref(), view, timeline)).collect();
            join_all(alerts).await;
        }
        // The standing is final only if the replica had left its group before it was read.
        let is_final = !matches!(before.1, None | Some(Hold::Unchecked)) && has_started_replicas;
        match course {
            Course::Follow { replica, needs_trash } if is_final => {
                self.follow(picture.own(), &picture.views[replica], needs_trash).await
            }
            Course::Serve | Course::Prevail => self.adopt_keyspaces(&picture, &default).await,
            Course::Follow { .. } | Course::StayOut(_) => Ok(()),
        }
    }

    /// Gives a cluster from before timelines its root, once every member has said that it knows no other.
    async fn begin_history(&self, picture: &Picture) -> Result<(), Error> {
        let cluster = self.fleet.cluster();
        let role = cluster.role();
        let own = &picture.own().standing;
        if !role.is_leader
            || history::of(own).root != 0
            || own.applied.is_none_or(|applied| applied.term != role.term.get())
        {
            return Ok(());
        }
        let mut known = History::default();
        for member in self.members()? {
            let is_member = |view: &&View| view.member.id == member.id && view.standing.cluster_id == own.cluster_id;
            let is_current =
                |view: &&View| view.standing.applied.is_some_and(|applied| applied.term == role.term.get());
            let Some(view) = picture.views.iter().find(is_member).filter(is_current) else { return Ok(()) };
            let History { root, forks, .. } = history::of(&view.standing).clone();
            history::apply_stamp(
                &mut known,
                Stamp { nonce: 0, history: Some(History { root, forks, terms: Vec::new() }) },
                Default::default(),
            );
        }
        if known.root == 0 {
            known.root = self.fleet.env().random_u64().max(1);
        }
        // The next round repeats a proposal that fails.
        cluster.raft.propose(raft::stamp_body(&Stamp { nonce: 0, history: Some(known) }), role.term, drop).await;
        Ok(())
    }
}

/// The holds of one comparison.
struct Round<'a> {
    recovery: &'a Recovery,
    rivals: Rivals,
    is_contested: bool,
}

impl Round<'_> {
    /// `replica` is the first of `kin`. It gets the hold `obstacle` if its course lets it serve.
    fn steer(&mut self, replica: &Replica, kin: &Kin, course: Course, obstacle: Option<Hold>) {
        mark_decision(kin, course);
        let lineage = &replica.group.raft.lineage;
        let fork_id = fork_id(history::of(kin.family.replicas[0].standing));
        let is_split = matches!(course, Course::Prevail | Course::StayOut(_));
        let split_brain = is_split.then(|| kin.split_brain(self.recovery.fleet.env().wall_clock_ms())).flatten();
        match (lineage.set_split_brain(split_brain.clone()), &split_brain) {
            (None, Some(description)) => tracing::error!(keyspace = replica.keyspace, "{description}"),
            (Some(_), None) => tracing::info!(keyspace = replica.keyspace, "this member no longer sees a split brain"),
            (None, None) | (Some(_), Some(_)) => {}
        }
        let unfinished = || "a recovery has not finished; run `quorate recover`".to_owned();
        let (hold, activity) = match course {
            Course::Serve | Course::Prevail => (obstacle, None),
            Course::StayOut(activity) => {
                (Some(Hold::Out { reason: split_brain.unwrap_or_else(unfinished) }), Some(activity))
            }
            Course::Follow { .. } => {
                let ongoing = lineage.hold().filter(|hold| matches!(hold, Hold::Following { .. }));
                (ongoing.or(Some(Hold::Following { fork_id: None })), Some(Activity::Yielded))
            }
        };
        lineage.set_hold(fork_id, hold);
        self.is_contested |= activity.is_some() || kin.dissenters().next().is_some();
        let held = activity.map(|activity| HeldReplica { id: replica.id, fork_id, activity: activity.into() });
        self.rivals.held.extend(held);
        // The side that serves remembers too, because stopping a rival does not end the rivalry.
        if held.is_some() || lineage.split_brain().is_some() {
            kin.dissenters().for_each(|view| self.remember(view, &replica.keyspace, held.is_some()));
        }
    }

    /// A rival keeps its activity only in the keyspaces that stay out for it. In the others, it has had to yield.
    fn remember(&mut self, rival: &View, keyspace: &str, stays_out: bool) {
        let members = &mut self.rivals.members;
        let position = members.iter().position(|known| known.member.as_ref() == Some(&rival.member));
        let position = position.unwrap_or_else(|| {
            members.push(rival.to_remembered());
            members.len() - 1
        });
        let known = &mut members[position];
        let mut replicas = known.default_replica.iter_mut().chain(&mut known.named_replicas);
        if let Some(replica) = replicas.find(|replica| stays_out && replica.keyspace == keyspace) {
            replica.activity = rival.named.get(keyspace).unwrap_or(&rival.default).activity;
        }
    }

    /// A named keyspace's replica never changes its timeline in place. It stays held until the catalog replaces it.
    fn steer_named(&mut self, picture: &Picture, default: &Kin, successor: Option<&View>) {
        let own = picture.own();
        for view in own.named.values().filter(|view| !own.has_given_up(view)) {
            let Some(replica) = self.recovery.fleet.replica(ReplicaId::new(view.id)) else { continue };
            let kin = picture.named_kin(default, 0, &view.keyspace, view.keyspace_id);
            let is_given_up =
                |later: &View| later.standing.cluster_id != own.standing.cluster_id || later.has_given_up(view);
            // Without a leader of the default keyspace, this member's catalog may not learn of a recovery.
            let has_later_catalog =
                |other: &View| other.has_given_up(view) && relation(&own.standing, &other.standing) == Relation::Same;
            let course = if successor.is_some_and(is_given_up) || kin.dissenters().any(has_later_catalog) {
                Course::StayOut(Activity::Yielded)
            } else {
                kin.family.course(0)
            };
            self.steer(&replica, &kin, course, None);
        }
    }

    fn finish(mut self, has_started_replicas: bool) -> Result<(), Error> {
        // The replicas that are still to start have not been judged.
        if !has_started_replicas {
            let earlier = self.recovery.rivals.get();
            let is_pending = |held: &&HeldReplica| self.recovery.fleet.replica(ReplicaId::new(held.id)).is_none();
            self.rivals.held.extend(earlier.held.iter().filter(is_pending));
            for view in &earlier.members {
                if self.rivals.members.iter().all(|known| known.member != view.member) {
                    self.rivals.members.push(view.clone());
                }
            }
        }
        let is_contested = self.is_contested || !self.rivals.members.is_empty();
        self.recovery.fleet.is_contested.store(is_contested, Ordering::Release);
        self.recovery.rivals.set(self.rivals)
    }
}

fn mark_decision(kin: &Kin, course: Course) {
    for other in 1..kin.holders.len() {
        rare_path::reached(format_args!("relation {:?}", kin.family.relation(0, other)));
    }
    rare_path::reached(match course {
        Course::Serve => "course Serve",
        Course::Prevail => "course Prevail",
        Course::StayOut(Activity::Yielded) => "course StayOut",
        Course::StayOut(Activity::Waiting | Activity::Serving | Activity::Writing) => "course StayOut, as an equal",
        Course::Follow { needs_trash: false, .. } => "course Follow",
        Course::Follow { needs_trash: true, .. } => "course Follow, with the trash",
    });
}
