//! The methods and routes of etcd's API.

use quorate_proto::etcdserverpb::MemberAddResponse;
use quorate_proto::v3electionpb::CampaignResponse;
use quorate_proto::v3lockpb::LockResponse;
use quorate_testkit::free_address;
use serde_json::{Value, json};

use super::preparations::*;
use crate::sweep::call::base64;
use crate::sweep::row::{Row, Step, rpc, script};
use crate::sweep::site::At;

pub fn rows() -> Vec<Row> {
    let without_data = [leases(), concurrency(), membership(), auth()].concat().into_iter().map(Row::without_data);
    [keys(), maintenance(), without_data.collect()].concat()
}

fn keys() -> Vec<Row> {
    let get = rpc("KV/Range", |at| json!({ "key": base64(at.key()) })).times(CALLS);
    let list = rpc("KV/Range", |at| of_all(at, json!({})));
    let put_large = rpc("KV/Put", |at| {
        let mut value = vec![0; 1_000_000];
        rand::fill(&mut value[..]);
        json!({ "key": base64(at.name()), "value": base64(value) })
    });
    let get_large = rpc("KV/Range", |at| json!({ "key": base64(at.name()) }));
    let delete_with_values = rpc("KV/DeleteRange", |at| of_all(at, json!({ "prev_kv": true })));
    let update = rpc("KV/Txn", |at| {
        let key = base64(at.key());
        json!({
            "compare": [{ "key": key, "target": "MOD", "result": "GREATER", "mod_revision": 0 }],
            "success": [{ "request_put": { "key": key, "value": base64(at.value()) } }],
        })
    });
    let attach_all = [LEASE, script(|site, _| Box::pin(site.load(1)))];
    vec![
        get.row("of one key").and_route("/kv/range"),
        get.row("of one key, uncached").after(&[RESTART]),
        get_large.times(10).row("of 1 MB, uncached").after(&[put_large.times(10), RESTART]).without_data(),
        list.row("of all").and_route("/kv/range"),
        list.row("of all, uncached").after(&[RESTART]),
        rpc("KV/Range", |at| of_all(at, json!({ "keys_only": true }))).row("of all keys only"),
        rpc("KV/Range", |at| of_all(at, json!({ "count_only": true }))).row("counts all"),
        rpc("KV/Range", |at| of_all(at, json!({ "limit": 1, "sort_target": "MOD", "sort_order": "DESCEND" })))
            .row("finds the newest"),
        rpc("KV/RangeStream", |at| of_all(at, json!({}))).row("").quorate_only().and_route("/kv/rangestream"),
        rpc("KV/Put", |at| json!({ "key": base64(at.key()), "value": base64(at.value()) }))
            .times(CALLS)
            .row("")
            .and_route("/kv/put"),
        put_large.times(10).row("of 1 MB").without_data(),
        rpc("KV/DeleteRange", |at| json!({ "key": base64(at.key()) }))
            .times(CALLS)
            .row("of one key")
            .and_route("/kv/deleterange"),
        DELETE_ALL.row("of all"),
        delete_with_values.row("of all with prev_kv"),
        delete_with_values.row("of all with prev_kv, uncached").after(&[RESTART]),
        update.times(CALLS).row("").and_route("/kv/txn"),
        rpc("KV/Compact", |at| json!({ "revision": at.site.revision, "physical": true }))
            .row("")
            .after(&[REWRITE])
            .and_route("/kv/compaction"),
        rpc("Watch/Watch", |at| json!({ "create_request": { "key": base64(at.key()) } }))
            .times(CALLS)
            .row("opens")
            .and_route("/watch"),
        rpc("Lease/LeaseRevoke", lease).row("with all keys").after(&attach_all),
        rpc("Lease/LeaseTimeToLive", |at| json!({ "ID": at.lease(), "keys": true }))
            .row("with all keys")
            .after(&attach_all),
    ]
}

fn maintenance() -> Vec<Row> {
    let compact = rpc("KV/Compact", |at| json!({ "revision": at.site.revision, "physical": true }));
    vec![
        rpc("Maintenance/Status", empty).times(CALLS).row("").and_route("/maintenance/status"),
        rpc("Maintenance/Alarm", empty).times(CALLS).row("").without_data().and_route("/maintenance/alarm"),
        rpc("Maintenance/Hash", empty).row("").and_route("/maintenance/hash"),
        rpc("Maintenance/HashKV", empty).row("").and_route("/maintenance/hashkv"),
        rpc("Maintenance/Snapshot", empty).row("").and_route("/maintenance/snapshot"),
        rpc("Maintenance/Defragment", empty).row("").after(&[REWRITE, compact]).and_route("/maintenance/defragment"),
        rpc("Health/Check", empty).times(CALLS).row("").without_data(),
        rpc("Health/Watch", empty).times(CALLS).row("").without_data(),
    ]
}

fn lease(at: At<'_>) -> Value {
    json!({ "ID": at.lease() })
}

fn leases() -> Vec<Row> {
    let time_to_live = rpc("Lease/LeaseTimeToLive", lease).times(CALLS);
    vec![
        LEASES.row("").and_route("/lease/grant"),
        rpc("Lease/LeaseRevoke", lease).times(CALLS).row("").after(&[LEASES]).and_route("/lease/revoke"),
        rpc("Lease/LeaseKeepAlive", lease)
            .times(CALLS)
            .row("on new streams")
            .after(&[LEASES])
            .and_route("/lease/keepalive"),
        time_to_live.row("").after(&[LEASES]).and_route("/lease/timetolive"),
        time_to_live.row("on three members").after(&[LEASES]).on_three_members(),
        rpc("Lease/LeaseLeases", empty).row("").after(&[LEASES]).and_route("/lease/leases"),
    ]
}

fn concurrency() -> Vec<Row> {
    fn contender(at: At<'_>) -> Value {
        json!({ "name": base64(at.name()), "lease": at.lease() })
    }
    fn leader(at: At<'_>) -> Value {
        let key = at.reply::<CampaignResponse>().leader.unwrap_or_default();
        json!({ "leader": { "name": base64(key.name), "key": base64(key.key), "rev": key.rev, "lease": key.lease } })
    }
    let lock = rpc("Lock/Lock", contender).times(CALLS);
    let unlock = rpc("Lock/Unlock", |at| json!({ "key": base64(at.reply::<LockResponse>().key) })).times(CALLS);
    let campaign = rpc("Election/Campaign", contender).times(CALLS);
    let elected = |step: Step| step.times(CALLS).row("").after(&[LEASES, campaign]);
    vec![
        lock.row("").after(&[LEASES]).and_route("/lock/lock"),
        unlock.row("").after(&[LEASES, lock]).and_route("/lock/unlock"),
        campaign.row("").after(&[LEASES]).and_route("/election/campaign"),
        elected(rpc("Election/Proclaim", leader)).and_route("/election/proclaim"),
        elected(rpc("Election/Leader", |at| json!({ "name": base64(at.name()) }))).and_route("/election/leader"),
        elected(rpc("Election/Observe", |at| json!({ "name": base64(at.name()) }))).and_route("/election/observe"),
        elected(rpc("Election/Resign", leader)).and_route("/election/resign"),
    ]
}

fn membership() -> Vec<Row> {
    fn learner(at: At<'_>) -> u64 {
        at.reply::<MemberAddResponse>().member.unwrap_or_default().id
    }
    fn unused_url() -> String {
        format!("http://{}", free_address())
    }
    let add = rpc("Cluster/MemberAdd", |_| json!({ "peerURLs": [unused_url()], "isLearner": true }));
    let update = rpc("Cluster/MemberUpdate", |at| json!({ "ID": learner(at), "peerURLs": [unused_url()] }));
    vec![
        rpc("Cluster/MemberList", empty).times(CALLS).row("").and_route("/cluster/member/list"),
        add.row("").and_route("/cluster/member/add"),
        update.row("").after(&[add]).and_route("/cluster/member/update"),
        rpc("Cluster/MemberRemove", |at| json!({ "ID": learner(at) }))
            .row("")
            .after(&[add])
            .and_route("/cluster/member/remove"),
    ]
}

fn auth() -> Vec<Row> {
    fn user(at: At<'_>) -> Value {
        json!({ "name": at.name() })
    }
    fn role(at: At<'_>) -> Value {
        json!({ "role": at.name() })
    }
    let everybody = [USERS, ROLES, GRANTS, PERMISSIONS];
    let each = |step: Step| step.times(CALLS).row("").after(&everybody);
    let change_password = rpc("Auth/UserChangePassword", |at| json!({ "name": at.name(), "password": "another" }));
    let revoke = rpc("Auth/RoleRevokePermission", |at| json!({ "role": at.name(), "key": base64(at.name()) }));
    vec![
        ENABLE_AUTH.row("").after(&everybody).after(&ROOT).and_route("/auth/enable"),
        rpc("Auth/AuthDisable", empty)
            .row("")
            .after(&everybody)
            .after(&ROOT)
            .after(&AS_ROOT)
            .and_route("/auth/disable"),
        rpc("Auth/AuthStatus", empty).times(CALLS).row("").and_route("/auth/status"),
        LOGIN.times(FEW).row("").after(&ROOT).after(&[ENABLE_AUTH]).and_route("/auth/authenticate"),
        USERS.row("").and_route("/auth/user/add"),
        USERS_WITH_PASSWORDS.row("with a password"),
        each(rpc("Auth/UserGet", user)).and_route("/auth/user/get"),
        rpc("Auth/UserList", empty).row("").after(&[USERS]).and_route("/auth/user/list"),
        each(rpc("Auth/UserDelete", user)).and_route("/auth/user/delete"),
        change_password.times(FEW).row("").after(&[USERS_WITH_PASSWORDS]).and_route("/auth/user/changepw"),
        GRANTS.row("").after(&[USERS, ROLES]).and_route("/auth/user/grant"),
        each(rpc("Auth/UserRevokeRole", |at| json!({ "name": at.name(), "role": at.name() })))
            .and_route("/auth/user/revoke"),
        ROLES.row("").and_route("/auth/role/add"),
        each(rpc("Auth/RoleGet", role)).and_route("/auth/role/get"),
        rpc("Auth/RoleList", empty).row("").after(&[ROLES]).and_route("/auth/role/list"),
        each(rpc("Auth/RoleDelete", role)).and_route("/auth/role/delete"),
        PERMISSIONS.row("").after(&[ROLES]).and_route("/auth/role/grant"),
        each(revoke).and_route("/auth/role/revoke"),
    ]
}
