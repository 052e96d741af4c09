//! `--force-new-cluster`: turns a survivor of a cluster that has lost its quorum into a single-member cluster, keeping
//! all of its data.
//!
//! Before Raft starts, a membership of only this member is appended to the log, and Raft adopts the last membership it
//! finds there. No entries are dropped, so committed entries survive. The old members are forgotten as soon as this
//! member leads, so they are rejected if they return with their old data.
//!
//! Such flags tend to be left in unit files, where every restart would evict the members that have joined since. The
//! flag therefore takes effect once, and not again until the member has been started without it.

use crate::common::error::Context;
use crate::data_dir::identity::DataIdentity;
use crate::data_dir::storage::wal_completion;
use crate::data_dir::text_file::remove_file;
use crate::env::Env;
use crate::integrity::rebuild::{RebuildMarker, reset_log_after};
use crate::raft::{self, LogId, MemberNode};
use crate::{Config, Error};
use quorate_core::{GroupId, Term};
use quorate_storage::Store;
use quorate_wal::{GroupLog, LogEntry, Wal};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// This file exists if the flag has been applied and the member has not since been started without it.
const MARK: &str = "FORCED-NEW-CLUSTER";

/// Applies the flag if it is set and has not been applied yet.
///
/// # Errors
/// [`Error::Fatal`] if this member is catalog-only, or the disk fails.
pub(crate) async fn apply_flag(
    config: &Config,
    env: &dyn Env,
    identity: &DataIdentity,
    wal: &Wal,
    store: &Arc<Store>,
) -> Result<(), Error> {
    let mark = config.data_dir.join(MARK);
    match (config.force_new_cluster, is_marked(config, env)?) {
        (false, false) => Ok(()),
        (false, true) => remove_file(env.disk().as_ref(), &config.data_dir, &mark),
        (true, true) => {
            tracing::warn!(
                "--force-new-cluster was applied at an earlier start and is IGNORED now, so members that have joined \
                 since remain. Remove it from the command line. (To use it again, start the member once without it.)"
            );
            Ok(())
        }
        (true, false) => {
            force(config, identity, wal, store).await?;
            if RebuildMarker::read(&config.data_dir, env)?.is_some() {
                // There are no peers left to rebuild from.
                RebuildMarker::remove(&config.data_dir, env)?;
            }
            Ok(write_mark(env, &config.data_dir, &mark).context(mark.display())?)
        }
    }
}

/// Whether this start applies the flag, in which case it must not depend on any peer.
///
/// # Errors
/// [`Error::Fatal`] if the disk fails.
pub(crate) fn is_due(config: &Config, env: &dyn Env) -> Result<bool, Error> {
    Ok(config.force_new_cluster && !is_marked(config, env)?)
}

fn is_marked(config: &Config, env: &dyn Env) -> Result<bool, Error> {
    let mark = config.data_dir.join(MARK);
    match env.disk().open_read(&mark) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        opened => Ok(opened.map(|_| true).context(mark.display())?),
    }
}

async fn force(config: &Config, identity: &DataIdentity, wal: &Wal, store: &Arc<Store>) -> Result<(), Error> {
    let log = wal.group(GroupId::DEFAULT.get());
    let state = log.state();
    let Some((term, index)) = state.last.or(state.purged) else {
        tracing::warn!("--force-new-cluster has no effect: there is no data, so the cluster is new anyway");
        return Ok(());
    };
    let me = identity.member_id;
    let members = raft::members_of(&store.membership())?;
    let mine = members.iter().find(|member| member.id == me);
    if mine.is_some_and(|member| member.node.catalog_only) {
        return Err(Error::Fatal(format!(
            "{}: this member is catalog-only and has no keys of the default keyspace; use --force-new-cluster on one \
             of the former voters, or restore a snapshot",
            config.data_dir.display()
        )));
    }
    let peer_urls = mine.map_or_else(|| config.initial_advertise_peer_urls.clone(), |m| m.node.peer_urls.clone());
    let others: Vec<String> = members.iter().filter(|m| m.id != me).map(|m| format!("{:x}", m.id)).collect();
    tracing::warn!(
        member = format!("{me:x}"),
        dropped = others.join(","),
        "--force-new-cluster: this member becomes a single-member cluster. Entries that only the other members had \
         are LOST. Do not run them again: delete their data directories and add them as new members. Remove the flag \
         now."
    );
    let nodes = BTreeMap::from([(me, MemberNode { peer_urls, ..MemberNode::default() })]);
    let body = raft::membership_body(nodes)?;
    let (completion, durable) = wal_completion();
    log.append(vec![LogEntry { term, index: index + 1, body }], completion).await?;
    durable.await.map_err(|_| Error::Stopped)??;
    if config.force_new_cluster_bump > 0 {
        bump_revision(&log, LogId { term: Term::new(term), index: index + 1 }, store, config.force_new_cluster_bump)
            .await?;
    }
    Ok(())
}

/// The lost members may have been ahead of this one. Clients that saw their revisions must not see the same numbers
/// again with different content.
async fn bump_revision(log: &GroupLog, last: LogId, store: &Arc<Store>, amount: u64) -> Result<(), Error> {
    // Apply first, because a transaction's result depends on the revisions it sees.
    raft::apply_whole_log(log, store)?;
    // No log entry records the bump, so new members must receive a snapshot. Reset the log before the bump, in case of
    // a crash in between.
    reset_log_after(log, last).await?;
    let revision = store.bump_revision(amount)?;
    tracing::warn!(revision = revision.get(), "--force-new-cluster-bump-amount: all earlier revisions are compacted");
    Ok(())
}

/// Called after the log append. A crash between the two only repeats the append, which is harmless.
fn write_mark(env: &dyn Env, dir: &Path, mark: &Path) -> std::io::Result<()> {
    let disk = env.disk();
    disk.create(mark)?.sync_data()?;
    disk.sync_dir(dir)
}
