//! The plan and the result of a recovery as text. Its length grows with the kinds of outcome, not with the number of
//! keyspaces, and it leaves out no warning.

use quorate_client::{KeyspaceRecovery, RecoverResponse, TimelineSide};

use crate::go_compat::human_bytes;
use crate::output::{printable, shell_word};

/// Up to this many keyspaces are described one by one.
const SINGLY_MAX: usize = 10;

/// The most names that a group of keyspaces shows.
const NAMES_MAX: usize = 5;

type Group<'a> = Vec<&'a KeyspaceRecovery>;

pub(super) fn describe_plan(plan: &RecoverResponse, is_restore: bool) -> String {
    let mut lines = Vec::new();
    if !plan.unreachable_members.is_empty() {
        lines.push(format!("Members that do not respond: {}", plan.unreachable_members.join(", ")));
    }
    if plan.keyspaces.is_empty() && is_restore {
        lines.push("There is nothing to recover: every keyspace of that backup is already restored".to_owned());
    } else if plan.keyspaces.is_empty() {
        lines.push(
            "There is nothing to recover: every keyspace has a quorum. If all volumes were lost, use --from".to_owned(),
        );
    }
    let split = plan.keyspaces.iter().filter(|keyspace| !keyspace.sides.is_empty());
    lines.extend(group_by(split, choice).iter().flat_map(describe_split_brain));
    let decided = plan.keyspaces.iter().filter(|keyspace| !awaits_choice(keyspace));
    lines.extend(group_alike(decided.collect()).iter().flat_map(describe_outcome));
    lines.extend(plan.warnings.iter().map(|warning| format!("Warning: {warning}")));
    if plan.keyspaces.len() > SINGLY_MAX {
        let total = plan.keyspaces.len();
        let ready = plan.keyspaces.iter().filter(|keyspace| keyspace.obstacle.is_empty()).count();
        lines
            .push(format!("Summary: {ready} of {total} keyspaces can be recovered now. Add `-w json` to see each one"));
    }
    lines.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n")
}

/// The keyspaces that serve again, and the warnings that the plan did not have.
pub(super) fn describe_result(plan: &RecoverResponse, result: &RecoverResponse) -> Vec<String> {
    let total = result.keyspaces.len();
    let recovered: Group = result.keyspaces.iter().filter(|keyspace| keyspace.new_revision > 0).collect();
    let shown = recovered.iter().filter(|keyspace| total <= SINGLY_MAX || keyspace.name == "default");
    let describe = |keyspace: &&KeyspaceRecovery| {
        format!("Keyspace {} recovered at revision {}", keyspace.name, keyspace.new_revision)
    };
    let mut lines: Vec<String> = shown.map(describe).collect();
    let planned: Vec<_> = warnings(plan).collect();
    lines.extend(warnings(result).filter(|warning| !planned.contains(warning)));
    if total > SINGLY_MAX && !recovered.is_empty() {
        lines.push(format!("{} of {total} keyspaces recovered", recovered.len()));
    }
    lines
}

/// Why the command has not brought back every keyspace.
pub(super) fn describe_failures(result: &RecoverResponse, was_executed: bool) -> Vec<String> {
    let has_failed =
        |keyspace: &&KeyspaceRecovery| !keyspace.obstacle.is_empty() || (was_executed && keyspace.new_revision == 0);
    let failed = result.keyspaces.iter().filter(has_failed);
    let groups = group_by(failed, |keyspace| generalize(&keyspace.obstacle, keyspace));
    let describe = |group: &Group| {
        let (subject, obstacle) = match group[..] {
            [only] => (format!("keyspace {}", only.name), only.obstacle.clone()),
            _ => (format!("keyspaces {}", names(group)), generalize(&group[0].obstacle, group[0])),
        };
        if obstacle.is_empty() {
            let verb = if group.len() == 1 { "does" } else { "do" };
            format!("{subject} {verb} not serve yet; run `quorate status`, then `quorate recover` again")
        } else {
            format!("cannot recover {subject}: {obstacle}")
        }
    };
    groups.iter().map(|group| printable(&describe(group))).collect()
}

fn warnings(response: &RecoverResponse) -> impl Iterator<Item = String> {
    let of_keyspaces = response
        .keyspaces
        .iter()
        .flat_map(|keyspace| keyspace.warnings.iter().map(|warning| format!("Warning: {}: {warning}", keyspace.name)));
    of_keyspaces.chain(response.warnings.iter().map(|warning| format!("Warning: {warning}")))
}

fn awaits_choice(keyspace: &KeyspaceRecovery) -> bool {
    !keyspace.sides.is_empty() && keyspace.sides.iter().all(|side| !side.is_kept)
}

/// Equal for the keyspaces that one `--keep` decides.
fn choice(keyspace: &KeyspaceRecovery) -> Vec<(&str, bool)> {
    let mut sides: Vec<_> = keyspace.sides.iter().map(|side| (side.name.as_str(), side.is_kept)).collect();
    sides.sort_unstable();
    sides
}

/// The sides of the first keyspace, and what it takes to end the split brain of them all.
fn describe_split_brain(group: &Group) -> Vec<String> {
    let first = group[0];
    let mut lines = vec![format!("Keyspace {} has a split brain", first.name)];
    for side in &first.sides {
        let TimelineSide { revision, keys, description, .. } = side;
        let members = side.members.join(", ");
        let state = if side.is_serving { "serving" } else { "not serving" };
        lines.push(format!("  Side {}, on {members}: revision {revision} (keys: {keys}), {state}", side.name));
        lines.push(format!("    {description}"));
        lines.extend(own_writes(&group[1..], side));
    }
    if group.len() > 1 {
        lines.push(format!("  Split between the same sides, and decided with it: {}", names(&group[1..])));
    }
    if let Some(kept) = first.sides.iter().find(|side| side.is_kept) {
        lines.push(format!("  Side {} is kept. That {}", kept.name, cost(group, kept)));
        return lines;
    }
    lines.push("  Choose a side, with the same connection options as now:".to_owned());
    for side in &first.sides {
        lines.push(format!("    quorate recover --keep {}  # {}", shell_word(&side.name), cost(group, side)));
    }
    lines
}

/// What a side alone has in the keyspaces that are decided with the first. It may have nothing in that one.
fn own_writes(others: &[&KeyspaceRecovery], side: &TimelineSide) -> impl Iterator<Item = String> {
    let sum = |count_of: fn(&TimelineSide) -> i64| {
        let count =
            |keyspace: &KeyspaceRecovery| keyspace.sides.iter().find(|same| same.name == side.name).map_or(0, count_of);
        let written: Group = others.iter().copied().filter(|keyspace| count(keyspace) > 0).collect();
        let total: i64 = written.iter().map(|keyspace| count(keyspace)).sum();
        (total > 0).then(|| (names(&written), total))
    };
    let counted =
        |what: &str, (names, total): (String, i64)| format!("    {what} that only it has in {names}: {total}");
    let uncounted = |(names, _)| format!("    it may have writes of its own that are not counted, in {names}");
    [
        sum(|side| side.own_revisions).map(|sum| counted("revisions", sum)),
        sum(|side| side.own_changes.into()).map(|sum| counted("changes to users or settings", sum)),
        sum(|side| side.has_uncounted_writes.into()).map(uncounted),
    ]
    .into_iter()
    .flatten()
}

fn cost(group: &Group, kept: &TimelineSide) -> String {
    let is_lost = |side: &&TimelineSide| side.name != kept.name;
    let losers: Vec<&str> = group[0].sides.iter().filter(is_lost).map(|side| side.name.as_str()).collect();
    let largest =
        |keyspace: &&KeyspaceRecovery| keyspace.sides.iter().filter(is_lost).map(|side| side.disk_bytes).max();
    let space = match group.iter().filter_map(largest).sum() {
        0 => String::new(),
        bytes => format!(", which needs up to {} free on each of its members", human_bytes(bytes)),
    };
    format!("moves side {} to the trash{space}", losers.join(" and side "))
}

/// If there are many keyspaces, groups the named ones that have the same source, obstacle and warnings.
fn group_alike(keyspaces: Group<'_>) -> Vec<Group<'_>> {
    let is_few = keyspaces.len() <= SINGLY_MAX;
    group_by(keyspaces.into_iter(), |keyspace| {
        let texts = keyspace.warnings.iter().chain([&keyspace.obstacle]).map(|text| generalize(text, keyspace));
        let own = (is_few || keyspace.name == "default").then_some(&keyspace.name);
        (own, &keyspace.source, texts.collect::<Vec<_>>())
    })
}

fn describe_outcome(group: &Group) -> Vec<String> {
    let first = group[0];
    let KeyspaceRecovery { name, obstacle, source, revision, keys, warnings, is_from_backup, .. } = first;
    let count = group.len();
    let adapt = |text: &str| if count == 1 { text.to_owned() } else { generalize(text, first) };
    let heading = if !obstacle.is_empty() {
        let subject = if count == 1 { format!("Keyspace {name}") } else { format!("Keyspaces {}", names(group)) };
        format!("{subject} cannot be recovered: {}", adapt(obstacle))
    } else if count > 1 {
        let verb = if *is_from_backup { "get" } else { "keep" };
        format!("{count} keyspaces {verb} the data of {source}, each at its latest revision there: {}", names(group))
    } else if *is_from_backup {
        format!("Keyspace {name} gets the data of {source}, at revision {revision}")
    } else if *revision == 0 {
        format!("Keyspace {name} keeps the data of {source}, whose replica has stopped and cannot count its keys")
    } else {
        format!("Keyspace {name} keeps the data of {source}, at revision {revision} (keys: {keys})")
    };
    std::iter::once(heading).chain(warnings.iter().map(|warning| format!("  Warning: {}", adapt(warning)))).collect()
}

/// A member's text about `keyspace`, without the name and the revision that set it apart from the others.
fn generalize(text: &str, keyspace: &KeyspaceRecovery) -> String {
    text.replace(&format!("keyspace {:?}", keyspace.name), "such a keyspace")
        .replace(&format!("revision {} ", keyspace.revision), "that revision ")
}

fn names(keyspaces: &[&KeyspaceRecovery]) -> String {
    let (shown, rest) = keyspaces.split_at(keyspaces.len().min(NAMES_MAX));
    let shown = shown.iter().map(|keyspace| keyspace.name.as_str()).collect::<Vec<_>>().join(", ");
    if rest.is_empty() { shown } else { format!("{shown} and {} more", rest.len()) }
}

/// Keeps the order in which the keys first appear.
fn group_by<'a, K: PartialEq>(
    keyspaces: impl Iterator<Item = &'a KeyspaceRecovery>,
    key_of: impl Fn(&'a KeyspaceRecovery) -> K,
) -> Vec<Group<'a>> {
    let mut groups: Vec<(K, Group)> = Vec::new();
    for keyspace in keyspaces {
        let key = key_of(keyspace);
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, group)) => group.push(keyspace),
            None => groups.push((key, vec![keyspace])),
        }
    }
    groups.into_iter().map(|(_, group)| group).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The default keyspace and 99 named ones, each at another revision.
    fn hundred(fill: impl Fn(&mut KeyspaceRecovery)) -> RecoverResponse {
        let mut response = RecoverResponse::default();
        for number in 0..100 {
            let mut keyspace = KeyspaceRecovery::default();
            keyspace.name = if number == 0 { "default".into() } else { format!("k{number}") };
            keyspace.revision = 50 + number;
            fill(&mut keyspace);
            response.keyspaces.push(keyspace);
        }
        response
    }

    #[test]
    fn a_stopped_replica_is_not_shown_as_empty() {
        let mut keyspace = KeyspaceRecovery::default();
        keyspace.name = "team".into();
        keyspace.source = "n2".into();
        let expected = "Keyspace team keeps the data of n2, whose replica has stopped and cannot count its keys";
        assert_eq!(describe_outcome(&vec![&keyspace]), [expected]);
    }

    #[test]
    fn many_keyspaces_are_summarized_without_hiding_an_exception() {
        let plan = hundred(|keyspace| {
            if ["k8", "k9"].contains(&keyspace.name.as_str()) {
                keyspace.obstacle = format!("keyspace {:?} serves elsewhere", keyspace.name);
                return;
            }
            keyspace.source = "n1".into();
            keyspace.warnings.push(format!("writes after revision {} are left out", keyspace.revision));
            keyspace.warnings.extend((keyspace.name == "k70").then(|| "it is damaged".to_owned()));
        });
        assert_eq!(
            describe_plan(&plan, false),
            "\
Keyspace default keeps the data of n1, at revision 50 (keys: 0)
  Warning: writes after revision 50 are left out
96 keyspaces keep the data of n1, each at its latest revision there: k1, k2, k3, k4, k5 and 91 more
  Warning: writes after that revision are left out
Keyspaces k8, k9 cannot be recovered: such a keyspace serves elsewhere
Keyspace k70 keeps the data of n1, at revision 120 (keys: 0)
  Warning: writes after revision 120 are left out
  Warning: it is damaged
Summary: 98 of 100 keyspaces can be recovered now. Add `-w json` to see each one"
        );
        let mut result = plan.clone();
        for keyspace in result.keyspaces[..99].iter_mut().filter(|keyspace| keyspace.obstacle.is_empty()) {
            keyspace.new_revision = 900;
        }
        assert_eq!(
            describe_result(&plan, &result),
            ["Keyspace default recovered at revision 900", "97 of 100 keyspaces recovered"]
        );
        assert_eq!(
            describe_failures(&result, true),
            [
                "cannot recover keyspaces k8, k9: such a keyspace serves elsewhere",
                "keyspace k99 does not serve yet; run `quorate status`, then `quorate recover` again"
            ]
        );
    }

    #[test]
    fn a_split_brain_is_one_paragraph_with_the_commands_and_their_space() {
        let side = |members: &[&str], disk_bytes| {
            let mut side = TimelineSide::default();
            side.name = members[0].into();
            side.members = members.iter().map(ToString::to_string).collect();
            side.description = "its origin".into();
            side.disk_bytes = disk_bytes;
            side
        };
        let plan = hundred(|keyspace| {
            keyspace.obstacle = "choose".into();
            keyspace.sides = vec![side(&["my n1"], 1_000_000), side(&["n2", "n3"], 3_000_000)];
            keyspace.sides[1].own_revisions = if ["k7", "k8"].contains(&keyspace.name.as_str()) { 5 } else { 0 };
            keyspace.sides[1].own_changes = (keyspace.name == "k9").into();
            keyspace.sides[1].has_uncounted_writes = keyspace.name == "k10";
            keyspace.sides.rotate_left(keyspace.revision as usize % 2);
        });
        assert_eq!(
            describe_plan(&plan, false),
            "\
Keyspace default has a split brain
  Side my n1, on my n1: revision 0 (keys: 0), not serving
    its origin
  Side n2, on n2, n3: revision 0 (keys: 0), not serving
    its origin
    revisions that only it has in k7, k8: 10
    changes to users or settings that only it has in k9: 1
    it may have writes of its own that are not counted, in k10
  Split between the same sides, and decided with it: k1, k2, k3, k4, k5 and 94 more
  Choose a side, with the same connection options as now:
    quorate recover --keep 'my n1'  # moves side n2 to the trash, which needs up to 300 MB free on each of its members
    quorate recover --keep n2  # moves side my n1 to the trash, which needs up to 100 MB free on each of its members
Summary: 0 of 100 keyspaces can be recovered now. Add `-w json` to see each one"
        );
        assert_eq!(describe_failures(&plan, false).len(), 1);
    }
}
