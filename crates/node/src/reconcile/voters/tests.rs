use super::*;

fn id(number: u64) -> MemberId {
    MemberId::new(number)
}

/// One word per member, with IDs from 1: role (`L`eader, `f`ollower, `l`earner, `p`ending), health (`+` stable,
/// `~` reachable, `?` unreachable, `x` dead), and any of: a zone, `-` (reports nothing), `0` (catalog-only), `%`
/// (copying), `#` (has replicas), `_` (draining) and `!` (leaving).
fn view(text: &str, size: usize, has_keyspaces: bool) -> View {
    let member = |(word, number): (&str, u64)| {
        let has = |mark| word[2..].contains(mark);
        MemberView {
            id: id(number),
            role: [Role::Leader, Role::Follower, Role::Learner, Role::PendingVoter]["Lflp".find(&word[..1]).unwrap()],
            health: [Health::Stable, Health::Reachable, Health::Unreachable, Health::Dead]
                ["+~?x".find(&word[1..2]).unwrap()],
            data: [('0', Data::CatalogOnly), ('%', Data::Copying)]
                .into_iter()
                .find(|it| has(it.0))
                .map_or(Data::Full, |it| it.1),
            intent: [('_', Intent::Drain), ('!', Intent::Leave { turn: number as usize })]
                .into_iter()
                .find(|it| has(it.0))
                .map_or(Intent::Stay, |it| it.1),
            has_replicas: has('#'),
            runs_autopilot: !has('-'),
            zone: word[2..].chars().filter(char::is_ascii_lowercase).collect(),
        }
    };
    View {
        members: text.split(' ').zip(1..).map(member).collect(),
        cluster_size: Some(size),
        voters_kept: size,
        has_keyspaces,
    }
}

#[test]
fn steps() {
    for (cluster, size, expected) in [
        ("L+ f+ f+ l+", 3, None),
        ("L+ f+ l+", 3, Some(Change::Promote(id(3)))),
        ("L+ f+ l~", 3, None),
        ("L+ f+ l+-", 3, None),
        ("L+ f+ p~- l+", 3, None),
        ("L+a f+b l+a l+c", 3, Some(Change::Promote(id(4)))),
        // A dead voter stays until its replacement is ready.
        ("L+ f+ fx-", 3, None),
        ("L+ f+ fx- l~", 3, None),
        ("L+ f+ f?- l+", 3, None),
        ("L+a f+b fx- l+b l+c", 3, Some(Change::Replace { voter: id(3), learner: id(5) })),
        ("L+ f?- fx- l+", 3, None),
        ("L+ f+ f+ fx- fx-", 5, None),
        ("L+ f+ f+ fx- fx-", 3, Some(Change::Remove(id(4)))),
        ("L+ f+ f+ f+ f+", 3, None),
        ("L+ f+ f+ lx-", 3, Some(Change::Remove(id(4)))),
        ("L+ f+ f+ lx-#", 3, None),
        ("L+ f+ f+ l?-#", 3, None),
        ("L+a f+a f+b l+c", 3, Some(Change::Swap { voter: id(2), learner: id(4) })),
        ("L+a f+a f+b l+b", 3, None),
        ("L+a f+a f~b l+c", 3, None),
        ("L+ f+ f+ l+c", 3, None),
        ("L+a f+a f+a l+", 3, None),
    ] {
        assert_eq!(next_step(&view(cluster, size, false)), expected.map(Step::Change), "{cluster} with size {size}");
    }
}

#[test]
fn with_keyspaces_only_a_learner_that_is_about_to_vote_has_the_data() {
    for (cluster, expected) in [
        ("L+ f+ f+ l+0 l+ l+", Some(Change::DropData(vec![id(5), id(6)]))),
        ("L+ f+ f+ l~%", Some(Change::DropData(vec![id(4)]))),
        ("L+ f+ f+ l+- p~", None),
        ("L+ f+ f?- l+", None),
        ("L+ f+ l+0 l+0", Some(Change::CopyData(id(3)))),
        ("L+ f+ l+0 l~%", None),
        ("L+ f+ l+0 l+", Some(Change::Promote(id(4)))),
        // Another learner is tried once a copy has taken too long.
        ("L+ f+ l~ l+0", Some(Change::CopyData(id(4)))),
        ("L+a f+b fx- l+b l+c0", Some(Change::CopyData(id(5)))),
        ("L+a f+b fx- l+b0 l~c%", None),
        ("L+a f+b fx- l+b0 l+c", Some(Change::Replace { voter: id(3), learner: id(5) })),
        ("L+a f+a f+b l+c0", Some(Change::CopyData(id(4)))),
        ("L+a f+a f+b l~c%", None),
        ("L+a f+a f~b l+c", None),
        ("L+a f+a f+b l+c", Some(Change::Swap { voter: id(2), learner: id(4) })),
    ] {
        assert_eq!(next_step(&view(cluster, 3, true)), expected.map(Step::Change), "{cluster}");
    }
}

#[test]
fn a_dead_member_with_replicas_loses_only_its_vote() {
    for (cluster, expected) in [
        ("L+ f+ fx-# l+", Some(Change::Swap { voter: id(3), learner: id(4) })),
        ("L+ f+ f+ fx-#", Some(Change::Demote(id(4)))),
        ("L+ f+ f+ lx-#0", None),
        ("L+ f+ f+ lx-#0 lx-0", Some(Change::Remove(id(5)))),
    ] {
        assert_eq!(next_step(&view(cluster, 3, true)), expected.map(Step::Change), "{cluster}");
    }
}

#[test]
fn a_draining_member_is_never_promoted() {
    for cluster in ["L+ f+ l+_0", "L+ f+ fx- l+_", "L+a f+a f+b l+c_0"] {
        assert_eq!(next_step(&view(cluster, 3, true)), None, "{cluster}");
    }
}

#[test]
fn a_scale_down_drains_then_promotes_then_removes() {
    for (cluster, expected) in [
        ("L+ f+ f+ l+0! l+0!#", None),
        ("L+ f+ f+ l+0! l+0!", Some(Step::Retire(id(4)))),
        ("L+ f+ f+! l+0", Some(Step::Change(Change::CopyData(id(4))))),
        ("L+ f+ f+! l~%", None),
        ("L+ f+ f+! l+-", Some(Step::Change(Change::Promote(id(4))))),
        ("L+! f+ f+ f+", Some(Step::Retire(id(1)))),
        // Too few learners can take over.
        ("L+ f+ f+! l?-0", Some(Step::Retire(id(3)))),
        // The voters that stay have no quorum.
        ("L+ f?- f+!", None),
    ] {
        assert_eq!(next_step(&view(cluster, 3, true)), expected, "{cluster}");
    }
}
