use quorate_proto::limit::{Kind, Limit};
use quorate_proto::quorate_v1::{KeyspaceAlarm, LimitUsage};
use quorate_proto::state::Holder;

use super::*;

/// Every member reports `usage`, and has the alarm if that raises one.
fn with_usage(usage: &LimitUsage) -> Observation {
    let mut observation = healthy();
    for member in &mut observation.members {
        let Report::Received(report) = &mut member.report else { panic!("it has a report") };
        report.limits = vec![usage.clone()];
        if usage.is_reached && usage.limit().unwrap().raises_alarm() {
            observation.alarms.push((member.id, "NOSPACE".into()));
        }
    }
    observation
}

fn findings(observation: &Observation) -> Vec<Finding> {
    evaluate(observation, &Thresholds::default()).findings
}

#[test]
fn a_limit_that_is_reached_is_one_finding_with_its_impact_and_remedy() {
    for limit in Limit::ALL {
        let description = limit.description();
        let found = findings(&with_usage(&limit.usage(100, 100, true)));
        let [finding] = found.as_slice() else { panic!("{limit:?}: {found:?}") };
        let (severity, cause, name) = match (limit, description.kind) {
            (Limit::Disk, _) => (Severity::Critical, Cause::DiskFull, "a disk is full"),
            (Limit::Quota, _) => (Severity::Critical, Cause::QuotaFull, "the quota is full"),
            (Limit::StateMemory, _) => (Severity::Critical, Cause::MemoryFull, description.resource),
            (_, Kind::Capacity) => (Severity::Warning, Cause::LimitReached, description.resource),
            (_, Kind::Space | Kind::Queue | Kind::Size) => (Severity::Ok, Cause::LimitReached, description.resource),
        };
        assert_eq!((finding.severity, finding.cause), (severity, cause), "{limit:?}");
        assert_eq!((finding.impact, finding.remedy), (description.impact, description.remedy));
        assert!(finding.message.contains(name), "{finding:?}");
    }
}

#[test]
fn only_a_capacity_gives_a_note_at_80_percent_and_a_warning_at_90() {
    for limit in Limit::ALL {
        let severity = |used| findings(&with_usage(&limit.usage(used, 1000, false))).first().map(|it| it.severity);
        let expected = match limit.description().kind {
            Kind::Capacity => [None, Some(Severity::Ok), Some(Severity::Ok), Some(Severity::Warning)],
            Kind::Space | Kind::Queue | Kind::Size => [None; 4],
        };
        assert_eq!([799, 800, 899, 900].map(severity), expected, "{limit:?}");
    }
}

#[test]
fn a_capacity_that_has_room_again_has_no_impact() {
    let found = findings(&with_usage(&Limit::Requests.usage(3, 100, true)));
    assert!(found[0].message.contains("rejected calls within the last minute"), "{found:?}");
    assert_eq!(found[0].impact, "");
}

#[test]
fn a_limit_is_only_a_note_while_a_member_runs_an_earlier_version() {
    let mut observation = with_usage(&Limit::Leases.usage(95, 100, false));
    report(&mut observation).limits.clear();
    let assessment = evaluate(&observation, &Thresholds::default());
    assert_eq!((assessment.severity, assessment.findings[0].cause), (Severity::Ok, Cause::LimitNear));
}

#[test]
fn history_that_fills_the_quota_of_every_member_is_one_finding() {
    let mut observation = with_usage(&Limit::Quota.usage(4 << 20, 4 << 20, true).held_by(Holder::History, "", 9, 10));
    report(&mut observation).quota_used_bytes = 1000;
    let assessment = evaluate(&observation, &Thresholds::default());
    assert_eq!(
        assessment.summary,
        "members a, b, c have a NOSPACE alarm, because the quota is full (4.0 of 4.0 MiB, and old versions are 90% of \
         the records); writes are rejected"
    );
    assert!(assessment.findings[0].remedy.contains("--auto-compaction-retention"));
}

#[test]
fn one_file_system_that_fills_up_is_one_finding() {
    let mut observation = with_usage(&Limit::Disk.usage(85, 100, false));
    let report = report(&mut observation);
    report.disks[0].free_bytes = 150;
    report.disks.push(report.disks[0].clone());
    report.quota_used_bytes = 850;
    let causes: Vec<_> = findings(&observation).iter().map(|finding| finding.cause).collect();
    assert_eq!(causes, [Cause::DiskFilling]);
}

#[test]
fn named_keyspaces_are_grouped_by_their_limit() {
    let keyspaces = [
        ("a", Limit::Watchers.usage(10, 10, true)),
        ("b", Limit::Watchers.usage(10, 10, true)),
        ("c", Limit::Watchers.usage(8, 10, false)),
        ("d", Limit::StateMemory.usage(1 << 20, 1 << 20, true)),
    ];
    let mut keyspaces = keyspaces.map(|(name, usage)| {
        let mut keyspace = KeyspaceStatus::default();
        keyspace.name = name.into();
        keyspace.limits = vec![usage];
        keyspace
    });
    keyspaces[3].alarms = vec![KeyspaceAlarm::default()];
    keyspaces[3].alarms[0].kind = "NOSPACE".into();
    let mut observation = with_usage(&Limit::Leases.usage(0, 100, false));
    observation.keyspaces = Ok(keyspaces.into());
    let found: Vec<_> = findings(&observation).into_iter().map(|it| (it.cause, it.keyspaces.join(" "))).collect();
    assert_eq!(found, [(Cause::MemoryFull, "d".to_owned()), (Cause::LimitReached, "a b".to_owned())]);
}

#[test]
fn every_limit_is_in_the_manual() {
    let page = include_str!("../../../../../docs/operations/HEALTH-CHECKS.md");
    let (_, limits) = page.split_once("\n## Limits").unwrap();
    for limit in Limit::ALL {
        assert!(limits.contains(&format!("`{}`", limit.label())), "{limit:?}");
    }
}
