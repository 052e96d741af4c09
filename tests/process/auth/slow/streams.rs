//! When a token expires, its open streams keep their existing watches and renewals, but cannot create new watches.

use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::auth::calls::{drain, get, put, rejection, request, show, single, watch_request};
use crate::auth::deviations::WATCH_AUTH_ERRORS;
use crate::auth::expiry::with_expiring_tokens;
use crate::auth::other::lease_grant;
use crate::auth::pair::{Pair, Side};
use crate::auth::users::auth_disable;

const LEASE: i64 = 0x11;

/// The ID of the existing watch. It is not 0, because etcd 3.5.1 rejects a watch with ID 0 and then forgets the watch
/// that has this ID.
const WATCHER: i64 = 5;

/// Streams of one server.
struct Streams {
    watches: mpsc::Sender<WatchRequest>,
    watch_responses: Streaming<WatchResponse>,
    renewals: mpsc::Sender<LeaseKeepAliveRequest>,
    renewal_responses: Streaming<LeaseKeepAliveResponse>,
}

impl Streams {
    /// Opens a watch stream and a keep-alive stream. Sends the first request on each, because a server may not respond
    /// before it, and returns the responses to the renewal and the watch as well.
    async fn open(side: &Side, user: &str) -> Result<(Streams, String, String), String> {
        let (watches, requests) = mpsc::channel(4);
        let create = WatchCreateRequest { key: "a/1".into(), watch_id: WATCHER, ..Default::default() };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        watches.send(create).await.expect("channel capacity");
        let requests = request(ReceiverStream::new(requests), side.credentials(user));
        let watch_responses = WatchClient::new(side.channel(0).clone()).watch(requests).await;
        let (renewals, requests) = mpsc::channel(4);
        renewals.send(LeaseKeepAliveRequest { id: LEASE }).await.expect("channel capacity");
        let requests = request(ReceiverStream::new(requests), side.credentials(user));
        let renewal_responses = LeaseClient::new(side.channel(0).clone()).lease_keep_alive(requests).await;
        let mut streams = Streams {
            watches,
            watch_responses: watch_responses.map_err(|status| rejection(&status))?.into_inner(),
            renewals,
            renewal_responses: renewal_responses.map_err(|status| rejection(&status))?.into_inner(),
        };
        let renewal = streams.renewal().await;
        let watch = streams.receive().await;
        if !renewal.starts_with("ok") || !watch.contains("created: true, canceled: false") {
            return Err(format!("{renewal}, {watch}"));
        }
        Ok((streams, renewal, watch))
    }

    /// Every step of the test has one response.
    async fn receive(&mut self) -> String {
        format!("{:?}", drain(&mut self.watch_responses, 1).await)
    }

    async fn send(&mut self, request: WatchRequest) -> String {
        self.watches.send(request).await.expect("the stream is open");
        self.receive().await
    }

    async fn renew(&mut self) -> String {
        self.renewals.send(LeaseKeepAliveRequest { id: LEASE }).await.expect("the stream is open");
        self.renewal().await
    }

    async fn renewal(&mut self) -> String {
        show(self.renewal_responses.message().await.map(|response| response.expect("the stream is open")))
    }
}

/// The same streams on both servers.
struct Both {
    theirs: Streams,
    ours: Streams,
}

impl Both {
    async fn send(&mut self, pair: &mut Pair, label: &str, request: WatchRequest) {
        let (theirs, ours) = tokio::join!(self.theirs.send(request.clone()), self.ours.send(request));
        pair.compare("ann", label.to_owned(), theirs, ours);
    }

    async fn renew(&mut self, pair: &mut Pair) {
        let (theirs, ours) = tokio::join!(self.theirs.renew(), self.ours.renew());
        assert!(ours.starts_with("ok"), "{ours}");
        pair.compare("ann", "lease keep-alive on the open stream".to_owned(), theirs, ours);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_streams_outlive_a_token_as_in_etcd() {
    let Some(mut pair) = with_expiring_tokens().await else { return };
    pair.run_with_new_token(1, "ann", &lease_grant(LEASE, 600)).await;
    let open = async |side: &Side| Streams::open(side, "ann").await;
    let ((theirs, their_renewal, their_watch), (ours, our_renewal, our_watch)) =
        tokio::join!(pair.theirs.with_new_token(2, "ann", &open), pair.ours.with_new_token(2, "ann", &open));
    let mut both = Both { theirs, ours };
    pair.compare("ann", "lease keep-alive".to_owned(), their_renewal, our_renewal);
    pair.compare("ann", "watch".to_owned(), their_watch, our_watch);

    pair.wait_for_expiry("ann").await;
    pair.compare_at(0, "ann", get(&single("a/1"))).await;
    both.send(&mut pair, "watch more", watch_request(&single("a/2"))).await;
    both.renew(&mut pair).await;
    pair.run_with_new_token(0, "root", &put("a/1")).await;
    let (theirs, ours) = tokio::join!(both.theirs.receive(), both.ours.receive());
    assert!(ours.contains("a/1"), "{ours}");
    pair.compare("ann", "the existing watch".to_owned(), theirs, ours);

    // An open stream keeps using its original token.
    pair.log_in("ann", "pw").await;
    both.send(&mut pair, "watch more with another token elsewhere", watch_request(&single("a/2"))).await;
    let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: WATCHER });
    both.send(&mut pair, "cancel", WatchRequest { request_union: Some(cancel) }).await;
    both.renew(&mut pair).await;
    pair.run_with_new_token(0, "root", &auth_disable()).await;
    pair.finish(8, &[WATCH_AUTH_ERRORS]).await;
}
