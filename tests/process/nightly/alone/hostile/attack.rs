//! Abusive clients. Each kind runs against every member until stopped and counts its outcomes.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use prost::Message;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use quorate_testkit::wait::WAIT_TIMEOUT;
use quorate_tests::client::{Client, bytes, prefix_end};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_stream::StreamExt;
use tonic::{Code, Status, Streaming};

use super::{HUGE_VALUES, wire};

const SMALL_REQUEST_CLIENTS: usize = 30;
/// Their values exceed the memory for requests. Below that, writes only wait.
const LARGE_WRITERS: usize = 16;
const LISTERS: usize = 4;
const SLOW_LISTERS: usize = 40;
const SLOW_WATCHERS: usize = 20;
const WATCHERS: usize = 3000;
const SILENT_CONNECTIONS: usize = 200;
const STREAMS: u32 = 10_000;

/// The key of a huge value.
pub fn huge_key(number: usize) -> String {
    format!("huge/{number:03}")
}

/// Outcome counts by kind of attacker.
#[derive(Debug, Default)]
pub struct Outcomes(Mutex<BTreeMap<&'static str, BTreeMap<String, usize>>>);

impl Outcomes {
    fn count<T>(&self, kind: &'static str, outcome: &Result<T, Status>) {
        let label = match outcome {
            Ok(_) => "done".to_owned(),
            Err(status) => format!("{:?}: {}", status.code(), status.message()),
        };
        self.count_as(kind, label);
    }

    fn count_as(&self, kind: &'static str, label: String) {
        let mut outcomes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *outcomes.entry(kind).or_default().entry(label).or_default() += 1;
    }

    /// Whether each limit has rejected a request with the expected error.
    pub fn has_reached_every_limit(&self) -> bool {
        let outcomes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_rejected = |kind| {
            outcomes.get(kind).is_some_and(|outcomes| outcomes.keys().any(|label| label.contains("too many requests")))
        };
        ["values", "lists", "leases", "watches"].into_iter().all(is_rejected)
    }
}

impl fmt::Display for Outcomes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcomes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (kind, outcomes) in &*outcomes {
            for (label, count) in outcomes {
                writeln!(f, "  {kind}: {count} × {label:.120}")?;
            }
        }
        Ok(())
    }
}

/// The state shared by the attackers of one member.
#[derive(Clone)]
struct Attacker {
    endpoint: String,
    stop: Arc<AtomicBool>,
    outcomes: Arc<Outcomes>,
}

/// A running attack.
pub struct Attack {
    stop: Arc<AtomicBool>,
    outcomes: Arc<Outcomes>,
    tasks: Vec<JoinHandle<()>>,
}

impl Attack {
    /// Starts every kind of attacker against each endpoint.
    pub fn start(endpoints: &[String]) -> Attack {
        let mut attack = Attack { stop: Arc::default(), outcomes: Arc::default(), tasks: Vec::new() };
        for endpoint in endpoints {
            let attacker =
                Attacker { endpoint: endpoint.clone(), stop: attack.stop.clone(), outcomes: attack.outcomes.clone() };
            attack.spawn_many(SMALL_REQUEST_CLIENTS, || attacker.clone().send_small_requests());
            attack.spawn_many(LARGE_WRITERS, || attacker.clone().write_large_values());
            attack.spawn_many(LISTERS, || attacker.clone().list());
            attack.spawn_many(1, || attacker.clone().list_slowly());
            attack.spawn_many(SLOW_WATCHERS, || attacker.clone().watch_slowly());
            attack.spawn_many(1, || attacker.clone().create_too_many_watches());
            attack.spawn_many(1, || attacker.clone().grant_too_many_leases());
            attack.spawn_many(1, || attacker.clone().open_idle_connections());
            attack.spawn_many(1, || attacker.clone().send_garbage());
            attack.spawn_many(1, || attacker.clone().flood());
        }
        attack
    }

    fn spawn_many<F: Future<Output = ()> + Send + 'static>(&mut self, count: usize, attacker: impl Fn() -> F) {
        self.tasks.extend((0..count).map(|_| tokio::spawn(attacker())));
    }

    /// The outcomes so far.
    pub fn outcomes(&self) -> &Outcomes {
        &self.outcomes
    }

    /// Stops the attackers and closes their connections.
    ///
    /// # Panics
    /// When an attacker panicked.
    pub async fn finish(self) -> Arc<Outcomes> {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await.expect("an attacker does not panic");
        }
        self.outcomes
    }
}

impl Attacker {
    fn is_running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    fn client(&self) -> Client {
        Client::new(&self.endpoint, WAIT_TIMEOUT)
    }

    fn address(&self) -> &str {
        self.endpoint.trim_start_matches("http://")
    }

    async fn wait_for_stop(&self) {
        while self.is_running() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Sends small requests back to back.
    async fn send_small_requests(self) {
        let client = self.client();
        while self.is_running() {
            self.outcomes.count("calls", &client.put("hammer", "x").await);
            self.outcomes.count("calls", &client.get("hammer", false).await);
        }
    }

    /// Writes 1 MiB values, four at a time.
    async fn write_large_values(self) {
        let client = self.client();
        let value = bytes(&"y".repeat(1 << 20));
        let mut number = 0;
        while self.is_running() {
            let put = |number: usize| {
                let key = bytes(&huge_key(number % HUGE_VALUES));
                let request = PutRequest { key, value: value.clone(), ..PutRequest::default() };
                let client = client.clone();
                async move { client.with_deadline(client.kv().put(request)).await }
            };
            number += 4;
            let (a, b, c, d) = tokio::join!(put(number), put(number + 1), put(number + 2), put(number + 3));
            for outcome in [a, b, c, d] {
                self.outcomes.count("values", &outcome);
            }
            // Enough to reach the limits without filling the disk.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Reads all huge values repeatedly.
    async fn list(self) {
        let client = self.client();
        let request = RangeRequest { key: bytes("huge/"), range_end: prefix_end("huge/"), ..RangeRequest::default() };
        while self.is_running() {
            let mut kv = client.kv().max_decoding_message_size(usize::MAX);
            self.outcomes.count("lists", &client.with_deadline(kv.range(request.clone())).await);
        }
    }

    /// Requests all huge values and never reads the responses.
    async fn list_slowly(self) {
        let request = RangeRequest { key: bytes("huge/"), range_end: prefix_end("huge/"), ..RangeRequest::default() };
        let message = wire::message(1, &request.encode_to_vec());
        let payload = [wire::PREFACE, &wire::call(1, "/etcdserverpb.KV/Range"), &message].concat();
        let mut open = Vec::new();
        for _ in 0..SLOW_LISTERS {
            open.extend(wire::send(self.address(), &payload).await.ok());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        self.wait_for_stop().await;
    }

    /// Watches the huge values and never reads the events.
    async fn watch_slowly(self) {
        let client = self.client();
        let (requests, stream) = tokio::sync::mpsc::channel(1);
        // The channel has capacity for this request.
        let _ = requests.send(create("huge/")).await;
        let stream = tokio_stream::wrappers::ReceiverStream::new(stream);
        let responses = client.with_deadline(client.watch().watch(stream)).await;
        self.outcomes.count("slow watches", &responses);
        self.wait_for_stop().await;
    }

    /// Exceeds the limit of watches per stream.
    async fn create_too_many_watches(self) {
        let client = self.client();
        let requests = tokio_stream::iter((0..WATCHERS).map(|number| create(&format!("watched/{number}"))));
        let requests = requests.chain(tokio_stream::pending());
        match client.with_deadline(client.watch().watch(requests)).await {
            Ok(responses) => self.count_watchers(responses).await,
            Err(status) => self.outcomes.count::<()>("watches", &Err(status)),
        }
        self.wait_for_stop().await;
    }

    async fn count_watchers(&self, mut responses: Streaming<WatchResponse>) {
        for _ in 0..WATCHERS {
            match tokio::time::timeout(WAIT_TIMEOUT, responses.next()).await {
                Ok(Some(Ok(response))) if response.canceled => {
                    self.outcomes.count_as("watches", response.cancel_reason)
                }
                Ok(Some(Ok(_))) => self.outcomes.count_as("watches", "created".to_owned()),
                Ok(Some(Err(status))) => return self.outcomes.count::<()>("watches", &Err(status)),
                Ok(None) | Err(_) => return,
            }
        }
    }

    /// Exceeds the limit of leases.
    async fn grant_too_many_leases(self) {
        let client = self.client();
        while self.is_running() {
            let request = LeaseGrantRequest { ttl: 3600, id: 0 };
            let outcome = client.with_deadline(client.lease().lease_grant(request)).await;
            self.outcomes.count("leases", &outcome);
            if outcome.is_err_and(|status| status.code() == Code::ResourceExhausted) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }

    /// Opens connections that stall partway through the HTTP/2 preface.
    async fn open_idle_connections(self) {
        let mut open = Vec::new();
        for number in 0..SILENT_CONNECTIONS {
            let partial_preface = wire::PREFACE.get(..number % wire::PREFACE.len()).unwrap_or_default();
            open.extend(wire::send(self.address(), partial_preface).await.ok());
        }
        self.outcomes.count_as("silent connections", format!("{}", open.len()));
        self.wait_for_stop().await;
    }

    /// Sends non-HTTP bytes, oversized headers and malformed messages.
    async fn send_garbage(self) {
        let garbage = [
            vec![0xff; 4096],
            format!("GET /version HTTP/1.1\r\nHost: x\r\nX: {}\r\n\r\n", "x".repeat(100_000)).into_bytes(),
            [wire::PREFACE, b"\x00\x00\x05\x01\x04\x00\x00\x00\x01\xff\xff\xff\xff\xff"].concat(),
            [wire::PREFACE, &wire::call(1, "/etcdserverpb.KV/Txn"), &wire::message(1, &[0xff; 2000])].concat(),
        ];
        for payload in garbage.iter().cycle() {
            if !self.is_running() {
                break;
            }
            // The member may close the connection before the write completes.
            self.outcomes
                .count_as("garbage", wire::send(self.address(), payload).await.map_or("closed", |_| "sent").to_owned());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// HTTP/2 rapid reset: opens and immediately resets thousands of streams per connection.
    async fn flood(self) {
        let calls = |first: u32| {
            let streams = (first..first + STREAMS).map(|number| 2 * number + 1);
            streams.flat_map(|stream| [wire::call(stream, "/etcdserverpb.KV/Put"), wire::reset(stream)].concat())
        };
        let flood = [wire::PREFACE, &calls(0).collect::<Vec<u8>>()].concat();
        while self.is_running() {
            let closed = match wire::send(self.address(), &flood).await {
                Ok(stream) => is_closed_soon(stream).await,
                Err(_) => true,
            };
            self.outcomes.count_as("floods", if closed { "closed" } else { "tolerated" }.to_owned());
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

fn create(prefix: &str) -> WatchRequest {
    let create =
        WatchCreateRequest { key: bytes(prefix), range_end: prefix_end(prefix), ..WatchCreateRequest::default() };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// Whether the member closes the connection within two seconds.
async fn is_closed_soon(mut stream: TcpStream) -> bool {
    let end = async {
        let mut buffer = [0; 4096];
        while stream.read(&mut buffer).await.is_ok_and(|length| length > 0) {}
    };
    tokio::time::timeout(Duration::from_secs(2), end).await.is_ok()
}
