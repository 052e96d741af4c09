//! Which response headers name the leader.

use crate::harness::start;
use futures::stream::{self, StreamExt};
use quorate_proto::etcdserverpb::{self as pb, request_op, response_op, watch_request};

#[tokio::test]
async fn only_the_outermost_header_names_the_leader() {
    let server = start(&[]).await;
    let leader = server.server.node().member_id().get();
    let put = pb::PutRequest { key: "k".into(), ..Default::default() };
    let success = vec![pb::RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
    let txn = server.kv().await.txn(pb::TxnRequest { success, ..Default::default() }).await.unwrap().into_inner();
    assert_eq!(txn.header.unwrap().leader_id, leader);
    let Some(response_op::Response::ResponsePut(put)) = &txn.responses[0].response else { panic!("{txn:?}") };
    assert_eq!(put.header.unwrap().leader_id, 0);
}

#[tokio::test]
async fn lease_and_watch_responses_name_the_leader() {
    let server = start(&[]).await;
    let leader = server.server.node().member_id().get();
    let mut leases = server.lease().await;
    let granted = leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap().into_inner();
    assert_eq!(granted.header.unwrap().leader_id, leader);

    let renewals = stream::iter([pb::LeaseKeepAliveRequest { id: 7 }]).chain(stream::pending());
    let renewed = leases.lease_keep_alive(renewals).await.unwrap().into_inner().message().await.unwrap();
    assert_eq!(renewed.unwrap().header.unwrap().leader_id, leader);

    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
    let watch = server.watch().await.watch(stream::iter([request]).chain(stream::pending())).await;
    let created = watch.unwrap().into_inner().message().await.unwrap();
    assert_eq!(created.unwrap().header.unwrap().leader_id, leader);
}
