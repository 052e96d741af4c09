//! The `fields` format: one `"Field" : value` per line.

use std::io::Write as _;

use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::*;
use quorate_proto::mvccpb::KeyValue;

use super::{Reply, Streams, alarm_name, event_type_name, put};
use crate::go_compat::{self, quote};

/// Returns false if the response does not support this format.
pub(super) fn render(reply: Reply<'_>, hex: bool, streams: &mut Streams) -> bool {
    Fields { hex, streams }.render(reply)
}

struct Fields<'a> {
    hex: bool,
    streams: &'a mut Streams,
}

impl Fields<'_> {
    fn render(&mut self, reply: Reply<'_>) -> bool {
        match reply {
            Reply::Put(response) => self.put(response),
            Reply::Get(response) => self.get(response),
            Reply::Delete(response) => self.delete(response),
            Reply::Txn(response) => self.txn(response),
            Reply::Watch(response) => {
                self.header(&response.header);
                for event in &response.events {
                    put!(self.streams.out, "\"Type\" : {}", event_type_name(event));
                    event.prev_kv.iter().for_each(|kv| self.kv("Prev", kv));
                    event.kv.iter().for_each(|kv| self.kv("", kv));
                }
            }
            Reply::LeaseGrant(r) => self.lease(&r.header, r.id, r.ttl),
            Reply::LeaseKeepAlive(r) => self.lease(&r.header, r.id, r.ttl),
            Reply::LeaseRevoke { response, .. } => self.header(&response.header),
            Reply::LeaseTimeToLive { response, .. } => {
                self.lease(&response.header, response.id, response.ttl);
                put!(self.streams.out, "\"GrantedTTL\" : {}", response.granted_ttl);
                response.keys.iter().for_each(|key| put!(self.streams.out, "\"Key\" : {}", quote(key)));
            }
            Reply::LeaseList(response) => {
                self.header(&response.header);
                response.leases.iter().for_each(|lease| self.lease_id("ID", lease.id));
            }
            Reply::MemberList(response) => self.members(response),
            Reply::EndpointHealth(endpoints) => {
                for health in endpoints {
                    put!(self.streams.out, "\"Endpoint\" : {}", quote(health.endpoint.as_bytes()));
                    put!(self.streams.out, "\"Health\" : {}", health.error.is_none());
                    put!(self.streams.out, "\"Took\" : {}", go_compat::duration(health.took));
                    put!(self.streams.out, "\"Error\" : {}\n", health.error.as_deref().unwrap_or_default());
                }
            }
            Reply::EndpointStatus(endpoints) => endpoints.iter().for_each(|(ep, status)| self.status(ep, status)),
            Reply::EndpointHashKv(endpoints) => {
                for (endpoint, response) in endpoints {
                    self.header(&response.header);
                    put!(self.streams.out, "\"Endpoint\" : {}", quote(endpoint.as_bytes()));
                    put!(self.streams.out, "\"Hash\" : {}", response.hash);
                    put!(self.streams.out, "\"HashRevision\" : {}\n", response.hash_revision);
                }
            }
            Reply::FileHash(hash) => {
                put!(self.streams.out, "\"Hash\" : {}", hash.hash);
                put!(self.streams.out, "\"Hash revision\" : {}", hash.hash_revision);
                put!(self.streams.out, "\"Compact revision\" : {}", hash.compact_revision);
            }
            Reply::SnapshotStatus(status) => {
                put!(self.streams.out, "\"Hash\" : {}", status.hash);
                put!(self.streams.out, "\"Revision\" : {}", status.revision);
                put!(self.streams.out, "\"Keys\" : {}", status.total_keys);
                put!(self.streams.out, "\"Size\" : {}", status.total_bytes);
                // etcdutl leaves this string unquoted, unlike all others.
                put!(self.streams.out, "\"Version\" : {}", status.version);
            }
            Reply::Alarm(response) => {
                self.header(&response.header);
                for alarm in &response.alarms {
                    self.id("MemberID", alarm.member_id);
                    put!(self.streams.out, "\"AlarmType\" : {}\n", alarm_name(alarm.alarm));
                }
            }
            Reply::AuthChange { header, .. } => self.header(header),
            Reply::RoleGet { response, .. } => {
                self.header(&response.header);
                for permission in &response.perm {
                    put!(self.streams.out, "\"PermType\" :  {}", permission.perm_type().as_str_name());
                    put!(self.streams.out, "\"Key\" : {}", quote(&permission.key));
                    put!(self.streams.out, "\"RangeEnd\" : {}", quote(&permission.range_end));
                }
            }
            Reply::RoleList(response) => {
                self.header(&response.header);
                let roles: String = response.roles.iter().map(|role| format!(" {}", quote(role.as_bytes()))).collect();
                put!(self.streams.out, "\"Roles\" :{roles}");
            }
            Reply::AuthStatus(_) | Reply::UserGet { .. } | Reply::UserList(_) => return false,
            Reply::MemberAdd(_)
            | Reply::MemberRemove { .. }
            | Reply::MemberUpdate { .. }
            | Reply::MemberPromote { .. }
            | Reply::MoveLeader { .. }
            | Reply::Downgrade { .. } => return false,
        }
        true
    }

    fn put(&mut self, response: &PutResponse) {
        self.header(&response.header);
        response.prev_kv.iter().for_each(|kv| self.kv("Prev", kv));
    }

    fn get(&mut self, response: &RangeResponse) {
        self.header(&response.header);
        response.kvs.iter().for_each(|kv| self.kv("", kv));
        put!(self.streams.out, "\"More\" : {}", response.more);
        put!(self.streams.out, "\"Count\" : {}", response.count);
    }

    fn delete(&mut self, response: &DeleteRangeResponse) {
        self.header(&response.header);
        put!(self.streams.out, "\"Deleted\" : {}", response.deleted);
        response.prev_kvs.iter().for_each(|kv| self.kv("Prev", kv));
    }

    fn txn(&mut self, response: &TxnResponse) {
        self.header(&response.header);
        put!(self.streams.out, "\"Succeeded\" : {}", response.succeeded);
        for operation in &response.responses {
            match &operation.response {
                Some(Response::ResponseRange(response)) => self.get(response),
                Some(Response::ResponsePut(response)) => self.put(response),
                Some(Response::ResponseDeleteRange(response)) => self.delete(response),
                Some(Response::ResponseTxn(response)) => self.txn(response),
                None => {}
            }
        }
    }

    fn lease(&mut self, header: &Option<ResponseHeader>, id: i64, ttl: i64) {
        self.header(header);
        self.lease_id("ID", id);
        put!(self.streams.out, "\"TTL\" : {ttl}");
    }

    fn members(&mut self, response: &MemberListResponse) {
        self.header(&response.header);
        for member in &response.members {
            self.id("ID", member.id);
            put!(self.streams.out, "\"Name\" : {}", quote(member.name.as_bytes()));
            member.peer_urls.iter().for_each(|url| put!(self.streams.out, "\"PeerURL\" : {}", quote(url.as_bytes())));
            member
                .client_urls
                .iter()
                .for_each(|url| put!(self.streams.out, "\"ClientURL\" : {}", quote(url.as_bytes())));
            put!(self.streams.out, "\"IsLearner\" : {}\n", member.is_learner);
        }
    }

    fn status(&mut self, endpoint: &str, status: &StatusResponse) {
        self.header(&status.header);
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        put!(self.streams.out, "\"Version\" : {}", quote(status.version.as_bytes()));
        put!(self.streams.out, "\"StorageVersion\" : {}", quote(status.storage_version.as_bytes()));
        put!(self.streams.out, "\"DBSize\" : {}", status.db_size);
        put!(self.streams.out, "\"DBSizeInUse\" : {}", status.db_size_in_use);
        put!(self.streams.out, "\"DBSizeQuota\" : {}", status.db_size_quota);
        put!(self.streams.out, "\"Leader\" : {}", status.leader);
        put!(self.streams.out, "\"IsLearner\" : {}", status.is_learner);
        put!(self.streams.out, "\"RaftIndex\" : {}", status.raft_index);
        put!(self.streams.out, "\"RaftAppliedIndex\" : {}", status.raft_applied_index);
        put!(self.streams.out, "\"Errors\" : [{}]", status.errors.join(" "));
        put!(self.streams.out, "\"Endpoint\" : {}", quote(endpoint.as_bytes()));
        put!(self.streams.out, "\"DowngradeTargetVersion\" : {}", quote(downgrade.target_version.as_bytes()));
        put!(self.streams.out, "\"DowngradeEnabled\" : {}\n", downgrade.enabled);
    }

    fn header(&mut self, header: &Option<ResponseHeader>) {
        let header = header.unwrap_or_default();
        self.id("ClusterID", header.cluster_id);
        self.id("MemberID", header.member_id);
        // Membership responses have no revision.
        if header.revision > 0 {
            put!(self.streams.out, "\"Revision\" : {}", header.revision);
        }
        put!(self.streams.out, "\"RaftTerm\" : {}", header.raft_term);
    }

    fn kv(&mut self, prefix: &str, kv: &KeyValue) {
        put!(self.streams.out, "\"{prefix}Key\" : {}", quote(&kv.key));
        put!(self.streams.out, "\"{prefix}CreateRevision\" : {}", kv.create_revision);
        put!(self.streams.out, "\"{prefix}ModRevision\" : {}", kv.mod_revision);
        put!(self.streams.out, "\"{prefix}Version\" : {}", kv.version);
        put!(self.streams.out, "\"{prefix}Value\" : {}", quote(&kv.value));
        self.lease_id(&format!("{prefix}Lease"), kv.lease);
        self.streams.print_if_full();
    }

    fn id(&mut self, name: &str, id: u64) {
        if self.hex {
            put!(self.streams.out, "\"{name}\" : {id:x}");
        } else {
            put!(self.streams.out, "\"{name}\" : {id}");
        }
    }

    fn lease_id(&mut self, name: &str, id: i64) {
        if self.hex {
            put!(self.streams.out, "\"{name}\" : {id:016x}");
        } else {
            put!(self.streams.out, "\"{name}\" : {id}");
        }
    }
}
