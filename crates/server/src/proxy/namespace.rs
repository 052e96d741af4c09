//! Implements `--namespace`: adds a prefix to the keys in requests and strips it from the keys in responses.
//!
//! No KV, watch, lock or election request can access a key outside the namespace. As in etcd, leases, permissions,
//! compaction and snapshots remain cluster-wide.

use crate::grpc::decode;
use crate::request::method::Method;
use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::*;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quorate_v1 as qpb;
use quorate_proto::v3electionpb::*;
use quorate_proto::v3lockpb::*;
use tonic::Status;

/// The smallest key. As a range end, it means that the range is unbounded.
const ZERO: &[u8] = b"\0";

/// A key prefix. An empty prefix disables rewriting.
pub(super) struct Namespace {
    prefix: Bytes,
    /// The first key after all keys with the prefix.
    end: Bytes,
}

impl Namespace {
    pub fn new(prefix: &str) -> Self {
        let mut end = prefix.as_bytes().to_vec();
        // Cannot overflow: UTF-8 never contains 0xff.
        if let Some(last) = end.last_mut() {
            *last += 1;
        }
        Self { prefix: Bytes::copy_from_slice(prefix.as_bytes()), end: end.into() }
    }

    /// Whether the method's messages are rewritten.
    pub fn applies_to(&self, method: Method) -> bool {
        self.rewrites(method).is_some()
    }

    /// Adds the prefix to the keys in an encoded request.
    pub fn request(&self, method: Method, request: Bytes) -> Result<Bytes, Status> {
        let Some([rewrite, _]) = self.rewrites(method) else { return Ok(request) };
        rewrite(self, request)
    }

    /// Strips the prefix from the keys in an encoded response.
    pub fn response(&self, method: Method, response: Bytes) -> Result<Bytes, Status> {
        let Some([_, rewrite]) = self.rewrites(method) else { return Ok(response) };
        rewrite(self, response)
    }

    /// The method's request and response rewriters, in that order.
    fn rewrites(&self, method: Method) -> Option<[Rewrite; 2]> {
        use Method::*;
        if self.prefix.is_empty() {
            return None;
        }
        Some(match method {
            Range => [rewrite::<RangeRequest>, rewrite::<RangeResponse>],
            RangeStream => [rewrite::<RangeRequest>, rewrite::<RangeStreamResponse>],
            Put => [rewrite::<PutRequest>, rewrite::<PutResponse>],
            DeleteRange => [rewrite::<DeleteRangeRequest>, rewrite::<DeleteRangeResponse>],
            Txn => [rewrite::<TxnRequest>, rewrite::<TxnResponse>],
            Watch => [rewrite::<WatchRequest>, rewrite::<WatchResponse>],
            List => [rewrite::<qpb::ListRequest>, rewrite::<qpb::ListResponse>],
            History => [rewrite::<qpb::HistoryRequest>, rewrite::<qpb::HistoryResponse>],
            Diff | ArchiveDiff => [rewrite::<qpb::DiffRequest>, rewrite::<qpb::DiffResponse>],
            Changes => [rewrite::<qpb::ChangesRequest>, rewrite::<qpb::ChangesResponse>],
            ArchiveRead => [rewrite::<qpb::ArchiveReadRequest>, rewrite::<qpb::ArchiveReadResponse>],
            Usage => [rewrite::<qpb::UsageRequest>, rewrite::<qpb::UsageResponse>],
            PutWithTtl => [rewrite::<qpb::PutWithTtlRequest>, rewrite::<qpb::PutWithTtlResponse>],
            Top => [keep, rewrite::<qpb::TopResponse>],
            LeaseTimeToLive => [keep, rewrite::<LeaseTimeToLiveResponse>],
            Lock => [rewrite::<LockRequest>, rewrite::<LockResponse>],
            Unlock => [rewrite::<UnlockRequest>, keep],
            Campaign => [rewrite::<CampaignRequest>, rewrite::<CampaignResponse>],
            Proclaim => [rewrite::<ProclaimRequest>, keep],
            Resign => [rewrite::<ResignRequest>, keep],
            Leader | Observe => [rewrite::<LeaderRequest>, rewrite::<LeaderResponse>],
            Compact | LeaseKeepAlive | LeaseGrant | LeaseRevoke | LeaseLeases | MemberList | MemberAdd
            | MemberRemove | MemberUpdate | MemberPromote | Status | Alarm | Defragment | Hash | HashKv | Snapshot
            | MoveLeader | Downgrade | AuthStatus | Authenticate | AuthEnable | AuthDisable | UserAdd | UserGet
            | UserList | UserDelete | UserChangePassword | UserGrantRole | UserRevokeRole | RoleAdd | RoleGet
            | RoleList | RoleDelete | RoleGrantPermission | RoleRevokePermission | HealthCheck | HealthWatch
            | Reflection | ReflectionAlpha | ClusterHealth | MaintenanceProgress | MemberZone | MemberReport
            | Events | Traffic | ClusterOverview | KeyspaceCreate | KeyspaceRestore | KeyspaceUpdate
            | KeyspaceDelete | KeyspaceList | MemberDrain | RevisionAt | KeyspaceRecover | ScaleDown | Recover
            | TrashList | TrashRestore | TrashPurge | KeyspaceUndelete | SignOut => {
                return None;
            }
        })
    }

    fn add(&self, name: &mut Bytes) {
        *name = [&self.prefix[..], name].concat().into();
    }

    /// Leaves an empty key unchanged so that the member rejects it.
    fn add_to_key(&self, key: &mut Bytes) {
        if !key.is_empty() {
            self.add(key);
        }
    }

    fn add_to_range(&self, key: &mut Bytes, end: &mut Bytes) {
        self.add_to_key(key);
        if key.is_empty() {
            // A member that accepted the empty key would otherwise start the range before the namespace.
            end.clear();
        } else if *end == ZERO {
            *end = self.end.clone();
        } else {
            self.add_to_key(end);
        }
    }

    fn add_to_page(&self, prefix: &mut Bytes, start: &mut Bytes) {
        self.add(prefix);
        self.add_to_key(start);
    }

    fn add_to_leader(&self, leader: &mut Option<LeaderKey>) {
        if let Some(leader) = leader {
            self.add(&mut leader.name);
            self.add_to_key(&mut leader.key);
        }
    }

    /// Returns whether the key had the prefix.
    fn strip(&self, key: &mut Bytes) -> bool {
        let is_within = key.starts_with(&self.prefix);
        if is_within {
            *key = key.slice(self.prefix.len()..);
        }
        is_within
    }

    fn strip_page<'a>(&self, keys: impl IntoIterator<Item = &'a mut Bytes>, next: &'a mut Bytes) {
        for key in keys.into_iter().chain([next]) {
            self.strip(key);
        }
    }

    fn strip_all<'a>(&self, kvs: impl IntoIterator<Item = &'a mut KeyValue>) {
        for kv in kvs {
            self.strip(&mut kv.key);
        }
    }
}

type Rewrite = fn(&Namespace, Bytes) -> Result<Bytes, Status>;

fn rewrite<M: HasKeys>(namespace: &Namespace, message: Bytes) -> Result<Bytes, Status> {
    let mut message: M = decode(message)?;
    message.translate(namespace);
    Ok(message.encode_to_vec().into())
}

fn keep(_: &Namespace, message: Bytes) -> Result<Bytes, Status> {
    Ok(message)
}

/// A request whose keys need the prefix added, or a response whose keys need it stripped.
trait HasKeys: Message + Default + 'static {
    fn translate(&mut self, namespace: &Namespace);
}

macro_rules! has_keys {
    ($namespace:ident; $($message:ident: $type:ty => $translate:expr,)*) => {$(
        impl HasKeys for $type {
            fn translate(&mut self, $namespace: &Namespace) {
                let $message = self;
                $translate;
            }
        }
    )*};
}

/// The request and the response of ArchiveRead have the same fields.
macro_rules! translate_reads {
    ($message:ident, $namespace:ident) => {{
        $message.range.iter_mut().for_each(|range| range.translate($namespace));
        $message.list.iter_mut().for_each(|list| list.translate($namespace));
        $message.usage.iter_mut().for_each(|usage| usage.translate($namespace));
        $message.diff.iter_mut().for_each(|diff| diff.translate($namespace));
        $message.changes.iter_mut().for_each(|changes| changes.translate($namespace));
    }};
}

has_keys! { namespace;
    range: RangeRequest => namespace.add_to_range(&mut range.key, &mut range.range_end),
    range: RangeResponse => namespace.strip_all(&mut range.kvs),
    chunk: RangeStreamResponse => chunk.range_response.iter_mut().for_each(|range| range.translate(namespace)),
    put: PutRequest => namespace.add_to_key(&mut put.key),
    put: PutResponse => namespace.strip_all(&mut put.prev_kv),
    delete: DeleteRangeRequest => namespace.add_to_range(&mut delete.key, &mut delete.range_end),
    delete: DeleteRangeResponse => namespace.strip_all(&mut delete.prev_kvs),
    watch: WatchResponse => for event in &mut watch.events {
        namespace.strip_all(event.kv.iter_mut().chain(&mut event.prev_kv));
    },
    list: qpb::ListRequest => namespace.add_to_page(&mut list.prefix, &mut list.start),
    list: qpb::ListResponse => namespace.strip_page(list.entries.iter_mut().map(|it| &mut it.key), &mut list.next),
    top: qpb::TopResponse => top.prefixes.retain_mut(|prefix| namespace.strip(&mut prefix.name)),
    history: qpb::HistoryRequest => namespace.add_to_key(&mut history.key),
    history: qpb::HistoryResponse => namespace.strip_all(history.events.iter_mut().flat_map(|event| &mut event.kv)),
    diff: qpb::DiffRequest => namespace.add_to_page(&mut diff.prefix, &mut diff.start),
    diff: qpb::DiffResponse => {
        let kvs = diff.changes.iter_mut().flat_map(|change| change.before.iter_mut().chain(&mut change.after));
        namespace.strip_page(kvs.map(|kv| &mut kv.key), &mut diff.next)
    },
    usage: qpb::UsageRequest => namespace.add_to_page(&mut usage.prefix, &mut usage.start),
    usage: qpb::UsageResponse => {
        namespace.strip_page(usage.prefixes.iter_mut().map(|it| &mut it.prefix), &mut usage.next)
    },
    changes: qpb::ChangesRequest => if changes.is_prefix {
        namespace.add(&mut changes.key);
    } else {
        namespace.add_to_key(&mut changes.key);
    },
    changes: qpb::ChangesResponse => for change in &mut changes.changes {
        namespace.strip(&mut change.first_key);
        namespace.strip(&mut change.last_key);
        namespace.strip_all(&mut change.kv);
    },
    read: qpb::ArchiveReadRequest => translate_reads!(read, namespace),
    read: qpb::ArchiveReadResponse => translate_reads!(read, namespace),
    put: qpb::PutWithTtlRequest => namespace.add_to_key(&mut put.key),
    put: qpb::PutWithTtlResponse => namespace.strip_all(&mut put.prev_kv),
    lease: LeaseTimeToLiveResponse => lease.keys.retain_mut(|key| namespace.strip(key)),
    lock: LockRequest => namespace.add(&mut lock.name),
    lock: LockResponse => namespace.strip(&mut lock.key),
    unlock: UnlockRequest => namespace.add_to_key(&mut unlock.key),
    campaign: CampaignRequest => namespace.add(&mut campaign.name),
    campaign: CampaignResponse => if let Some(leader) = &mut campaign.leader {
        namespace.strip(&mut leader.name);
        namespace.strip(&mut leader.key);
    },
    proclaim: ProclaimRequest => namespace.add_to_leader(&mut proclaim.leader),
    resign: ResignRequest => namespace.add_to_leader(&mut resign.leader),
    leader: LeaderRequest => namespace.add(&mut leader.name),
    leader: LeaderResponse => namespace.strip_all(&mut leader.kv),
}

impl HasKeys for WatchRequest {
    fn translate(&mut self, namespace: &Namespace) {
        let Some(RequestUnion::CreateRequest(create)) = &mut self.request_union else { return };
        if create.key.is_empty() {
            create.key = ZERO.into();
        }
        namespace.add_to_range(&mut create.key, &mut create.range_end);
    }
}

impl HasKeys for TxnRequest {
    fn translate(&mut self, namespace: &Namespace) {
        for compare in &mut self.compare {
            namespace.add_to_range(&mut compare.key, &mut compare.range_end);
        }
        for op in self.success.iter_mut().chain(&mut self.failure).flat_map(|op| &mut op.request) {
            match op {
                Request::RequestRange(range) => range.translate(namespace),
                Request::RequestPut(put) => put.translate(namespace),
                Request::RequestDeleteRange(delete) => delete.translate(namespace),
                Request::RequestTxn(txn) => txn.translate(namespace),
            }
        }
    }
}

impl HasKeys for TxnResponse {
    fn translate(&mut self, namespace: &Namespace) {
        for op in self.responses.iter_mut().flat_map(|op| &mut op.response) {
            match op {
                Response::ResponseRange(range) => range.translate(namespace),
                Response::ResponsePut(put) => put.translate(namespace),
                Response::ResponseDeleteRange(delete) => delete.translate(namespace),
                Response::ResponseTxn(txn) => txn.translate(namespace),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_in_nested_transactions_stay_in_the_namespace() {
        let nested = |(key, end): (&'static str, &'static str)| {
            let delete = DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: true };
            let compare = vec![Compare { key: key.into(), range_end: end.into(), ..Compare::default() }];
            let op = |request| vec![RequestOp { request: Some(request) }];
            let inner = TxnRequest { compare, success: op(Request::RequestDeleteRange(delete)), failure: Vec::new() };
            Bytes::from(TxnRequest { failure: op(Request::RequestTxn(inner)), ..TxnRequest::default() }.encode_to_vec())
        };
        for (requested, sent) in [
            (("a", ""), ("n/a", "")),
            (("a", "b"), ("n/a", "n/b")),
            (("a", "\0"), ("n/a", "n0")),
            (("\0", "\0"), ("n/\0", "n0")),
            (("", "\0"), ("", "")),
        ] {
            assert_eq!(
                Namespace::new("n/").request(Method::Txn, nested(requested)).unwrap(),
                nested(sent),
                "{requested:?}"
            );
        }
    }
}
