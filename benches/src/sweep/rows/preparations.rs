//! The steps that several tables use.

use serde_json::{Value, json};

use crate::sweep::call::base64;
use crate::sweep::row::{Step, rpc, script};
use crate::sweep::site::At;

/// The usual number of calls in a row of cheap calls.
pub const CALLS: u64 = 500;
/// The usual number of calls that hash a password, create a keyspace or start a process.
pub const FEW: u64 = 3;

/// Adds the range of all data to a request.
pub fn of_all(at: At<'_>, mut request: Value) -> Value {
    let range = at.site.data.range();
    request["key"] = base64(range.start).into();
    request["range_end"] = base64(range.end).into();
    request
}

pub fn empty(_: At<'_>) -> Value {
    json!({})
}

pub const RESTART: Step = script(|site, _| Box::pin(site.restart()));
/// Gives every key a second version.
pub const REWRITE: Step = script(|site, _| Box::pin(site.load(0)));
pub const DELETE_ALL: Step = rpc("KV/DeleteRange", |at| of_all(at, json!({})));
/// Writes versions of the key `one`.
pub const VERSIONS: Step =
    rpc("KV/Put", |at| json!({ "key": base64("one"), "value": base64(at.value()) })).times(CALLS);

pub const LEASE: Step = rpc("Lease/LeaseGrant", |at| json!({ "ID": at.lease(), "TTL": 86_400 }));
pub const LEASES: Step = LEASE.times(CALLS);

pub const USERS: Step =
    rpc("Auth/UserAdd", |at| json!({ "name": at.name(), "options": { "no_password": true } })).times(CALLS);
pub const USERS_WITH_PASSWORDS: Step =
    rpc("Auth/UserAdd", |at| json!({ "name": at.name(), "password": "password" })).times(FEW);
pub const ROLES: Step = rpc("Auth/RoleAdd", |at| json!({ "name": at.name() })).times(CALLS);
pub const GRANTS: Step = rpc("Auth/UserGrantRole", |at| json!({ "user": at.name(), "role": at.name() })).times(CALLS);
pub const PERMISSIONS: Step = rpc(
    "Auth/RoleGrantPermission",
    |at| json!({ "name": at.name(), "perm": { "permType": "READWRITE", "key": base64(at.name()) } }),
)
.times(CALLS);

pub const ROOT: [Step; 3] = [
    rpc("Auth/UserAdd", |_| json!({ "name": "root", "password": "password" })),
    rpc("Auth/RoleAdd", |_| json!({ "name": "root" })),
    rpc("Auth/UserGrantRole", |_| json!({ "user": "root", "role": "root" })),
];
pub const ENABLE_AUTH: Step = rpc("Auth/AuthEnable", empty);
pub const LOGIN: Step = rpc("Auth/Authenticate", |_| json!({ "name": "root", "password": "password" }));
/// Follows [`ROOT`].
pub const AS_ROOT: [Step; 3] = [
    ENABLE_AUTH,
    LOGIN,
    script(|site, _| {
        Box::pin(async {
            site.use_token();
            Ok(())
        })
    }),
];

pub const KEYSPACES: Step = rpc("Keyspaces/KeyspaceCreate", |at| json!({ "name": at.name() })).times(FEW);
pub const DELETE_KEYSPACES: Step = rpc("Keyspaces/KeyspaceDelete", |at| json!({ "name": at.name() })).times(FEW);
