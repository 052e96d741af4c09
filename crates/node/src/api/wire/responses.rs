//! Converts replies and events to etcd's messages.

use crate::api::{Header, LeaseTimeToLive, WithHeader};
use crate::keyspace::watch::WatchEvent;
use quorate_core::{Change, ClusterId, KeyValue, MemberId, OpReply, RangeReply, Revision, Term, TxnReply};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb;

/// Converts a response header.
pub fn header(header: Header) -> pb::ResponseHeader {
    pb::ResponseHeader {
        cluster_id: header.cluster_id.get(),
        member_id: header.member_id.get(),
        revision: header.revision.get(),
        raft_term: header.raft_term.get(),
        leader_id: 0,
    }
}

/// The header of a response nested in a transaction, which has only a revision.
fn inner_header(revision: Revision) -> pb::ResponseHeader {
    header(Header { cluster_id: ClusterId::new(0), member_id: MemberId::new(0), revision, raft_term: Term::new(0) })
}

/// Converts a key-value pair.
pub fn key_value(kv: KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: kv.key,
        create_revision: kv.create_revision.get(),
        mod_revision: kv.mod_revision.get(),
        version: kv.version,
        value: kv.value,
        lease: kv.lease.get(),
    }
}

/// Builds a range response.
pub fn range_response(header: pb::ResponseHeader, reply: RangeReply) -> pb::RangeResponse {
    pb::RangeResponse {
        header: Some(header),
        kvs: reply.kvs.into_iter().map(key_value).collect(),
        more: reply.more,
        count: reply.count,
    }
}

/// Builds a put response.
pub fn put_response(header: pb::ResponseHeader, prev_kv: Option<KeyValue>) -> pb::PutResponse {
    pb::PutResponse { header: Some(header), prev_kv: prev_kv.map(key_value) }
}

/// Builds a delete response.
pub fn delete_response(header: pb::ResponseHeader, deleted: i64, prev_kvs: Vec<KeyValue>) -> pb::DeleteRangeResponse {
    pb::DeleteRangeResponse { header: Some(header), deleted, prev_kvs: prev_kvs.into_iter().map(key_value).collect() }
}

/// Builds a transaction response.
pub fn to_txn_response(reply: WithHeader<TxnReply>) -> pb::TxnResponse {
    txn_response(header(reply.header), reply.body)
}

fn txn_response(header: pb::ResponseHeader, reply: TxnReply) -> pb::TxnResponse {
    pb::TxnResponse {
        header: Some(header),
        succeeded: reply.succeeded,
        responses: reply
            .responses
            .into_iter()
            .map(|reply| pb::ResponseOp { response: Some(response_op(reply)) })
            .collect(),
    }
}

/// Builds the response to one operation of a transaction.
pub fn response_op(reply: OpReply) -> pb::response_op::Response {
    use pb::response_op::Response;
    match reply {
        OpReply::Range { revision, reply } => Response::ResponseRange(range_response(inner_header(revision), reply)),
        OpReply::Put { revision, prev_kv } => Response::ResponsePut(put_response(inner_header(revision), prev_kv)),
        OpReply::DeleteRange { revision, deleted, prev_kvs } => {
            Response::ResponseDeleteRange(delete_response(inner_header(revision), deleted, prev_kvs))
        }
        OpReply::Txn(reply) => Response::ResponseTxn(txn_response(inner_header(Revision::ZERO), reply)),
    }
}

/// Converts a watch event.
pub fn event(event: WatchEvent) -> mvccpb::Event {
    let mod_revision = event.record.rev.main.get();
    let (kind, kv) = match event.record.change {
        Change::Put { create_revision, version, lease, value } => (
            mvccpb::event::EventType::Put,
            mvccpb::KeyValue {
                key: event.record.key,
                create_revision: create_revision.get(),
                mod_revision,
                version,
                value,
                lease: lease.get(),
            },
        ),
        Change::Delete => (
            mvccpb::event::EventType::Delete,
            mvccpb::KeyValue { key: event.record.key, mod_revision, ..Default::default() },
        ),
    };
    mvccpb::Event { r#type: kind as i32, kv: Some(kv), prev_kv: event.prev_kv.map(key_value) }
}

/// Builds a LeaseTimeToLive response.
pub fn lease_time_to_live(reply: WithHeader<LeaseTimeToLive>) -> pb::LeaseTimeToLiveResponse {
    pb::LeaseTimeToLiveResponse {
        header: Some(header(reply.header)),
        id: reply.body.id.get(),
        ttl: reply.body.ttl_seconds,
        granted_ttl: reply.body.granted_ttl_seconds,
        keys: reply.body.keys,
    }
}
