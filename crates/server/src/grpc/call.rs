//! The requests and responses that the layers exchange.

use super::context::RequestContext;
use super::routing::{Plan, Selected, Stay};
use super::{Encoding, KeyspaceBudget, MessageReader, OVERHEAD_BYTES, SharedState, Source, timeout};
use crate::auth::Credentials;
use crate::request::connection::{Connection, Remote};
use crate::request::method::Method;
use crate::request::readiness::NotReady;
use crate::request::tracked;
use crate::telemetry::audit::Requester;
use crate::telemetry::metrics::client_api_minor;
use crate::telemetry::traces::CallSpan;
use crate::transport::InlineExecutor;
use bytes::Bytes;
use http::Request;
use quorate_node::budget::Use;
use std::sync::Arc;
use tonic::Status;

/// A call whose headers have been parsed and whose body has not been read.
pub struct Call {
    pub ctx: RequestContext,
    pub method: Method,
    pub plan: Plan,
    /// Set if routing has found that nobody here can serve the call. It is then only counted and audited.
    pub refusal: Option<Box<Status>>,
    /// Set if the call can be withdrawn while it waits.
    pub stay: Option<Stay>,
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
    /// Takes only the body, so that the request can be routed again.
    pub fn parse(
        shared: &Arc<SharedState>,
        plan: Plan,
        selected: Option<Selected>,
        refusal: Option<Box<Status>>,
        budget: Arc<KeyspaceBudget>,
        request: &mut Request<Source>,
    ) -> Box<Self> {
        let method = plan.method;
        let body = std::mem::take(request.body_mut());
        let headers = request.headers();
        let extensions = request.extensions();
        let api_minor = client_api_minor(headers);
        shared.metrics.client_request(method.kind(), api_minor);
        let keyspace = selected.as_ref().map(|selected| selected.system.keyspace_name().to_owned());
        let connection: Option<Arc<Connection>> = extensions.get().cloned();
        let password = if method.is_for_outages() { Credentials::password(headers) } else { None };
        let credentials = password.unwrap_or_else(|| Credentials::of(headers, connection.as_deref()));
        let mut ctx = RequestContext::new(Arc::clone(shared), credentials, selected, budget);
        ctx.remote = Remote::of(connection.as_ref());
        ctx.payer.account = extensions.get().cloned();
        ctx.deadline = timeout(headers).and_then(|timeout| plan.began.checked_add(timeout));
        ctx.request_id = tracked::request_id(method, headers);
        if method.is_for_outages() || method.manages_keyspaces() {
            ctx.direct_caller = extensions.get().cloned();
        }
        if method.is_for_outages() {
            ctx.is_early = extensions.get().is_some_and(|NotReady(readiness)| !readiness.is_ready());
        }
        Box::new(Self {
            stay: Stay::begin(&ctx, plan),
            ctx,
            method,
            plan,
            refusal,
            is_old_client: api_minor.is_some_and(|minor| minor < 6),
            encoding: Encoding::of(headers),
            requester: Requester { connection, user: None, keyspace },
            executor: extensions.get().cloned(),
            span: shared.traces.as_ref().and_then(|traces| traces.begin(headers, method)),
            body,
        })
    }

    /// Fails if routing has refused the call.
    pub fn check_served(&self) -> Result<(), Status> {
        self.refusal.as_deref().cloned().map_or(Ok(()), Err)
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
