//! The methods and routes that only Quorate has.

use std::time::SystemTime;

use quorate_proto::etcdserverpb::StatusResponse;
use quorate_proto::quorate_v1::TrashListResponse;
use serde_json::json;

use super::preparations::*;
use crate::sweep::call::base64;
use crate::sweep::row::{Row, rpc};

pub fn rows() -> Vec<Row> {
    let administration = administration().into_iter().map(Row::without_data);
    browsing().into_iter().chain(reports()).chain(administration).map(Row::quorate_only).collect()
}

/// These read one page. The commands `ls`, `history`, `diff` and `du` read all of them.
fn browsing() -> Vec<Row> {
    let put_with_ttl = rpc(
        "Browse/PutWithTtl",
        |at| json!({ "key": base64(at.key()), "value": base64(at.value()), "ttl_seconds": 86_400 }),
    );
    let revision_at = rpc(
        "Past/RevisionAt",
        |_| json!({ "time_millis": SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64 }),
    );
    vec![
        rpc("Browse/List", |at| json!({ "prefix": base64(at.prefix()), "separator": base64("/") }))
            .row("")
            .and_route("/quorate/list"),
        rpc("Browse/Usage", |at| json!({ "prefix": base64(at.prefix()), "separator": base64("/") }))
            .row("")
            .and_route("/quorate/usage"),
        rpc("Browse/History", |_| json!({ "key": base64("one") }))
            .row("")
            .after(&[VERSIONS])
            .and_route("/quorate/history"),
        rpc("Browse/Diff", |at| json!({ "prefix": base64(at.prefix()), "from_revision": 1 }))
            .row("")
            .and_route("/quorate/diff"),
        rpc("ChangeLog/Changes", |at| json!({ "key": base64(at.prefix()), "is_prefix": true }))
            .row("")
            .and_route("/quorate/changes"),
        put_with_ttl.times(CALLS).row("").and_route("/quorate/put-with-ttl"),
        revision_at.times(CALLS).row("").and_route("/quorate/revision-at"),
    ]
}

fn reports() -> Vec<Row> {
    let report = |method| rpc(method, empty).times(50).row("");
    vec![
        report("Overview/ClusterOverview").and_route("/quorate/overview"),
        report("Activity/Top").and_route("/quorate/top"),
        report("Recent/Events").and_route("/quorate/events"),
        report("Recent/Traffic").and_route("/quorate/traffic"),
        report("Quorate/ClusterHealth"),
        report("Quorate/MaintenanceProgress"),
        report("Diagnostics/MemberZone"),
        report("Diagnostics/MemberReport"),
    ]
}

fn administration() -> Vec<Row> {
    let update = rpc("Keyspaces/KeyspaceUpdate", |at| json!({ "name": at.name(), "settings": { "weight": 2 } }));
    let undelete = rpc("Recovery/KeyspaceUndelete", |at| json!({ "name": at.name() }));
    let list_trash = rpc("Recovery/TrashList", empty);
    let purge = rpc("Recovery/TrashPurge", |at| {
        let deleted = at.reply::<TrashListResponse>().deleted_keyspaces;
        json!({ "ids": deleted.iter().map(|keyspace| &keyspace.id).collect::<Vec<_>>() })
    });
    let drain = rpc("Keyspaces/MemberDrain", |at| json!({ "member_id": at.reply::<StatusResponse>().leader }));
    let trash = [KEYSPACES, DELETE_KEYSPACES];
    vec![
        KEYSPACES.row("").and_route("/quorate/keyspace/create"),
        update.times(FEW).row("").after(&[KEYSPACES]).and_route("/quorate/keyspace/update"),
        rpc("Keyspaces/KeyspaceList", empty).row("").after(&[KEYSPACES]).and_route("/quorate/keyspace/list"),
        DELETE_KEYSPACES.row("").after(&[KEYSPACES]).and_route("/quorate/keyspace/delete"),
        undelete.times(FEW).row("").after(&trash).and_route("/quorate/keyspace/undelete"),
        list_trash.row("").after(&trash).and_route("/quorate/trash/list"),
        purge.row("").after(&trash).after(&[list_trash]).and_route("/quorate/trash/purge"),
        drain.row("").after(&[rpc("Maintenance/Status", empty)]).on_three_members().and_route("/quorate/member/drain"),
        rpc("Recovery/Recover", |_| json!({ "dry_run": true }))
            .row("plans")
            .after(&[KEYSPACES])
            .and_route("/quorate/recover"),
        rpc("Session/SignOut", empty).row("").after(&ROOT).after(&AS_ROOT).and_route("/quorate/sign-out"),
    ]
}
