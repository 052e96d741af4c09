//! Reports other databases at the cluster's addresses. Clients that use those addresses would reach both.

use crate::cluster::membership::published_attributes;
use crate::common::error::Error;
use crate::common::rare_path;
use crate::common::settings::Settings;
use crate::data_dir::error::DataDirError;
use crate::data_dir::identity::DataIdentity;
use crate::keyspace::Group;
use crate::recovery::picture::{Picture, View};
use crate::recovery::views::member_addresses;
use crate::timeline::relation::{Relation, relation};
use parking_lot::Mutex;
use quorate_core::Revision;
use std::sync::Arc;

pub(crate) struct Strangers {
    pub(in crate::recovery) config: Arc<Settings>,
    pub(in crate::recovery) cluster: Arc<Group>,
    /// One description for each, which the health checks read.
    pub(in crate::recovery) reports: Arc<Mutex<Vec<String>>>,
    pub(in crate::recovery) identity: DataIdentity,
}

impl Strangers {
    /// Returns why this member must not serve, if a stranger is one of its founders. The founders of a new cluster wait
    /// for such a member too, but it may have been down then.
    pub(super) fn report(&self, picture: &Picture) -> Result<Option<String>, Error> {
        let config = &self.config;
        let store = &self.cluster.state.store;
        let members = member_addresses(&self.cluster)?;
        let is_stranger = |view: &&View| relation(&picture.own().standing, &view.standing) == Relation::Unrelated;
        let mut reports = Vec::new();
        let mut obstacle = None;
        for view in picture.views.iter().filter(is_stranger) {
            rare_path::reached("relation Unrelated");
            let is_there = |url: &String| view.member.peer_urls.contains(url);
            let member = members.iter().find(|member| member.peer_urls.iter().any(is_there));
            let is_listed = config.initial_cluster.iter().any(|(name, url)| is_there(url) && *name == view.member.name);
            if member.is_none() && !(is_listed && members.len() == 1) {
                continue;
            }
            let report = format!(
                "{} at {} belongs to another cluster, with other data; to make one cluster, add each new member to the \
                 existing one with `quorate member add`, and start it with an empty data directory",
                view.member.name,
                view.member.peer_urls.join(",")
            );
            let founder =
                self.identity.initial_members.keys().find(|id| member.is_some_and(|member| member.id == id.get()));
            let never_joined = founder.is_some_and(|id| !published_attributes(store).contains_key(id));
            if is_listed && never_joined && store.revision() == Revision::INITIAL && store.catalog().is_empty() {
                obstacle = Some(report.clone());
            }
            reports.push(report);
        }
        let earlier = std::mem::replace(&mut *self.reports.lock(), reports.clone());
        reports.iter().filter(|report| !earlier.contains(report)).for_each(|report| tracing::warn!("{report}"));
        Ok(obstacle)
    }

    /// The list applies only at the first start, which surprises an operator who means to grow the cluster with it.
    fn is_member_list_ignored(&self) -> Result<bool, Error> {
        let config = &self.config;
        let lists_others = config.initial_cluster.iter().any(|(name, _)| *name != config.name);
        Ok(lists_others && self.identity.initial_members.len() == 1 && member_addresses(&self.cluster)?.len() <= 1)
    }

    /// Fails if the other members in the ignored list have formed a cluster of their own. A server reports that in its
    /// health. The instances of a program would each use their own member, and could hold the same lock.
    pub fn check_listed_members(&self) -> Result<(), Error> {
        if self.reports.lock().is_empty() || !self.is_member_list_ignored()? {
            return Ok(());
        }
        Err(DataDirError::SecondDatabase { dir: self.config.data_dir.clone() }.into())
    }

    pub fn warn_if_member_list_is_ignored(&self) -> Result<(), Error> {
        if self.is_member_list_ignored()? {
            tracing::warn!(
                "--initial-cluster names other members, but this member already has a cluster of its own and serves it \
                 alone. Add each of them with `quorate member add`, and start it with --initial-cluster-state existing"
            );
        }
        Ok(())
    }
}
