//! Changes the catalog on an operator's request. Runs on the leader of the default keyspace.

use super::deletion::check_undeletable;
use super::loads::Loads;
use super::placement;
use super::settings::{self, KEYSPACES_MAX, invalid};
use super::survey::Survey;
use super::{Fleet, KeyspaceError};
use crate::cluster::catalog::{Catalog, CatalogEdit};
use crate::cluster::membership;
use crate::common::error::Error;
use crate::common::ids::KeyspaceId;
use crate::common::keyspace_kind::KeyspaceKind;
use crate::raft;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::{Create, KeyspaceRecord, Replica, Restore, Staged};
use quorate_proto::quorate_v1::{KeyspaceSettings, KeyspaceUpdateRequest};
use tokio::sync::oneshot;

/// The log index of a change.
pub(super) type Edited = Result<u64, KeyspaceError>;

impl Fleet {
    /// Commits the changes that `change` makes to the current catalog.
    pub async fn edit(&self, change: impl FnOnce(&mut CatalogEdit) -> Result<(), KeyspaceError>) -> Edited {
        let editing = self.editing.clone().lock_owned().await;
        let cluster = self.cluster();
        let role = self.cluster().role();
        if role.is_leader {
            cluster.linearize().await?;
        }
        // The entry is proposed only in this term, so no other leader can have changed the catalog since it was read.
        if !role.is_leader || cluster.role() != role {
            return Err(Error::NotLeader.into());
        }
        let catalog = self.catalog()?;
        let mut edit = CatalogEdit::new(&catalog);
        change(&mut edit)?;
        if let Some(change) = edit.finish() {
            let (done, outcome) = oneshot::channel();
            let finish = move |result| {
                // Released only here, even if the caller has given up.
                drop(editing);
                let _ = done.send(result);
            };
            cluster.raft.propose(raft::catalog_body(&change), role.term, finish).await;
            if outcome.await != Ok(Ok(())) {
                return Err(Error::LeaderChanged.into());
            }
        }
        Ok(cluster.state.applied().index)
    }

    /// Finds out which members are up, and their zones.
    pub(super) async fn survey_members(&self) -> Result<Survey, Error> {
        self.survey(Some(KeyspaceId::DEFAULT.get())).await
    }

    /// Checks the newer settings against the members. An older version would drop them from the catalog.
    pub async fn check_members_allow(&self, settings: &KeyspaceSettings) -> Result<(), KeyspaceError> {
        let zone = settings.leader_zone();
        let has_client_ca = !settings.client_ca().is_empty();
        if settings.weight() <= 1 && zone.is_empty() && !has_client_ca && !settings.protect() {
            return Ok(());
        }
        settings::check(settings)?;
        let survey = self.survey_members().await?;
        if settings.protect()
            && let Some(name) = survey.member_without(|support| support.knows_undelete)
        {
            return invalid(format!("member {name} runs a version that cannot protect keyspaces; upgrade it first"));
        }
        if has_client_ca && let Some(name) = survey.member_without(|support| support.knows_client_ca) {
            return invalid(format!("member {name} runs a version without client CAs for keyspaces; upgrade it first"));
        }
        if let Some(name) = survey.member_without(|support| support.knows_weight_and_leader_zone) {
            return invalid(format!("member {name} runs a version without weights and leader zones; upgrade it first"));
        }
        // The zone of a member that is down is not known.
        if !zone.is_empty() && survey.members.values().all(|member| member.is_up() && member.zone != zone) {
            return Err(KeyspaceError::Placement(format!(
                "no member has --zone {zone:?}, so it cannot be the leader zone"
            )));
        }
        Ok(())
    }

    pub(super) async fn create(&self, request: Create) -> Edited {
        let Create { name, settings, root_password_hash, staged, undeletes } = request;
        let survey = self.survey_members().await?;
        let mut record = KeyspaceRecord { root_password_hash, ..new_record(name, settings, &survey)? };
        self.edit(|edit| {
            check_available(&record.name, edit.base, &survey)?;
            let has_auth = !record.root_password_hash.is_empty() || staged.is_some_and(|staged| staged.has_auth);
            if !has_auth && undeletes.is_none() && self.cluster().state.store.auth().enabled() {
                return invalid("a keyspace needs a root password while the default keyspace has authentication on");
            }
            record.id = edit.allocate()?;
            if let Some(deleted_id) = undeletes {
                check_undeletable(edit.base, deleted_id)?;
                edit.set_successor(deleted_id, record.id);
            }
            if let Some(Staged { member_id, upload_id, .. }) = staged {
                // The placement was checked before the upload, which a member that is briefly down must not waste.
                let replica_id = edit.allocate()?;
                record.replicas.push(Replica { id: replica_id, member_id, ..Replica::default() });
                record.restore = Some(Restore { replica_id, upload_id });
            } else {
                placement::check(&record, edit.base, &survey).map_err(KeyspaceError::Placement)?;
                for member_id in placement::founders(&record, edit.base, &survey, &Loads::of(edit.base, &survey)) {
                    record.replicas.push(Replica { id: edit.allocate()?, member_id, ..Replica::default() });
                }
                record.founders.clone_from(&record.replicas);
            }
            tracing::info!(keyspace = record.name, keyspace_id = record.id, "creating a keyspace");
            edit.put(&record);
            Ok(())
        })
        .await
    }

    pub(super) async fn update(&self, request: KeyspaceUpdateRequest) -> Edited {
        let survey = self.survey_members().await?;
        self.edit(|edit| {
            if !KeyspaceKind::of_name(&request.name).is_in_catalog() {
                return update_default(edit, request.settings.unwrap_or_default(), &survey);
            }
            let old = named(edit.base, &request.name)?;
            let settings = old.settings.clone().unwrap_or_default();
            let settings = settings::merge(&settings, request.settings.unwrap_or_default())?;
            let new = KeyspaceRecord { settings: Some(settings), ..old.clone() };
            let has_new_zones = settings::zones(&new) != settings::zones(old);
            // Founders outside the new zones would not create their replicas, so there might never be a leader.
            if has_new_zones && !old.is_ready {
                return invalid(format!("keyspace {:?} is still being created; change its zones afterwards", old.name));
            }
            if has_new_zones || settings::replicas_wanted(&new) > settings::replicas_wanted(old) {
                placement::check(&new, edit.base, &survey).map_err(KeyspaceError::Placement)?;
            }
            edit.put(&new);
            Ok(())
        })
        .await
    }

    pub(super) async fn drain(&self, member: u64, is_draining: bool) -> Edited {
        let survey = if self.catalog()?.is_unused() { self.survey_members().await? } else { Survey::default() };
        self.edit(|edit| {
            membership::find(self.cluster(), MemberId::new(member))?;
            if is_draining {
                check_supported(edit.base, &survey)?;
            }
            edit.set_draining(member, is_draining, |id| membership::find(self.cluster(), MemberId::new(id)).is_ok());
            Ok(())
        })
        .await
    }
}

fn update_default(edit: &mut CatalogEdit, mut update: KeyspaceSettings, survey: &Survey) -> Result<(), KeyspaceError> {
    settings::check(&update)?;
    let zone = update.leader_zone.take();
    let Some(zone) = zone.filter(|_| update == KeyspaceSettings::default()) else {
        return invalid(
            "the default keyspace follows the members' flags, and cannot be updated except for its leader zone",
        );
    };
    check_supported(edit.base, survey)?;
    edit.set_default_leader_zone(zone);
    Ok(())
}

/// Validates the name and the settings of a new keyspace, and fills in the defaults.
pub(super) fn new_record(
    name: String,
    settings: Option<KeyspaceSettings>,
    survey: &Survey,
) -> Result<KeyspaceRecord, KeyspaceError> {
    settings::check_name(&name)?;
    let settings = settings::merge(&settings::defaults(survey.members.len()), settings.unwrap_or_default())?;
    Ok(KeyspaceRecord { name, settings: Some(settings), ..KeyspaceRecord::default() })
}

/// Checks that the catalog can take a keyspace with this name.
pub(super) fn check_available(name: &str, catalog: &Catalog, survey: &Survey) -> Result<(), KeyspaceError> {
    if catalog.id_of(name).is_some() {
        return Err(KeyspaceError::Exists(name.to_owned()));
    }
    if catalog.keyspaces().len() >= KEYSPACES_MAX {
        return invalid(format!("the cluster has {KEYSPACES_MAX} keyspaces, which is the limit"));
    }
    check_supported(catalog, survey)
}

pub(crate) fn named<'a>(catalog: &'a Catalog, name: &str) -> Result<&'a KeyspaceRecord, KeyspaceError> {
    settings::check_name(name)?;
    if !KeyspaceKind::of_name(name).is_in_catalog() {
        return invalid("the default keyspace follows the members' flags, and cannot be updated or deleted");
    }
    catalog.find(name).map(AsRef::as_ref).ok_or_else(|| KeyspaceError::NotFound(name.to_owned()))
}

/// A version without keyspaces would stop at the catalog's first log entry.
pub(super) fn check_supported(catalog: &Catalog, survey: &Survey) -> Result<(), KeyspaceError> {
    match survey.members.iter().find(|(_, member)| catalog.is_unused() && !member.is_up()) {
        Some((id, _)) => Err(KeyspaceError::Placement(format!(
            "member {} is down or runs a version without keyspaces; their first use needs all members",
            survey.name(*id)
        ))),
        None => Ok(()),
    }
}
