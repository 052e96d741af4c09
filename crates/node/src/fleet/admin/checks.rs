//! The checks that an operator's request must pass, against the catalog and a survey. Pure.

use crate::cluster::catalog::Catalog;
use crate::common::keyspace_kind::KeyspaceKind;
use crate::fleet::error::KeyspaceError;
use crate::fleet::settings::{self, KEYSPACES_MAX, invalid};
use crate::fleet::survey::Survey;
use quorate_proto::fleet_v1::KeyspaceRecord;
use quorate_proto::quorate_v1::KeyspaceSettings;

/// Validates the name and the settings of a new keyspace, and fills in the defaults.
pub(crate) fn new_record(
    name: String,
    given: KeyspaceSettings,
    is_undelete: bool,
    survey: &Survey,
) -> Result<KeyspaceRecord, KeyspaceError> {
    settings::check_name(&name)?;
    // Settings that come from another record have a number of replicas, whether or not it was chosen.
    let inherited = (is_undelete || given.has_chosen_replicas.is_some()).then_some(given.has_chosen_replicas);
    let mut settings = settings::merge(&settings::defaults(survey.members.len()), given)?;
    if let Some(inherited) = inherited
        && settings.has_chosen_replicas.is_some()
    {
        settings.has_chosen_replicas = inherited;
    }
    Ok(KeyspaceRecord { name, settings: Some(storable(settings, survey)), ..KeyspaceRecord::default() })
}

/// Leaves out what a member's version does not know.
pub(crate) fn storable(mut settings: KeyspaceSettings, survey: &Survey) -> KeyspaceSettings {
    settings.has_chosen_replicas = settings.has_chosen_replicas.filter(|_| survey.is_newer_than_0_4());
    settings
}

/// Checks that no certificate for an earlier keyspace would be valid in a new one with this name.
///
/// The time at which a certificate was issued cannot tell the two apart, because CAs backdate by different amounts.
pub(crate) fn check_name_is_new(name: &str, catalog: &Catalog, survey: &Survey) -> Result<(), KeyspaceError> {
    let has_client_cert_auth = survey.members.values().any(|member| member.has_client_cert_auth);
    if has_client_cert_auth && catalog.former_zones(name).is_some() {
        return invalid(format!(
            "a deleted keyspace had the name {name:?}, and its certificates, such as root@{name}, would be valid in \
             the new one; choose another name, or create or restore it with --reuse-name if it is for the same tenant"
        ));
    }
    Ok(())
}

/// Checks that the catalog can take a keyspace with this name.
pub(crate) fn check_available(name: &str, catalog: &Catalog, survey: &Survey) -> Result<(), KeyspaceError> {
    if catalog.id_of(name).is_some() {
        return Err(KeyspaceError::Exists(name.to_owned()));
    }
    if catalog.keyspaces().len() >= KEYSPACES_MAX {
        return invalid(format!("the cluster has {KEYSPACES_MAX} keyspaces, which is the limit"));
    }
    check_supported(catalog, survey)
}

/// Any member may be the leader when the upload is complete.
pub(crate) fn check_replaceable(name: &str, survey: &Survey) -> Result<(), KeyspaceError> {
    match survey.member_on_0_4() {
        Some(member) => invalid(format!(
            "member {member} runs a version that cannot replace keyspace {name:?} in one step; upgrade it first"
        )),
        None => Ok(()),
    }
}

pub(crate) fn named<'a>(catalog: &'a Catalog, name: &str) -> Result<&'a KeyspaceRecord, KeyspaceError> {
    settings::check_name(name)?;
    if !KeyspaceKind::of_name(name).is_in_catalog() {
        return invalid("the default keyspace follows the members' flags, and cannot be updated or deleted");
    }
    catalog.find(name).map(AsRef::as_ref).ok_or_else(|| KeyspaceError::NotFound(name.to_owned()))
}

/// A version without keyspaces would stop at the catalog's first log entry.
pub(crate) fn check_supported(catalog: &Catalog, survey: &Survey) -> Result<(), KeyspaceError> {
    match survey.members.iter().find(|(_, member)| catalog.is_unused() && !member.is_up()) {
        Some((id, _)) => Err(KeyspaceError::Placement(format!(
            "member {} is down or runs a version without keyspaces; their first use needs all members",
            survey.name(*id)
        ))),
        None => Ok(()),
    }
}

/// Checks that the keyspace with this ID is in the trash, and that no other undelete of it is under way.
pub(crate) fn check_undeletable(catalog: &Catalog, id: u32) -> Result<(), KeyspaceError> {
    let Some(deleted) = catalog.get_deleted(id) else {
        return invalid("the keyspace has just been purged or undeleted");
    };
    match catalog.get(deleted.tombstone.successor_id) {
        Some(successor) => invalid(format!("the keyspace is already being undeleted as {:?}", successor.name)),
        None => Ok(()),
    }
}
