//! The Watch service. Each client stream maps to one watch stream of the node. Events are not buffered here: the node's
//! queue is limited, and the next message is pulled only after the client has taken the previous one.

use crate::grpc::anonymous::trust;
use crate::grpc::leader_id::with_leader;
use crate::grpc::request_keys::RequestKeys;
use crate::grpc::session::Session;
use crate::grpc::stream::{Outbox, ResponseStream, body};
use crate::grpc::{OVERHEAD_BYTES, convert, decode};
use crate::request::class::Class;
use crate::request::limits::{Limit, Load, take_call};
use crate::request::method::Method;
use crate::request::status::status;
use crate::telemetry::audit::outcome;
use crate::telemetry::holders::Holding;
use crate::transport::Body;
use bytes::Bytes;
use prost::Message;
use quorate_core::{KeyRange, Revision};
use quorate_node::{Error, WatchControl, WatchCreate, WatchEvent, WatchMessage, WatchStream};
use quorate_proto::etcdserverpb as pb;
use std::collections::{HashSet, VecDeque};
use std::future::ready;
use tonic::{Code, Status};

/// Messages that are ready are sent together up to this size.
const BATCH_BYTES: usize = 32 << 10;

/// A watcher is charged only once it exists, so the stream is not read while this many wait, or one with long keys.
const PENDING_MAX: usize = 16;
const PENDING_KEY_BYTES_MAX: usize = 1 << 10;

/// Opens a stream of watchers.
pub fn watch(session: Session) -> Body {
    let (control, stream) = session.ctx.keyspace().watch_stream();
    let watchers = session.ctx.metrics.watcher_holders.holding(session.ctx.node.keyspace_name(), session.ctx.remote);
    body(WatchResponses {
        watchers,
        session,
        control,
        stream,
        creates: VecDeque::new(),
        fragmenting: HashSet::new(),
        requests_closed: false,
        unpaced: None,
        failure: None,
    })
}

struct WatchResponses {
    session: Session,
    control: WatchControl,
    stream: WatchStream,
    watchers: Holding,
    /// Create requests awaiting a response, in order.
    creates: VecDeque<Pending>,
    /// Watchers that requested fragmentation of large responses.
    fragmenting: HashSet<i64>,
    /// The client has closed its side. Its watchers keep running.
    requests_closed: bool,
    /// The messages and bytes of the previous batch. They delay the next one, so that no batch waits in memory.
    unpaced: Option<(usize, usize)>,
    /// Ends the stream, once the last progress notifications have been sent.
    failure: Option<Box<Status>>,
}

/// A create request awaiting its response.
enum Pending {
    /// Submitted to the node.
    Submitted { fragment: bool, range: KeyRange },
    /// Failed authorization. The response is waiting only for earlier ones.
    Denied { reason: String },
}

enum Event {
    Message(Option<WatchMessage>),
    Request(Option<Bytes>),
    End(Status),
}

impl ResponseStream for WatchResponses {
    const IS_RESUMABLE: bool = true;

    fn session(&mut self) -> &mut Session {
        &mut self.session
    }

    async fn next(&mut self, out: &mut Outbox) -> Result<bool, Status> {
        if let Some(failure) = self.failure.take() {
            return Err(*failure);
        }
        if let Some((messages, bytes)) = self.unpaced.take() {
            self.session.ctx.system.pace_watch(messages, bytes).await;
        }
        while out.messages == 0 {
            // Clients expect nothing between the fragments of a response, and a request can be denied at once.
            let takes_requests = !self.requests_closed && !self.stream.details().is_fragment && self.has_room();
            let Session { requests, ctx, end, .. } = &mut self.session;
            // Stop reading from a client that does not read its responses.
            let request = async {
                self.control.ready().await;
                requests.next().await
            };
            // End conditions are polled last, only when there is no other work.
            let event = tokio::select! {
                biased;
                request = request, if takes_requests => Event::Request(request?),
                message = self.stream.next() => Event::Message(message),
                failure = end.reached(ctx) => Event::End(failure),
            };
            match event {
                Event::Message(Some(message)) => self.send(message, out),
                Event::Message(None) => return Err(status(Error::Stopped)),
                Event::Request(Some(request)) => self.request(request, out).await?,
                Event::Request(None) => self.requests_closed = true,
                Event::End(failure) => return self.end_with(failure, out),
            }
        }
        while out.bytes() < BATCH_BYTES
            && let Some(message) = self.stream.next_ready()
        {
            self.send(message, out);
        }
        self.unpaced = Some((out.messages as usize, out.bytes()));
        Ok(true)
    }
}

impl WatchResponses {
    fn has_room(&self) -> bool {
        let is_long = |pending: &Pending| matches!(pending, Pending::Submitted { range, .. } if range.bytes() > PENDING_KEY_BYTES_MAX);
        self.creates.len() < PENDING_MAX && !self.creates.back().is_some_and(is_long)
    }

    /// Clients resume a stream that ends as unavailable, so this first tells them where to.
    fn end_with(&mut self, failure: Status, out: &mut Outbox) -> Result<bool, Status> {
        if failure.code() == Code::Unavailable {
            for progress in self.stream.final_progress() {
                self.send(progress, out);
            }
        }
        if out.messages == 0 {
            return Err(failure);
        }
        self.failure = Some(Box::new(failure));
        Ok(true)
    }

    /// Audits a watcher's creation, even if it was denied. Opening the stream is audited separately.
    async fn audit(&self, create: Bytes, authorized: &Result<(), Status>) {
        let Session { ctx, tracker, .. } = &self.session;
        if let Some(audit) = ctx.audit_log(Method::Watch) {
            audit.record(&tracker.requester, Method::Watch, Some(create), outcome(authorized)).await;
        }
    }

    async fn request(&mut self, message: Bytes, out: &mut Outbox) -> Result<(), Status> {
        use pb::watch_request::RequestUnion;
        self.session.tracker.received(&message);
        let request: pb::WatchRequest = decode(message.clone())?;
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                // This ends the stream, after which clients resume their watchers.
                self.session.ctx.keyspace().check_not_lost().await.map_err(status)?;
                let fragment = create.fragment;
                let create = convert::watch_create(create);
                let authorized = self.authorize(&create).await;
                self.audit(message, &authorized).await;
                match authorized {
                    Ok(()) => {
                        self.creates.push_back(Pending::Submitted { fragment, range: create.range.clone() });
                        self.control.create(create);
                    }
                    // This member cannot decide, but another might. Clients resume all watchers of a stream that ends
                    // with this error, whereas they close a denied watcher.
                    Err(failure) if matches!(failure.code(), Code::Unavailable | Code::ResourceExhausted) => {
                        return Err(failure);
                    }
                    Err(denial) => {
                        self.session.ctx.metrics.denied.increment();
                        // grpc-go's error format, which clients match on.
                        let reason = format!("rpc error: code = {:?} desc = {}", denial.code(), denial.message());
                        self.creates.push_back(Pending::Denied { reason });
                        self.send_denials(out);
                    }
                }
            }
            Some(RequestUnion::CancelRequest(cancel)) => self.control.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.control.request_progress(),
            // As in etcd, unknown request types are ignored.
            None => {}
        }
        Ok(())
    }

    /// Authorizes a new watcher. From then on, the session's [rights](crate::grpc::rights) include its range.
    ///
    /// Only a stream's first watcher can block here: once the token has been validated, this member has applied enough
    /// of the log to look it up.
    async fn authorize(&mut self, create: &WatchCreate) -> Result<(), Status> {
        // Opening the stream needs no authentication, so the user is identified only now.
        self.session.tracker.requester.user = None;
        let ctx = self.session.ctx.reauthenticate().await?;
        self.session.tracker.requester.user = ctx.user().map(str::to_owned);
        ctx.execute(create.range.clone(), |keyspace, range| {
            ready(keyspace.check_read(&range).map_err(Error::Rejected))
        })
        .await?;
        trust(&ctx.budget, &ctx.payer);
        if let Some(seat) = &ctx.seat {
            seat.leave(|| take_call(&ctx.budget, Class::Watch, Load::of_connection(ctx.payer.account.as_ref())))?;
        }
        self.session.ctx = ctx;
        Ok(())
    }

    /// Responds to the denied create requests at the head of the queue.
    fn send_denials(&mut self, out: &mut Outbox) {
        while let Some(Pending::Denied { reason }) = self.creates.front() {
            let revision = self.session.ctx.keyspace().header().revision;
            out.push(&pb::WatchResponse {
                created: true,
                canceled: true,
                cancel_reason: reason.clone(),
                ..self.response(-1, revision)
            });
            self.creates.pop_front();
        }
    }

    fn response(&self, watch_id: i64, revision: Revision) -> pb::WatchResponse {
        let header = self.session.ctx.keyspace().header_at(revision);
        pb::WatchResponse {
            header: Some(with_leader(convert::header(header), self.session.ctx.keyspace())),
            watch_id,
            ..Default::default()
        }
    }

    fn send(&mut self, message: WatchMessage, out: &mut Outbox) {
        match message {
            WatchMessage::Created { watch_id, revision } => {
                self.watchers.add();
                let pending = self.creates.pop_front();
                debug_assert!(matches!(pending, Some(Pending::Submitted { .. })), "watchers are created in order");
                if let Some(Pending::Submitted { fragment, range }) = pending {
                    self.session.end.rights.add_read(&self.session.ctx, watch_id, range);
                    if fragment {
                        self.fragmenting.insert(watch_id);
                        self.stream.allow_fragments(watch_id);
                    }
                }
                out.push(&pb::WatchResponse { created: true, ..self.response(watch_id, revision) });
                self.send_denials(out);
            }
            WatchMessage::Refused { revision, reason } => {
                self.creates.pop_front();
                if let Some(limit) = Limit::of_watcher(reason) {
                    self.session.ctx.metrics.count_rejection(limit);
                }
                out.push(&pb::WatchResponse {
                    created: true,
                    canceled: true,
                    cancel_reason: reason.to_owned(),
                    ..self.response(-1, revision)
                });
                self.send_denials(out);
            }
            WatchMessage::Events { watch_id, revision, events } => self.send_events(watch_id, revision, events, out),
            WatchMessage::Progress { watch_id, revision } => out.push(&self.response(watch_id, revision)),
            WatchMessage::Canceled { watch_id, revision, compact_revision } => {
                self.watchers.release(1);
                self.fragmenting.remove(&watch_id);
                self.session.end.rights.remove_read(watch_id);
                let mut cancel_reason = String::new();
                if self.stream.details().is_too_large {
                    cancel_reason = self.report_too_large(compact_revision.get() - 1);
                }
                out.push(&pb::WatchResponse {
                    canceled: true,
                    cancel_reason,
                    compact_revision: compact_revision.get(),
                    ..self.response(watch_id, revision)
                });
            }
        }
    }

    /// Logs and counts the cancellation of a watcher for the size of `revision`, and returns the reason for its client.
    fn report_too_large(&self, revision: i64) -> String {
        let ctx = &self.session.ctx;
        ctx.metrics.count_rejection(Limit::ResponseBytes);
        tracing::warn!(
            keyspace = %ctx.node.keyspace_name(),
            revision,
            "canceled a watcher, because the events of one revision do not fit in memory"
        );
        format!(
            "etcdserver: the events of revision {revision} do not fit in memory (--{}); read the keys again and watch \
             from there",
            Limit::ResponseBytes.flag()
        )
    }

    fn send_events(&mut self, watch_id: i64, revision: Revision, events: Vec<WatchEvent>, out: &mut Outbox) {
        let details = self.stream.details();
        // As in etcd, a watcher that is catching up sees the store's revision. Clients resume after their last event.
        let revision = details.store_revision.unwrap_or(revision);
        let events = events.into_iter().map(convert::event).collect();
        let response = pb::WatchResponse { events, fragment: details.is_fragment, ..self.response(watch_id, revision) };
        if out.messages == 0
            && let Some(kv) = response.events.first().and_then(|event| event.kv.as_ref())
        {
            self.session.tracker.keys = RequestKeys::new(&kv.key, &[]);
        }
        let bytes_max = self.session.ctx.request_bytes_max + OVERHEAD_BYTES;
        if self.fragmenting.contains(&watch_id) && response.encoded_len() >= bytes_max {
            for fragment in fragments(response, bytes_max) {
                out.push(&fragment);
            }
        } else {
            out.push(&response);
        }
    }
}

/// Splits a response between events so that each fragment is smaller than `bytes_max`, unless it is a single event.
/// The last one keeps the response's `fragment` flag.
fn fragments(mut response: pb::WatchResponse, bytes_max: usize) -> Vec<pb::WatchResponse> {
    let events = std::mem::take(&mut response.events);
    let empty_bytes = response.encoded_len() + 2;
    let mut parts = vec![response.clone()];
    let mut bytes = empty_bytes;
    for event in events {
        let length = event.encoded_len();
        let event_bytes = 1 + prost::length_delimiter_len(length) + length;
        let full = parts.last().is_some_and(|part| !part.events.is_empty()) && bytes + event_bytes >= bytes_max;
        if full {
            parts.push(response.clone());
            bytes = empty_bytes;
        }
        bytes += event_bytes;
        if let Some(part) = parts.last_mut() {
            part.events.push(event);
        }
    }
    let last = parts.len() - 1;
    for part in &mut parts[..last] {
        part.fragment = true;
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::mvccpb;

    fn response(values: &[usize]) -> pb::WatchResponse {
        let event = |bytes: &usize| mvccpb::Event {
            kv: Some(mvccpb::KeyValue { value: vec![0; *bytes].into(), ..Default::default() }),
            ..Default::default()
        };
        pb::WatchResponse { watch_id: 5, events: values.iter().map(event).collect(), ..Default::default() }
    }

    #[test]
    fn splits_between_events_and_flags_all_but_the_last_fragment() {
        for (values, expected) in [
            (&[10, 10][..], vec![2]),
            (&[60, 60, 60], vec![1, 1, 1]),
            (&[20, 20, 80, 10], vec![2, 1, 1]),
            (&[500, 10], vec![1, 1]),
        ] {
            let parts = fragments(response(values), 100);
            let sizes: Vec<_> = parts.iter().map(|part| part.events.len()).collect();
            assert_eq!(sizes, expected, "{values:?}");
            for (index, part) in parts.iter().enumerate() {
                assert_eq!((part.watch_id, part.fragment), (5, index + 1 < parts.len()));
                assert!(part.encoded_len() < 100 || part.events.len() == 1);
            }
        }
    }
}
