//! Starts the Raft group of a new keyspace.
//!
//! Every founder writes the same first entry before it runs Raft. openraft's own initialization has no effect once a
//! replica has voted, so the loss of the first candidate would leave the others without a membership.

use crate::common::error::Error;
use crate::data_dir::storage::wal_completion;
use crate::keyspace::Group;
use crate::raft::{self, MemberNode};
use quorate_core::MemberId;
use quorate_proto::fleet_v1::Replica;
use quorate_wal::{GroupLog, LogEntry};
use std::time::Duration;

/// The pauses between the first founder's attempts double from this.
const FIRST_PAUSE: Duration = Duration::from_millis(15);

/// Writes the first membership if this replica is a founder with an empty log. Returns its rank among them if so.
pub(crate) async fn write_first_entry(log: &GroupLog, founders: &[Replica]) -> Result<Option<u32>, Error> {
    let rank = founders.iter().position(|founder| founder.id == log.id()).filter(|_| log.state().last.is_none());
    let Some(rank) = rank else { return Ok(None) };
    let nodes =
        founders.iter().map(|it| (MemberId::new(it.member_id), MemberNode { replica: it.id, ..MemberNode::default() }));
    let entry = LogEntry { term: 0, index: 0, body: raft::membership_body(nodes.collect())? };
    let (completion, durable) = wal_completion();
    log.append(vec![entry], completion).await?;
    durable.await.map_err(|_| Error::Stopped)??;
    Ok(Some(rank as u32))
}

/// Founders campaign in turn, until there is a leader. The first keeps asking while the others create their replicas.
pub(super) async fn wait_for_turn(group: &Group, rank: u32) {
    let timing = &group.options.raft;
    let turn = async {
        if rank > 0 {
            return tokio::time::sleep(timing.heartbeat + timing.election * 2 * rank).await;
        }
        let mut pause = FIRST_PAUSE;
        while pause < timing.election / 2 {
            group.raft.campaign_as_founder().await;
            tokio::time::sleep(pause).await;
            pause *= 2;
        }
    };
    let mut role = group.raft.role();
    tokio::select! {
        biased;
        _ = role.wait_for(|role| role.leader.is_some()) => {}
        () = turn => {}
    }
}
