//! Tests the hub against a scripted server. No stream is opened: the tests take requests from the outbox and inject
//! responses.

use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::mvccpb::{self, KeyValue};
use std::assert_matches;

use super::*;
use crate::ConnectOptions;

/// The receiving side of a watch.
struct Reader {
    batches: mpsc::Receiver<Batch>,
    end: Arc<Mutex<Option<Error>>>,
    confirmed: oneshot::Receiver<Result<i64, Error>>,
    _alive: oneshot::Sender<()>,
}

impl Reader {
    /// Describes what has arrived since the last call: event revisions, progress notifications and the final error.
    fn read(&mut self) -> String {
        let mut seen = Vec::new();
        while let Ok(batch) = self.batches.try_recv() {
            if batch.events.is_empty() {
                seen.push(format!("progress {}", batch.revision));
            }
            seen.extend(batch.events.iter().map(|event| event.kv.mod_revision.to_string()));
        }
        seen.extend(self.end.lock().take().map(|error| error.to_string()));
        seen.join(", ")
    }

    fn confirmation(&mut self) -> Option<Result<i64, Error>> {
        self.confirmed.try_recv().ok()
    }
}

fn hub_with(options: ConnectOptions) -> Hub {
    let (_, commands) = mpsc::channel(1);
    Hub::new(Arc::new(Transport::connect(&["127.0.0.1:1"], options).unwrap()), commands)
}

fn hub() -> Hub {
    hub_with(ConnectOptions::new())
}

fn watch(hub: &mut Hub, buffer: usize) -> Reader {
    let (sender, batches) = mpsc::channel(buffer);
    let (confirm, confirmed) = oneshot::channel();
    let (alive, reader) = oneshot::channel();
    let end = Arc::new(Mutex::new(None));
    let request = WatchCreateRequest { key: "k".into(), ..Default::default() };
    hub.handle(Input::Command(Command::Create(Create {
        request,
        binding: Binding::Cluster,
        batches: sender,
        reader,
        end: end.clone(),
        confirm,
    })));
    Reader { batches, end, confirmed, _alive: alive }
}

/// Drains and describes the hub's outbox.
fn sent(hub: &mut Hub) -> String {
    let text = |request: WatchRequest| match request.request_union.unwrap() {
        RequestUnion::CreateRequest(create) => format!("create {} from {}", create.watch_id, create.start_revision),
        RequestUnion::CancelRequest(cancel) => format!("cancel {}", cancel.watch_id),
        RequestUnion::ProgressRequest(_) => "progress".to_owned(),
    };
    hub.outbox.drain(..).map(text).collect::<Vec<_>>().join(", ")
}

fn respond(hub: &mut Hub, watch_id: i64, revision: i64, change: impl FnOnce(&mut WatchResponse)) {
    let header = Some(ResponseHeader { revision, ..Default::default() });
    let mut response = WatchResponse { header, watch_id, ..Default::default() };
    change(&mut response);
    hub.handle(Input::Response(response));
}

fn created(hub: &mut Hub, watch_id: i64, revision: i64) {
    respond(hub, watch_id, revision, |response| response.created = true);
}

fn rejected(hub: &mut Hub, watch_id: i64, reason: &str) {
    respond(hub, watch_id, 9, |response| {
        response.created = true;
        response.canceled = true;
        response.cancel_reason = reason.to_owned();
    });
}

fn events(hub: &mut Hub, watch_id: i64, revisions: &[i64]) {
    respond(hub, watch_id, *revisions.last().unwrap(), |response| {
        let event = |revision: &i64| {
            let kv = KeyValue { key: "k".into(), mod_revision: *revision, ..Default::default() };
            mvccpb::Event { kv: Some(kv), ..Default::default() }
        };
        response.events = revisions.iter().map(event).collect();
    });
}

/// Fails the stream and skips the backoff.
fn reconnect(hub: &mut Hub) {
    hub.handle(Input::Lost(Status::unavailable("gone")));
    assert!(matches!(hub.stream_state, StreamState::Waiting(_)));
    hub.handle(Input::Retry);
}

#[tokio::test]
async fn confirmations_are_matched_by_id_or_else_by_order() {
    let mut hub = hub();
    let mut a = watch(&mut hub, 8);
    let mut b = watch(&mut hub, 8);
    let mut c = watch(&mut hub, 8);
    assert_eq!(sent(&mut hub), "create 1 from 0, create 2 from 0, create 3 from 0");
    // This confirmation is out of order but has a known id.
    created(&mut hub, 2, 5);
    assert_eq!((a.confirmation(), b.confirmation()), (None, Some(Ok(5))));
    // A rejection without an id applies to the oldest pending watch. An id assigned by the server is adopted.
    rejected(&mut hub, -1, "no");
    assert_eq!(a.confirmation(), Some(Err(Error::WatchCanceled { reason: "no".into() })));
    created(&mut hub, 70, 6);
    assert_eq!(c.confirmation(), Some(Ok(6)));
    events(&mut hub, 70, &[7]);
    events(&mut hub, 2, &[8]);
    assert_eq!((b.read(), c.read()), ("8".into(), "7".into()));
}

#[tokio::test]
async fn a_new_stream_resumes_each_watch_at_its_cursor() {
    let mut hub = hub();
    let mut a = watch(&mut hub, 8);
    let mut b = watch(&mut hub, 8);
    let mut c = watch(&mut hub, 8);
    created(&mut hub, 1, 5);
    created(&mut hub, 2, 5);
    events(&mut hub, 1, &[6, 7]);
    sent(&mut hub);
    reconnect(&mut hub);
    // The third watch was never confirmed, so it still has no start revision.
    assert_eq!(sent(&mut hub), "create 4 from 8, create 5 from 6, create 6 from 0");
    created(&mut hub, 4, 9);
    created(&mut hub, 5, 9);
    created(&mut hub, 6, 9);
    // An event with an id from the old stream is ignored.
    events(&mut hub, 1, &[8]);
    events(&mut hub, 4, &[8]);
    events(&mut hub, 5, &[6, 8]);
    assert_eq!((a.read(), b.read(), c.read()), ("6, 7, 8".into(), "6, 8".into(), "".into()));
    assert_eq!(c.confirmation(), Some(Ok(9)));
}

#[tokio::test]
async fn a_full_watch_is_paused_and_resumes_at_its_cursor() {
    let mut hub = hub();
    let mut slow = watch(&mut hub, 1);
    created(&mut hub, 1, 1);
    sent(&mut hub);
    events(&mut hub, 1, &[2]);
    events(&mut hub, 1, &[3]);
    assert_eq!(sent(&mut hub), "cancel 1");
    // An event that was already in flight, followed by the response to the cancel request.
    events(&mut hub, 1, &[4]);
    respond(&mut hub, 1, 4, |response| response.canceled = true);
    // The paused watch is not recreated on a new stream.
    let _other = watch(&mut hub, 1);
    reconnect(&mut hub);
    assert_eq!(sent(&mut hub), "create 3 from 0");
    assert_eq!(slow.read(), "2");
    let drained = hub.drained.next().await.unwrap();
    hub.handle(Input::Drained(drained));
    assert_eq!(sent(&mut hub), "create 4 from 3");
    created(&mut hub, 3, 4);
    created(&mut hub, 4, 4);
    events(&mut hub, 4, &[3, 4]);
    assert_eq!(slow.read(), "3, 4");
}

#[tokio::test]
async fn a_watch_dropped_before_its_confirmation_is_canceled_after_it() {
    let mut hub = hub();
    let dropped = watch(&mut hub, 8);
    let mut kept = watch(&mut hub, 8);
    sent(&mut hub);
    drop(dropped);
    let key = hub.dropped.next().await.unwrap();
    hub.handle(Input::Dropped(key));
    created(&mut hub, 1, 5);
    assert_eq!(sent(&mut hub), "cancel 1");
    created(&mut hub, 2, 5);
    events(&mut hub, 2, &[6]);
    assert_eq!(kept.read(), "6");
    // Dropping the last watch closes the stream.
    drop(kept);
    let key = hub.dropped.next().await.unwrap();
    hub.handle(Input::Dropped(key));
    assert!(matches!(hub.stream_state, StreamState::Idle));
}

#[tokio::test]
async fn progress_advances_the_resume_revision() {
    let mut hub = hub();
    let mut reader = watch(&mut hub, 8);
    created(&mut hub, 1, 5);
    // The watch did not request progress notifications, so this only moves its cursor.
    respond(&mut hub, 1, 20, |_| {});
    assert_eq!(reader.read(), "");
    respond(&mut hub, ALL_WATCHES, 30, |_| {});
    assert_eq!(reader.read(), "progress 30");
    sent(&mut hub);
    reconnect(&mut hub);
    assert_eq!(sent(&mut hub), "create 2 from 31");
}

#[tokio::test]
async fn a_permanent_stream_error_ends_all_watches() {
    let mut hub = hub();
    let mut waiting = watch(&mut hub, 8);
    let mut live = watch(&mut hub, 8);
    created(&mut hub, 2, 5);
    hub.handle(Input::Lost(Status::permission_denied("etcdserver: permission denied")));
    assert!(waiting.confirmation().unwrap().unwrap_err().is_permission_denied());
    assert_eq!(live.read(), "etcdserver: permission denied");
    assert!(matches!(hub.stream_state, StreamState::Idle));
}

#[tokio::test(start_paused = true)]
async fn token_rejections_are_retried_for_a_limited_time() {
    let mut hub = hub_with(ConnectOptions::new().user("app", "secret"));
    let mut reader = watch(&mut hub, 8);
    let reason = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
    let started = Instant::now();
    let mut round = 0;
    loop {
        round += 1;
        assert_eq!(sent(&mut hub), format!("create {round} from 0"));
        rejected(&mut hub, round, reason);
        let StreamState::Waiting(until) = hub.stream_state else { break };
        assert!(reader.confirmation().is_none());
        sleep_until(until).await;
        hub.handle(Input::Retry);
    }
    assert_matches!(reader.confirmation(), Some(Err(Error::WatchCanceled { .. })));
    assert!(
        round > 6 && started.elapsed() <= crate::auth::TOKEN_BACKOFF_TOTAL_MAX,
        "{round} in {:?}",
        started.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn an_unavailable_rejection_is_retried_with_growing_backoff() {
    let mut hub = hub();
    let mut other = watch(&mut hub, 8);
    let mut rejected_watch = watch(&mut hub, 8);
    created(&mut hub, 1, 5);
    created(&mut hub, 2, 5);
    events(&mut hub, 2, &[6, 7]);
    sent(&mut hub);
    reconnect(&mut hub);
    let started = Instant::now();
    for id in (3..19).step_by(2) {
        assert_eq!(sent(&mut hub), format!("create {id} from 6, create {} from 8", id + 1));
        created(&mut hub, id, 9);
        rejected(&mut hub, id + 1, "rpc error: code = Unavailable desc = etcdserver: no leader");
        let StreamState::Waiting(until) = hub.stream_state else { panic!("expected a retry") };
        sleep_until(until).await;
        hub.handle(Input::Retry);
    }
    assert!(started.elapsed() > Duration::from_secs(1), "{:?}", started.elapsed());
    created(&mut hub, 19, 9);
    created(&mut hub, 20, 9);
    events(&mut hub, 20, &[8]);
    assert_eq!((other.read(), rejected_watch.read()), ("".into(), "6, 7, 8".into()));
}

#[tokio::test]
async fn permission_denied_is_retried_once_with_a_new_token() {
    let mut hub = hub_with(ConnectOptions::new().user("app", "secret"));
    let mut other = watch(&mut hub, 8);
    let mut reader = watch(&mut hub, 8);
    created(&mut hub, 1, 5);
    sent(&mut hub);
    rejected(&mut hub, 2, "rpc error: code = PermissionDenied desc = etcdserver: permission denied");
    hub.handle(Input::Retry);
    assert_eq!(sent(&mut hub), "create 3 from 6, create 4 from 0");
    created(&mut hub, 3, 5);
    rejected(&mut hub, 4, "rpc error: code = PermissionDenied desc = etcdserver: permission denied");
    assert_matches!(reader.confirmation(), Some(Err(Error::WatchCanceled { .. })));
    events(&mut hub, 3, &[6]);
    assert_eq!(other.read(), "6");
}

#[tokio::test]
async fn an_unresponsive_endpoint_gets_half_of_the_callers_timeout() {
    let options = ConnectOptions::new().timeout(Duration::from_secs(8));
    let transport = Transport::connect(&["127.0.0.1:1", "127.0.0.1:2"], options).unwrap();
    let hub = Hub::new(Arc::new(transport), mpsc::channel(1).1);
    assert_eq!(hub.attempt_timeout(), Duration::from_secs(4));
}

#[tokio::test]
async fn a_watch_does_not_resume_in_a_keyspace_that_was_created_again() {
    let mut hub = hub();
    let reader = watch(&mut hub, 4);
    for (watch_id, cluster_id) in (1..).zip([7, 0, 7, 8]) {
        if watch_id > 1 {
            reconnect(&mut hub);
        }
        assert_eq!(*reader.end.lock(), None);
        respond(&mut hub, watch_id, 20, |response| {
            response.created = true;
            response.header.as_mut().unwrap().cluster_id = cluster_id;
        });
    }
    assert_eq!(*reader.end.lock(), Some(Error::WatchCompacted { compact_revision: 20 }));
}

#[tokio::test]
async fn a_denied_watch_is_a_permission_error() {
    let mut hub = hub();
    let mut reader = watch(&mut hub, 4);
    rejected(&mut hub, -1, "rpc error: code = PermissionDenied desc = etcdserver: permission denied");
    assert!(reader.confirmation().unwrap().unwrap_err().is_permission_denied());
}
