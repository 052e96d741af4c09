//! The Lock service. The client with the oldest key under a lock's name holds the lock.

use super::Rpc;
use super::concurrency::Waiter;
use super::kv;
use crate::grpc::context::RequestContext;
use crate::request::status::unknown;
use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::Status;

pub async fn lock(ctx: &RequestContext, request: LockRequest) -> Rpc<LockResponse> {
    let waiter = Waiter::join(ctx, request.name, request.lease, Bytes::new()).await.map_err(unknown)?;
    match waiter.wait(ctx).await? {
        Some(header) => {
            let key = waiter.key.clone();
            waiter.keep();
            Ok(LockResponse { header: Some(header), key })
        }
        None => Err(Status::unknown("mutex: session is expired")),
    }
}

/// As in etcd, releasing a lock that is not held succeeds.
pub async fn unlock(ctx: &RequestContext, request: UnlockRequest) -> Rpc<UnlockResponse> {
    let delete = pb::DeleteRangeRequest { key: request.key, ..Default::default() };
    let response = kv::delete_range(ctx, delete).await.map_err(unknown)?;
    Ok(UnlockResponse { header: response.header })
}
