//! Watchers that count events and measure the latency from put to delivery.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::LazyLock;

use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use quorate_proto::mvccpb::Event;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::connection::Connection;
use crate::load::{Tally, Window};

/// The size of the timestamp at the start of every value.
pub const STAMP_BYTES: usize = 8;

/// The origin of all timestamps. Writers and watchers run in the same process.
static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the current timestamp, to be placed at the start of a value.
pub fn stamp() -> [u8; STAMP_BYTES] {
    (EPOCH.elapsed().as_micros() as u64).to_be_bytes()
}

/// Returns the microseconds since the timestamp in `value`, or 0 if it has none.
fn age_us(value: &[u8]) -> u64 {
    let now = EPOCH.elapsed().as_micros() as u64;
    value.first_chunk().map_or(0, |stamp| now.saturating_sub(u64::from_be_bytes(*stamp)))
}

fn ended() -> Status {
    Status::unavailable("the watch stream ended")
}

/// A stream of established watchers.
pub struct Watchers {
    // Kept open, because the server closes the stream when the request side ends.
    _requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Watchers {
    /// Opens one stream with `count` equal watchers, and waits until the server has created them all.
    ///
    /// # Errors
    /// If the stream fails or the server rejects a watch.
    pub async fn open(connection: &Connection, create: WatchCreateRequest, count: usize) -> Result<Watchers, Status> {
        let (requests, receiver) = mpsc::channel(count.max(1));
        for _ in 0..count {
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create.clone())) };
            requests.try_send(request).expect("room for every request");
        }
        let mut client = WatchClient::with_origin(connection.clone(), connection.origin());
        // Responses for many watchers can exceed the default limit.
        client = client.max_decoding_message_size(64 << 20);
        let mut responses = client.watch(ReceiverStream::new(receiver)).await?.into_inner();
        let mut created = 0;
        while created < count {
            let response = responses.message().await?.ok_or_else(ended)?;
            if response.canceled {
                return Err(Status::aborted(format!("a watch was rejected: {}", response.cancel_reason)));
            }
            created += usize::from(response.created);
        }
        Ok(Watchers { _requests: requests, responses })
    }

    /// Waits for the next response, and returns its events.
    pub async fn next_events(&mut self) -> Result<Vec<Event>, Status> {
        let response = self.responses.message().await?.ok_or_else(ended)?;
        if response.canceled {
            let WatchResponse { cancel_reason, compact_revision, .. } = response;
            return Err(Status::aborted(format!(
                "a watch was canceled: {cancel_reason:?}, compacted to {compact_revision}"
            )));
        }
        Ok(response.events)
    }

    /// Counts events into `tally` until the stream ends.
    pub async fn count(mut self, tally: Rc<RefCell<Tally>>, window: Window) {
        loop {
            let response = match self.responses.message().await {
                Ok(Some(response)) => response,
                Ok(None) => return,
                Err(status) => return tally.borrow_mut().fail(&status),
            };
            if !window.holds(Instant::now()) {
                continue;
            }
            let mut tally = tally.borrow_mut();
            for event in &response.events {
                if let Some(kv) = &event.kv {
                    tally.event(age_us(&kv.value));
                }
            }
            if response.canceled {
                tally.fail(&Status::aborted("a watcher was canceled"));
            }
        }
    }
}
