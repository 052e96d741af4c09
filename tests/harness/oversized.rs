//! Requests whose responses and watch events exceed what a memory-limited member can hold.

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join_all;
use futures::stream::{self, StreamExt};
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use quorate_testkit::wait::WAIT_TIMEOUT;
use tonic::{Code, Streaming};

use crate::client::{Client, Target, bytes, prefix_end, revision};

const PREFIX: &str = "oversized/";
const VALUE_BYTES: usize = 256 << 10;

/// Stores `mib` MiB through `member`, asks for all of it in one response, and then deletes it while every member has
/// watchers that want the previous values. `mib` must exceed the members' limit on one response.
///
/// # Errors
/// Unless the oversized requests are rejected without effect, each watcher that accepts fragments gets every event, and
/// each other watcher is told to start over.
pub async fn run(target: &Target, member: usize, mib: u32) -> Result<()> {
    let client = target.client(member, WAIT_TIMEOUT);
    let keys = ((mib as usize) << 20) / VALUE_BYTES;
    let value = "x".repeat(VALUE_BYTES);
    let mut filled = 0;
    for number in 0..keys {
        filled = client.put(&format!("{PREFIX}{number}"), &value).await.context("a put")?;
    }
    let list = RangeRequest { key: bytes(PREFIX), range_end: prefix_end(PREFIX), ..RangeRequest::default() };
    let delete = |prev_kv| DeleteRangeRequest { key: bytes(PREFIX), range_end: prefix_end(PREFIX), prev_kv };
    let outcomes = [
        client.with_deadline(client.kv().range(list.clone())).await.map(drop),
        client.with_deadline(client.kv().delete_range(delete(true))).await.map(drop),
    ];
    for outcome in outcomes {
        ensure!(outcome.as_ref().is_err_and(|status| status.code() == Code::ResourceExhausted), "got {outcome:?}");
    }
    let count = client.with_deadline(client.kv().range(RangeRequest { count_only: true, ..list })).await?.count;
    ensure!(count == keys as i64, "the rejected delete left {count} of {keys} keys");

    let mut watchers = Vec::new();
    for client in target.clients(WAIT_TIMEOUT) {
        for fragment in [true, false] {
            watchers.push((fragment, watch(&client, filled + 1, fragment).await?));
        }
    }
    let deleted = revision(client.with_deadline(client.kv().delete_range(delete(false))).await?.header)?;
    let readers = watchers.into_iter().map(|(fragment, responses)| async move {
        if fragment { read_fragments(responses, keys).await } else { read_cancellation(responses, deleted).await }
    });
    tokio::time::timeout(WAIT_TIMEOUT, try_join_all(readers)).await.context("a watcher is stuck")?.map(drop)
}

async fn watch(client: &Client, start_revision: i64, fragment: bool) -> Result<Streaming<WatchResponse>> {
    let create = WatchCreateRequest {
        key: bytes(PREFIX),
        range_end: prefix_end(PREFIX),
        start_revision,
        prev_kv: true,
        fragment,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = stream::iter([request]).chain(stream::pending());
    let mut responses = client.with_deadline(client.watch().watch(requests)).await?;
    ensure!(responses.message().await?.is_some_and(|response| response.created), "the watcher was not created");
    Ok(responses)
}

async fn read_fragments(mut responses: Streaming<WatchResponse>, keys: usize) -> Result<()> {
    let mut received = 0;
    while let Some(response) = responses.message().await? {
        ensure!(!response.canceled, "a watcher that accepts fragments was canceled: {}", response.cancel_reason);
        let previous = response.events.iter().filter_map(|event| event.prev_kv.as_ref());
        received += previous.filter(|kv| kv.value.len() == VALUE_BYTES).count();
        if !response.fragment {
            ensure!(received == keys, "the fragments had {received} of {keys} previous values");
            return Ok(());
        }
    }
    bail!("the stream ended after {received} of {keys} events")
}

async fn read_cancellation(mut responses: Streaming<WatchResponse>, deleted: i64) -> Result<()> {
    let response = responses.message().await?.context("the stream ended")?;
    ensure!(response.canceled && response.events.is_empty(), "a watcher got {} events", response.events.len());
    ensure!(response.compact_revision == deleted + 1, "told to resume at {}", response.compact_revision);
    ensure!(response.cancel_reason.contains("--max-response-buffer-bytes"), "canceled: {}", response.cancel_reason);
    Ok(())
}
