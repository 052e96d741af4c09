//! `--force-new-cluster`: begins a new timeline of the default keyspace on a starting member, as its only voter.
//!
//! Without named keyspaces, the old members are dropped. With named keyspaces, they may hold the only copies of those.
//! They then stay members, as catalog-only learners, and their keyspaces are not interrupted.
//!
//! The lost members may have been ahead, so the revision jumps. The history before the jump stays readable, as in etcd.

use super::picture::View;
use super::steps::survivor::{continue_catalog, fork_of_default, highest};
use super::views::ask::ask_at_start;
use crate::cluster::catalog::has_keyspaces;
use crate::cluster::old_members;
use crate::common::error::Error;
use crate::common::revision_clock::revision_after;
use crate::common::settings::Settings;
use crate::data_dir::identity::DataIdentity;
use crate::env::{Env, blocking};
use crate::raft::{self, MemberNode, NewTimeline, Stored};
use crate::timeline::history::recency;
use crate::timeline::relation::{Relation, relation};
use quorate_core::{MemberId, Revision, Term};
use quorate_proto::fleet_v1::{ForkCause, Standing};
use quorate_storage::{Store, bump_to};
use quorate_wal::GroupLog;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

/// For how many election timeouts the others may seem to have a quorum, or to be about to, before that counts.
const SETTLE_ELECTIONS: u32 = 4;

#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(
        "{dir}: this member is catalog-only and has no keys of the default keyspace; use --force-new-cluster on one \
         of the former voters. If all of them are lost, add --force-new-cluster-without-keys to keep the named \
         keyspaces and start with an empty default keyspace"
    )]
    WithoutKeys { dir: PathBuf },
    #[error(
        "--force-new-cluster: the cluster has a quorum, with member {leader:x} as its leader; start this member \
         without the flag. If that leader was forced by mistake, `quorate recover` then lets you keep this member's data"
    )]
    HasQuorum { leader: u64 },
    #[error(
        "--force-new-cluster: member {survivor:x} has writes that this member lacks; start this member without the \
         flag and run `quorate recover`, or stop that member to go on without those writes"
    )]
    BehindSurvivor { survivor: u64 },
}

/// A forced start that nothing speaks against.
pub(crate) struct Force {
    own: Standing,
    /// The members of this cluster that responded.
    others: Vec<View>,
}

impl Force {
    /// Asks the other members, and changes nothing. Fails if this member is the wrong one to force.
    pub async fn check(
        config: &Settings,
        env: &dyn Env,
        replica: Stored<'_>,
        peer_urls: &[String],
    ) -> Result<Self, Error> {
        let (mut force, ()) =
            tokio::try_join!(Self::ask(env, replica, peer_urls), old_members::check_stored(config, env, replica))?;
        if force.own.is_catalog_only && !config.options.force_new_cluster_without_keys {
            return Err(Error::fatal(Refusal::WithoutKeys { dir: config.data_dir.clone() }));
        }
        for _ in 0..SETTLE_ELECTIONS {
            // They are electing a leader, or have not noticed yet that theirs needs this member.
            if force.leader().is_some() == force.is_majority_up() {
                break;
            }
            tokio::time::sleep(config.election_timeout).await;
            force = Self::ask(env, replica, peer_urls).await?;
        }
        if let Some(leader) = force.leader() {
            return Err(Error::fatal(Refusal::HasQuorum { leader }));
        }
        let is_ahead = |view: &&View| {
            let has_more =
                view.standing.applied.unwrap_or_default().index > force.own.last_log.unwrap_or_default().index;
            has_more && !view.standing.is_catalog_only && view.catalog.keyspaces().len() > 0
        };
        match force.others.iter().filter(is_ahead).max_by_key(|view| recency(view.standing.applied)) {
            Some(ahead) => Err(Error::fatal(Refusal::BehindSurvivor { survivor: ahead.member.id })),
            None => Ok(force),
        }
    }

    async fn ask(env: &dyn Env, replica: Stored<'_>, peer_urls: &[String]) -> Result<Self, Error> {
        let (own, mut others) = ask_at_start(env, replica, peer_urls).await?;
        others.retain(|view| {
            view.standing.cluster_id == own.cluster_id && relation(&own, &view.standing) != Relation::Unrelated
        });
        Ok(Self { own, others })
    }

    fn leader(&self) -> Option<u64> {
        self.others.iter().map(|view| view.default.leader_id).find(|leader| *leader != 0)
    }

    fn is_majority_up(&self) -> bool {
        let is_up = |id: MemberId| self.others.iter().any(|view| view.member.id == id.get() && !view.default.is_held);
        self.others.iter().any(|view| {
            let voters = || view.raft_members.iter().filter(|member| member.voter);
            voters().filter(|voter| is_up(voter.id)).count() > voters().count() / 2
        })
    }

    fn revision_bump(&self, config: &Settings, env: &dyn Env) -> u64 {
        if config.force_new_cluster_bump > 0 || config.options.force_new_cluster_reuses_revisions {
            return config.force_new_cluster_bump;
        }
        let known = self.others.iter().map(|view| view.standing.revision).fold(self.own.revision, i64::max);
        bump_to(revision_after(Revision::new(known), env.wall_clock_ms()).get().unsigned_abs())
    }

    /// An amount compacts the history, as in etcd. A member of version 0.4.0 could not copy a history that has a gap.
    fn keeps_history(&self, config: &Settings) -> bool {
        let reads_gaps = |view: &View| view.report.as_ref().is_some_and(|report| report.is_newer_than_0_4);
        config.force_new_cluster_bump == 0 && !self.own.is_catalog_only && self.others.iter().all(reads_gaps)
    }

    pub async fn apply(
        self,
        config: &Settings,
        env: &dyn Env,
        identity: &DataIdentity,
        log: &GroupLog,
        store: &Arc<Store>,
    ) -> Result<(), Error> {
        if log.state().last.is_none() {
            tracing::warn!("--force-new-cluster has no effect: there is no data, so the cluster is new anyway");
            return Ok(());
        }
        let revision_bump = self.revision_bump(config, env);
        let keeps_history = self.keeps_history(config);
        let Self { own, others } = self;
        let me = identity.member_id;
        let highest = highest(others.iter().map(|view| &view.standing).chain([&own]));
        // The WAL waits for disk space, where the engine would fail.
        raft::raise_term(log, Term::new(highest.term + 1)).await?;
        blocking(|| raft::leave_timeline(me, log, store))?;
        let next_id = others.iter().map(|view| view.catalog.next_id()).max().unwrap_or(0);
        // This member may have been down for a while. If the others went back to its catalog, they would lose track of
        // the keyspaces that were created or moved since.
        let is_newer =
            |view: &View| view.catalog.keyspaces().len() > 0 && recency(view.standing.applied) > recency(own.last_log);
        let newer = others.into_iter().filter(is_newer).max_by_key(|view| recency(view.standing.applied));
        let mut members = raft::members_of(&store.membership())?;
        let mine = members.iter().find(|member| member.id == me);
        let peer_urls = mine.map_or(&config.initial_advertise_peer_urls, |member| &member.node.peer_urls).clone();
        let mut nodes = BTreeMap::from([(me, MemberNode { peer_urls, ..MemberNode::default() })]);
        if let Some(newer) = &newer {
            members.clone_from(&newer.raft_members);
        }
        members.retain(|member| member.id != me);
        let other_ids = members.iter().map(|member| format!("{:x}", member.id)).collect::<Vec<_>>().join(",");
        let mut catalog = None;
        if newer.is_some() || has_keyspaces(store) {
            tracing::warn!(
                member = format!("{me:x}"),
                learners = other_ids,
                "--force-new-cluster: this member becomes the only voter, without the writes to the default keyspace \
                 that only the other members have. They stay as learners and keep their named keyspaces. Remove the \
                 flag now."
            );
            let learner = |node| MemberNode { promote: false, catalog_only: true, ..node };
            nodes.extend(members.into_iter().map(|member| (member.id, learner(member.node))));
            catalog = Some(continue_catalog(newer.map(|view| view.catalog), next_id, env.random_u64()));
        } else {
            tracing::warn!(
                member = format!("{me:x}"),
                dropped = other_ids,
                "--force-new-cluster: this member becomes a single-member cluster, without the writes that only the \
                 other members have. Add them again as new members. Remove the flag now."
            );
        }
        let fork = fork_of_default(env, ForkCause::Forced, highest, me, &nodes, revision_bump);
        NewTimeline { fork, me, nodes, catalog, revision_bump, keeps_history, archived: None }
            .begin_offline(log, store)
            .await
    }
}
