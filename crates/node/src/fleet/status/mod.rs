//! Describes keyspaces to operators. [`health`] decides, and this module renders its verdict as the API's text.

mod health;
mod problem;
mod redact;

pub(crate) use redact::redact;

use super::error::KeyspaceError;
use super::local_catalog::LocalCatalog;
use super::placement;
use super::settings::{self, DEFAULT_KEYSPACE};
use super::survey::{Survey, Surveyed, Surveyor};
use crate::cluster::catalog::Catalog;
use crate::cluster::membership;
use crate::common::error::Error;
use crate::common::ids::KeyspaceId;
use crate::common::settings::Settings;
use crate::data_dir::identity::keyspace_cluster_id;
use crate::keyspace::Group;
use crate::timeline::history;
use health::Health;
use problem::Problem;
use quorate_core::ClusterId;
use quorate_proto::fleet_v1::{KeyspaceRecord, Replica, ReplicaState};
use quorate_proto::limit::fullest;
use quorate_proto::quorate_v1::{KeyspaceSettings, KeyspaceStatus, MemberDrainResponse, ReplicaStatus};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) struct Statuses {
    pub config: Arc<Settings>,
    pub cluster: Arc<Group>,
    pub cluster_id: ClusterId,
    pub catalog: Arc<LocalCatalog>,
    pub surveyor: Arc<Surveyor>,
}

impl Statuses {
    /// The status of the keyspace with this name, or of all, starting with the default.
    pub async fn list(&self, name: Option<&str>) -> Result<Vec<KeyspaceStatus>, KeyspaceError> {
        let catalog = self.catalog.current()?;
        let only = match name {
            None => None,
            Some(name) => {
                settings::check_name(name)?;
                Some(catalog.id_of(name).ok_or_else(|| KeyspaceError::NotFound(name.to_owned()))?.get())
            }
        };
        let is_wanted = |id: u32| only.is_none_or(|only| only == id);
        let mut survey = self.surveyor.survey(only).await?;
        let default = is_wanted(KeyspaceId::DEFAULT.get()).then(|| self.default_record(&survey)).transpose()?;
        let mut records: Vec<&KeyspaceRecord> = catalog.keyspaces().map(Arc::as_ref).collect();
        records.retain(|record| is_wanted(record.id));
        records.sort_by_key(|record| &record.name);
        let routes = default.iter().chain(records.iter().copied()).flat_map(|record| survey.routes_to_leader(record));
        let routes = routes.collect();
        self.surveyor.complete(&mut survey, routes, only).await;

        let mut statuses = Vec::new();
        if let Some(record) = default {
            let problems = self.cluster_problems(&record, &catalog, &survey);
            let mut status = describe(&record, self.cluster_id, &survey, problems);
            status.trash_entries = survey.members.values().map(|member| member.trash_entries).sum();
            status.pending_promotions = self.pending_promotions(&catalog, &survey);
            statuses.push(status);
        }
        for record in records {
            let problems = placement_problems(record, &catalog, &survey);
            statuses.push(describe(record, keyspace_cluster_id(self.cluster_id, record.id), &survey, problems));
        }
        Ok(statuses)
    }

    fn default_record(&self, survey: &Survey) -> Result<KeyspaceRecord, Error> {
        let holders = membership::data_members(&self.cluster)?.into_iter().map(|member| member.id.get());
        let holders = holders.filter(|id| survey.members.contains_key(id));
        let replicas: Vec<_> = holders.map(|member_id| Replica { member_id, ..Replica::default() }).collect();
        let mut settings = KeyspaceSettings::default();
        settings.replicas = Some(replicas.len() as u32);
        settings.leader_zone = self.catalog.current()?.default_leader_zone().map(str::to_owned);
        settings.quota_bytes = self.cluster.space.quota_bytes();
        Ok(KeyspaceRecord {
            name: DEFAULT_KEYSPACE.into(),
            settings: Some(settings),
            replicas,
            is_ready: true,
            ..KeyspaceRecord::default()
        })
    }

    fn pending_promotions(&self, catalog: &Catalog, survey: &Survey) -> u32 {
        let Some(autopilot) = &self.config.options.autopilot else { return 0 };
        let learners = survey.members.iter().filter(|(_, surveyed)| surveyed.member.is_learner && surveyed.is_up());
        let eligible = learners.filter(|(id, _)| !catalog.is_draining(**id)).count();
        eligible.min(autopilot.cluster_size.saturating_sub(survey.voter_count())) as u32
    }

    /// The problems of the cluster's membership, which count as the default keyspace's.
    fn cluster_problems(&self, default: &KeyspaceRecord, catalog: &Catalog, survey: &Survey) -> Vec<Problem> {
        let mut problems = Vec::new();
        if let Some(autopilot) = &self.config.options.autopilot {
            problems.extend(too_few_voters(autopilot.cluster_size, default, survey));
            problems.extend(blocked_replacement(catalog, survey));
        } else {
            problems.extend(unpromoted_members(&self.cluster, survey));
        }
        let strangers: BTreeSet<_> = survey.members.values().flat_map(|member| member.strangers.clone()).collect();
        problems.extend(strangers.into_iter().map(Problem::Stranger));
        problems
    }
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
            let unplaceable = placement::check(record, catalog, survey).err().map(|error| error.to_string());
            progress.problems.extend(unplaceable.or_else(no_leader));
        }
    }
    progress.keyspaces.sort();
    progress
}

/// A forced cluster starts with one voter, and an operator may remove too many.
fn too_few_voters(wanted: usize, default: &KeyspaceRecord, survey: &Survey) -> Option<Problem> {
    let members = default.replicas.len();
    if members < wanted {
        return Some(Problem::TooFewMembers { members, wanted });
    }
    let voters = survey.voter_count();
    (voters < wanted).then_some(Problem::TooManyLearners { voters, wanted })
}

/// A recovery makes the lost voters learners. Without autopilot, they stay so when they return.
fn unpromoted_members(cluster: &Group, survey: &Survey) -> Vec<Problem> {
    let tolerates_a_failure = survey.voter_count() >= 3;
    let has_rivals = cluster.raft.lineage.split_brain().is_some();
    if tolerates_a_failure || has_rivals {
        return Vec::new();
    }
    let fork = history::read(&cluster.state.store.membership()).ok().and_then(|mut history| history.forks.pop());
    let former = fork.iter().flat_map(|fork| &fork.parent_members).filter_map(|former| survey.members.get(&former.id));
    let returned = former.filter(|surveyed| surveyed.member.is_learner && surveyed.is_up());
    returned.map(|Surveyed { member, .. }| Problem::Unpromoted { id: member.id, name: member.name.clone() }).collect()
}

/// Explains why autopilot leaves a dead voter in place although the cluster has standbys: it promotes none that drains.
fn blocked_replacement(catalog: &Catalog, survey: &Survey) -> Option<Problem> {
    let (voter, _) = survey.members.iter().find(|(_, it)| !it.member.is_learner && !it.is_up())?;
    let standbys = survey.members.iter().filter(|(_, it)| it.member.is_learner && it.is_up());
    let standbys: Vec<u64> = standbys.map(|(id, _)| *id).collect();
    let problem = Problem::StandbysDrain { voter: survey.name(*voter), standby: survey.name(*standbys.first()?) };
    standbys.iter().all(|id| catalog.is_draining(*id)).then_some(problem)
}

fn placement_problems(record: &KeyspaceRecord, catalog: &Catalog, survey: &Survey) -> Vec<Problem> {
    let is_outside = |replica: &&Replica| {
        survey.members.get(&replica.member_id).is_some_and(|it| it.is_up() && !settings::allows_zone(record, &it.zone))
    };
    let outside = record.replicas.iter().filter(is_outside);
    let outside = outside.map(|replica| Problem::OutsideZones { member: survey.name(replica.member_id) });
    placement::check(record, catalog, survey).err().map(Problem::Unplaceable).into_iter().chain(outside).collect()
}

/// Renders the keyspace's [health](health::assess) and figures for the wire.
fn describe(record: &KeyspaceRecord, id: ClusterId, survey: &Survey, problems: Vec<Problem>) -> KeyspaceStatus {
    let Health { state, problems } = health::assess(record, survey, problems);
    let mut status = KeyspaceStatus::default();
    status.state = state.to_string();
    for problem in problems {
        status.problems.push(problem.to_string());
        if let Problem::SplitBrain(description) = problem {
            status.split_brain = description;
        } else if let Problem::Alarm { alarm, .. } = problem {
            status.alarms.push(alarm);
        }
    }
    let (leader, leadership) = survey.leader(record).unzip();
    status.history_id = leadership.map_or(0, |leadership| leadership.history_id);
    for replica in &record.replicas {
        let mut described = describe_replica(replica, Some(replica) == leader, survey);
        described.is_stalled = health::stall(replica, leadership, survey).is_some();
        status.replicas.push(described);
    }
    status.replicas.sort_by(|a, b| a.member_name.cmp(&b.member_name));
    let reports = record.replicas.iter().filter_map(|replica| survey.report(replica));
    status.quota_permille =
        reports.clone().filter_map(|it| it.size_bytes.saturating_mul(1000).checked_div(it.quota_bytes)).max();
    let limits = fullest(reports.clone().flat_map(|report| &report.limits), |usage| *usage);
    status.limits = limits.into_iter().map(|(_, usage)| usage.clone()).collect();
    if let Some(report) = leader.and_then(|it| survey.report(it)).or_else(|| reports.max_by_key(|it| it.revision)) {
        status.revision = report.revision;
        status.keys = report.keys;
        status.size_bytes = report.size_bytes;
        status.disk_bytes = report.disk_bytes;
        status.backups.clone_from(&report.backups);
    }
    status.is_auth_enabled = survey.is_auth_enabled(record);
    status.name.clone_from(&record.name);
    status.cluster_id = id.get();
    status.settings.clone_from(&record.settings);
    let client_ca = record.settings.as_ref().and_then(|settings| settings.client_ca.as_deref());
    status.client_ca_not_after = client_ca.and_then(|pem| Some(settings::read_client_ca(pem).ok()?.not_after));
    status
}

pub(crate) fn describe_replica(replica: &Replica, is_leader: bool, survey: &Survey) -> ReplicaStatus {
    let member = survey.members.get(&replica.member_id);
    let report = survey.report(replica);
    let mut status = ReplicaStatus::default();
    status.member_id = replica.member_id;
    status.member_name = survey.name(replica.member_id);
    status.zone = survey.zone(replica.member_id).to_owned();
    status.client_urls = member.map(|it| it.member.client_urls.clone()).unwrap_or_default();
    status.role = health::role(replica, is_leader, survey).to_string();
    status.is_stopping = survey.is_stopping(replica);
    status.is_leaving = replica.state() != ReplicaState::Staying;
    status.revision = report.map_or(0, |report| report.revision);
    status
}
