//! The commands. A line is the same for `quorate` and for etcd's programs.

use serde_json::json;

use super::preparations::*;
use crate::sweep::call::base64;
use crate::sweep::row::{Row, Step, command, rpc, script};
use crate::sweep::scripts;

const SAVE: Step = command("snapshot save file");

fn once(line: &'static str) -> Row {
    command(line).row("")
}

/// For a command whose job does not depend on the size.
fn repeated(line: &'static str) -> Row {
    command(line).times(FEW).row("")
}

pub fn rows() -> Vec<Row> {
    let shared = keys().into_iter().chain(administration().into_iter().map(Row::without_data));
    let own = own_keys().into_iter().chain(own_administration().into_iter().map(Row::without_data));
    shared.chain(own.map(Row::quorate_only)).chain(backup().into_iter().map(Row::with_backup)).collect()
}

fn keys() -> Vec<Row> {
    vec![
        repeated("put {key} < value"),
        repeated("get {key}"),
        repeated("del {key}"),
        repeated("txn < txn"),
        once("get {prefix} --prefix"),
        once("get {prefix} --prefix --keys-only"),
        once("get {prefix} --prefix --hex"),
        once("get {prefix} --prefix -w fields"),
        once("get {prefix} --prefix -w json"),
        once("get {prefix} --prefix -w protobuf"),
        once("del {prefix} --prefix --prev-kv"),
        once("watch {prefix} --prefix --rev 1 | the-end").after(&[command("put {prefix}last the-end")]),
        once("compaction {revision} --physical").after(&[REWRITE]),
        once("defrag"),
        once("endpoint hashkv"),
        repeated("endpoint status"),
        repeated("endpoint health"),
        SAVE.row(""),
        once("snapshot status file").after(&[SAVE]),
        once("snapshot restore file --data-dir restored").after(&[SAVE]),
    ]
}

fn administration() -> Vec<Row> {
    let everybody = [USERS, ROLES, GRANTS, PERMISSIONS];
    vec![
        repeated("lease grant 86400"),
        repeated("lease revoke {lease}").after(&[LEASES]),
        repeated("lease timetolive {lease}").after(&[LEASES]),
        repeated("lease keep-alive --once {lease}").after(&[LEASES]),
        once("lease list").after(&[LEASES]),
        repeated("lock {name} true"),
        repeated("elect {name} elected | elected"),
        repeated("alarm list"),
        repeated("alarm disarm"),
        repeated("member list"),
        repeated("auth status"),
        repeated("user add {name}:password"),
        repeated("user passwd {name} --interactive=false < password").after(&[USERS_WITH_PASSWORDS]),
        repeated("user get {name}").after(&everybody),
        repeated("user delete {name}").after(&everybody),
        repeated("user grant-role {name} {name}").after(&[USERS, ROLES]),
        repeated("user revoke-role {name} {name}").after(&everybody),
        once("user list").after(&[USERS]),
        repeated("role add {name}"),
        repeated("role get {name}").after(&everybody),
        repeated("role delete {name}").after(&everybody),
        repeated("role grant-permission {name} read {name}").after(&[ROLES]),
        repeated("role revoke-permission {name} {name}").after(&everybody),
        once("role list").after(&[ROLES]),
        repeated("version"),
    ]
}

fn own_keys() -> Vec<Row> {
    let new_keys = rpc("KV/Put", |at| json!({ "key": base64(format!("new/{}", at.name())) })).times(3000);
    let export = command("export --output keys.jsonl");
    vec![
        once("ls {prefix}"),
        once("du {prefix}"),
        once("history one").after(&[VERSIONS]),
        once("history {prefix} --prefix"),
        once("history new/ --prefix").after(&[new_keys]).without_data(),
        once("diff {prefix} --from-rev 1"),
        once("diff {prefix} --from-rev 1 -w json"),
        once("get {prefix} --prefix --decode"),
        once("revert {prefix} --to-revision {revision} --yes").after(&[DELETE_ALL]),
        export.row(""),
        once("import keys.jsonl").after(&[export, DELETE_ALL]),
        once("hashkv file").after(&[SAVE]),
        once("keyspace restore copy file").after(&[SAVE]),
        repeated("status"),
        repeated("check health"),
    ]
}

fn own_administration() -> Vec<Row> {
    let trash = [KEYSPACES, DELETE_KEYSPACES];
    vec![
        once("top --once"),
        repeated("events"),
        repeated("check restart").on_three_members(),
        once("apply --file roles.yaml"),
        repeated("keyspace create {name}"),
        repeated("keyspace status {name}").after(&[KEYSPACES]),
        repeated("keyspace update {name} --weight 2").after(&[KEYSPACES]),
        repeated("keyspace delete {name} --yes").after(&[KEYSPACES]),
        repeated("keyspace undelete {name}").after(&trash),
        once("keyspace list").after(&[KEYSPACES]),
        once("trash list").after(&trash),
        once("trash purge --all --yes").after(&trash),
        once("recover --dry-run").after(&[KEYSPACES]),
        repeated("config check server.yaml"),
        repeated("cert init --dir {name}"),
        repeated("context add {name} --endpoints 127.0.0.1:1"),
    ]
}

fn backup() -> Vec<Row> {
    let backed_up = script(|site, _| Box::pin(scripts::wait_for_backup(site)));
    let compact = rpc("KV/Compact", |at| json!({ "revision": at.site.revision }));
    // The previous revision is then only in the backup.
    let compacted = [REWRITE, backed_up, compact];
    vec![
        once("backup list {archive}").after(&[backed_up]),
        once("backup verify {archive}").after(&[backed_up]),
        once("backup restore {archive} --data-dir restored").after(&[backed_up]),
        once("get {prefix} --prefix --rev {previous} --from-backup").after(&compacted),
        once("diff {prefix} --from-rev {previous} --from-backup").after(&compacted),
    ]
}
