//! Chooses the members for a keyspace's replicas: within its zones, with enough disk space, spread over zones, and on
//! the least loaded. Pure.

pub(crate) mod loads;

use crate::cluster::catalog::Catalog;
use crate::fleet::error::KeyspaceError;
use crate::fleet::settings;
use crate::fleet::survey::Survey;
use loads::Loads;
use quorate_proto::fleet_v1::KeyspaceRecord;
use std::fmt;

/// The members that are up and may hold a replica of the keyspace.
pub(super) fn eligible<'a>(
    record: &'a KeyspaceRecord,
    catalog: &'a Catalog,
    survey: &'a Survey,
) -> impl Iterator<Item = u64> {
    let members = survey.members.iter().filter(|(id, member)| {
        member.is_up() && !member.is_dead && !catalog.is_draining(**id) && settings::allows_zone(record, &member.zone)
    });
    members.map(|(id, _)| *id)
}

/// About how much disk space another replica takes. Its rows may be compressed, and its files may have free pages.
fn copy_bytes(record: &KeyspaceRecord, survey: &Survey) -> u64 {
    let reports = record.replicas.iter().filter_map(|replica| survey.report(replica));
    reports.map(|report| report.size_bytes.min(report.disk_bytes)).max().unwrap_or(0)
}

fn has_replica(record: &KeyspaceRecord, member: u64) -> bool {
    record.replicas.iter().any(|replica| replica.member_id == member)
}

/// A keyspace cannot have all its replicas.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot place {wanted} replicas of keyspace {keyspace:?}: {shortage}")]
pub(crate) struct Unplaceable {
    keyspace: String,
    wanted: usize,
    shortage: Shortage,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Shortage {
    DiskSpace { members: Vec<String> },
    Members { available: usize, zones: Vec<String>, draining: Vec<String> },
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DiskSpace { members } => write!(f, "there is not enough disk space on {}", members.join(", ")),
            Self::Members { available, zones, draining } => {
                let zones = if zones.is_empty() { String::new() } else { format!(" in zones {}", zones.join(", ")) };
                match available {
                    1 => write!(f, "1 member{zones} is up and not draining")?,
                    _ => write!(f, "{available} members{zones} are up and not draining")?,
                }
                if draining.is_empty() {
                    return Ok(());
                }
                write!(f, "; add a member, or cancel the drain of {}", draining.join(", "))
            }
        }
    }
}

impl From<Unplaceable> for KeyspaceError {
    fn from(error: Unplaceable) -> Self {
        Self::Placement(error.to_string())
    }
}

/// Explains why the keyspace cannot have all its replicas, if it cannot.
pub(crate) fn check(record: &KeyspaceRecord, catalog: &Catalog, survey: &Survey) -> Result<(), Unplaceable> {
    let wanted = settings::replicas_wanted(record);
    let bytes = copy_bytes(record, survey);
    let is_full = |id: &u64| !has_replica(record, *id) && !survey.has_disk_space(*id, bytes);
    let (full, with_space): (Vec<_>, Vec<_>) = eligible(record, catalog, survey).partition(is_full);
    if with_space.len() >= wanted {
        return Ok(());
    }
    let available = full.len() + with_space.len();
    let shortage = if available >= wanted {
        Shortage::DiskSpace { members: full.into_iter().map(|id| survey.name(id)).collect() }
    } else {
        let allowed = survey.members.iter().filter(|(_, member)| settings::allows_zone(record, &member.zone));
        let draining = allowed.filter(|(id, _)| catalog.is_draining(**id)).map(|(id, _)| survey.name(*id)).collect();
        Shortage::Members { available, zones: settings::zones(record).to_vec(), draining }
    };
    Err(Unplaceable { keyspace: record.name.clone(), wanted, shortage })
}

/// How many of `holders` are in the zone of `member`. Members without a zone share none.
pub(crate) fn crowding(survey: &Survey, member: u64, holders: &[u64]) -> usize {
    let zone = survey.zone(member);
    holders.iter().filter(|holder| **holder != member && !zone.is_empty() && survey.zone(**holder) == zone).count()
}

/// Whether `member` is in the zone that the keyspace prefers for its leader.
pub(crate) fn is_in_leader_zone(record: &KeyspaceRecord, survey: &Survey, member: u64) -> bool {
    record.settings.as_ref().and_then(|settings| settings.leader_zone.as_deref()) == Some(survey.zone(member))
}

/// Whether `member` is in that zone, and no other of `holders` is.
pub(crate) fn supplies_leader_zone(record: &KeyspaceRecord, survey: &Survey, member: u64, holders: &[u64]) -> bool {
    is_in_leader_zone(record, survey, member) && crowding(survey, member, holders) == 0
}

/// The best member for a new replica beside those on `holders`.
pub(crate) fn best_target(
    record: &KeyspaceRecord,
    holders: &[u64],
    catalog: &Catalog,
    survey: &Survey,
    loads: &Loads,
) -> Option<u64> {
    let bytes = copy_bytes(record, survey);
    let is_free = |id: &u64| !holders.contains(id) && !has_replica(record, *id);
    let targets = eligible(record, catalog, survey).filter(is_free).filter(|id| survey.has_disk_space(*id, bytes));
    let deleted = catalog.undeleted_by(record);
    targets.min_by_key(|id| {
        let has_copy_in_trash = deleted.is_some_and(|deleted| has_replica(deleted.record, *id));
        (
            !supplies_leader_zone(record, survey, *id, holders),
            crowding(survey, *id, holders),
            !has_copy_in_trash,
            loads.replicas.get(*id),
        )
    })
}

/// The members for a new keyspace, starting with the one that should lead it.
pub(crate) fn founders(record: &KeyspaceRecord, catalog: &Catalog, survey: &Survey, loads: &Loads) -> Vec<u64> {
    let mut founders = Vec::new();
    for _ in 0..settings::replicas_wanted(record) {
        founders.extend(best_target(record, &founders, catalog, survey, loads));
    }
    founders.sort_by_key(|id| (!is_in_leader_zone(record, survey, *id), loads.leaders.get(*id)));
    founders
}
