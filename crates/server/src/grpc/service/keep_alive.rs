//! The LeaseKeepAlive stream: one response per request, in order.
//!
//! Requests that arrive while a batch is in flight form the next batch, however the client frames them. When a full
//! batch is queued the stream is not read, and flow control slows the client down.

use crate::grpc::leader_id::with_leader;
use crate::grpc::session::Session;
use crate::grpc::stream::{Outbox, ResponseStream, body};
use crate::grpc::{convert, decode};
use crate::request::status::status;
use crate::transport::Body;
use bytes::Bytes;
use quorate_core::LeaseId;
use quorate_node::{Error, LeaseRenewer};
use quorate_proto::etcdserverpb as pb;
use std::collections::VecDeque;
use std::pin::pin;
use tonic::Status;

/// Responses are encoded this many bytes at a time, which limits the memory held for a client that does not read.
const FLUSH_BYTES: usize = 16 << 10;

/// Opens a keep-alive stream. It outlives its token but not its user, and each renewal is checked against the current
/// permissions.
pub fn keep_alive(session: Session) -> Body {
    let renewer = session.ctx.keyspace().lease_renewer();
    body(KeepAlives { session, renewer, queued: Vec::new(), renewed: VecDeque::new(), header: None, end: None })
}

struct KeepAlives {
    session: Session,
    renewer: Result<LeaseRenewer, Error>,
    /// Requests without a result yet, starting with the batch in flight.
    queued: Vec<LeaseId>,
    /// Unsent results of the last batch, with TTLs in seconds.
    renewed: VecDeque<(LeaseId, i64)>,
    /// The header of the last batch.
    header: Option<pb::ResponseHeader>,
    /// How the stream ends once every queued request has its response.
    end: Option<Result<(), Status>>,
}

impl KeepAlives {
    fn enqueue(&mut self, request: Result<Option<Bytes>, Status>) {
        match request {
            Ok(Some(message)) => {
                self.session.tracker.received(&message);
                match decode::<pb::LeaseKeepAliveRequest>(message) {
                    Ok(request) => self.queued.push(LeaseId::new(request.id)),
                    Err(failure) => self.end = Some(Err(failure)),
                }
            }
            Ok(None) => self.end = Some(Ok(())),
            Err(failure) => self.end = Some(Err(failure)),
        }
    }

    async fn renewer(&mut self) -> Result<LeaseRenewer, Status> {
        let ctx = &mut self.session.ctx;
        // A stream opened before authentication was enabled may have a certificate that now identifies a user.
        if ctx.user().is_none()
            && ctx.system.auth().enabled()
            && let Ok(authenticated) = ctx.reauthenticate().await
            && authenticated.user().is_some()
        {
            self.renewer = authenticated.node.local().lease_renewer();
            *ctx = authenticated;
        }
        self.renewer.clone().map_err(status)
    }

    /// Renews the queued leases, and reads the next batch meanwhile.
    ///
    /// The loss of the leader or the deadline ends the stream without waiting for the batch, because its client needs the
    /// time to try another member. A shutdown lets the batch finish.
    async fn renew_batch(&mut self) -> Result<(), Status> {
        let renewer = self.renewer().await?;
        let batch = self.queued.clone();
        let queued_max = batch.len().min(LeaseRenewer::BATCH_MAX) + LeaseRenewer::BATCH_MAX;
        let mut renewal = pin!(renewer.renew(&batch));
        let mut is_stopping = false;
        self.session.end.stay.is_renewing = true;
        let response = loop {
            let may_read = self.end.is_none() && self.queued.len() < queued_max;
            tokio::select! {
                biased;
                request = self.session.requests.next(), if may_read => self.enqueue(request),
                response = &mut renewal => break response.map_err(status)?,
                failure = self.session.end.reached(&self.session.ctx), if !is_stopping => {
                    is_stopping = self.session.ctx.stopping.is_cancelled();
                    if !is_stopping {
                        return Err(failure);
                    }
                    self.end.get_or_insert(Err(failure));
                }
            }
        };
        self.session.end.stay.is_renewing = false;
        self.header = Some(with_leader(convert::header(response.header), self.session.ctx.keyspace()));
        self.renewed = self.queued.drain(..response.body.len()).zip(response.body).collect();
        Ok(())
    }
}

impl ResponseStream for KeepAlives {
    fn session(&mut self) -> &mut Session {
        &mut self.session
    }

    async fn next(&mut self, out: &mut Outbox) -> Result<bool, Status> {
        while self.renewed.is_empty() {
            if !self.queued.is_empty() {
                self.renew_batch().await?;
            } else if let Some(end) = self.end.take() {
                return end.map(|()| false);
            } else {
                let request = self.session.next_request().await;
                self.enqueue(request);
            }
        }
        while out.bytes() < FLUSH_BYTES
            && let Some((id, ttl)) = self.renewed.pop_front()
        {
            out.push(&pb::LeaseKeepAliveResponse { header: self.header, id: id.get(), ttl });
        }
        Ok(true)
    }
}
