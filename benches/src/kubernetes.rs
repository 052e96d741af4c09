//! A mix of the requests that a Kubernetes API server sends. The shares are an estimate, not a recording.
//!
//! | Share | Operation |
//! |---|---|
//! | 45% | Get an object |
//! | 40% | Get an object, then update it in a transaction that compares its revision |
//! | 10% | Create an event with a lease, or delete the previous one |
//! | 5% | List the first page of a namespace |
//!
//! The number of keys stays constant, apart from one event per client.

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use rand::RngExt;
use rand::rngs::SmallRng;
use tonic::Status;

use crate::connection::Connection;
use crate::data::Data;

/// One watch cache for each of three API servers.
pub const WATCHERS: usize = 3;

/// About the size of a namespace at 100,000 keys, so that larger data sets do not have larger responses.
const PAGE_KEYS: i64 = 100;

/// One client. It has one request in flight at a time.
pub struct Client {
    kv: KvClient<Connection>,
    data: Data,
    lease: i64,
    random: SmallRng,
    filling: Vec<u8>,
    /// The key and revision of the event to delete next.
    event: Option<(Bytes, i64)>,
}

impl Client {
    /// Creates a client that attaches its events to `lease`, and makes its values from `filling`.
    pub fn new(connection: &Connection, data: Data, lease: i64, random: SmallRng, filling: Vec<u8>) -> Client {
        Client { kv: connection.kv(), data, lease, random, filling, event: None }
    }

    /// Executes one operation. An update that loses to another client is not an error.
    pub async fn call(&mut self) -> Result<(), Status> {
        let key = self.data.key(self.random.random_range(0..self.data.keys));
        match self.random.random_range(0..100) {
            0..45 => self.mod_revision(key).await.map(drop),
            45..85 => {
                let revision = self.mod_revision(key.clone()).await?;
                self.write_if_unchanged(key.clone(), revision, self.put(key, 0)).await.map(drop)
            }
            85..95 => self.create_or_delete_event().await,
            _ => self.list_namespace(&key).await,
        }
    }

    async fn mod_revision(&mut self, key: Bytes) -> Result<i64, Status> {
        let response = self.kv.range(RangeRequest { key, ..Default::default() }).await?.into_inner();
        response.kvs.first().map(|kv| kv.mod_revision).ok_or_else(|| Status::not_found("a loaded key is missing"))
    }

    fn put(&self, key: Bytes, lease: i64) -> Request {
        Request::RequestPut(PutRequest { key, value: self.data.value(&self.filling), lease, ..Default::default() })
    }

    /// Returns the new revision.
    async fn write_if_unchanged(&mut self, key: Bytes, revision: i64, write: Request) -> Result<i64, Status> {
        let txn = if_unchanged(key, revision, write);
        Ok(self.kv.txn(txn).await?.into_inner().header.unwrap_or_default().revision)
    }

    async fn create_or_delete_event(&mut self) -> Result<(), Status> {
        if let Some((key, revision)) = self.event.take() {
            let delete = Request::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), ..Default::default() });
            return self.write_if_unchanged(key, revision, delete).await.map(drop);
        }
        let key = Bytes::from(format!("/registry/events/{:016x}.{:016x}", self.lease, self.random.random::<u64>()));
        let revision = self.write_if_unchanged(key.clone(), 0, self.put(key.clone(), self.lease)).await?;
        self.event = Some((key, revision));
        Ok(())
    }

    async fn list_namespace(&mut self, key: &[u8]) -> Result<(), Status> {
        let namespace = &key[..key.iter().rposition(|byte| *byte == b'/').unwrap_or(0)];
        let [key, range_end] = [b"/", b"0"].map(|last| [namespace, last].concat().into());
        self.kv.range(RangeRequest { key, range_end, limit: PAGE_KEYS, ..Default::default() }).await.map(drop)
    }
}

/// A transaction that executes `write` if `key` was last modified at `revision`, and otherwise reads it.
pub fn if_unchanged(key: Bytes, revision: i64, write: Request) -> TxnRequest {
    let read = Request::RequestRange(RangeRequest { key: key.clone(), ..Default::default() });
    let target_union = Some(TargetUnion::ModRevision(revision));
    TxnRequest {
        compare: vec![Compare { key, target: CompareTarget::Mod.into(), target_union, ..Default::default() }],
        success: vec![RequestOp { request: Some(write) }],
        failure: vec![RequestOp { request: Some(read) }],
    }
}
