//! `--force-new-cluster`: makes a survivor of a cluster that has lost its quorum the only voter, keeping all of its
//! data.
//!
//! Without named keyspaces, the old members are forgotten as soon as this member leads, so they are rejected if they
//! return with their old data. With named keyspaces, they may hold the only copies of those. They then stay members, as
//! catalog-only learners, and their keyspaces are not interrupted.
//!
//! Such flags tend to be left in unit files, where every restart would evict the members that have joined since. The
//! flag therefore takes effect once, and not again until the member has been started without it.

use super::survivors::Survivors;
use crate::cluster::catalog::{Catalog, CatalogEdit};
use crate::common::error::Context;
use crate::common::settings::Settings;
use crate::data_dir::identity::DataIdentity;
use crate::data_dir::storage::wal_completion;
use crate::data_dir::text_file::remove_file;
use crate::env::Env;
use crate::integrity::new_group::NewGroup;
use crate::integrity::rebuild::RebuildMarker;
use crate::lifecycle::error::StartError;
use crate::raft::{self, LogId, MemberNode};
use crate::{Config, Error};
use bytes::Bytes;
use quorate_core::{GroupId, MemberId, Term};
use quorate_storage::{CatalogRows, Store};
use quorate_wal::{GroupLog, LogEntry, Wal};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// This file exists if the flag has been applied and the member has not since been started without it.
const MARK: &str = "FORCED-NEW-CLUSTER";

/// Applies the flag if it is set and has not been applied yet.
///
/// # Errors
/// [`Error::Fatal`] if this member is the wrong one for it, or the disk fails.
pub(crate) async fn apply_flag(
    config: &Settings,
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
            force(config, env, identity, wal, store).await?;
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

async fn force(
    config: &Settings,
    env: &dyn Env,
    identity: &DataIdentity,
    wal: &Wal,
    store: &Arc<Store>,
) -> Result<(), Error> {
    let log = wal.group(GroupId::DEFAULT.get());
    let Some((term, index)) = log.state().last else {
        tracing::warn!("--force-new-cluster has no effect: there is no data, so the cluster is new anyway");
        return Ok(());
    };
    let last = LogId { term: Term::new(term), index };
    let me = identity.member_id;
    let members = raft::members_of(&store.membership())?;
    let mine = members.iter().find(|member| member.id == me);
    if mine.is_some_and(|member| member.node.catalog_only) && !config.options.force_new_cluster_without_keys {
        return Err(StartError::ForcedWithoutKeys { dir: config.data_dir.clone() }.into());
    }
    let survivors = Survivors::ask(env, identity, &members).await?;
    survivors.check_may_force(last)?;
    raft::apply_whole_log(&log, store)?;
    let newest = survivors.newest_state(store)?;
    let peer_urls = mine.map_or_else(|| config.initial_advertise_peer_urls.clone(), |m| m.node.peer_urls.clone());
    let mut nodes = BTreeMap::from([(me, MemberNode { peer_urls, ..MemberNode::default() })]);
    let others = newest.members.iter().filter(|member| member.id != me);
    let other_ids = others.clone().map(|member| format!("{:x}", member.id)).collect::<Vec<_>>().join(",");
    let mut catalog_rows = Vec::new();
    if newest.catalog.keyspaces().len() > 0 {
        tracing::warn!(
            member = format!("{me:x}"),
            learners = other_ids,
            "--force-new-cluster: this member becomes the only voter. Entries of the default keyspace that only the \
             other members had are LOST. Those members stay as learners and keep their named keyspaces. Remove the \
             flag now."
        );
        nodes.extend(others.map(|it| (it.id, MemberNode { promote: false, catalog_only: true, ..it.node.clone() })));
        catalog_rows = replace_catalog(&store.catalog(), &newest.catalog)?;
    } else {
        tracing::warn!(
            member = format!("{me:x}"),
            dropped = other_ids,
            "--force-new-cluster: this member becomes a single-member cluster. Entries that only the other members \
             had are LOST. Do not run them again: delete their data directories and add them as new members. Remove \
             the flag now."
        );
        if config.force_new_cluster_bump == 0 {
            return append_membership(&log, last, nodes).await;
        }
    }
    let rank = nodes.keys().take_while(|id| **id != me).count();
    let start = raft::new_group_start(newest.applied, rank);
    NewGroup { start, me, nodes, catalog_rows, revision_bump: config.force_new_cluster_bump }.start(&log, store).await
}

/// The changes that turn the `stored` catalog into `newest`, and make it safe to continue from there.
fn replace_catalog(stored: &CatalogRows, newest: &Catalog) -> Result<Vec<(u32, Bytes)>, Error> {
    let mut edit = CatalogEdit::new(newest);
    edit.skip_ids()?;
    edit.set_leaving(Vec::new(), 0);
    let mut rows: BTreeMap<u32, Bytes> = stored.keys().map(|id| (*id, Bytes::new())).collect();
    rows.extend(newest.rows().iter().map(|(id, row)| (*id, row.clone())));
    rows.extend(edit.finish().into_iter().flat_map(|change| change.rows).map(|row| (row.id, row.value)));
    Ok(rows.into_iter().collect())
}

/// Continues the log, because no other replica stays and nothing else changes. Raft adopts the last membership in it.
async fn append_membership(log: &GroupLog, last: LogId, nodes: BTreeMap<MemberId, MemberNode>) -> Result<(), Error> {
    let entry = LogEntry { term: last.term.get(), index: last.index + 1, body: raft::membership_body(nodes)? };
    let (completion, durable) = wal_completion();
    log.append(vec![entry], completion).await?;
    Ok(durable.await.map_err(|_| Error::Stopped)??)
}

/// Called last. After a crash before it, the next start only forces a new cluster again, which is harmless.
fn write_mark(env: &dyn Env, dir: &Path, mark: &Path) -> std::io::Result<()> {
    let disk = env.disk();
    disk.create(mark)?.sync_data()?;
    disk.sync_dir(dir)
}
