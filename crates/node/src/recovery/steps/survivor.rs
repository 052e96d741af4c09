//! A member's steps in the recovery of the default keyspace: leaving the old group, and beginning the new timeline.

use crate::cluster::catalog::{Catalog, CatalogEdit};
use crate::common::error::Error;
use crate::common::revision_clock::first_term;
use crate::common::settings::Settings;
use crate::env::Env;
use crate::fleet::recovered::new_fork;
use crate::fleet::{ArchiveAccess, DEFAULT_KEYSPACE, KeyspaceError};
use crate::keyspace::Group;
use crate::raft::{self, CatalogUpdate, Hold, MemberNode, NewTimeline};
use crate::recovery::views::own::OwnView;
use crate::timeline::history::recency;
use crate::timeline::jump;
use bytes::Bytes;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::{self as pb, Fork, ForkCause, ForkOrder, LogPosition, Standing};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// After this long, a replica whose recovery was interrupted returns to its group.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Locked while holds are decided or a timeline begins.
pub(in crate::recovery) type PauseLock = Arc<tokio::sync::Mutex<Option<Pause>>>;

/// This member's promise to one recovery.
pub(in crate::recovery) struct Pause {
    survivor: u64,
    until: Instant,
}

impl Pause {
    pub fn has_ended(&self) -> bool {
        Instant::now() >= self.until
    }
}

/// The highest term and the highest index among `standings`.
pub(in crate::recovery) fn highest<'a>(standings: impl Iterator<Item = &'a Standing>) -> LogPosition {
    standings.fold(LogPosition::default(), |highest, standing| {
        let (term, index) = recency(standing.last_log);
        LogPosition { term: highest.term.max(term).max(standing.term), index: highest.index.max(index) }
    })
}

pub(in crate::recovery) fn fork_of_default(
    env: &dyn Env,
    cause: ForkCause,
    highest: LogPosition,
    me: MemberId,
    nodes: &BTreeMap<MemberId, MemberNode>,
    revision_bump: u64,
) -> Fork {
    let mut start = jump::fork_start(highest, nodes.range(..me).count());
    start.term = start.term.max(first_term(revision_bump, env.wall_clock_ms()));
    new_fork(env, cause, start)
}

/// Replaces the survivor's catalog with a `newer` one, if any, and makes it safe to continue from there.
pub(in crate::recovery) fn continue_catalog(newer: Option<Catalog>, next_id: u32, random: u64) -> CatalogUpdate {
    Box::new(move |store| {
        let newest = newer.map_or_else(|| Catalog::decode(store.catalog()), Ok)?;
        let mut edit = CatalogEdit::new(&newest);
        edit.skip_ids(next_id, random)?;
        edit.set_leaving(Vec::new(), 0);
        let mut rows: BTreeMap<u32, Bytes> = store.catalog().keys().map(|id| (*id, Bytes::new())).collect();
        rows.extend(newest.rows().iter().map(|(id, row)| (*id, row.clone())));
        rows.extend(edit.finish().into_iter().flat_map(|change| change.rows).map(|row| (row.id, row.value)));
        Ok(rows.into_iter().collect())
    })
}

/// This member, as one of those whose default keyspace is recovered.
pub(in crate::recovery) struct Participant {
    pub config: Arc<Settings>,
    pub cluster: Arc<Group>,
    pub archive: Arc<ArchiveAccess>,
    pub is_contested: Arc<AtomicBool>,
    pub own: Arc<OwnView>,
    pub pause: PauseLock,
}

impl Participant {
    fn conflict(&self, cause: &str) -> KeyspaceError {
        KeyspaceError::Placement(format!("member {} {cause}; run the command again", self.config.name))
    }

    pub async fn begin_pause(&self, request: pb::Pause) -> Result<(), KeyspaceError> {
        let cluster = &self.cluster;
        let lineage = &cluster.raft.lineage;
        let mut pause = self.pause.lock().await;
        let is_for_another = |pause: &Pause| pause.survivor != request.survivor_id && !pause.has_ended();
        if lineage.fork_id() != request.fork_id || (lineage.is_held() && pause.as_ref().is_some_and(is_for_another)) {
            return Err(self.conflict("takes part in another recovery"));
        }
        if cluster.has_leader() && !request.ends_split_brain {
            return Err(self.conflict("hears from a leader again"));
        }
        *pause = Some(Pause { survivor: request.survivor_id, until: Instant::now() + PAUSE_TIMEOUT });
        lineage.set_hold(request.fork_id, Some(Hold::Paused));
        self.is_contested.store(true, Ordering::Release);
        cluster.peers().timeline_alert.notify_one();
        Ok(())
    }

    /// The next comparison then decides what the replica does.
    pub async fn end_pause(&self, survivor: u64) {
        self.pause.lock().await.take_if(|pause| pause.survivor == survivor);
    }

    /// Makes this member the only voter of a new timeline. All other members stay, as learners.
    pub async fn fork(&self, order: ForkOrder) -> Result<(), KeyspaceError> {
        let raft = &self.cluster.raft;
        let env = self.cluster.state.env.as_ref();
        let mut pause = self.pause.lock().await;
        if raft.lineage.fork_id() != order.parent || raft.lineage.hold() != Some(Hold::Paused) {
            return Err(self.conflict("is no longer ready for this recovery"));
        }
        let own = raft.lineage.stored().brief_standing().map_err(Error::fatal)?;
        let newer = order.newest.filter(|newest| recency(newest.applied) > recency(own.last_log));
        let members =
            newer.as_ref().map_or_else(|| raft.latest_members(), |newer| Ok(raft::members_of(&newer.membership)?))?;
        let me = self.cluster.state.member;
        let mut nodes: BTreeMap<_, _> = members.into_iter().map(|member| (member.id, member.node)).collect();
        let peer_urls = self.config.initial_advertise_peer_urls.clone();
        nodes.entry(me).or_insert(MemberNode { peer_urls, ..MemberNode::default() });
        // The sides of a split brain may have had different voters.
        let voters_max = self.config.options.autopilot.as_ref().map_or(usize::MAX, |it| it.cluster_size);
        let mut voters = 1;
        for (id, node) in &mut nodes {
            node.promote = *id != me && order.voter_ids.contains(&id.get()) && voters < voters_max;
            voters += usize::from(node.promote);
            node.catalog_only &= *id != me && !node.promote;
        }
        let highest = order.highest.unwrap_or_default();
        let fork = fork_of_default(env, ForkCause::Recovered, highest, me, &nodes, order.revision_bump);
        let newer = newer.map(|newer| Catalog::from_rows(&newer.catalog)).transpose()?;
        let archived = self.archive.take_fetched(order.fetch_id, DEFAULT_KEYSPACE, raft.lineage.stored())?;
        if archived.is_none() && order.fetch_id != 0 {
            return Err(self.conflict("no longer has what it read from the backup"));
        }
        let timeline = NewTimeline {
            fork: Fork { discards: order.discards, ..fork },
            me,
            nodes,
            catalog: Some(continue_catalog(newer, order.next_id, env.random_u64())),
            revision_bump: order.revision_bump,
            keeps_history: false,
            archived,
        };
        raft.begin_timeline(timeline).await?;
        self.own.mark_chosen();
        *pause = None;
        Ok(())
    }
}
