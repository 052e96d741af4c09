//! Intentional differences from etcd 3.5.1, each with its reason.

use super::pair::{Deviation, Difference};

const DENIED: &str = "7 etcdserver: permission denied";
const NO_NAME: &str = "3 etcdserver: user name is empty";
const BAD_TOKEN: &str = "16 etcdserver: invalid auth token";

/// Whether Quorate rejected the request for a missing permission, a missing user or an invalid token.
fn is_auth_error(difference: &Difference) -> bool {
    [DENIED, NO_NAME, BAD_TOKEN].contains(&difference.ours.as_str())
}

fn is_one_of(difference: &Difference, calls: &[&str]) -> bool {
    calls.iter().any(|call| difference.call.starts_with(call))
}

pub const WATCH_AUTH_ERRORS: Deviation = Deviation {
    why: "a watch with no user or an invalid token gets the specific error, as since 3.6",
    covers: |found| {
        let denied = "code = PermissionDenied desc = etcdserver: permission denied";
        let theirs = found.theirs.replace("watch_id: 0,", "watch_id: -1,");
        let matches_reason = |reason: &str| theirs.replace(denied, reason) == found.ours;
        found.call.starts_with("watch")
            && theirs.contains(denied)
            && [
                "code = InvalidArgument desc = etcdserver: user name is empty",
                "code = Unauthenticated desc = etcdserver: invalid auth token",
                "code = InvalidArgument desc = etcdserver: revision of auth store is old",
            ]
            .into_iter()
            .any(matches_reason)
    },
};

pub const LEASES_REQUIRE_A_USER: Deviation = Deviation {
    why: "leases require a user, and listing their keys requires read permission, as since 3.6",
    covers: |found| {
        found.call.starts_with("lease ")
            && (is_auth_error(found) && found.user != "root")
            && (found.ours != DENIED || found.call.ends_with("--keys"))
    },
};

/// Each predicate should match only the difference that it describes.
pub const DEVIATIONS: &[Deviation] = &[
    WATCH_AUTH_ERRORS,
    LEASES_REQUIRE_A_USER,
    Deviation {
        why: "renewing and listing leases need permission on their keys, as since 3.6.9",
        covers: |found| {
            is_one_of(found, &["lease keep-alive", "lease list"]) && found.ours == DENIED && found.user != "root"
        },
    },
    Deviation {
        why: "tokens are ignored while auth is disabled, as in 3.6",
        covers: |found| found.user.starts_with('?') && found.theirs == BAD_TOKEN && found.ours.starts_with("ok"),
    },
    Deviation {
        why: "cancelling a downgrade succeeds when none is in progress, as in 3.6",
        covers: |found| {
            found.theirs == "9 etcdserver: no inflight downgrade job"
                && found.user == "root"
                && found.ours.starts_with("ok")
        },
    },
    Deviation {
        why: "a rejected watch has ID -1, as since 3.6",
        covers: |found| {
            let rejected = |id: i64| format!("watch_id: {id}, created: true, canceled: true");
            found.theirs.contains(&rejected(0)) && found.theirs.replace(&rejected(0), &rejected(-1)) == found.ours
        },
    },
    Deviation {
        why: "a from-key watch is authorized as an open-ended range (GHSA-xg4h-6gfc-h4m8)",
        covers: |found| {
            let open =
                found.call.starts_with("watch ") && (found.call.ends_with(",)") || found.call.ends_with("everything"));
            open && found.theirs.contains("canceled: false") && found.ours.contains("PermissionDenied")
        },
    },
    Deviation {
        why: "nested transactions are authorized too (CVE-2026-33343)",
        covers: |found| found.call.matches("txn(").count() > 1 && is_auth_error(found),
    },
    Deviation {
        why: "a put in a transaction is authorized like a plain put: prev_kv reads, and a lease can delete",
        covers: |found| {
            let has_side_effect = found.call.contains("--prev-kv") || found.call.contains("--lease");
            found.call.matches("txn(").count() == 1 && has_side_effect && found.ours == DENIED
        },
    },
    Deviation {
        why: "members, status and alarms require a user, and changing them requires root, as since 3.6.10",
        covers: |found| {
            let calls = ["member", "status", "alarm", "downgrade", "move-leader", "compact"];
            is_one_of(found, &calls) && is_auth_error(found)
        },
    },
    Deviation {
        why: "rejected maintenance calls return the specific status code, as since 3.6",
        covers: |found| {
            let text = found.theirs.strip_prefix("2 auth: ");
            is_one_of(found, &["defrag", "hash", "snapshot"])
                && text.is_some_and(|text| found.ours.ends_with(&format!("etcdserver: {text}")))
        },
    },
    Deviation {
        why: "an unauthorized election observer gets an error; etcd ends the stream silently",
        covers: |found| found.call.starts_with("observe") && found.theirs.ends_with("the stream ended"),
    },
    Deviation {
        why: "authentication precedes request validation",
        covers: |found| found.theirs.ends_with("field must be provided") && found.ours.starts_with("2 etcdserver: "),
    },
    Deviation {
        why: "a permission with an invalid type, an empty key or an empty range is rejected, the last as since 3.6",
        covers: |found| {
            let rejected = "3 etcdserver: invalid auth management";
            let missing = "9 etcdserver: permission is not granted to the role";
            (found.call.starts_with("role grant-permission") && found.ours == rejected)
                || (found.call == "role revoke-permission \"writer\" " && found.ours == missing)
        },
    },
    Deviation {
        why: "the root role lists its implicit permission, as in 3.6",
        covers: |found| {
            let all = "perm: [Permission { perm_type: Readwrite, key: b\"\", range_end: b\"\\0\" }]";
            found.call == "role get \"root\"" && found.theirs == found.ours.replace(all, "perm: []")
        },
    },
    Deviation {
        why: "an empty password is valid",
        covers: |found| found.call == "log in with \"\"" && found.user == "empty" && found.ours == "ok",
    },
];
