//! The transport between members: framing, connections and the handshake. It is independent of Raft.
//!
//! Each member keeps two long-lived connections to each peer, shared by all groups: one for heartbeats and one for
//! everything else. Requests are pipelined and matched to responses by id. Every queue is bounded, and a full one fails
//! immediately with [`PeerError::Overloaded`].

mod autopilot;
mod bulk;
mod client_calls;
mod compression;
mod connection;
pub(crate) mod error;
mod events;
pub(crate) mod fleet_call;
mod frame;
mod listen;
mod log_throttle;
mod pipeline;
mod probes;
mod round_trip;
mod server;
mod traffic;
mod witness;

pub(crate) use autopilot::{call_autopilot, serve_autopilot};
pub(crate) use compression::Compression;
pub(crate) use connection::Connection;
pub(crate) use listen::open_listeners;
pub(crate) use pipeline::{Pipeline, Slot, extra_slots};
pub(crate) use probes::probe_peers;
pub(crate) use server::{PeerService, UNKNOWN_REQUEST, no_replica, serve};
pub(crate) use traffic::Traffic;
pub(crate) use witness::Witness;

use crate::common::ids::Recipient;
#[cfg(feature = "metrics")]
use crate::common::metrics::Scrape;
use crate::common::stop_notice::StopNotice;
use crate::condition::Conditions;
use crate::data_dir::identity::DataIdentity;
use crate::env::{ByteStream, Env};
use crate::journal::Journal;
use futures::future::select_ok;
use parking_lot::Mutex;
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_core::MemberId;
use quorate_proto::peer as pb;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};

/// Addresses a connection to whichever member is at its URL.
const ANY_MEMBER: MemberId = MemberId::new(0);

/// Version of the peer protocol.
pub(crate) const PROTOCOL_VERSION: u32 = 1;

/// Maximum requests queued for one member.
const QUEUE_MAX: usize = 4096;

/// Bandwidth of the slowest supported link, 1 Mbit/s.
const LINK_BYTES_PER_MS: usize = 125;

/// Maximum peers with traffic metrics. A cluster has only a few members, so more implies misconfiguration.
const TRAFFIC_MAX: usize = 64;

/// Why a request to a peer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PeerError {
    /// Nothing was sent.
    #[error("cannot reach the member: {0}")]
    NotConnected(String),
    /// The peer rejected the handshake. Nothing was executed.
    #[error("the member rejected the connection: {0}")]
    Refused(String),
    /// The connection broke after the request was sent. The outcome is unknown.
    #[error("the connection to the member was lost")]
    Lost,
    /// The request timed out. The outcome is unknown.
    #[error("the request to the member timed out")]
    Timeout,
    /// The queue for this peer is full. Nothing was sent.
    #[error("too many requests are queued for the member")]
    Overloaded,
    /// The peer responded with an error.
    #[error("the member returned an error: {}", .0.text)]
    Failed(pb::Failure),
}

/// How long the sender of a snapshot tries to reconnect. Until then, it holds back compaction and the log's purge.
pub(crate) const SNAPSHOT_RESUME_TIMEOUT: Duration = Duration::from_secs(30);

/// Resolves to the response to a request.
pub(crate) type ResponseReceiver = oneshot::Receiver<Result<PeerResponse, PeerError>>;

/// A request that is queued for sending.
pub(crate) struct Outgoing {
    group: Recipient,
    request: PeerRequest,
    /// `None` if the peer need not respond.
    responder: Option<Responder>,
}

type Responder = oneshot::Sender<Result<PeerResponse, PeerError>>;

/// The ID of a request that needs no response. An older version responds anyway, and that response is ignored.
const ONE_WAY_ID: u64 = 0;

impl Outgoing {
    fn new(group: Recipient, request: PeerRequest) -> (Self, ResponseReceiver) {
        let (responder, receiver) = oneshot::channel();
        (Self { group, request, responder: Some(responder) }, receiver)
    }

    fn fail(self, error: PeerError) {
        if let Some(responder) = self.responder {
            // The caller may have stopped waiting.
            let _ = responder.send(Err(error));
        }
    }
}

/// This member's identity, as sent in the handshake.
#[derive(Clone, Debug, Default)]
pub(crate) struct Identity {
    pub cluster_id: u64,
    pub member_id: MemberId,
    pub data_dir_id: u64,
    /// `None` for connections that carry no votes or acknowledgements.
    pub witness: Option<Arc<Witness>>,
    pub compression: Arc<Compression>,
    /// The timeline of the default keyspace; 0 if it is not known.
    pub timeline: Arc<AtomicU64>,
}

impl From<&DataIdentity> for Identity {
    fn from(stored: &DataIdentity) -> Self {
        Self {
            cluster_id: stored.cluster_id.get(),
            member_id: stored.member_id,
            data_dir_id: stored.data_dir_id,
            ..Self::default()
        }
    }
}

impl Identity {
    fn hello(&self, to: MemberId) -> pb::Hello {
        pb::Hello {
            cluster_id: self.cluster_id,
            member_id: self.member_id.get(),
            data_dir_id: self.data_dir_id,
            protocol_version: PROTOCOL_VERSION,
            to_member_id: to.get(),
            tunnel: false,
            mark: self.witness.as_ref().map(|witness| witness.own_mark()),
            known_mark: self.witness.as_ref().and_then(|witness| witness.known_mark(to)),
            compression: Some(self.compression.describe()),
            timeline: self.timeline.load(Ordering::Relaxed),
        }
    }
}

/// Called when a peer reports that this member does not belong to the cluster.
pub(crate) type OnRejection = Arc<dyn Fn(pb::Refusal, &str) + Send + Sync>;

/// Looks up the data directory id that a member has published, if any.
pub(crate) type KnownDirectory = Arc<dyn Fn(MemberId) -> Option<u64> + Send + Sync>;

/// The links to all other members.
pub(crate) struct Peers {
    env: Arc<dyn Env>,
    identity: Identity,
    idle_timeout: Duration,
    on_rejection: OnRejection,
    known_directory: KnownDirectory,
    bulk_window: Semaphore,
    members: Mutex<HashMap<MemberId, Peer>>,
    /// Also covers peers that connected before this member learned of them.
    traffic: Mutex<BTreeMap<MemberId, Arc<Traffic>>>,
    /// How often this member, as leader, sent a follower nothing for two heartbeat intervals.
    pub(crate) late_heartbeats: AtomicU64,
    /// Signaled at any sign that a peer is on another timeline.
    pub(crate) timeline_alert: Arc<Notify>,
    /// Every replica of this member reports it to its peers.
    pub(crate) stop_notice: StopNotice,
    /// What each member said in its last response to a query of its health.
    pub(crate) is_newer_than_0_4: Mutex<BTreeMap<MemberId, bool>>,
    /// Of this member and its peers.
    pub(crate) conditions: Conditions,
    /// Write to it with [`Self::record_event`] and [`Self::report_problems`], which send the peers their copies.
    pub(crate) journal: Journal,
}

/// Where a member may be. The handshake tells whether it is there.
#[derive(Default)]
struct PeerUrls {
    /// From the membership.
    listed: Vec<String>,
    /// From the member itself. It may have moved while there was no leader to record that.
    reported: Vec<String>,
}

impl PeerUrls {
    fn in_dial_order(&self) -> Vec<String> {
        self.listed.iter().chain(self.reported.iter().filter(|url| !self.listed.contains(url))).cloned().collect()
    }
}

struct Peer {
    urls: Arc<Mutex<PeerUrls>>,
    queue: mpsc::Sender<Outgoing>,
    heartbeats: mpsc::Sender<Outgoing>,
    /// For [`Peers::call_for_client`], which starts it from `link`. Most members never need it.
    client_calls: Option<mpsc::Sender<Outgoing>>,
    link: connection::Link,
    runtime: tokio::runtime::Handle,
}

impl Peers {
    /// Does not connect yet. A connection is closed if it is silent for `idle_timeout` while requests are pending.
    pub(crate) fn new(
        env: Arc<dyn Env>,
        identity: Identity,
        idle_timeout: Duration,
        on_rejection: OnRejection,
        known_directory: KnownDirectory,
    ) -> Arc<Self> {
        let (members, traffic, late_heartbeats) = Default::default();
        let bulk_window = Semaphore::new(bulk::WINDOW);
        let conditions = Conditions::new(identity.member_id, idle_timeout);
        let journal = Journal::new(env.clone(), identity.member_id);
        Arc::new(Self {
            env,
            identity,
            idle_timeout,
            on_rejection,
            known_directory,
            bulk_window,
            members,
            traffic,
            late_heartbeats,
            timeline_alert: Arc::default(),
            stop_notice: StopNotice::default(),
            is_newer_than_0_4: Mutex::default(),
            conditions,
            journal,
        })
    }

    pub(crate) fn env(&self) -> &Arc<dyn Env> {
        &self.env
    }

    pub(crate) fn cluster_id(&self) -> u64 {
        self.identity.cluster_id
    }

    /// Sets the timeline that handshakes state.
    pub(crate) fn set_timeline(&self, timeline: u64) {
        self.identity.timeline.store(timeline, Ordering::Relaxed);
    }

    /// Whether a handshake states a timeline that is known to differ from this member's.
    pub(crate) fn is_other_timeline(&self, timeline: u64) -> bool {
        let own = self.identity.timeline.load(Ordering::Relaxed);
        own != 0 && timeline != 0 && own != timeline
    }

    /// Sets a member's URLs, and starts its links if it is new.
    pub(crate) fn set_urls(&self, member: MemberId, urls: Vec<String>) {
        let mut members = self.members.lock();
        match members.get(&member) {
            Some(peer) => peer.urls.lock().listed = urls,
            None => {
                let urls = Arc::new(Mutex::new(PeerUrls { listed: urls, reported: Vec::new() }));
                let link = connection::Link {
                    env: self.env.clone(),
                    identity: self.identity.clone(),
                    to: member,
                    urls: urls.clone(),
                    idle_timeout: self.idle_timeout,
                    on_rejection: self.on_rejection.clone(),
                    known_directory: self.known_directory.clone(),
                    traffic: self.traffic(member),
                    log_throttle: Arc::default(),
                };
                let (queue, requests) = mpsc::channel(QUEUE_MAX);
                tokio::spawn(link.clone().run(requests));
                let (heartbeats, receiver) = mpsc::channel(QUEUE_MAX);
                tokio::spawn(link.clone().run(receiver));
                let runtime = tokio::runtime::Handle::current();
                members.insert(member, Peer { urls, queue, heartbeats, client_calls: None, link, runtime });
            }
        }
    }

    /// Sets the URLs to try if a member is not at those of the membership.
    pub(crate) fn set_reported_urls(&self, member: MemberId, urls: &[String]) {
        if let Some(peer) = self.members.lock().get(&member) {
            peer.urls.lock().reported = urls.to_vec();
        }
    }

    /// Removes a member. Its connections close once their queues are drained.
    pub(crate) fn remove(&self, member: MemberId) {
        self.members.lock().remove(&member);
        self.traffic.lock().remove(&member);
        self.identity.witness.iter().for_each(|witness| witness.forget(member));
    }

    /// The members that have links.
    pub(crate) fn linked(&self) -> BTreeSet<MemberId> {
        self.members.lock().keys().copied().collect()
    }

    /// Whether the links to a member work. `None` while they are connecting for the first time, or after a break.
    pub(crate) fn reaches(&self, member: MemberId) -> Option<bool> {
        let traffic = self.traffic.lock();
        let Some(traffic) = traffic.get(&member) else { return Some(false) };
        if traffic.cannot_be_dialled.load(Ordering::Relaxed) {
            Some(false)
        } else {
            traffic.is_connected().then_some(true)
        }
    }

    /// Whether the latest attempt to connect to a member timed out, as it does if packets are dropped. Another caller
    /// then need not wait as long again.
    pub(crate) fn is_silent(&self, member: MemberId) -> bool {
        self.traffic.lock().get(&member).is_some_and(|traffic| *traffic.is_silent.borrow())
    }

    /// Resolves once a member [is silent](Self::is_silent).
    pub(crate) async fn wait_until_silent(&self, member: MemberId) {
        let traffic = self.traffic(member);
        // This cannot fail, because `traffic` has the sender.
        let _ = traffic.is_silent.subscribe().wait_for(|is_silent| *is_silent).await;
    }

    /// The traffic counters for a member.
    pub(crate) fn traffic(&self, member: MemberId) -> Arc<Traffic> {
        let mut traffic = self.traffic.lock();
        if traffic.len() >= TRAFFIC_MAX && !traffic.contains_key(&member) {
            // These counters are not exported.
            return Arc::default();
        }
        traffic.entry(member).or_default().clone()
    }

    /// The network's round-trip time to a member, if that has responded recently.
    pub(crate) fn round_trip(&self, member: MemberId) -> Option<Duration> {
        self.traffic.lock().get(&member)?.network_round_trip()
    }

    /// The time since a member last responded to a request of this one. `None` if it never has.
    pub(crate) fn since_response(&self, member: MemberId) -> Option<Duration> {
        self.traffic.lock().get(&member)?.since_response()
    }

    /// Adds the traffic metrics of all members.
    #[cfg(feature = "metrics")]
    pub(crate) fn scrape(&self, out: &mut Scrape) {
        traffic::scrape(out, self.identity.member_id, &self.traffic.lock());
    }

    /// Reports that a peer rejected this member on an established connection.
    pub(crate) fn report_rejection(&self, reason: pb::Refusal, message: &str) {
        (self.on_rejection)(reason, message);
    }

    /// Sends a request. Requests to one member are sent in order.
    pub(crate) fn send(&self, member: MemberId, group: Recipient, request: PeerRequest) -> ResponseReceiver {
        let (outgoing, receiver) = Outgoing::new(group, request);
        self.enqueue(member, outgoing, false);
        receiver
    }

    /// As [`Self::send`], without a response. The caller does not learn whether the request arrives.
    pub(crate) fn send_one_way(&self, member: MemberId, group: Recipient, request: PeerRequest) {
        self.enqueue(member, Outgoing { group, request, responder: None }, false);
    }

    /// Sends a small request on the heartbeats' connection, so that it never waits behind appends or their dialing.
    pub(crate) fn send_heartbeat(&self, member: MemberId, group: Recipient, request: PeerRequest) -> ResponseReceiver {
        let (outgoing, receiver) = Outgoing::new(group, request);
        self.enqueue(member, outgoing, true);
        receiver
    }

    fn enqueue(&self, member: MemberId, outgoing: Outgoing, is_heartbeat: bool) {
        let (rejected, error) = match self.members.lock().get(&member) {
            Some(peer) => {
                let queue = if is_heartbeat { &peer.heartbeats } else { &peer.queue };
                match queue.try_send(outgoing) {
                    Ok(()) => return,
                    Err(mpsc::error::TrySendError::Full(outgoing)) => {
                        self.traffic(member).send_failed();
                        (outgoing, PeerError::Overloaded)
                    }
                    Err(mpsc::error::TrySendError::Closed(outgoing)) => {
                        (outgoing, PeerError::NotConnected("the member was removed".into()))
                    }
                }
            }
            None => (outgoing, PeerError::NotConnected("no such member".into())),
        };
        rejected.fail(error);
    }

    /// Sends a request and waits for the response.
    pub(crate) async fn call(
        &self,
        member: MemberId,
        group: Recipient,
        request: PeerRequest,
        timeout: Duration,
    ) -> Result<PeerResponse, PeerError> {
        await_response(self.send(member, group, request), timeout).await
    }

    /// Performs a handshake with the peer at `url` and disconnects, to find out whether it rejects this member.
    pub(crate) async fn introduce(&self, url: &str) {
        let directory = None;
        let timeout = self.idle_timeout;
        let traffic = Arc::default();
        let dial = connection::Dial {
            identity: &self.identity,
            to: ANY_MEMBER,
            directory,
            connect_timeout: timeout,
            timeout,
            traffic,
        };
        if let Err((PeerError::Refused(message), reason)) =
            connection::connect(self.env.as_ref(), &dial, &[url.to_owned()]).await
        {
            (self.on_rejection)(reason, &message);
        }
    }

    /// Performs a handshake with a member and disconnects, so that the [`Witness`] hears what it knows. Dials all its
    /// `urls` at once.
    pub(crate) async fn greet(&self, member: MemberId, urls: &[String]) {
        if urls.is_empty() {
            return;
        }
        let timeout = self.idle_timeout;
        let dial = |url| Box::pin(Self::connect_once(self.env.as_ref(), &self.identity, url, timeout, timeout));
        // A peer that is down knows nothing.
        let _ = self.traffic(member).observe_dial(timeout, select_ok(urls.chunks(1).map(dial))).await;
    }

    /// Opens a dedicated connection, so that a snapshot does not delay other requests. `timeout` applies to each
    /// response.
    pub(crate) async fn connect_for_snapshot(
        &self,
        member: MemberId,
        timeout: Duration,
    ) -> Result<Connection, PeerError> {
        let urls = self.urls(member);
        let dial = connection::Dial {
            identity: &self.identity,
            to: member,
            directory: (self.known_directory)(member),
            connect_timeout: self.idle_timeout * 10,
            timeout,
            traffic: self.traffic(member),
        };
        connection::connect(self.env.as_ref(), &dial, &urls).await.map_err(|error| error.0)
    }

    pub(crate) fn compression(&self) -> &Arc<Compression> {
        &self.identity.compression
    }

    /// Sends one request on a temporary connection, for use before the links are up.
    pub(crate) async fn call_once(
        &self,
        member: MemberId,
        urls: &[String],
        group: Recipient,
        request: PeerRequest,
        connect_timeout: Duration,
        timeout: Duration,
    ) -> Result<PeerResponse, PeerError> {
        let dial = connection::Dial {
            identity: &self.identity,
            to: member,
            directory: (self.known_directory)(member),
            connect_timeout,
            timeout,
            traffic: self.traffic(member),
        };
        let connection = connection::connect(self.env.as_ref(), &dial, urls).await.map_err(|error| error.0)?;
        connection.call(group, request, timeout).await
    }

    /// Opens a stream for forwarded client calls. The member passes it to [`PeerService::tunnel`].
    pub(crate) async fn open_tunnel(&self, member: MemberId) -> Result<Box<dyn ByteStream>, PeerError> {
        let dial = connection::Dial {
            identity: &self.identity,
            to: member,
            directory: (self.known_directory)(member),
            connect_timeout: self.idle_timeout,
            timeout: self.idle_timeout,
            traffic: Arc::default(),
        };
        connection::open_tunnel(self.env.as_ref(), &dial, &self.urls(member)).await
    }

    /// Makes the next probe of `member` test whether large packets reach it.
    pub(crate) fn report_late_tunnel(&self, member: MemberId) {
        if let Some(peer) = self.members.lock().get(&member) {
            peer.link.traffic.has_late_tunnel.store(true, Ordering::Relaxed);
        }
    }

    /// A member's peer URLs, or none if it is unknown.
    pub(crate) fn urls(&self, member: MemberId) -> Vec<String> {
        self.members.lock().get(&member).map(|peer| peer.urls.lock().in_dial_order()).unwrap_or_default()
    }

    /// Connects to the first reachable of `urls`, whatever its member id. For a member that is not running Raft yet.
    pub(crate) async fn connect_once(
        env: &dyn Env,
        identity: &Identity,
        urls: &[String],
        connect_timeout: Duration,
        timeout: Duration,
    ) -> Result<Connection, PeerError> {
        let dial = connection::Dial {
            identity,
            to: ANY_MEMBER,
            directory: None,
            connect_timeout,
            timeout,
            traffic: Arc::default(),
        };
        connection::connect(env, &dial, urls).await.map_err(|error| error.0)
    }

    /// Fetches the membership from the first reachable of `urls`, for a member that does not know its own id yet. With
    /// `confirm`, the peer first tries to confirm that its view is current.
    pub(crate) async fn cluster_info(
        env: &dyn Env,
        urls: &[String],
        confirm: bool,
        timeout: Duration,
    ) -> Result<pb::ClusterInfoReply, PeerError> {
        let anonymous = Identity::default();
        let traffic = Arc::default();
        let dial = connection::Dial {
            identity: &anonymous,
            to: ANY_MEMBER,
            directory: None,
            connect_timeout: timeout,
            timeout,
            traffic,
        };
        let connection = connection::connect(env, &dial, urls).await.map_err(|e| e.0)?;
        let request = PeerRequest::ClusterInfo(pb::ClusterInfo { confirm });
        let PeerResponse::ClusterInfo(reply) = connection.call(Recipient::DEFAULT, request, timeout).await? else {
            return Err(PeerError::Lost);
        };
        Ok(reply)
    }
}

pub(crate) async fn await_response(receiver: ResponseReceiver, timeout: Duration) -> Result<PeerResponse, PeerError> {
    match tokio::time::timeout(timeout, receiver).await {
        Err(_elapsed) => Err(PeerError::Timeout),
        Ok(Err(_dropped)) => Err(PeerError::Lost),
        Ok(Ok(result)) => result,
    }
}

/// How long the slowest supported link takes to transfer `bytes`.
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis((bytes / LINK_BYTES_PER_MS) as u64)
}

#[cfg(test)]
impl Peers {
    /// Creates peers with a fixed identity and no-op callbacks.
    pub(crate) fn for_test(idle_timeout: Duration) -> Arc<Self> {
        let identity = Identity { cluster_id: 1, member_id: MemberId::new(1), data_dir_id: 1, ..Identity::default() };
        let env = Arc::new(crate::env::OsEnv::new());
        Self::new(env, identity, idle_timeout, Arc::new(|_: pb::Refusal, _: &str| {}), Arc::new(|_| None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn both_connections_to_a_member_dial_independently() {
        let member = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let timeout = Duration::from_secs(60);
        let peers = Peers::for_test(timeout);
        peers.set_urls(MemberId::new(2), vec![format!("http://{}", member.local_addr().unwrap())]);
        let (_silent, _) = member.accept().await.unwrap();
        let second = tokio::time::timeout(timeout / 2, member.accept()).await;
        assert!(second.is_ok(), "the second dial must not wait for the first handshake");
    }
}
