//! Carries forwarded calls on a connection of their own, so that a large or slow one never delays Raft.

use super::connection::Link;
use super::{Outgoing, PeerError, PeerRequest, PeerResponse, Peers, QUEUE_MAX, ResponseReceiver, pb};
use crate::common::ids::Recipient;
use quorate_core::MemberId;
use std::sync::Arc;
use tokio::sync::mpsc;

impl Peers {
    /// Sends a request, and waits for as long as the member keeps responding to pings.
    pub(crate) async fn call_for_client(
        &self,
        member: MemberId,
        request: PeerRequest,
    ) -> Result<PeerResponse, PeerError> {
        let mut response = self.send_for_client(member, request)?;
        loop {
            match tokio::time::timeout(self.idle_timeout / 3, &mut response).await {
                Ok(response) => return response.unwrap_or(Err(PeerError::Lost)),
                // A silent connection is closed, which fails the request. A response to the ping prevents that.
                Err(_elapsed) => drop(self.send_for_client(member, PeerRequest::TermCheck(pb::TermCheck {}))),
            }
        }
    }

    fn send_for_client(&self, member: MemberId, request: PeerRequest) -> Result<ResponseReceiver, PeerError> {
        let mut members = self.members.lock();
        let peer = members.get_mut(&member).ok_or_else(|| PeerError::NotConnected("no such member".into()))?;
        let queue = peer.client_calls.get_or_insert_with(|| {
            let (queue, requests) = mpsc::channel(QUEUE_MAX);
            // Response times on this connection say nothing about the network, so it has counters of its own.
            peer.runtime.spawn(Link { traffic: Arc::default(), ..peer.link.clone() }.run(requests));
            queue
        });
        let (outgoing, response) = Outgoing::new(Recipient::DEFAULT, request);
        queue.try_send(outgoing).map_err(|_| PeerError::Overloaded)?;
        Ok(response)
    }
}
