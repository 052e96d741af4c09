//! The requests and responses that the layers exchange.

use super::context::RequestContext;
use super::routing::Selected;
use super::{Encoding, KeyspaceBudget, MessageReader, OVERHEAD_BYTES, SharedState, Source, timeout};
use crate::auth::Credentials;
use crate::request::connection::{Connection, Remote};
use crate::request::headers::REQUIRES_LEADER_HEADER;
use crate::request::method::Method;
use crate::request::readiness::NotReady;
use crate::request::status::status;
use crate::telemetry::audit::Requester;
use crate::telemetry::metrics::client_api_minor;
use crate::telemetry::traces::CallSpan;
use crate::transport::InlineExecutor;
use bytes::Bytes;
use http::Request;
use quorate_node::budget::Use;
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
    pub encoding: Encoding,
    pub requester: Requester,
    /// Runs tasks on the client's connection. `None` if the body is complete, or the server makes the call internally.
    pub executor: Option<InlineExecutor>,
    pub span: Option<CallSpan>,
    pub body: Source,
}

impl Call {
    /// Parses the headers of a request that this member executes, in the default keyspace unless one is `selected`.
    pub fn parse(
        shared: &Arc<SharedState>,
        method: Method,
        selected: Option<Selected>,
        budget: Arc<KeyspaceBudget>,
        request: Request<Source>,
    ) -> Box<Self> {
        let (mut head, body) = request.into_parts();
        let api_minor = client_api_minor(&head.headers);
        shared.metrics.client_request(method.kind(), api_minor);
        let keyspace = selected.as_ref().map(|selected| selected.system.keyspace_name().to_owned());
        let connection: Option<Arc<Connection>> = head.extensions.get().cloned();
        let password = if method.is_for_outages() { Credentials::password(&head.headers) } else { None };
        let credentials = password.unwrap_or_else(|| Credentials::of(&head.headers, connection.as_deref()));
        let mut ctx = RequestContext::new(Arc::clone(shared), credentials, selected, budget);
        ctx.remote = Remote::of(connection.as_ref());
        ctx.payer.account = head.extensions.remove();
        ctx.deadline = timeout(&head.headers).and_then(|timeout| Instant::now().checked_add(timeout));
        if method.is_for_outages() || method.manages_keyspaces() {
            ctx.direct_caller = head.extensions.remove();
        }
        if method.is_for_outages() {
            ctx.is_early = head.extensions.get().is_some_and(|NotReady(readiness)| !readiness.is_ready());
        }
        Box::new(Self {
            ctx,
            method,
            requires_leader: head.headers.get(REQUIRES_LEADER_HEADER).is_some_and(|value| value == "true"),
            is_old_client: api_minor.is_some_and(|minor| minor < 6),
            encoding: Encoding::of(&head.headers),
            requester: Requester { connection, user: None, keyspace },
            executor: head.extensions.get().cloned(),
            span: shared.traces.as_ref().and_then(|traces| traces.begin(&head.headers, method)),
            body,
        })
    }

    /// Fails if the call requires a leader and there is none.
    pub fn check_leader(&self) -> Result<(), Status> {
        if self.requires_leader && !self.ctx.system.has_leader() {
            return Err(status(quorate_node::Error::NoLeader));
        }
        Ok(())
    }

    /// Takes the body. Its messages are charged while they arrive and are in use.
    pub fn reader(&mut self) -> MessageReader {
        let received =
            self.ctx.payer.received(if self.ctx.seat.is_some() { Use::AnonymousRequests } else { Use::Requests });
        let bytes_max = self.ctx.request_bytes_max + OVERHEAD_BYTES;
        MessageReader::new(std::mem::take(&mut self.body), self.encoding.clone(), received, bytes_max)
    }
}

/// A unary call whose request has been read.
#[derive(Clone)]
pub struct UnaryCall {
    pub ctx: Arc<RequestContext>,
    pub method: Method,
    /// Set if the audit log records the method.
    pub audited: Option<Requester>,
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
