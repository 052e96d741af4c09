//! The requests and responses that the layers exchange.

use super::context::RequestContext;
use super::{Encoding, MessageReader, OVERHEAD_BYTES, Source};
use crate::request::limits::Limiter;
use crate::request::method::Method;
use crate::request::status::status;
use crate::telemetry::audit::Requester;
use crate::telemetry::traces::CallSpan;
use crate::transport::InlineExecutor;
use bytes::Bytes;
use std::sync::Arc;
use tokio::time::Instant;
use tonic::Status;

/// A call whose headers have been parsed and whose body has not been read.
pub struct Call {
    pub ctx: RequestContext,
    pub method: Method,
    /// Whether the client set `hasleader`, so that the call must fail when there is no leader.
    pub requires_leader: bool,
    /// Whether the client reports an API version before etcd 3.6.
    pub is_old_client: bool,
    pub deadline: Option<Instant>,
    pub encoding: Encoding,
    pub requester: Requester,
    /// Runs tasks on the client's connection. `None` if the body is complete, or the server makes the call internally.
    pub executor: Option<InlineExecutor>,
    pub span: Option<CallSpan>,
    pub body: Source,
}

impl Call {
    /// Fails if the call requires a leader and there is none.
    pub fn check_leader(&self) -> Result<(), Status> {
        if self.requires_leader && !self.ctx.system.has_leader() {
            return Err(status(quorate_node::Error::NoLeader));
        }
        Ok(())
    }

    /// Takes the body. Large messages count against the in-flight limit while they are in use.
    pub fn reader(&mut self) -> MessageReader<Arc<Limiter>> {
        let inflight = Arc::clone(&self.ctx.budget.inflight);
        let bytes_max = self.ctx.request_bytes_max + OVERHEAD_BYTES;
        MessageReader::new(std::mem::take(&mut self.body), self.encoding.clone(), inflight, bytes_max)
    }
}

/// A unary call whose request has been read.
pub struct UnaryCall {
    pub ctx: Arc<RequestContext>,
    pub method: Method,
    pub requester: Requester,
    /// The encoded request. An error travels inward too, so that the audit log records it.
    pub message: Result<Bytes, Status>,
}

/// The response to a unary call.
pub struct Reply {
    /// The encoded message, with its prefix.
    pub frame: Bytes,
    /// Whether the call modified state.
    pub has_changed: bool,
}
