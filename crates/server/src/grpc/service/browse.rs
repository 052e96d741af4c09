//! The `quorate.v1.Browse` service: list, history, diff, usage and put with a TTL.

use super::Rpc;
use crate::grpc::context::RequestContext;
use crate::grpc::convert::{header, key_value};
use crate::request::limits::Limit;
use crate::request::status::rejected;
use bytes::Bytes;
use quorate_core::{Rejection, Revision};
use quorate_node::kv::{BrowseOptions, KeyVersion, PutOptions};
use quorate_node::wire;
use quorate_proto::mvccpb::{self, event::EventType};
use quorate_proto::quorate_v1 as pb;
use quorate_proto::unix_time::time_to_seconds;
use std::time::Duration;
use tonic::Status;

pub async fn list(ctx: &RequestContext, request: pb::ListRequest) -> Rpc<pb::ListResponse> {
    let call = (request.prefix.clone(), wire::list_options(&request));
    let page = ctx
        .execute(call, |keyspace, (prefix, options)| async move { keyspace.forwarding().list(prefix, options).await });
    Ok(wire::list_response(page.await?))
}

pub async fn history(ctx: &RequestContext, request: pb::HistoryRequest) -> Rpc<pb::HistoryResponse> {
    if request.key.is_empty() {
        return Err(rejected(Rejection::EmptyKey));
    }
    let mut options = BrowseOptions::new().limit(request.limit).revision(Revision::new(request.revision));
    options.serializable = request.serializable;
    let call = (request.key.clone(), options);
    let page =
        ctx.execute(call, |keyspace, (key, options)| async move { keyspace.forwarding().history(key, options).await });
    let page = page.await?;
    let mut response = pb::HistoryResponse::default();
    response.header = Some(header(page.header));
    response.revision = page.revision.get();
    response.time_seconds = page.items.iter().map(|version| time_to_seconds(version.time)).collect();
    response.events = page.items.into_iter().map(|version| event(&request.key, version)).collect();
    response.next = page.next.map_or(0, |next| next.revision.get());
    response.compact_revision = page.compacted.get();
    Ok(response)
}

pub async fn diff(ctx: &RequestContext, request: pb::DiffRequest) -> Rpc<pb::DiffResponse> {
    let from = Revision::new(request.from_revision);
    let call = (request.prefix.clone(), wire::diff_options(&request));
    let page =
        ctx.execute(call, |keyspace, (prefix, options)| async move {
            keyspace.forwarding().diff(prefix, from, options).await
        })
        .await?;
    Ok(wire::diff_response(page))
}

pub async fn usage(ctx: &RequestContext, request: pb::UsageRequest) -> Rpc<pb::UsageResponse> {
    let call = (request.prefix.clone(), wire::usage_options(&request));
    let page =
        ctx.execute(call, |keyspace, (prefix, options)| async move {
            keyspace.forwarding().usage_page(prefix, options).await
        })
        .await?;
    Ok(wire::usage_response(page))
}

pub async fn put_with_ttl(ctx: &RequestContext, request: pb::PutWithTtlRequest) -> Rpc<pb::PutWithTtlResponse> {
    let pb::PutWithTtlRequest { key, value, ttl_seconds, prev_kv, ignore_value, .. } = request;
    if key.is_empty() {
        return Err(rejected(Rejection::EmptyKey));
    }
    let Ok(seconds @ 1..) = u64::try_from(ttl_seconds) else {
        return Err(Status::invalid_argument("the TTL must be positive"));
    };
    if ctx.keyspace().lease_count() >= ctx.leases_max {
        return Err(Limit::Leases.rejection());
    }
    if prev_kv {
        ctx.admission().wait_for_response_room().await?;
    }
    let options = if prev_kv { PutOptions::new().prev_kv() } else { PutOptions::new() };
    let options = if ignore_value { options.keep_value() } else { options };
    let written = ctx
        .execute((key, value, options), |keyspace, (key, value, options)| async move {
            keyspace.forwarding().put_with_ttl(key, value, Duration::from_secs(seconds), options).await
        })
        .await?;
    let mut response = pb::PutWithTtlResponse::default();
    response.header = Some(header(ctx.keyspace().header_at(written.put.revision)));
    response.prev_kv = written.put.prev_kv.map(key_value);
    response.lease = written.lease.get();
    response.ttl_seconds = written.ttl_seconds;
    Ok(response)
}

fn event(key: &Bytes, version: KeyVersion) -> mvccpb::Event {
    let tombstone =
        || mvccpb::KeyValue { key: key.clone(), mod_revision: version.revision.get(), ..Default::default() };
    let kind = if version.kv.is_some() { EventType::Put } else { EventType::Delete };
    mvccpb::Event { r#type: kind.into(), kv: Some(version.kv.map_or_else(tombstone, key_value)), prev_kv: None }
}
