//! Describes keyspaces and their problems to operators.

use super::settings::{self, DEFAULT_KEYSPACE};
use super::survey::{Condition, Survey};
use super::{Fleet, KeyspaceError, alarms, cluster_id, placement};
use crate::cluster::catalog::Catalog;
use crate::cluster::{Member, membership};
use crate::common::error::Error;
use crate::timeline::history;
use quorate_core::{ClusterId, Revision};
use quorate_proto::fleet_v1::{KeyspaceRecord, Leadership, Replica, ReplicaState};
use quorate_proto::quorate_v1::{KeyspaceAlarm, KeyspaceSettings, KeyspaceStatus, MemberDrainResponse, ReplicaStatus};
use quorate_proto::state::{KeyspaceState, ReplicaRole, SPLIT_BRAIN};
use std::collections::BTreeSet;

/// The status of the keyspace with this name, or of all, starting with the default.
pub(crate) async fn statuses(fleet: &Fleet, name: Option<&str>) -> Result<Vec<KeyspaceStatus>, KeyspaceError> {
    let catalog = fleet.catalog()?;
    let (only, mut records): (_, Vec<_>) = match name {
        None => (None, catalog.keyspaces().collect()),
        Some(DEFAULT_KEYSPACE) => (Some(0), Vec::new()),
        Some(name) => {
            settings::check_name(name)?;
            let record = catalog.find(name).ok_or_else(|| KeyspaceError::NotFound(name.to_owned()))?;
            (Some(record.id), vec![record])
        }
    };
    records.sort_by_key(|record| &record.name);
    let survey = fleet.survey(only).await?;
    let default = only.is_none_or(|id| id == 0).then(|| default_record(fleet, &survey)).transpose()?;
    let default = default.map(|record| {
        let mut problems = voter_problems(fleet, &record, &survey);
        problems.extend(unpromoted_members(fleet, &survey));
        problems.extend(blocked_replacement(fleet, &catalog, &survey));
        problems.extend(survey.members.values().flat_map(|member| member.strangers.clone()).collect::<BTreeSet<_>>());
        let mut status = describe(&record, fleet.default.cluster_id, &survey, problems);
        status.trash_entries = survey.members.values().map(|member| member.trash_entries).sum();
        status
    });
    let named = records.into_iter().map(|record| {
        describe(record, cluster_id(fleet, record), &survey, placement_problems(record, &catalog, &survey))
    });
    Ok(default.into_iter().chain(named).collect())
}

/// What remains on members that are being drained.
pub(crate) fn drain_progress(catalog: &Catalog, survey: &Survey, members: &[u64]) -> MemberDrainResponse {
    let mut progress = MemberDrainResponse::default();
    let is_draining = members.iter().any(|member| catalog.is_draining(*member));
    for record in catalog.keyspaces().filter(|record| record.replicas.iter().any(|it| members.contains(&it.member_id)))
    {
        progress.keyspaces.push(record.name.clone());
        if is_draining {
            let no_leader =
                || survey.leader(record).is_none().then(|| format!("keyspace {:?} has no leader", record.name));
            progress.problems.extend(placement::check(record, catalog, survey).err().or_else(no_leader));
        }
    }
    progress.keyspaces.sort();
    progress
}

fn default_record(fleet: &Fleet, survey: &Survey) -> Result<KeyspaceRecord, Error> {
    let holders = membership::data_members(fleet.cluster())?.into_iter().map(|member| member.id.get());
    let holders = holders.filter(|id| survey.members.contains_key(id));
    let replicas: Vec<_> = holders.map(|member_id| Replica { member_id, ..Replica::default() }).collect();
    let mut settings = KeyspaceSettings::default();
    settings.replicas = Some(replicas.len() as u32);
    settings.leader_zone = fleet.catalog()?.default_leader_zone().map(str::to_owned);
    settings.quota_bytes = fleet.cluster().space.quota_bytes();
    Ok(KeyspaceRecord {
        name: DEFAULT_KEYSPACE.into(),
        settings: Some(settings),
        replicas,
        is_ready: true,
        ..KeyspaceRecord::default()
    })
}

/// A forced cluster starts with one voter, and an operator may remove too many.
fn voter_problems(fleet: &Fleet, default: &KeyspaceRecord, survey: &Survey) -> Vec<String> {
    let wanted = fleet.config.options.autopilot.as_ref().map_or(0, |autopilot| autopilot.cluster_size);
    let members = default.replicas.len();
    let voters = survey.voter_count();
    if members < wanted {
        vec![format!(
            "only {members} of the {wanted} voters that --cluster-size asks for exist; start more, or lower it"
        )]
    } else if voters < wanted {
        vec![format!(
            "only {voters} of the {wanted} voters that --cluster-size asks for can vote; the rest are learners"
        )]
    } else {
        Vec::new()
    }
}

/// A recovery makes the lost voters learners. Without autopilot, they stay so when they return.
fn unpromoted_members(fleet: &Fleet, survey: &Survey) -> Vec<String> {
    let tolerates_a_failure = survey.voter_count() >= 3;
    let has_rivals = fleet.cluster().raft.lineage.split_brain().is_some();
    if fleet.config.options.autopilot.is_some() || tolerates_a_failure || has_rivals {
        return Vec::new();
    }
    let fork =
        history::read(&fleet.cluster().state.store.membership()).ok().and_then(|mut history| history.forks.pop());
    let former = fork.iter().flat_map(|fork| &fork.parent_members).filter_map(|former| survey.members.get(&former.id));
    let returned = former.filter(|surveyed| surveyed.member.is_learner && surveyed.is_up());
    let advise = |Member { id, name, .. }: &Member| {
        format!("{name} has returned after a recovery, but does not vote; run `quorate member promote {id:x}`")
    };
    returned.map(|surveyed| advise(&surveyed.member)).collect()
}

/// Explains why autopilot leaves a dead voter in place although the cluster has standbys: it promotes none that drains.
fn blocked_replacement(fleet: &Fleet, catalog: &Catalog, survey: &Survey) -> Option<String> {
    fleet.config.options.autopilot.as_ref()?;
    let (voter, _) = survey.members.iter().find(|(_, it)| !it.member.is_learner && !it.is_up())?;
    let standbys = survey.members.iter().filter(|(_, it)| it.member.is_learner && it.is_up());
    let standbys: Vec<u64> = standbys.map(|(id, _)| *id).collect();
    let standby = survey.name(*standbys.first()?);
    let voter = survey.name(*voter);
    standbys.iter().all(|id| catalog.is_draining(*id)).then(|| {
        format!("no standby can replace {voter} while {standby} is draining; cancel the drain or start another member")
    })
}

fn placement_problems(record: &KeyspaceRecord, catalog: &Catalog, survey: &Survey) -> Vec<String> {
    let is_outside = |replica: &&Replica| {
        survey.members.get(&replica.member_id).is_some_and(|it| it.is_up() && !settings::allows_zone(record, &it.zone))
    };
    let outside = record.replicas.iter().filter(is_outside);
    let outside =
        outside.map(|it| format!("the replica on {} is outside the allowed zones", survey.name(it.member_id)));
    placement::check(record, catalog, survey).err().into_iter().chain(outside).collect()
}

fn describe(record: &KeyspaceRecord, id: ClusterId, survey: &Survey, mut problems: Vec<String>) -> KeyspaceStatus {
    let (leader, leadership) = survey.leader(record).unzip();
    if leader.is_none() && record.is_ready {
        problems.insert(0, "no replica leads with a quorum".into());
    }
    problems.extend(record.replicas.iter().filter_map(|replica| replica_problem(replica, leadership, survey)));
    // Any other problem is the cause of this one, or matters more.
    if problems.is_empty() {
        problems.extend(leader.and_then(|leader| missing_voters(record, leader, survey)));
    }
    let mut status = KeyspaceStatus::default();
    // The leader knows best which side serves.
    let mut reports = leader.into_iter().chain(&record.replicas).filter_map(|replica| survey.report(replica));
    if let Some(report) = reports.find(|report| !report.split_brain.is_empty()) {
        status.split_brain.clone_from(&report.split_brain);
        problems.insert(0, report.split_brain.clone());
    }
    status.alarms =
        alarms::from_reports(record.replicas.iter().filter_map(|it| Some((it.member_id, survey.report(it)?))));
    problems.extend(status.alarms.iter().map(|alarm| alarm_problem(alarm, survey)));
    for replica in &record.replicas {
        let mut described = describe_replica(replica, Some(replica) == leader, survey);
        described.is_stalled = stall(replica, leadership, survey).is_some();
        status.replicas.push(described);
    }
    status.replicas.sort_by(|a, b| a.member_name.cmp(&b.member_name));
    let is_joining =
        |it: &ReplicaStatus| record.id != 0 && matches!(it.role(), ReplicaRole::Starting | ReplicaRole::Learner);
    let is_moving = record.replicas.len() != settings::replicas_wanted(record)
        || status.replicas.iter().any(|it| it.is_leaving || is_joining(it));
    status.state = match leader {
        _ if record.restore.is_some() => KeyspaceState::Restoring,
        _ if !record.is_ready => KeyspaceState::Creating,
        None => KeyspaceState::Unavailable,
        Some(leader) if survey.report(leader).is_some_and(|report| !report.stall.is_empty()) => {
            KeyspaceState::Unavailable
        }
        Some(_) if !problems.is_empty() => KeyspaceState::Degraded,
        Some(_) if is_moving => KeyspaceState::Moving,
        Some(_) => KeyspaceState::Healthy,
    }
    .to_string();
    let reports = record.replicas.iter().filter_map(|replica| survey.report(replica));
    status.quota_permille =
        reports.clone().filter_map(|it| it.size_bytes.saturating_mul(1000).checked_div(it.quota_bytes)).max();
    if let Some(report) = leader.and_then(|it| survey.report(it)).or_else(|| reports.max_by_key(|it| it.revision)) {
        status.revision = report.revision;
        status.keys = report.keys;
        status.size_bytes = report.size_bytes;
        status.disk_bytes = report.disk_bytes;
        status.backups.clone_from(&report.backups);
    }
    status.name.clone_from(&record.name);
    status.cluster_id = id.get();
    status.settings.clone_from(&record.settings);
    let client_ca = record.settings.as_ref().and_then(|settings| settings.client_ca.as_deref());
    status.client_ca_not_after = client_ca.and_then(|pem| Some(settings::read_client_ca(pem).ok()?.not_after));
    status.problems = problems;
    status
}

/// Keeps only what a health check needs, for a caller who may not list the keyspaces.
pub(crate) fn redact(status: KeyspaceStatus) -> KeyspaceStatus {
    const HIDDEN: &str = "a user with the root role can see the cause";
    let mut redacted = KeyspaceStatus::default();
    redacted.is_redacted = true;
    redacted.name = status.name;
    redacted.state = status.state;
    redacted.problems = status.problems;
    if !status.split_brain.is_empty() {
        redacted.split_brain =
            format!("{SPLIT_BRAIN} a user with the root role can see its sides with `quorate recover --dry-run`");
        redacted.problems[0].clone_from(&redacted.split_brain);
    }
    redacted.trash_entries = status.trash_entries;
    redacted.client_ca_not_after = status.client_ca_not_after;
    redacted.quota_permille = status.quota_permille;
    redacted.alarms = status.alarms;
    redacted.backups = status.backups;
    redacted.replicas = status.replicas;
    redacted.replicas.iter_mut().for_each(|replica| replica.revision = 0);
    // The zones decide whether the cluster's backup covers the keyspace.
    redacted.settings.get_or_insert_default().zones = status.settings.and_then(|settings| settings.zones);
    if redacted.name != DEFAULT_KEYSPACE {
        redacted.name = format!("#{:x}", status.cluster_id);
        // The problems, apart from alarms, and a backup's error can name the keyspace or its URL.
        let others = redacted.problems_besides_alarms().len();
        redacted.problems.splice(..others, (others > 0).then(|| HIDDEN.to_owned()));
        for backup in redacted.backups.iter_mut().filter(|backup| !backup.error.is_empty()) {
            HIDDEN.clone_into(&mut backup.error);
        }
    }
    redacted
}

/// Reports a named keyspace that tolerates fewer failures than its settings ask for. A lost replica is missing until its
/// successor votes. A planned move is no such problem, because it adds a voter before it removes one.
fn missing_voters(record: &KeyspaceRecord, leader: &Replica, survey: &Survey) -> Option<String> {
    if record.id == 0 || !record.is_ready {
        return None;
    }
    // A new keyspace opens as soon as it has a quorum. Its other founders get until the first write to start.
    let is_new = survey.report(leader)?.revision <= Revision::INITIAL.get();
    let votes = |it: &&Replica| survey.report(it).is_some_and(|report| report.is_voter) || (is_new && !it.is_joining);
    let voters = record.replicas.iter().filter(votes).count();
    let wanted = settings::replicas_wanted(record);
    (voters < wanted).then(|| format!("only {voters} of {wanted} replicas can vote yet; stop no member until all can"))
}

fn replica_problem(replica: &Replica, leadership: Option<&Leadership>, survey: &Survey) -> Option<String> {
    let name = survey.name(replica.member_id);
    let report = survey.report(replica);
    match (survey.condition(replica), report) {
        // It counts towards the quorum, but cannot acknowledge a write yet.
        (Condition::Running, Some(report)) if report.is_voter && report.is_receiving_snapshot => {
            Some(format!("the replica on {name} is catching up from a snapshot"))
        }
        (Condition::Running, _) => match stall(replica, leadership, survey) {
            Some(stall) => Some(format!("the replica on {name} has stalled: {stall}")),
            // A backlog of a replica that already serves is usually a brief one, under a burst of writes.
            None => report
                .filter(|report| report.is_voter && report.has_backlog && !report.is_serving)
                .map(|_| format!("the replica on {name} is still applying its log")),
        },
        (Condition::Starting, _) => None,
        (Condition::Unreachable, _) if survey.is_replaced(replica.member_id) => {
            Some(format!("member {name} has rejoined without its replica"))
        }
        (Condition::Unreachable, _) => Some(format!("member {name} does not respond")),
        (Condition::Lost, None) => Some(format!("member {name} has left the cluster")),
        (Condition::Lost, Some(report)) => Some(format!("the replica on {name} has failed: {}", report.failure)),
    }
}

fn alarm_problem(alarm: &KeyspaceAlarm, survey: &Survey) -> String {
    let member = if alarm.member_id == 0 { "an unknown member".to_owned() } else { survey.name(alarm.member_id) };
    format!("alarm {} on {member}", alarm.kind)
}

/// Why a replica that responds makes no progress, according to itself or to its leader.
fn stall<'a>(replica: &Replica, leadership: Option<&Leadership>, survey: &'a Survey) -> Option<&'a str> {
    let report = survey.report(replica).filter(|_| survey.condition(replica) == Condition::Running)?;
    // Without a leader that is the keyspace's problem, and a retired replica is expected to lose its leader.
    let leadership = leadership.filter(|_| replica.state() != ReplicaState::Retired)?;
    if !report.stall.is_empty() {
        return Some(&report.stall);
    }
    let is_stalled = leadership.members.iter().any(|it| it.member_id == replica.member_id && it.is_stalled);
    (is_stalled && !report.is_receiving_snapshot).then_some("it does not acknowledge its leader's entries")
}

pub(crate) fn describe_replica(replica: &Replica, is_leader: bool, survey: &Survey) -> ReplicaStatus {
    let member = survey.members.get(&replica.member_id);
    let report = survey.report(replica);
    let mut status = ReplicaStatus::default();
    status.member_id = replica.member_id;
    status.member_name = survey.name(replica.member_id);
    status.zone = survey.zone(replica.member_id).to_owned();
    status.client_urls = member.map(|it| it.member.client_urls.clone()).unwrap_or_default();
    status.role = match survey.condition(replica) {
        Condition::Running if is_leader => ReplicaRole::Leader,
        Condition::Running if report.is_some_and(|report| report.is_voter) => ReplicaRole::Follower,
        Condition::Running => ReplicaRole::Learner,
        Condition::Starting => ReplicaRole::Starting,
        Condition::Unreachable => ReplicaRole::Unreachable,
        Condition::Lost => ReplicaRole::Failed,
    }
    .to_string();
    status.is_leaving = replica.state() != ReplicaState::Staying;
    status.revision = report.map_or(0, |report| report.revision);
    status
}
