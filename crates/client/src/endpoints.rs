//! Tracks the health of a client's endpoints and orders them for load balancing.
//!
//! A failed endpoint is ejected for a limited time. Ejection only moves it to the end of the order, so a call can still
//! use it when the others have failed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_endpoint::{Endpoint, ParseError};
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use tonic::transport::{Channel, Endpoint as Settings};

use crate::connection::{Connection, State};
use crate::connector::Connector;
use crate::tls::Tls;
use crate::{ConnectOptions, Error};

const EJECTION_MIN: Duration = Duration::from_millis(250);
const EJECTION_MAX: Duration = Duration::from_secs(10);

/// HTTP/2's largest window, so that unread responses neither block other calls nor exhaust h2's budget for small
/// frames. Stream windows still limit memory.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// How long a connection attempt runs before calls also consider the next endpoint.
const HEAD_START: Duration = Duration::from_millis(100);

/// The head start when the next endpoint is ejected. A slow handshake is better than an open connection to a hung
/// server.
const HEAD_START_OVER_EJECTED: Duration = Duration::from_secs(1);

/// An endpoint with its connection and health.
#[derive(Debug)]
pub(crate) struct Backend {
    pub(crate) url: String,
    pub(crate) endpoint: Endpoint,
    pub(crate) connection: Connection,
    health: Arc<Mutex<Health>>,
    /// Whether its member is a voter in the client's zone.
    is_local: AtomicBool,
}

#[derive(Debug, Default)]
struct Health {
    consecutive_failures: u32,
    ejected_until: Option<Instant>,
    /// Whether its member has said that it leads the keyspace, and has not failed since.
    is_leader: bool,
}

impl Health {
    fn failed(&mut self) {
        let ejection = EJECTION_MAX.min(EJECTION_MIN * (1 << self.consecutive_failures.min(10)));
        self.consecutive_failures += 1;
        self.is_leader = false;
        self.ejected_until = self.ejected_until.max(Some(Instant::now() + ejection));
    }
}

impl Backend {
    pub(crate) fn new(address: &str, options: &ConnectOptions, tls: &Tls) -> Result<Self, Error> {
        let endpoint = parse(address, tls)?;
        let connection = connection(&endpoint, options, tls, |settings| settings)?;
        let url = endpoint.to_string();
        // The scheme's default port is shown only if the caller wrote it.
        let implied = if endpoint.is_tls() { ":443" } else { ":80" };
        let url = url.strip_suffix(implied).filter(|_| !address.contains(implied)).unwrap_or(&url).to_owned();
        Ok(Backend { url, endpoint, connection, health: Arc::default(), is_local: AtomicBool::new(false) })
    }

    pub(crate) fn is_local(&self) -> bool {
        self.is_local.load(Ordering::Relaxed)
    }

    pub(crate) fn set_local(&self, is_local: bool) {
        self.is_local.store(is_local, Ordering::Relaxed);
    }

    /// Whether it is connected and has not failed since its last success.
    pub(crate) fn is_healthy(&self) -> bool {
        self.connection.is_open() && self.health.lock().consecutive_failures == 0
    }

    /// Opens the backend's shared connection.
    pub(crate) fn open(&self) -> State {
        self.open_connection(&self.connection)
    }

    /// Opens a connection to this endpoint. A failure ejects the endpoint once, however many calls wait.
    pub(crate) fn open_connection(&self, connection: &Connection) -> State {
        let health = self.health.clone();
        connection.open(move || health.lock().failed())
    }

    pub(crate) fn succeeded(&self) {
        let mut health = self.health.lock();
        *health = Health { is_leader: health.is_leader, ..Health::default() };
    }

    pub(crate) fn set_leader(&self, is_leader: bool) {
        self.health.lock().is_leader = is_leader;
    }

    /// Ejects the endpoint for a period that doubles with each consecutive failure.
    pub(crate) fn failed(&self) {
        self.health.lock().failed();
    }

    /// Ejects the endpoint for `duration`, or until its next success.
    pub(crate) fn eject(&self, duration: Duration) {
        self.health.lock().ejected_until = Some(Instant::now() + duration);
    }

    fn ejected_until(&self) -> Option<Instant> {
        self.health.lock().ejected_until.filter(|until| *until > Instant::now())
    }
}

pub(crate) fn parse(address: &str, tls: &Tls) -> Result<Endpoint, Error> {
    Endpoint::parse_client(address, tls.is_configured()).map_err(|error| match error {
        ParseError::Empty => Error::InvalidArgument(error.to_string()),
        _ => Error::InvalidArgument(format!("endpoint {:?}: {error}", address.trim())),
    })
}

/// An unopened connection to `endpoint`. `adjust` changes its HTTP/2 settings.
pub(crate) fn connection(
    endpoint: &Endpoint,
    options: &ConnectOptions,
    tls: &Tls,
    adjust: impl FnOnce(Settings) -> Settings,
) -> Result<Connection, Error> {
    let invalid = |e: tonic::transport::Error| Error::InvalidArgument(format!("endpoint \"{endpoint}\": {e}"));
    let scheme = if endpoint.is_tls() { "https" } else { "http" };
    let settings = Settings::from_shared(format!("{scheme}://{}", endpoint.authority())).map_err(invalid)?;
    let settings = adjust(
        settings
            .http2_keep_alive_interval(options.ping_interval)
            .keep_alive_timeout(options.ping_timeout)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            // Late responses to calls that timed out must not close the connection.
            .http2_max_local_error_reset_streams(None),
    );
    match &options.connector {
        Some(connector) => {
            connector(settings.connect_timeout(options.connect_timeout)).map(Connection::External).map_err(invalid)
        }
        None => Connector::new(endpoint.clone(), settings, options, tls).map(Connection::new),
    }
}

/// Waits for the first of `candidates` whose connection is usable or has failed; `None` if there are no candidates.
///
/// Each gets a head start on the next, so that an unresponsive endpoint delays calls only briefly.
pub(crate) async fn connect_any(
    candidates: &[Arc<Backend>],
    open: impl Fn(&Backend) -> Result<State, Status>,
) -> Option<(Arc<Backend>, Result<Channel, Status>)> {
    let mut pending = None;
    for (index, backend) in candidates.iter().enumerate() {
        let attempt = match open(backend) {
            Ok(State::Connecting(attempt)) => attempt,
            Ok(State::Ready(channel)) => return Some((backend.clone(), Ok(channel))),
            Err(status) => return Some((backend.clone(), Err(status))),
        };
        let next_is_worse = backend.ejected_until().is_none()
            && candidates.get(index + 1).is_some_and(|next| next.ejected_until().is_some());
        let until = attempt.started + if next_is_worse { HEAD_START_OVER_EJECTED } else { HEAD_START };
        let pending = pending.get_or_insert_with(FuturesUnordered::new);
        let backend = backend.clone();
        pending.push(async move { (backend, State::Connecting(attempt).ready().await) });
        if let Ok(first) = timeout_at(until, pending.next()).await {
            return first;
        }
    }
    pending?.next().await
}

/// All endpoints of a client: at least one.
#[derive(Debug)]
pub(crate) struct Endpoints {
    /// The configured endpoints.
    list: Vec<Arc<Backend>>,
    /// The members that hold the selected keyspace. They need not be in `list`.
    replicas: Vec<Arc<Backend>>,
    next_index: AtomicUsize,
}

impl Endpoints {
    pub(crate) fn new(list: Vec<Arc<Backend>>) -> Result<Self, Error> {
        if list.is_empty() {
            return Err(Error::InvalidArgument("no endpoints given".into()));
        }
        // Start at a random index, so that clients that start together spread over the endpoints.
        let next_index = AtomicUsize::new(rand::random_range(0..list.len()));
        Ok(Endpoints { list, replicas: Vec::new(), next_index })
    }

    /// The same configured endpoints, with other replicas.
    pub(crate) fn with_replicas(&self, replicas: impl IntoIterator<Item = Arc<Backend>>) -> Self {
        let mut replicas: Vec<_> = replicas.into_iter().collect();
        // Several members may advertise one load balancer.
        replicas.sort_by(|a, b| a.url.cmp(&b.url));
        replicas.dedup_by(|a, b| a.url == b.url);
        Endpoints { list: self.list.clone(), replicas, next_index: AtomicUsize::new(rand::random::<u16>().into()) }
    }

    pub(crate) fn replicas(&self) -> &[Arc<Backend>] {
        &self.replicas
    }

    /// The configured endpoints.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Backend>> {
        self.list.iter()
    }

    /// The number of endpoints that a call can try.
    pub(crate) fn len(&self) -> usize {
        self.list.len() + self.connected_replicas().filter(|replica| !contains(&self.list, replica)).count()
    }

    /// Calls never dial a replica, because its URL may be unreachable from here.
    fn connected_replicas(&self) -> impl Iterator<Item = &Arc<Backend>> {
        self.replicas.iter().filter(|replica| replica.connection.is_open())
    }

    /// The endpoints not in `tried`, best first: healthy replicas, other healthy endpoints, replicas that have not
    /// responded since a failure, then the rest by the end of their ejection. Within each of the first two groups,
    /// local ones come first and the order is round-robin.
    pub(crate) fn candidates(&self, tried: &[Arc<Backend>]) -> Vec<Arc<Backend>> {
        self.candidates_from(self.next_index.fetch_add(1, Ordering::Relaxed), tried)
    }

    /// Like [`Self::candidates`], with the rotation starting at `start` modulo the number of endpoints.
    pub(crate) fn candidates_from(&self, start: usize, tried: &[Arc<Backend>]) -> Vec<Arc<Backend>> {
        let replicas = local_first(self.connected_replicas(), start);
        let mut candidates = local_first(self.list.iter().filter(|backend| !contains(&replicas, backend)), start);
        candidates.splice(..0, replicas);
        candidates.retain(|backend| !contains(tried, backend));
        // Cached, because other calls change health during the sort.
        candidates.sort_by_cached_key(|backend| {
            // A frozen member's connection stays open, so the end of its ejection does not show that it is back. The
            // placement lookup finds that out without stalling a call.
            let is_failed_replica = contains(&self.replicas, backend) && !backend.is_healthy();
            (backend.ejected_until(), is_failed_replica)
        });
        candidates
    }
}

/// Moves the leader to the front, unless that would take a call out of the client's zone. A follower there is as fast.
pub(crate) fn prefer_leader(candidates: &mut [Arc<Backend>]) {
    let stays_local = candidates.first().is_some_and(|first| first.is_local());
    let is_preferred = |it: &Arc<Backend>| it.health.lock().is_leader && (it.is_local() || !stays_local);
    if let Some(position) = candidates.iter().position(is_preferred) {
        candidates[..=position].rotate_right(1);
    }
}

fn local_first<'a>(backends: impl Iterator<Item = &'a Arc<Backend>>, start: usize) -> Vec<Arc<Backend>> {
    let (mut local, mut all): (Vec<_>, Vec<_>) = backends.cloned().partition(|backend| backend.is_local());
    // Rotated separately, so that each group shares its load evenly.
    for group in [&mut local, &mut all] {
        let first = start.checked_rem(group.len()).unwrap_or(0);
        group.rotate_left(first);
    }
    all.splice(..0, local);
    all
}

fn contains(backends: &[Arc<Backend>], backend: &Arc<Backend>) -> bool {
    backends.iter().any(|other| Arc::ptr_eq(other, backend))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoints(n: usize) -> Endpoints {
        let options = ConnectOptions::new();
        let tls = Tls::new(&ConnectOptions::new()).unwrap();
        let list = (0..n).map(|i| Arc::new(Backend::new(&format!("host{i}:1"), &options, &tls).unwrap())).collect();
        let endpoints = Endpoints::new(list).unwrap();
        endpoints.next_index.store(0, Ordering::Relaxed);
        endpoints
    }

    fn picked(endpoints: &Endpoints, times: usize) -> String {
        let pick =
            |_| endpoints.candidates(&[])[0].url.trim_start_matches("http://host").trim_end_matches(":1").to_owned();
        (0..times).map(pick).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn healthy_endpoints_rotate_and_failed_ones_return() {
        let endpoints = endpoints(3);
        assert_eq!(picked(&endpoints, 6), "012012");
        endpoints.list[1].failed();
        assert_eq!(picked(&endpoints, 6), "022022");
        tokio::time::advance(EJECTION_MIN + Duration::from_millis(1)).await;
        assert_eq!(picked(&endpoints, 6), "012012");
    }

    #[tokio::test(start_paused = true)]
    async fn local_endpoints_share_all_calls_while_one_is_healthy() {
        let endpoints = endpoints(5);
        endpoints.list[1..3].iter().for_each(|endpoint| endpoint.set_local(true));
        assert_eq!(picked(&endpoints, 6), "121212");
        endpoints.list[1].failed();
        assert_eq!(picked(&endpoints, 6), "222222");
        endpoints.list[2].failed();
        assert_eq!(picked(&endpoints, 6), "034034");
        tokio::time::advance(EJECTION_MIN + Duration::from_millis(1)).await;
        assert_eq!(picked(&endpoints, 6), "121212");
    }

    #[tokio::test(start_paused = true)]
    async fn connected_replicas_share_all_calls_while_one_is_healthy() {
        let tls = Tls::new(&ConnectOptions::new()).unwrap();
        let backend = |address, options| Arc::new(Backend::new(address, options, &tls).unwrap());
        let unopened = ConnectOptions::new();
        let open = ConnectOptions::new().connector(|to| Ok(to.connect_lazy()));
        let both = backend("host1:1", &open);
        let replica = backend("host2:1", &open);
        let configured = Endpoints::new(vec![backend("host0:1", &unopened), both.clone()]).unwrap();
        let endpoints = configured.with_replicas([both.clone(), replica.clone(), backend("host3:1", &unopened)]);
        endpoints.next_index.store(0, Ordering::Relaxed);
        assert_eq!((endpoints.len(), endpoints.candidates_from(0, &[]).len()), (3, 3));
        assert_eq!(picked(&endpoints, 4), "1212");
        both.failed();
        assert_eq!(picked(&endpoints, 4), "2222");
        replica.failed();
        assert_eq!(picked(&endpoints, 4), "0000");
        tokio::time::advance(EJECTION_MAX).await;
        assert_eq!(picked(&endpoints, 4), "0000", "the replicas may still be frozen");
        replica.succeeded();
        assert_eq!(picked(&endpoints, 4), "2222");
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_failures_eject_longer_until_a_success() {
        let endpoints = endpoints(2);
        for _ in 0..40 {
            endpoints.list[0].failed();
        }
        tokio::time::advance(EJECTION_MAX - Duration::from_millis(1)).await;
        assert_eq!(picked(&endpoints, 2), "11");
        endpoints.list[0].succeeded();
        assert_eq!(picked(&endpoints, 2), "01");
    }

    #[tokio::test(start_paused = true)]
    async fn ejected_endpoints_are_still_tried_once_per_round() {
        let endpoints = endpoints(2);
        endpoints.list.iter().for_each(|endpoint| endpoint.failed());
        let first = endpoints.candidates(&[]).remove(0);
        let second = endpoints.candidates(std::slice::from_ref(&first)).remove(0);
        assert!(!Arc::ptr_eq(&first, &second));
        assert!(endpoints.candidates(&[first, second]).is_empty());
    }
}
