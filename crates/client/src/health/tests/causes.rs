use quorate_proto::quorate_v1::PeerUrlMismatch;
use quorate_proto::state::{NOT_COMMITTING, RECEIVING_SNAPSHOT, SHUTTING_DOWN, STARTING, UNFIT};

use super::*;

fn change_address(observation: &mut Observation) {
    let mut mismatch = PeerUrlMismatch::default();
    mismatch.stored = vec!["http://old:2380".into()];
    mismatch.advertised = vec!["http://new:2380".into()];
    report(observation).peer_url_mismatch = Some(mismatch);
}

/// The flag is often out of date after `member update`.
#[test]
fn another_address_is_only_a_note_while_the_member_is_connected() {
    let mut observation = healthy();
    change_address(&mut observation);
    let findings = evaluate(&observation, &Thresholds::default()).findings;
    let found: Vec<_> = findings.iter().map(|finding| (finding.severity, finding.cause)).collect();
    assert_eq!(found, [(Severity::Ok, Cause::AddressMismatch)]);
}

#[test]
fn one_fault_gives_one_finding_with_its_cause() {
    let cases: &[(Change, &[Cause])] = &[
        (|o| stop(o, 2, Liveness::Down(STARTING.into())), &[Cause::MemberStarting]),
        (|o| o.members[1].errors = vec![RECEIVING_SNAPSHOT.into()], &[Cause::MemberCatchingUp]),
        (
            |o| {
                o.members[1].errors = vec![format!("{UNFIT}its disk is slow")];
                o.members[1].applied_index = 0;
            },
            &[Cause::MemberUnfit],
        ),
        (
            |o| {
                stop(o, 2, down());
                let mut keyspace = KeyspaceStatus::default();
                keyspace.name = "shop".into();
                keyspace.state = "degraded".into();
                keyspace.problems = vec!["member c does not respond".into()];
                keyspace.replicas = vec![ReplicaStatus::default()];
                keyspace.replicas[0].member_id = 3;
                o.keyspaces = Ok(vec![keyspace]);
            },
            &[Cause::MemberDown],
        ),
        (|o| report(o).is_receiving_default_keyspace = true, &[Cause::MemberCatchingUp]),
        (|o| o.members[1].errors = vec![SHUTTING_DOWN.into()], &[Cause::MemberStopping]),
        (|o| o.members[0].errors = vec![format!("stalled: {NOT_COMMITTING}")], &[Cause::LeaderStuck]),
        (|o| o.failed_endpoints = vec![("http://b:1".into(), NOT_READY.into())], &[Cause::UnreadyEndpoint]),
        (
            |o| {
                o.failed_endpoints = vec![("http://b:1".into(), NOT_READY.into())];
                o.members[1].errors = vec!["split brain: two timelines".into()];
            },
            &[Cause::SplitBrain],
        ),
        (
            |o| {
                change_address(o);
                o.quorum_error = Some("no leader".into());
            },
            &[Cause::MembersMoved],
        ),
        (
            |o| {
                change_address(o);
                o.members[1].is_cut_off = true;
                o.members[1].errors = vec!["no leader".into()];
            },
            &[Cause::MemberMoved],
        ),
    ];
    for (change, expected) in cases {
        let mut observation = healthy();
        change(&mut observation);
        let findings = evaluate(&observation, &Thresholds::default()).findings;
        assert_eq!(findings.iter().map(|finding| finding.cause).collect::<Vec<_>>(), *expected, "{findings:?}");
    }
}
