//! Keeps an empty cluster from serving in place of one that has lost its volumes.
//!
//! While no client has written to the cluster and its backup holds an earlier one with the same members, every call that
//! would read data, or make the cluster count as used, fails. Logins, status and recovery do not pass through here.

use super::LocalKeyspace;
use crate::cluster::catalog::has_keyspaces;
use crate::common::error::Error;
use crate::env::in_real_time;
use crate::keyspace::serving::attempt;
use crate::snapshot::archive_reader::EarlierCluster;
use crate::timeline::history;
use quorate_core::auth::{ROOT_ROLE, ROOT_USER};
use quorate_core::{AuthCommand, Revision};
use quorate_proto::state::REPLACES_LOST_CLUSTER;

impl LocalKeyspace {
    /// `root` does not count, because `--enable-auth` creates it, and the operator needs it for the recovery.
    pub(in crate::api) fn is_cluster_unused(&self) -> bool {
        let store = &self.running.group.state.store;
        let auth = store.auth();
        store.revision() == Revision::INITIAL
            && store.lease_count() == 0
            && !has_keyspaces(store)
            && auth.users().keys().all(|user| user == ROOT_USER)
            && auth.roles().keys().all(|role| role == ROOT_ROLE)
            && history::read(&store.membership()).is_ok_and(|history| history.forks.is_empty())
    }

    /// Whether [`Self::check_not_lost`] would wait or fail.
    pub fn withholds_data(&self) -> bool {
        let is_settled = *self.running.earlier_cluster.borrow() == EarlierCluster::NotFound;
        !is_settled && self.is_cluster_unused()
    }

    /// The error of [`Self::check_not_lost`], if that is known without waiting.
    pub fn lost_cluster(&self) -> Option<Error> {
        let earlier = self.running.earlier_cluster.borrow().clone();
        let EarlierCluster::Found(timelines) = earlier else { return None };
        self.is_cluster_unused().then(|| {
            Error::Rebuild(format!(
                "{REPLACES_LOST_CLUSTER} (timeline {}); mount the members' volumes, or run `quorate recover --from \
                 URL`. To start empty, run `quorate backup retire URL --timeline ID`",
                timelines.join(", ")
            ))
        })
    }

    /// Fails if this cluster is empty in place of a lost one. Just after its start, waits until that is known.
    pub async fn check_not_lost(&self) -> Result<(), Error> {
        if self.withholds_data() { Box::pin(self.wait_for_search()).await } else { Ok(()) }
    }

    /// As [`Self::check_not_lost`], if the command would make the cluster count as used.
    pub(in crate::api) async fn check_auth_change(&self, command: &AuthCommand) -> Result<(), Error> {
        let adds_other_than_root = matches!(command, AuthCommand::UserAdd { user, .. } if user != ROOT_USER)
            || matches!(command, AuthCommand::RoleAdd { role } if role != ROOT_ROLE);
        if adds_other_than_root { self.check_not_lost().await } else { Ok(()) }
    }

    async fn wait_for_search(&self) -> Result<(), Error> {
        let mut earlier = self.running.earlier_cluster.subscribe();
        let searched = async { drop(earlier.wait_for(|earlier| *earlier != EarlierCluster::Searching).await) };
        let searched = in_real_time(self.running.env.as_ref(), searched);
        // The search begins once this member has caught up with a leader.
        let deadline = attempt::deadline(self.group().options.write_timeout);
        tokio::time::timeout_at(deadline, searched).await.map_err(|_| Error::NoLeader)?;
        self.lost_cluster().map_or(Ok(()), Err)
    }
}
