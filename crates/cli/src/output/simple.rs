//! The `simple` format: plain text.

use std::io::Write as _;

use quorate_proto::Span;
use quorate_proto::authpb::{Permission, permission};
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::*;
use quorate_proto::mvccpb::KeyValue;

use super::table::{file_hash_rows, hash_rows, member_rows, snapshot_rows, status_rows};
use super::{Printer, Reply, Streams, alarm_name, event_type_name, put};
use crate::go_compat;

pub(super) fn render(reply: Reply<'_>, printer: Printer, streams: &mut Streams) {
    let Streams { out, err, .. } = streams;
    match reply {
        Reply::Put(response) => render_put(response, printer, streams),
        Reply::Get(response) => render_get(response, printer, streams),
        Reply::Delete(response) => render_delete(response, printer, streams),
        Reply::Txn(response) => render_txn(response, printer, streams),
        Reply::Watch(response) => {
            for event in &response.events {
                put!(streams.out, "{}", event_type_name(event));
                event.prev_kv.iter().chain(&event.kv).for_each(|kv| render_kv(kv, printer, streams));
            }
        }
        Reply::LeaseGrant(r) => put!(out, "lease {:016x} granted with TTL({}s)", r.id, r.ttl),
        Reply::LeaseRevoke { id, .. } => put!(out, "lease {id:016x} revoked"),
        Reply::LeaseKeepAlive(r) => put!(out, "lease {:016x} keepalived with TTL({})", r.id, r.ttl),
        Reply::LeaseTimeToLive { response, keys } => render_time_to_live(response, keys, out),
        Reply::LeaseList(response) => {
            put!(out, "found {} leases", response.leases.len());
            response.leases.iter().for_each(|lease| put!(out, "{:016x}", lease.id));
        }
        Reply::MemberAdd(response) => {
            let id = response.member.as_ref().map_or(0, |member| member.id);
            put!(out, "Member {id:16x} added to cluster {:16x}", cluster_id(&response.header));
        }
        Reply::MemberRemove { id, response } => {
            put!(out, "Member {id:16x} removed from cluster {:16x}", cluster_id(&response.header));
        }
        Reply::MemberUpdate { id, response } => {
            put!(out, "Member {id:16x} updated in cluster {:16x}", cluster_id(&response.header));
        }
        Reply::MemberPromote { id, response } => {
            put!(out, "Member {id:16x} promoted in cluster {:16x}", cluster_id(&response.header));
        }
        Reply::MemberList(response) => render_rows(&member_rows(response), out),
        Reply::EndpointHealth(endpoints) => {
            for health in endpoints {
                let endpoint = &health.endpoint;
                match &health.error {
                    None => put!(
                        out,
                        "{endpoint} is healthy: successfully committed proposal: took = {}",
                        go_compat::duration(health.took)
                    ),
                    Some(error) => put!(err, "{endpoint} is unhealthy: failed to commit proposal: {error}"),
                }
            }
        }
        Reply::EndpointStatus(endpoints) => render_rows(&status_rows(endpoints), out),
        Reply::EndpointHashKv(endpoints) => render_rows(&hash_rows(endpoints), out),
        Reply::Alarm(response) => {
            // Go prints the protobuf text format, which omits zero fields and puts a space after each field.
            for alarm in &response.alarms {
                if alarm.member_id != 0 {
                    write!(out, "memberID:{} ", alarm.member_id).expect("writing to a Vec cannot fail");
                }
                if alarm.alarm != 0 {
                    write!(out, "alarm:{} ", alarm_name(alarm.alarm)).expect("writing to a Vec cannot fail");
                }
                put!(out, "");
            }
        }
        Reply::SnapshotStatus(status) => render_rows(&snapshot_rows(status), out),
        Reply::FileHash(hash) => render_rows(&file_hash_rows(hash), out),
        Reply::AuthChange { done, .. } => put!(out, "{done}"),
        Reply::AuthStatus(response) => {
            put!(out, "Authentication Status: {}", response.enabled);
            put!(out, "AuthRevision: {}", response.auth_revision);
        }
        Reply::UserGet { name, response } => {
            put!(out, "User: {name}");
            let roles: String = response.roles.iter().map(|role| format!(" {role}")).collect();
            put!(out, "Roles:{roles}");
        }
        Reply::UserList(response) => response.users.iter().for_each(|user| put!(out, "{user}")),
        Reply::RoleGet { role, response } => render_role(role, response, out),
        Reply::RoleList(response) => response.roles.iter().for_each(|role| put!(out, "{role}")),
        Reply::MoveLeader { from, to, .. } => put!(out, "Leadership transferred from {from:x} to {to:x}"),
        Reply::Downgrade { action, response } => {
            put!(out, "Downgrade {action} success, cluster version {}", response.version);
        }
    }
}

fn render_role(role: &str, response: &AuthRoleGetResponse, out: &mut Vec<u8>) {
    use permission::Type;
    put!(out, "Role {role}");
    for (title, kind) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
        put!(out, "{title}");
        let fits = |permission: &&Permission| [kind, Type::Readwrite].contains(&permission.perm_type());
        response.perm.iter().filter(fits).for_each(|permission| render_permission(permission, out));
    }
}

fn render_permission(permission: &Permission, out: &mut Vec<u8>) {
    let Permission { key, range_end, .. } = permission;
    out.push(b'\t');
    if range_end.is_empty() {
        out.extend_from_slice(key);
    } else {
        out.push(b'[');
        out.extend_from_slice(key);
        if range_end[..] == b"\0"[..] {
            out.extend_from_slice(b", <open ended>");
        } else {
            out.extend_from_slice(b", ");
            out.extend_from_slice(range_end);
            out.push(b')');
        }
        if !key.is_empty() && Span::Prefix.bounds(key.clone()).1 == *range_end {
            out.extend_from_slice(b" (prefix ");
            out.extend_from_slice(key);
            out.push(b')');
        }
    }
    put!(out, "");
}

fn render_put(response: &PutResponse, printer: Printer, streams: &mut Streams) {
    put!(streams.out, "OK");
    response.prev_kv.iter().for_each(|kv| render_kv(kv, printer, streams));
}

fn render_get(response: &RangeResponse, printer: Printer, streams: &mut Streams) {
    response.kvs.iter().for_each(|kv| render_kv(kv, printer, streams));
}

fn render_delete(response: &DeleteRangeResponse, printer: Printer, streams: &mut Streams) {
    put!(streams.out, "{}", response.deleted);
    response.prev_kvs.iter().for_each(|kv| render_kv(kv, printer, streams));
}

fn render_txn(response: &TxnResponse, printer: Printer, streams: &mut Streams) {
    put!(streams.out, "{}", if response.succeeded { "SUCCESS" } else { "FAILURE" });
    for operation in &response.responses {
        put!(streams.out, "");
        match &operation.response {
            Some(Response::ResponseRange(response)) => render_get(response, printer, streams),
            Some(Response::ResponsePut(response)) => render_put(response, printer, streams),
            Some(Response::ResponseDeleteRange(response)) => render_delete(response, printer, streams),
            Some(Response::ResponseTxn(response)) => render_txn(response, printer, streams),
            None => {}
        }
    }
}

fn render_kv(kv: &KeyValue, printer: Printer, streams: &mut Streams) {
    if !printer.values_only {
        render_bytes(&kv.key, printer.hex, &mut streams.out);
    }
    render_bytes(&kv.value, printer.hex, &mut streams.out);
    streams.print_if_full();
}

fn render_bytes(bytes: &[u8], hex: bool, out: &mut Vec<u8>) {
    if hex {
        let start = out.len();
        out.resize(start + 4 * bytes.len(), 0);
        for (escape, byte) in out[start..].as_chunks_mut().0.iter_mut().zip(bytes) {
            *escape = go_compat::hex_escape(*byte);
        }
    } else {
        out.extend_from_slice(bytes);
    }
    out.push(b'\n');
}

fn render_time_to_live(response: &LeaseTimeToLiveResponse, keys: bool, out: &mut Vec<u8>) {
    let LeaseTimeToLiveResponse { id, ttl, granted_ttl, .. } = response;
    if *granted_ttl == 0 && *ttl == -1 {
        put!(out, "lease {id:016x} already expired");
        return;
    }
    write!(out, "lease {id:016x} granted with TTL({granted_ttl}s), remaining({ttl}s)")
        .expect("writing to a Vec cannot fail");
    if keys {
        out.extend_from_slice(b", attached keys([");
        out.extend_from_slice(&response.keys.join(&b' '));
        out.extend_from_slice(b"])");
    }
    out.push(b'\n');
}

fn render_rows<const N: usize>(rows: &[[String; N]], out: &mut Vec<u8>) {
    rows.iter().for_each(|row| put!(out, "{}", row.join(", ")));
}

fn cluster_id(header: &Option<ResponseHeader>) -> u64 {
    header.as_ref().map_or(0, |header| header.cluster_id)
}
