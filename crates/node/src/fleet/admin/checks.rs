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
    settings: Option<KeyspaceSettings>,
    survey: &Survey,
) -> Result<KeyspaceRecord, KeyspaceError> {
    settings::check_name(&name)?;
    let settings = settings::merge(&settings::defaults(survey.members.len()), settings.unwrap_or_default())?;
    Ok(KeyspaceRecord { name, settings: Some(settings), ..KeyspaceRecord::default() })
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
