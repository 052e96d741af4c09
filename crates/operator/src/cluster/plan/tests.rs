//! Each case describes the pods with one letter each, and expects one step.

use quorate_client::{KeyspaceSettings, KeyspaceStatus, Member, ReplicaStatus};
use serde_json::json;

use super::*;
use crate::api::tests::cluster;

/// `roles` has a letter for each ordinal: `L`eader, `f`ollower, `l`earner, `u`nreachable, or `-` for no replica.
fn keyspace(name: &str, roles: &str) -> KeyspaceStatus {
    let mut keyspace = KeyspaceStatus::default();
    keyspace.name = name.into();
    keyspace.state = if roles.contains('L') { "healthy" } else { "unavailable" }.into();
    for (ordinal, role) in roles.chars().enumerate().filter(|(_, role)| *role != '-') {
        let mut replica = ReplicaStatus::default();
        replica.member_id = 100 + ordinal as u64;
        replica.member_name = format!("db-{ordinal}");
        let names = [('L', "leader"), ('f', "follower"), ('l', "learner"), ('u', "unreachable")];
        replica.role = BTreeMap::from(names)[&role].into();
        keyspace.replicas.push(replica);
    }
    let mut settings = KeyspaceSettings::default();
    settings.replicas = Some(keyspace.replicas.len() as u32);
    keyspace.settings = Some(settings);
    keyspace
}

/// `pods` has `r`eady, `u`nready, `s`topped, `t`erminating or `-` for each ordinal, in upper case if it is outdated.
/// `keyspaces` has the roles of `default` and then of `team`, or is empty if the cluster does not respond.
pub(super) fn facts<'a>(cluster: &'a QuorateCluster, pods: &str, keyspaces: &str) -> Facts<'a> {
    let pod = |letter: char| PodFacts {
        phase: match letter.to_ascii_lowercase() {
            'r' => PodPhase::Ready,
            'u' => PodPhase::Unready,
            's' => PodPhase::Stopped,
            _ => PodPhase::Terminating,
        },
        phase_seconds: 0,
        is_outdated: letter.is_ascii_uppercase(),
        was_removed: false,
        stranded_seconds: None,
        trouble: None,
    };
    let keyspaces: Vec<_> =
        ["default", "team"].iter().zip(keyspaces.split_whitespace()).map(|(name, it)| keyspace(name, it)).collect();
    let member = |replica: &ReplicaStatus| Member {
        id: replica.member_id,
        name: replica.member_name.clone(),
        is_learner: replica.role == "learner",
        ..Member::default()
    };
    let members = keyspaces.first().map(|default| default.replicas.iter().map(member).collect());
    let replicas = pods.len() as u32;
    Facts {
        cluster,
        has_formed: true,
        replicas,
        is_template_observed: true,
        pods: (0..).zip(pods.chars()).filter(|(_, it)| *it != '-').map(|(ordinal, it)| (ordinal, pod(it))).collect(),
        claims: (0..replicas).map(|it| (it, ClaimFacts { phase: ClaimPhase::Bound, is_too_small: false })).collect(),
        view: members.map(|members| View { members, keyspaces }),
    }
}

/// `expected` is a part of the step's debug form.
#[track_caller]
fn check(members: u32, pods: &str, keyspaces: &str, change: impl FnOnce(&mut Facts<'_>), expected: &str) {
    let cluster = cluster(json!({ "members": members }));
    let mut facts = facts(&cluster, pods, keyspaces);
    change(&mut facts);
    let step = format!("{:?}", next_step(&facts));
    assert!(step.contains(expected), "{members} members, pods {pods}, keyspaces {keyspaces:?}: {step}");
}

fn claim(ordinal: u32, phase: ClaimPhase) -> impl Fn(&mut Facts<'_>) {
    move |facts| {
        facts.claims.insert(ordinal, ClaimFacts { phase, is_too_small: false });
    }
}

#[test]
fn an_upgrade_restarts_one_member_that_every_keyspace_can_spare() {
    for (pods, keyspaces, expected) in [
        ("rrr", "Lff fLf", "None"),
        ("RRR", "Lff fLf", "Restart(2)"),
        ("RRR", "ffL fLf", "Restart(1)"),
        ("rrR", "ffL fLf", "Restart(2)"),
        ("R", "L L", "Restart(0)"),
        // The previous restart is not over, even if the cluster has yet to notice it.
        ("RRT", "Lff fLf", "waiting for db-2"),
        ("RR-", "Lff fLf", "waiting for db-2"),
        ("RRRRs", "Lfffu", "waiting for db-4"),
        // Its pod is ready, but one of its replicas is not back.
        ("RRr", "Lff Lfu", "keyspace team would lose its quorum without db-1"),
        ("RRR", "", "waiting for the cluster to have a quorum"),
        // After a restore or a recovery, the only voter waits for the others.
        ("RRR", "Llf", "Restart(1)"),
        ("Rrr", "Lll", "waiting for db-1 to become a voter"),
        // A member that is down goes first, and the others wait for it.
        ("SRR", "uLf uLf", "Restart(0)"),
        ("URR", "uLf uLf", "Restart(0)"),
        ("sRR", "uLf uLf", "waiting for db-0"),
        ("SSS", "", "Restart(0)"),
        // Not ready does not mean down.
        ("URs", "fLu", "keyspace default would lose its quorum without db-0"),
        ("UUU", "", "waiting for the cluster to have a quorum"),
    ] {
        check(pods.len() as u32, pods, keyspaces, |_| {}, expected);
    }
    check(3, "RRR", "Lff", |facts| facts.is_template_observed = false, "Wait");
    let restoring = |facts: &mut Facts<'_>| facts.view.as_mut().unwrap().keyspaces[1].state = "restoring".into();
    check(3, "RRR", "Lff Lff", restoring, "keyspace team is still restoring");
}

#[test]
fn a_lasting_outage_does_not_block_the_change_that_may_end_it() {
    let lasting = |facts: &mut Facts<'_>| facts.pods.values_mut().for_each(|pod| pod.phase_seconds = OUTAGE_SECONDS);
    check(3, "UUU", "", lasting, "Restart(0)");
    check(3, "tUU", "", lasting, "Wait");
    // Only the operator is cut off.
    check(3, "Urr", "", lasting, "Wait");
}

#[test]
fn scaling_changes_the_membership_before_it_removes_pods() {
    for (members, pods, keyspaces, expected) in [
        (5, "rrr", "Lff", "Resize(4)"),
        (5, "rrru", "Lffl", "waiting for db-3 to join"),
        (5, "rrrr", "Lfff", "Resize(5)"),
        (5, "rrrrr", "Lfffl", "waiting for db-4 to become a voter"),
        (5, "rsr", "Luf", "Resize(4)"),
        (5, "uuu", "", "Wait"),
        (3, "RRRRR", "Lffff --Lff", "RemoveMembers([104, 103])"),
        (3, "rrrrs", "Lfffu", "RemoveMembers([104, 103])"),
        (1, "rsr", "Luf", "RemoveMembers([101, 102])"),
        (1, "rrr", "lLf", "waiting for db-0 to become a voter"),
        (3, "rsrrr", "Lufff", "waiting for db-1"),
        (3, "rrrrr", "Lffff Lffff", "keyspace team has more replicas than 3"),
        (3, "rrrrr", "", "Wait"),
        (3, "RRRss", "Lff Lff", "Resize(3)"),
    ] {
        check(members, pods, keyspaces, |_| {}, expected);
    }
}

#[test]
fn a_cluster_that_never_formed_is_resized_at_once_unless_a_volume_may_hold_data() {
    check(5, "uuu", "", |facts| facts.has_formed = false, "Resize(5)");
    check(1, "uuu", "", |facts| facts.has_formed = false, "Wait");
    let unbound = |facts: &mut Facts<'_>| {
        facts.has_formed = false;
        facts.claims.values_mut().skip(1).for_each(|claim| claim.phase = ClaimPhase::Pending);
    };
    check(1, "uss", "", unbound, "Resize(1)");
}

#[test]
fn a_scale_down_that_the_spec_no_longer_wants_is_canceled() {
    let mut cluster = cluster(json!({ "members": 5 }));
    cluster.status.scaling_down = true;
    assert_eq!(next_step(&facts(&cluster, "rrrrr", "Lffff")), Some(Step::CancelRemoval));

    // It was too late for one member.
    let removed = |facts: &mut Facts<'_>| facts.pods.get_mut(&4).unwrap().was_removed = true;
    check(5, "rrrrs", "Lfff", removed, "ReplaceVolume(4)");
    check(5, "rrrrs", "Lfffu", removed, "waiting for db-4");
}

#[test]
fn a_claim_is_deleted_only_after_its_member_has_left() {
    let leftover = || claim(3, ClaimPhase::Bound);
    check(3, "rrr", "Lff", leftover(), "DeleteClaim(3)");
    check(5, "rrr", "Lff", leftover(), "DeleteClaim(3)");
    check(5, "rrr", "Lff", claim(3, ClaimPhase::Terminating), "waiting for the old volume of db-3");
    check(3, "rrr", "Lff -fLu", leftover(), "None");
    check(3, "rrr", "", leftover(), "Wait");
}

#[test]
fn a_volume_is_given_up_only_if_every_keyspace_has_a_quorum_without_it() {
    for (pods, keyspaces, phase, expected) in [
        ("srr", "uLf uLf", ClaimPhase::Lost, "ReplaceVolume(0)"),
        ("srr", "uLf u--", ClaimPhase::Lost, "keyspace team has no quorum without db-0"),
        ("srr", "", ClaimPhase::Lost, "cannot replace the volume of db-0"),
        ("rrr", "Lff Lff", ClaimPhase::Terminating, "ReplaceVolume(0)"),
        ("rrt", "Lff Lff", ClaimPhase::Terminating, "waiting for db-2"),
        ("rrr", "Lff Lfu", ClaimPhase::Terminating, "keyspace team has no quorum without db-0"),
        // An upgrade must not release the claim either.
        ("R", "L", ClaimPhase::Terminating, "keyspace default has no quorum without db-0"),
        ("S", "", ClaimPhase::Terminating, "cannot replace"),
    ] {
        check(pods.len() as u32, pods, keyspaces, claim(0, phase), expected);
    }
    for (seconds, expected) in [(1799, "waiting for db-0"), (1800, "ReplaceVolume(0)")] {
        let unreachable = |facts: &mut Facts<'_>| {
            let pod = facts.pods.get_mut(&0).unwrap();
            pod.stranded_seconds = Some(seconds);
        };
        check(3, "srr", "uLf", unreachable, expected);
        check(3, "trr", "uLf", unreachable, expected);
    }
}

#[test]
fn nothing_is_given_up_for_a_member_whose_claim_is_deleted() {
    let deleted = || claim(0, ClaimPhase::Terminating);
    check(1, "rrs", "Lfu", deleted(), "Wait");
    let leftover = |facts: &mut Facts<'_>| {
        deleted()(facts);
        claim(1, ClaimPhase::Bound)(facts);
    };
    check(1, "r", "L", leftover, "Wait");

    let cluster = cluster(json!({ "members": 1 }));
    let mut alone = facts(&cluster, "r", "L");
    deleted()(&mut alone);
    assert_eq!(evictions(&alone), Evictions::Only(Vec::new()));
}

#[test]
fn the_data_is_saved_if_every_claim_is_deleted() {
    let all = |facts: &mut Facts<'_>| facts.claims.values_mut().for_each(|it| it.phase = ClaimPhase::Terminating);
    check(3, "rrr", "Lff Lff", all, "ReplaceVolume(0)");
}

#[test]
fn expanding_a_volume_holds_up_nothing_else() {
    let small = |facts: &mut Facts<'_>| facts.claims.get_mut(&1).unwrap().is_too_small = true;
    check(3, "rrr", "Lff", small, "ExpandClaim(1)");
    check(3, "RRR", "Lff", small, "Restart(2)");
}

#[test]
fn no_member_is_restarted_or_removed_during_a_split_brain() {
    let split = |facts: &mut Facts<'_>| facts.view.as_mut().unwrap().keyspaces[1].split_brain = "split brain:".into();
    check(3, "RRR", "Lff fLf", split, "keyspace team has a split brain");
    check(1, "rrr", "Lff fLf", split, "keyspace team has a split brain");
}

#[test]
fn a_pod_on_a_dead_node_is_abandoned_only_if_its_data_is_not_needed() {
    let stuck = |facts: &mut Facts<'_>| {
        facts.pods.get_mut(&0).unwrap().stranded_seconds = Some(1800);
        claim(0, ClaimPhase::Terminating)(facts);
    };
    check(3, "trr", "uLf", stuck, "Abandon(0)");
    check(3, "trr", "uLf u--", stuck, "keyspace team has no quorum without db-0");
}

#[test]
fn a_drain_evicts_nothing_that_check_restart_would_refuse() {
    let cluster = cluster(json!({}));
    for (pods, keyspaces, expected) in [
        ("rrr", "Lff Lff", Evictions::AnyOne),
        ("rrr", "Lff Lfu", Evictions::Only(Vec::new())),
        ("rrs", "Lfu Lfu", Evictions::Only(vec!["db-2".into()])),
        ("rrr", "", Evictions::Only(Vec::new())),
    ] {
        assert_eq!(evictions(&facts(&cluster, pods, keyspaces)), expected, "{pods} {keyspaces}");
    }
}
