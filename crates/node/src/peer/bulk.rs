//! Pipelines large numbers of small requests to a peer.
//!
//! All callers share one window, so bulk requests never fill the queue that forwarded writes and ReadIndex requests
//! need.

use super::{PeerError, PeerRequest, PeerResponse, Peers, QUEUE_MAX, await_response};
use crate::common::ids::Recipient;
use quorate_core::MemberId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Bulk requests in flight from this member. Further ones wait for a permit.
pub(super) const WINDOW: usize = QUEUE_MAX / 2;

/// Requests that enter and leave the window together.
const CHUNK: usize = 256;

/// After this long a call returns the responses it has, so that a slow peer does not make the whole call time out.
const PARTIAL_AFTER: Duration = Duration::from_secs(1);

type Responses = Vec<Result<PeerResponse, PeerError>>;

impl Peers {
    /// Sends one request per item and returns the responses in order; only the first ones if the peer is slow.
    /// `timeout` starts when a request is sent.
    pub(crate) async fn call_bulk<T: Copy + Send + 'static>(
        self: &Arc<Self>,
        member: MemberId,
        group: Recipient,
        items: &[T],
        request: fn(T) -> PeerRequest,
        timeout: Duration,
    ) -> Responses {
        let mut chunks = Vec::new();
        for chunk in items.chunks(CHUNK) {
            let (reply, responses) = oneshot::channel();
            chunks.push((chunk.len(), responses));
            let requests = Vec::from(chunk).into_iter().map(request);
            // A task holds the permits, so a stalled caller cannot keep them and a canceled one cannot free them early.
            tokio::spawn(self.clone().call_chunk(member, group, requests, timeout, reply));
        }
        let deadline = Instant::now() + PARTIAL_AFTER;
        let mut all = Vec::new();
        for (count, responses) in chunks {
            let responses =
                if all.is_empty() { Ok(responses.await) } else { tokio::time::timeout_at(deadline, responses).await };
            let Ok(responses) = responses else { break };
            all.extend(responses.unwrap_or_else(|_| vec![Err(PeerError::Lost); count]));
        }
        all
    }

    async fn call_chunk(
        self: Arc<Self>,
        member: MemberId,
        group: Recipient,
        requests: impl ExactSizeIterator<Item = PeerRequest>,
        timeout: Duration,
        mut reply: oneshot::Sender<Responses>,
    ) {
        let _permits = tokio::select! {
            biased;
            () = reply.closed() => return,
            permits = self.bulk_window.acquire_many(requests.len() as u32) => permits,
        };
        let deadline = Instant::now() + timeout;
        let pending: Vec<_> = requests.map(|request| self.send(member, group, request)).collect();
        let mut responses = Vec::with_capacity(pending.len());
        for response in pending {
            responses.push(await_response(response, deadline.saturating_duration_since(Instant::now())).await);
        }
        // The caller may have been cancelled.
        let _ = reply.send(responses);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::pb;

    #[tokio::test(start_paused = true)]
    async fn a_slow_peer_gets_one_window_and_the_caller_gets_the_first_responses() {
        let timeout = Duration::from_secs(60);
        let peers = Peers::for_test(timeout);
        let (queue, mut sent) = tokio::sync::mpsc::channel(QUEUE_MAX);
        peers.set_urls(MemberId::new(2), Vec::new());
        peers.members.lock().get_mut(&MemberId::new(2)).unwrap().queue = queue;
        let peer = async {
            for _ in 0..CHUNK {
                sent.recv()
                    .await
                    .unwrap()
                    .responder
                    .unwrap()
                    .send(Ok(PeerResponse::LeaseRenew(Default::default())))
                    .unwrap();
            }
        };
        let ids = vec![1; 2 * WINDOW];
        let request = |id| PeerRequest::LeaseRenew(pb::LeaseRenew { id });
        let (responses, ()) =
            tokio::join!(peers.call_bulk(MemberId::new(2), Recipient::DEFAULT, &ids, request, timeout), peer);
        assert_eq!((responses.len(), sent.len()), (CHUNK, WINDOW));
        assert!(responses.iter().all(Result::is_ok));
    }
}
