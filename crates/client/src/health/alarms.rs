//! Findings about alarms. Every replica may raise the same alarm, so there is one finding for each cause.

use std::collections::BTreeMap;

use quorate_proto::limit::Limit;
use quorate_proto::quorate_v1::{KeyspaceStatus, LimitUsage};
use quorate_proto::state::Alarm;

use super::evaluate::Evaluator;
use super::limits::details;
use super::{Cause, MemberObservation, Observation, Severity};

const NO_SPACE_REMEDY: &str = "If the quota, the disk or the memory is full, enlarge that, or delete keys and run \
    `quorate compaction`, which discards the history that a revert needs. Otherwise run `quorate alarm disarm`. Both \
    commands need `--keyspace NAME` for a named keyspace";
const CORRUPT_REMEDY: &str = "Check the member's log. Unless it rebuilds itself, stop it and run `quorate member \
    replace`; with autopilot (--join), restart it with an empty data directory instead";
const OTHER_REMEDY: &str = "Check the member's log, fix the cause and run `quorate alarm disarm`";
const KEYSPACE_REMEDY: &str = "Run `quorate keyspace status NAME`, and check the log of the member that it names";

/// The members or keyspaces that have an alarm, by its kind and the limit that has raised it. Each has the first one's
/// measurement of that limit.
type Groups<'a, T> = BTreeMap<(&'a str, Option<Limit>), (Vec<T>, Option<&'a LimitUsage>)>;

fn add_to<'a, T>(groups: &mut Groups<'a, T>, kind: &'a str, subject: T, limits: &'a [LimitUsage]) {
    let has_raised = |usage: &&LimitUsage| usage.is_reached && usage.limit().is_some_and(Limit::raises_alarm);
    let reason = limits.iter().find(has_raised).filter(|_| Alarm::parse(kind) == Alarm::NoSpace);
    groups.entry((kind, reason.and_then(LimitUsage::limit))).or_insert_with(|| (Vec::new(), reason)).0.push(subject);
}

/// The cause, what follows "has", and the remedy.
fn explain(kind: &str, reason: Option<&LimitUsage>) -> (Cause, String, &'static str) {
    let alarm = format!("a {kind} alarm");
    if let Some(usage) = reason {
        let (cause, resource) = match usage.limit() {
            Some(Limit::Disk) => (Cause::DiskFull, "a disk"),
            Some(Limit::Quota) => (Cause::QuotaFull, "the quota"),
            _ => (Cause::MemoryFull, "the memory for keys and leases"),
        };
        return (cause, format!("{alarm}, because {resource} is full{}", details(usage)), usage.remedy());
    }
    match Alarm::parse(kind) {
        Alarm::NoSpace => (Cause::NoSpace, alarm, NO_SPACE_REMEDY),
        Alarm::Corrupt => (Cause::Corrupt, alarm, CORRUPT_REMEDY),
        Alarm::Unknown => (Cause::OtherAlarm, alarm, OTHER_REMEDY),
    }
}

impl Evaluator<'_> {
    pub(super) fn alarms(&mut self) {
        let Observation { alarms, members, keyspaces, .. } = self.observation;
        self.measurements.alarms = alarms.len();
        // This also covers the members that were not contacted.
        let default = keyspaces.iter().flatten().find(|keyspace| keyspace.name == "default");
        let surveyed = default.map(|default| default.limits.as_slice());
        let mut groups = Groups::new();
        for (id, kind) in alarms {
            let member = members.iter().find(|member| member.id == *id);
            let label = member.map_or_else(|| format!("{id:x}"), MemberObservation::label);
            let own = member.map(MemberObservation::limits).filter(|limits| !limits.is_empty());
            add_to(&mut groups, kind, label, own.or(surveyed).unwrap_or_default());
        }
        for ((kind, _), (mut labels, reason)) in groups {
            let (cause, alarm, remedy) = explain(kind, reason);
            labels.sort();
            if let [label] = labels.as_slice() {
                self.flag(Severity::Critical, cause, label.clone(), format!("has {alarm}"), remedy);
            } else {
                self.add(Severity::Critical, cause, format!("members {} have {alarm}", labels.join(", ")), remedy);
            }
        }
    }

    /// A keyspace with an alarm rejects requests, so that is as critical as an alarm in the default keyspace.
    pub(super) fn keyspace_alarms(&mut self, keyspaces: &[KeyspaceStatus]) {
        let mut groups = Groups::new();
        for keyspace in keyspaces.iter().filter(|keyspace| keyspace.name != "default") {
            for alarm in &keyspace.alarms {
                self.measurements.alarms += 1;
                add_to(&mut groups, &alarm.kind, keyspace, &keyspace.limits);
            }
        }
        for ((kind, _), (mut affected, reason)) in groups {
            affected.dedup_by(|a, b| a.name == b.name);
            let (cause, alarm, remedy) = explain(kind, reason);
            let remedy = if Alarm::parse(kind) == Alarm::NoSpace { remedy } else { KEYSPACE_REMEDY };
            self.flag_keyspaces(Severity::Critical, cause, &affected, &alarm, remedy);
        }
    }
}
