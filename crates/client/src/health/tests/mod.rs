use std::time::{Duration, UNIX_EPOCH};

use quorate_proto::quorate_v1::{
    BackupReport, CertificateExpiry, DiskUsage, KeyspaceStatus, MemberReportResponse, ReplicaStatus,
};

use super::*;

mod causes;
mod limits;

const NOW: i64 = 1_800_000_000;
const DAY: i64 = 86_400;

/// Three voters, `a` leading, with every value just short of its default warning threshold.
fn healthy() -> Observation {
    let mut disk = DiskUsage::default();
    disk.directory = "data".into();
    disk.used_bytes = 800;
    disk.free_bytes = 200;
    let mut certificate = CertificateExpiry::default();
    certificate.side = "peer".into();
    certificate.not_after = NOW + 30 * DAY;
    let mut report = MemberReportResponse::default();
    report.quota_used_bytes = 800;
    report.quota_bytes = 1000;
    report.fsync_latency_micros = 500_000;
    report.disks = vec![disk];
    report.certificates = vec![certificate];
    let member = |(id, name): (u64, &str)| MemberObservation {
        id,
        name: name.into(),
        is_leader: id == 1,
        liveness: Liveness::Up,
        committed_index: 20_000,
        applied_index: 19_000,
        report: Report::Received(report.clone()),
        ..MemberObservation::default()
    };
    Observation {
        time: UNIX_EPOCH + Duration::from_secs(NOW.unsigned_abs()),
        quorum_error: None,
        members: [(1, "a"), (2, "b"), (3, "c")].map(member).into(),
        failed_endpoints: Vec::new(),
        foreign_endpoints: Vec::new(),
        alarms: Vec::new(),
        keyspaces: Ok(Vec::new()),
    }
}

/// The report of member `b`.
fn report(observation: &mut Observation) -> &mut MemberReportResponse {
    let Report::Received(report) = &mut observation.members[1].report else { panic!("b has a report") };
    report
}

/// Enables the backup on the leader and returns its report.
fn backup(observation: &mut Observation) -> &mut BackupReport {
    let Report::Received(report) = &mut observation.members[0].report else { panic!("a has a report") };
    let backup = report.backup.insert(BackupReport::default());
    backup.is_active = true;
    backup
}

fn stop(observation: &mut Observation, index: usize, liveness: Liveness) {
    let MemberObservation { id, name, .. } = observation.members[index].clone();
    observation.members[index] = MemberObservation { id, name, liveness, ..MemberObservation::default() };
}

fn fill_keyspace(observation: &mut Observation, permille: u64) {
    let mut keyspace = KeyspaceStatus::default();
    keyspace.name = "shop".into();
    keyspace.quota_permille = Some(permille);
    observation.keyspaces = Ok(vec![keyspace]);
}

fn down() -> Liveness {
    Liveness::Down("timeout".into())
}

type Change = fn(&mut Observation);

#[test]
fn each_problem_has_a_severity_and_a_summary() {
    let cases: &[(Change, &str)] = &[
        (|_| {}, "OK 3 of 3 voters up, leader a"),
        (|o| o.members[2].is_learner = true, "OK 2 of 2 voters up, leader a"),
        (|o| stop(o, 2, Liveness::Unknown), "OK 2 of 3 voters up, 1 not checked, leader a"),
        (|o| stop(o, 2, down()), "WARNING member c is down: timeout; its clients must use another member"),
        (
            |o| o.members.push(MemberObservation { id: 255, liveness: down(), ..MemberObservation::default() }),
            "WARNING member ff is down: timeout; its clients must use another member",
        ),
        (
            |o| o.members.push(MemberObservation { id: 255, liveness: down(), ..o.members[2].clone() }),
            "WARNING member c has rejoined with a new ID, and its old ID ff is still listed",
        ),
        (
            |o| {
                o.members.iter_mut().for_each(|member| member.name.clear());
                stop(o, 2, down());
            },
            "WARNING member 3 is down: timeout; its clients must use another member",
        ),
        (
            |o| o.members[0].committed_index = 1 << 40,
            "WARNING member a does not have the recovered data yet (and 2 more)",
        ),
        (
            |o| {
                let Report::Received(of_leader) = &mut o.members[0].report else { panic!("a has a report") };
                of_leader.history_id = 1;
                report(o).history_id = 2;
                (o.members[1].committed_index, o.members[1].applied_index) = (1 << 40, 1 << 40);
                o.members.pop();
            },
            "WARNING member b has another history than the leader",
        ),
        (|o| report(o).history_id = 2, "OK 3 of 3 voters up, leader a"),
        (
            |o| report(o).accepts_clients_as_peers = true,
            "WARNING member b accepts a client's certificate as a peer's if a server could use it too",
        ),
        (|o| fill_keyspace(o, 800), "OK 3 of 3 voters up, leader a"),
        (|o| fill_keyspace(o, 801), "WARNING keyspace shop has used over 80% of the quota"),
        (|o| fill_keyspace(o, 901), "CRITICAL keyspace shop has used over 90% of the quota"),
        (|o| backup(o).lag_millis = 60_000, "OK 3 of 3 voters up, leader a"),
        (
            |o| backup(o).lag_millis = 61_000,
            "WARNING member a has not uploaded the writes of the last 61s to the backup",
        ),
        (
            |o| backup(o).lag_millis = 901_000,
            "CRITICAL member a has not uploaded the writes of the last 901s to the backup",
        ),
        (|o| backup(o).error = "denied".into(), "WARNING member a cannot write the backup: denied"),
        (|o| backup(o).last_gap = NOW - 60, "WARNING member a recorded a gap in the backup within the last hour"),
        (|o| backup(o).last_gap = NOW - DAY, "OK 3 of 3 voters up, leader a"),
        (
            |o| report(o).backup = Some(BackupReport::default()),
            "WARNING member a is the leader but has no --backup-url, so nothing is archived",
        ),
        (
            |o| o.members[1].errors.push("no leader".into()),
            "WARNING member b reports: no leader; its clients' calls may fail",
        ),
        (
            |o| o.members[1].errors.push("etcdserver: no leader".into()),
            "WARNING member b is cut off: it has no leader, although the other members have one; its clients' calls \
             are forwarded, or fail",
        ),
        (
            |o| o.failed_endpoints.push(("http://x:1".into(), "refused".into())),
            "WARNING endpoint http://x:1 does not respond: refused",
        ),
        (
            |o| *o = Observation::unavailable("refused"),
            "CRITICAL no endpoint is available: refused; applications cannot use these endpoints",
        ),
        (
            |o| o.quorum_error = Some("timeout".into()),
            "CRITICAL no quorum although 3 of 3 voters are up: timeout; reads and writes fail",
        ),
        (
            |o| {
                (1..3).for_each(|index| stop(o, index, down()));
                o.members[0].errors.push("no leader".into());
                o.quorum_error = Some("no leader".into());
            },
            "CRITICAL no quorum: 1 of 3 voters up, 2 needed; reads and writes fail (and 2 more)",
        ),
        (|o| o.alarms.push((2, "NOSPACE".into())), "CRITICAL member b has a NOSPACE alarm; writes are rejected"),
        (|o| o.alarms.push((255, "CORRUPT".into())), "CRITICAL member ff has a CORRUPT alarm; writes are rejected"),
        (
            |o| o.members[1].applied_index = 18_999,
            "WARNING member b is 1001 entries behind; its clients' reads and watches are late",
        ),
        (
            |o| (o.members[1].committed_index, o.members[1].applied_index) = (9999, 9999),
            "CRITICAL member b is 10001 entries behind; its clients' reads and watches are late",
        ),
        (|o| report(o).disks[0].free_bytes = 199, "WARNING member b has used 80.1% of its data disk"),
        (|o| report(o).disks[0].free_bytes = 0, "CRITICAL member b has used 100% of its data disk"),
        (|o| report(o).quota_used_bytes = 900, "WARNING member b has used 90% of its quota"),
        (|o| report(o).quota_used_bytes = 901, "CRITICAL member b has used 90.1% of its quota"),
        (|o| report(o).quota_bytes = 0, "OK 3 of 3 voters up, leader a"),
        (
            |o| report(o).is_overloaded = true,
            "WARNING member b was overloaded and rejected writes within the last minute; some writes must be retried",
        ),
        (
            |o| report(o).is_short_of_memory = true,
            "WARNING member b is short of memory; large requests wait or are rejected",
        ),
        (
            |o| report(o).fsync_latency_micros = 600_000,
            "WARNING member b has an fsync latency of 600.0ms; writes may be slow",
        ),
        (
            |o| report(o).fsync_latency_micros = 1_500_000,
            "CRITICAL member b has an fsync latency of 1.5s; writes may be slow",
        ),
        (
            |o| report(o).certificates[0].not_after -= 1,
            "WARNING member b has a peer certificate that expires in 29 days",
        ),
        (
            |o| report(o).certificates[0].not_after = NOW,
            "CRITICAL member b has a peer certificate that expires within a day",
        ),
        (
            |o| {
                let certificate = &mut report(o).certificates[0];
                certificate.is_ca = true;
                certificate.not_after = NOW - 1;
            },
            "CRITICAL member b has a peer CA certificate that has expired; new TLS connections fail",
        ),
        (|o| o.members[1].report = Report::Unsupported, "OK 3 of 3 voters up, leader a"),
        (
            |o| o.members[1].report = Report::Failed("timeout".into()),
            "WARNING member b did not report its disk, fsync latency or certificates: timeout",
        ),
        (
            |o| {
                stop(o, 2, down());
                report(o).quota_used_bytes = 1000;
            },
            "CRITICAL member b has used 100% of its quota (and 1 more)",
        ),
    ];
    for (change, expected) in cases {
        let mut observation = healthy();
        change(&mut observation);
        let assessment = evaluate(&observation, &Thresholds::default());
        assert_eq!(format!("{} {}", assessment.severity, assessment.summary), *expected);
    }
}

#[test]
fn measurements_are_those_of_the_worst_member_that_responded() {
    let mut observation = healthy();
    stop(&mut observation, 2, down());
    observation.members[1].applied_index = 18_000;
    let report = report(&mut observation);
    (report.quota_used_bytes, report.fsync_latency_micros, report.disks[0].free_bytes) = (850, 10, 800);
    report.certificates[0].not_after = NOW + 3 * DAY;
    let expected = Measurements {
        voters: 3,
        voters_up: 2,
        alarms: 0,
        lag_entries: Some(2000),
        disk_percent: Some(80.0),
        quota_percent: Some(85.0),
        fsync: Some(Duration::from_millis(500)),
        certificate_days: Some(3),
        backup_lag: None,
    };
    assert_eq!(evaluate(&observation, &Thresholds::default()).measurements, expected);
}

#[test]
fn a_voter_that_a_recovery_made_a_learner_is_not_to_be_replaced_by_a_learner() {
    let mut observation = healthy();
    stop(&mut observation, 2, down());
    observation.members[2].is_learner = true;
    let remedy = evaluate(&observation, &Thresholds::default()).findings[0].remedy;
    assert!(remedy.contains("`quorate member add`") && !remedy.contains("member replace"), "{remedy}");
}

#[test]
fn an_expired_certificate_is_critical_with_any_threshold() {
    let mut observation = healthy();
    report(&mut observation).certificates[0].not_after = i64::MIN;
    let thresholds = Thresholds { certificate_days: Levels::new(0, 0), ..Thresholds::default() };
    assert_eq!(evaluate(&observation, &thresholds).severity, Severity::Critical);
}

#[test]
fn the_store_is_not_blamed_for_a_backup_that_fails_without_a_quorum() {
    let mut observation = healthy();
    backup(&mut observation).error = "timed out".into();
    let remedy =
        |observation: &Observation| evaluate(observation, &Thresholds::default()).findings.pop().unwrap().remedy;
    assert!(remedy(&observation).contains("object store"));
    observation.quorum_error = Some("no leader".into());
    assert!(remedy(&observation).contains("needs a quorum"));
}

#[test]
fn named_keyspaces_are_summarized_by_state() {
    let states = [("default", "degraded"), ("a", "moving"), ("b", "degraded"), ("c", "degraded"), ("d", "unavailable")];
    let keyspaces = states.map(|(name, state)| {
        let mut keyspace = KeyspaceStatus::default();
        keyspace.name = name.into();
        keyspace.state = state.into();
        keyspace.problems = vec!["cause".into()];
        keyspace
    });
    let findings =
        evaluate(&Observation { keyspaces: Ok(keyspaces.into()), ..healthy() }, &Thresholds::default()).findings;
    let findings: Vec<_> = findings.iter().map(|it| format!("{} {}", it.severity, it.message)).collect();
    assert_eq!(
        findings,
        ["CRITICAL keyspace d is unavailable: cause", "WARNING 3 keyspaces are degraded, such as default: cause"]
    );
}

#[test]
fn few_replicas_that_may_not_be_chosen_are_noted() {
    let keyspaces =
        [("old", 1, None), ("chosen", 1, Some(true)), ("usual", 3, None)].map(|(name, count, is_chosen)| {
            let mut keyspace = KeyspaceStatus::default();
            keyspace.name = name.into();
            let settings = keyspace.settings.get_or_insert_default();
            settings.replicas = Some(count);
            settings.has_chosen_replicas = is_chosen;
            keyspace
        });
    let findings =
        evaluate(&Observation { keyspaces: Ok(keyspaces.into()), ..healthy() }, &Thresholds::default()).findings;
    let findings: Vec<_> = findings.iter().map(|it| format!("{} {}", it.severity, it.message)).collect();
    assert_eq!(findings, ["OK keyspace old has fewer than 3 replicas"]);
}

#[test]
fn a_cluster_with_a_backup_reports_keyspaces_that_lack_one_or_are_behind() {
    let keyspaces = [("a", Some(0)), ("b", None), ("c", Some(901_000))].map(|(name, lag_millis)| {
        let mut leader = ReplicaStatus::default();
        leader.role = "leader".into();
        let mut keyspace = KeyspaceStatus::default();
        keyspace.name = name.into();
        keyspace.replicas = vec![leader];
        keyspace.backups.extend(lag_millis.map(|lag_millis| {
            let mut report = BackupReport::default();
            report.lag_millis = lag_millis;
            report
        }));
        keyspace
    });
    let mut observation = Observation { keyspaces: Ok(keyspaces.into()), ..healthy() };
    // Without a backup of the cluster, only the keyspaces' own backups count.
    let summary = evaluate(&observation, &Thresholds::default()).summary;
    assert_eq!(summary, "keyspace c has a backup that lacks the writes of the last 901s");
    backup(&mut observation);
    let findings = evaluate(&observation, &Thresholds::default()).findings;
    assert_eq!(
        findings.iter().map(|it| format!("{} {}", it.severity, it.message)).collect::<Vec<_>>(),
        [
            "CRITICAL keyspace c has a backup that lacks the writes of the last 901s",
            "WARNING keyspace b has no backup, because the leader has no --backup-url or runs an earlier version"
        ]
    );
}

#[test]
fn a_split_brain_comes_first_and_silences_advice_that_would_destroy_a_side() {
    let mut observation = healthy();
    observation.members[0].committed_index = 1 << 41;
    observation.alarms = vec![(2, "CORRUPT".into())];
    stop(&mut observation, 2, down());
    let mut keyspace = KeyspaceStatus::default();
    keyspace.name = "default".into();
    keyspace.split_brain = "split brain: a has timeline 1, and b has timeline 2.".into();
    keyspace.trash_entries = 2;
    observation.keyspaces = Ok(vec![keyspace]);
    let Assessment { findings, .. } = evaluate(&observation, &Thresholds::default());
    let checks: Vec<_> = findings.iter().map(|finding| format!("{} {}", finding.severity, finding.check)).collect();
    assert_eq!(checks, ["CRITICAL split_brain", "CRITICAL alarm", "WARNING member", "WARNING trash"]);
    assert_eq!(findings[0].message, "keyspace default has a split brain: a has timeline 1, and b has timeline 2");
    assert!(findings[3].remedy.contains("`quorate trash list`"));
    for advice in ["replace", "empty data directory", "restart"] {
        assert!(findings.iter().all(|finding| !finding.remedy.contains(advice)), "{findings:?}");
    }
}

#[test]
fn a_split_brain_of_many_keyspaces_is_one_finding() {
    let keyspaces = (0..100).map(|number| {
        let mut keyspace = KeyspaceStatus::default();
        keyspace.name = format!("k{number}");
        keyspace.split_brain = "split brain: two sides".into();
        keyspace
    });
    let observation = Observation { keyspaces: Ok(keyspaces.collect()), ..healthy() };
    assert_eq!(
        evaluate(&observation, &Thresholds::default()).summary,
        "keyspace k0 has a split brain: two sides. The keyspaces k1, k2, k3, k4, k5, k6, k7, k8, k9, k10 and 89 more \
         have a split brain too; clients fail, or see different data on each side"
    );
}

#[test]
fn a_split_brain_that_only_the_members_report_is_one_finding() {
    let mut observation = healthy();
    observation.members.iter_mut().for_each(|member| member.errors = vec!["split brain: two timelines".into()]);
    let Assessment { findings, severity, .. } = evaluate(&observation, &Thresholds::default());
    let messages: Vec<_> = findings.iter().map(|finding| finding.message.as_str()).collect();
    assert_eq!((severity, messages), (Severity::Critical, vec!["the keyspace has a split brain: two timelines"]));
}

#[test]
fn a_member_without_the_others_key_is_reported_unless_it_is_too_old_to_say() {
    let mut observation = healthy();
    for member in &mut observation.members[..2] {
        let Report::Received(report) = &mut member.report else { panic!("it has a report") };
        report.is_default_keyspace = true;
        report.is_encrypted = member.is_leader;
    }
    let summary = evaluate(&observation, &Thresholds::default()).summary;
    assert_eq!(summary, "member b does not encrypt its data, although a does");
}
