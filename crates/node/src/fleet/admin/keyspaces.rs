//! Creates keyspaces and changes their settings.

use super::checks::{
    check_available, check_name_is_new, check_replaceable, check_supported, check_undeletable, named, new_record,
    storable,
};
use super::deletion::Deletions;
use crate::cluster::catalog::{CatalogEdit, Deleted};
use crate::common::keyspace_kind::KeyspaceKind;
use crate::data_dir::identity::keyspace_cluster_id;
use crate::fleet::error::KeyspaceError;
use crate::fleet::local_catalog::{Edited, LocalCatalog};
use crate::fleet::placement;
use crate::fleet::placement::loads::Loads;
use crate::fleet::settings::{self, invalid};
use crate::fleet::survey::{Survey, Surveyor};
use crate::keyspace::Group;
use quorate_core::ClusterId;
use quorate_proto::fleet_v1::{Create, KeyspaceRecord, Predecessor, Replace, Replica, Restore, Staged, SurveyedDelete};
use quorate_proto::quorate_v1::{KeyspaceSettings, KeyspaceUpdateRequest};
use std::sync::Arc;

/// The backup can be read across this many undeletes.
const PREDECESSORS_MAX: usize = 8;

pub(crate) struct KeyspaceAdmin {
    pub cluster: Arc<Group>,
    pub cluster_id: ClusterId,
    pub catalog: Arc<LocalCatalog>,
    pub surveyor: Arc<Surveyor>,
}

impl KeyspaceAdmin {
    /// Checks the settings that depend on the members. Version 0.4.0 would drop `open` from the catalog.
    pub async fn check_members_allow(&self, settings: &KeyspaceSettings) -> Result<(), KeyspaceError> {
        let zone = settings.leader_zone();
        if zone.is_empty() && !settings.open() {
            return Ok(());
        }
        settings::check(settings)?;
        let survey = self.surveyor.survey_members().await?;
        if settings.open()
            && let Some(name) = survey.member_on_0_4()
        {
            return invalid(format!(
                "member {name} runs a version that cannot declare a keyspace open; upgrade it first"
            ));
        }
        // The zone of a member that is down is not known.
        if !zone.is_empty() && survey.members.values().all(|member| member.is_up() && member.zone != zone) {
            return Err(KeyspaceError::Placement(format!(
                "no member has --zone {zone:?}, so it cannot be the leader zone"
            )));
        }
        Ok(())
    }

    /// Runs on the member that receives a creation, because a leader of version 0.4.0 gives out any free name.
    pub async fn check_name_before_forwarding(
        &self,
        name: &str,
        settings: &KeyspaceSettings,
    ) -> Result<(), KeyspaceError> {
        let catalog = self.catalog.current()?;
        if settings.reuse_name() || catalog.find(name).is_some() || catalog.former_zones(name).is_none() {
            return Ok(());
        }
        check_name_is_new(name, &catalog, &self.surveyor.survey_members().await?)
    }

    pub async fn create(&self, request: Create) -> Edited {
        let survey = self.surveyor.survey_members().await?;
        let settings = request.settings.clone().unwrap_or_default();
        // The name of a staged keyspace was checked before its upload.
        let may_reuse_name = settings.reuse_name() || request.staged.is_some();
        let record = new_record(request.name.clone(), settings, request.undeletes.is_some(), &survey)?;
        self.catalog
            .edit(|edit| {
                check_available(&record.name, edit.base, &survey)?;
                if !may_reuse_name {
                    check_name_is_new(&record.name, edit.base, &survey)?;
                }
                self.add(edit, record, request, &survey)
            })
            .await
    }

    /// Deletes a keyspace and lists its successor in one log entry, so that no interruption can lose its settings.
    pub async fn replace(&self, request: Replace, deletions: &Deletions) -> Edited {
        let create = request.create.unwrap_or_default();
        let SurveyedDelete { request, is_auth_enabled } = request.delete.unwrap_or_default();
        let deletion = request.unwrap_or_default();
        let survey = self.surveyor.survey_members().await?;
        check_replaceable(&deletion.name, &survey)?;
        self.catalog
            .edit(|edit| {
                let old = named(edit.base, &deletion.name)?;
                // The member that has the upload was chosen for the earlier zones.
                let staged_for = KeyspaceRecord { settings: create.settings.clone(), ..KeyspaceRecord::default() };
                if settings::zones(old) != settings::zones(&staged_for) {
                    return invalid(format!(
                        "the zones of keyspace {:?} have changed meanwhile, so it stays",
                        old.name
                    ));
                }
                let new = KeyspaceRecord {
                    name: old.name.clone(),
                    settings: old.settings.clone(),
                    ..KeyspaceRecord::default()
                };
                self.add(edit, new, create, &survey)?;
                deletions.remove(edit, old, &deletion, Some(is_auth_enabled), true).map(drop)
            })
            .await
    }

    /// Gives `record`, which has only a name and settings, its ID and its first replicas, and lists it.
    fn add(
        &self,
        edit: &mut CatalogEdit,
        record: KeyspaceRecord,
        Create { root_password_hash, staged, undeletes, .. }: Create,
        survey: &Survey,
    ) -> Result<(), KeyspaceError> {
        let mut record = KeyspaceRecord { root_password_hash, ..record };
        let has_auth = !record.root_password_hash.is_empty() || staged.is_some_and(|staged| staged.has_auth);
        let may_be_open = record.settings.as_ref().is_some_and(KeyspaceSettings::open);
        // An undelete has been checked against its tombstone.
        if !has_auth && !may_be_open && undeletes.is_none() && self.cluster.state.store.auth().enabled() {
            return invalid(
                "a keyspace needs a root password while the default keyspace has authentication on, unless it \
                 is declared open with --open",
            );
        }
        record.id = edit.allocate()?;
        if let Some(deleted_id) = undeletes {
            check_undeletable(edit.base, deleted_id)?;
            record.predecessors = edit.base.get_deleted(deleted_id).map(predecessors).unwrap_or_default();
            edit.set_successor(deleted_id, record.id);
        }
        if let Some(Staged { member_id, upload_id, .. }) = staged {
            // The placement was checked before the upload, which a member that is briefly down must not waste.
            let replica_id = edit.allocate()?;
            record.replicas.push(Replica { id: replica_id, member_id, ..Replica::default() });
            record.restore = Some(Restore { replica_id, upload_id });
        } else {
            placement::check(&record, edit.base, survey)?;
            for member_id in placement::founders(&record, edit.base, survey, &Loads::of(edit.base, survey)) {
                record.replicas.push(Replica { id: edit.allocate()?, member_id, ..Replica::default() });
            }
            record.founders.clone_from(&record.replicas);
        }
        tracing::info!(keyspace = record.name, keyspace_id = record.id, "creating a keyspace");
        edit.put(&record);
        Ok(())
    }

    pub async fn update(&self, request: KeyspaceUpdateRequest) -> Edited {
        let survey = self.surveyor.survey_members().await?;
        self.catalog
            .edit(|edit| {
                edit.mark_requested();
                if !KeyspaceKind::of_name(&request.name).is_in_catalog() {
                    return update_default(edit, request.settings.unwrap_or_default(), &survey);
                }
                let old = named(edit.base, &request.name)?;
                if request.cluster_id != 0 && request.cluster_id != keyspace_cluster_id(self.cluster_id, old.id).get() {
                    let name = &old.name;
                    return invalid(format!(
                        "another keyspace has taken the name {name:?} meanwhile; nothing was changed"
                    ));
                }
                let settings = old.settings.clone().unwrap_or_default();
                let settings = settings::merge(&settings, request.settings.unwrap_or_default())?;
                let new = KeyspaceRecord { settings: Some(storable(settings, &survey)), ..old.clone() };
                let has_new_zones = settings::zones(&new) != settings::zones(old);
                // Founders outside the new zones would not create their replicas, so there might never be a leader.
                if has_new_zones && !old.is_ready {
                    return invalid(format!(
                        "keyspace {:?} is still being created; change its zones afterwards",
                        old.name
                    ));
                }
                if has_new_zones || settings::replicas_wanted(&new) > settings::replicas_wanted(old) {
                    placement::check(&new, edit.base, &survey)?;
                }
                edit.put(&new);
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

/// Those of the keyspace that brings `deleted` back.
fn predecessors(Deleted { record, .. }: Deleted<'_>) -> Vec<Predecessor> {
    let newest = Predecessor { id: record.id, name: record.name.clone() };
    [newest].into_iter().chain(record.predecessors.iter().cloned()).take(PREDECESSORS_MAX).collect()
}
