//! The versions that the members run, which differ while an upgrade is unfinished.

use std::collections::BTreeMap;

use quorate_client::health::{MemberObservation, Report};

/// Empty if the member is too old to report its version, and `None` if it did not respond.
pub(super) fn of(member: &MemberObservation) -> Option<&str> {
    match &member.report {
        Report::Received(report) => Some(&report.version),
        Report::Unsupported => Some(""),
        _ => None,
    }
}

/// Says which member runs which version, unless all that responded run the same.
pub(super) fn if_mixed(members: &[MemberObservation]) -> Option<String> {
    let mut by_version: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for member in members {
        if let Some(version) = of(member) {
            by_version.entry(version).or_default().push(member.label());
        }
    }
    let describe = |(version, names): (&&str, &Vec<String>)| {
        format!("{} on {}", if version.is_empty() { "an earlier version" } else { version }, names.join(", "))
    };
    let groups: Vec<String> = by_version.iter().rev().map(describe).collect();
    (groups.len() > 1).then(|| format!("mixed, with {}", groups.join("; ")))
}

#[cfg(test)]
mod tests {
    use quorate_proto::quorate_v1::MemberReportResponse;

    use super::*;

    #[test]
    fn versions_are_mentioned_only_if_they_differ() {
        for (versions, expected) in [
            ([Some("1.0.0"), Some("1.0.0"), None], None),
            ([Some(""), Some(""), Some("")], None),
            ([Some("1.0.0"), Some("1.1.0"), Some("1.0.0")], Some("mixed, with 1.1.0 on b; 1.0.0 on a, c")),
            ([Some(""), Some("1.0.0"), None], Some("mixed, with 1.0.0 on b; an earlier version on a")),
        ] {
            let mut members = vec![MemberObservation::default(); 3];
            for ((member, name), version) in members.iter_mut().zip(["a", "b", "c"]).zip(versions) {
                member.name = name.into();
                if let Some(version) = version {
                    let mut report = MemberReportResponse::default();
                    report.version = version.into();
                    member.report = Report::Received(report);
                }
            }
            assert_eq!(if_mixed(&members).as_deref(), expected, "{versions:?}");
        }
    }
}
