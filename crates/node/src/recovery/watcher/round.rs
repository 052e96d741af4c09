//! [`Round`]: puts each replica on its [`Course`] after one comparison, and remembers the rivals that it has seen.

use crate::common::error::Error;
use crate::common::ids::ReplicaId;
use crate::common::rare_path;
use crate::fleet::replicas::Replicas;
use crate::raft::Hold;
use crate::recovery::picture::{Kin, Picture, View};
use crate::recovery::views::rivals_file::RivalsFile;
use crate::replica::Replica;
use crate::timeline::course::Course;
use crate::timeline::history::{self, fork_id};
use crate::timeline::relation::{Relation, relation};
use quorate_proto::fleet_v1::{Activity, HeldReplica, Rivals};
use std::sync::atomic::{AtomicBool, Ordering};

/// The holds of one comparison.
pub(super) struct Round<'a> {
    replicas: &'a Replicas,
    file: &'a RivalsFile,
    rivals: Rivals,
    is_contested: bool,
}

impl<'a> Round<'a> {
    pub fn new(replicas: &'a Replicas, file: &'a RivalsFile) -> Self {
        Self { replicas, file, rivals: Rivals::default(), is_contested: false }
    }

    /// `replica` is the first of `kin`. It gets the hold `obstacle` if its course lets it serve.
    pub fn steer(&mut self, replica: &Replica, kin: &Kin, course: Course, obstacle: Option<Hold>) {
        mark_decision(kin, course);
        let lineage = &replica.group.raft.lineage;
        let fork_id = fork_id(history::of(kin.family.replicas[0].standing));
        let is_split = matches!(course, Course::Prevail | Course::StayOut(_));
        let split_brain = is_split.then(|| kin.split_brain(replica.group.state.env.wall_clock_ms())).flatten();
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
    pub fn steer_named(&mut self, picture: &Picture, default: &Kin, successor: Option<&View>) {
        let own = picture.own();
        for view in own.named.values().filter(|view| !own.has_given_up(view)) {
            let Some(replica) = self.replicas.get(ReplicaId::new(view.id)) else { continue };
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

    /// Sets `is_contested` if a peer may be on another timeline.
    pub fn finish(mut self, has_started_replicas: bool, is_contested: &AtomicBool) -> Result<(), Error> {
        // The replicas that are still to start have not been judged.
        if !has_started_replicas {
            let earlier = self.file.get();
            let is_pending = |held: &&HeldReplica| self.replicas.get(ReplicaId::new(held.id)).is_none();
            self.rivals.held.extend(earlier.held.iter().filter(is_pending));
            for view in &earlier.members {
                if self.rivals.members.iter().all(|known| known.member != view.member) {
                    self.rivals.members.push(view.clone());
                }
            }
        }
        is_contested.store(self.is_contested || !self.rivals.members.is_empty(), Ordering::Release);
        self.file.set(self.rivals)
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
