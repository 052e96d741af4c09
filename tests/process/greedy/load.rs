//! Runs greedy clients, and counts what happens to their connections and calls.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use quorate_tests::pki::{self, Stream};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::call::Call;
use super::clients::{COUNTS_MIB, Greedy, Habit, Opening, Sending};
use super::site::{Entrance, Protocol};

/// More than a member accepts by default.
const SOCKETS_MAX: u64 = 17_000;
/// The file descriptors that the rest of the test needs.
const DESCRIPTORS_RESERVED: u64 = 1_000;
/// The gRPC calls of one habit are spread over this many connections, so that no limit on one of them stops it.
const GRPC_CONNECTIONS: usize = 16;
/// The connections of each habit when several clients run, for each [`COUNTS_MIB`]. With more, the first habits would take
/// all of a keyspace's connections, and the others would test nothing.
const SHARED_CONNECTIONS: usize = 2;
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(200);

/// On the test's runtime, the greedy clients would starve the bystander while they build their requests.
static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime"));

/// What happened to one connection or call.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Sent,
    Accepted,
    /// A limit's response, or a broken connection.
    Refused(String),
    /// The member did not understand the call, or its caller has no right to it.
    Invalid(String),
}

impl Outcome {
    fn of_status(status: &Status) -> Outcome {
        let text = format!("{:?}: {:.100}", status.code(), status.message());
        match status.code() {
            Code::Ok => Outcome::Accepted,
            Code::InvalidArgument | Code::NotFound | Code::Unimplemented => Outcome::Invalid(text),
            Code::PermissionDenied | Code::Unauthenticated => Outcome::Invalid(text),
            _ => Outcome::Refused(text),
        }
    }

    fn of_http(response: &[u8]) -> Outcome {
        let response = String::from_utf8_lossy(&response[..response.len().min(1024)]);
        let code = response.split(' ').nth(1).unwrap_or("closed");
        let text = format!("{code}: {:.100}", response.split_once("\r\n\r\n").unwrap_or_default().1.trim());
        match code {
            "200" => Outcome::Accepted,
            "400" | "401" | "403" | "404" | "501" => Outcome::Invalid(text),
            _ => Outcome::Refused(text),
        }
    }
}

/// The number of each outcome, by client.
#[derive(Clone, Default)]
pub struct Tally(Arc<Mutex<Counts>>);

type Counts = BTreeMap<(&'static str, Outcome), usize>;

impl Tally {
    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().expect("no client panics while counting")
    }

    fn sum(&self, is_counted: impl Fn(&Outcome) -> bool) -> usize {
        self.counts().iter().filter(|((_, outcome), _)| is_counted(outcome)).map(|(_, count)| count).sum()
    }

    /// Grows as long as the clients get anywhere.
    pub fn progress(&self) -> usize {
        self.sum(|outcome| matches!(outcome, Outcome::Sent | Outcome::Accepted))
    }

    pub fn has_outcome_of(&self, client: &str) -> bool {
        self.counts().keys().any(|(name, _)| *name == client)
    }

    pub fn has_invalid_calls(&self) -> bool {
        self.sum(|outcome| matches!(outcome, Outcome::Invalid(_))) > 0
    }

    pub fn has_met_nospace(&self) -> bool {
        self.sum(|outcome| matches!(outcome, Outcome::Refused(text) if text.contains("database space exceeded"))) > 0
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.counts().iter().try_for_each(|((name, outcome), count)| writeln!(f, "    {name}: {count} × {outcome:?}"))
    }
}

/// Starts the clients. Dropping the result closes their connections.
pub fn start(clients: &[&Greedy], entrance: &Entrance, memory_mib: u32, tally: &Tally) -> JoinSet<()> {
    let habits: Vec<_> =
        clients.iter().flat_map(|client| client.habits.iter().map(|&habit| (client.name, habit))).collect();
    let scale = (memory_mib / COUNTS_MIB) as usize;
    let sockets_max = allowed_sockets() / habits.len();
    let sockets_max = if clients.len() > 1 { sockets_max.min(SHARED_CONNECTIONS * scale) } else { sockets_max };
    let grpc_connections = GRPC_CONNECTIONS.min(sockets_max);
    let _runtime = RUNTIME.enter();
    let mut tasks = JoinSet::new();
    for (name, habit) in habits {
        let runner = Runner { name, entrance: entrance.clone(), tally: tally.clone() };
        match (habit, entrance.protocol) {
            _ if !can_run(habit, entrance) => {}
            (Habit::Connect(count, opening), _) => {
                let opening = opening(entrance).expect("the habit can run");
                tasks.spawn(runner.connect((count * scale).min(sockets_max), opening, false));
            }
            (Habit::Hold(count, sending, call), Protocol::Grpc) => {
                for _ in 0..grpc_connections {
                    tasks.spawn(runner.clone().hold_grpc((count * scale).div_ceil(grpc_connections), sending, call));
                }
            }
            (Habit::Hold(count, sending, call), Protocol::Json | Protocol::Metrics) => {
                let opening = Opening::AfterTls(runner.json_request(&call(), sending));
                tasks.spawn(runner.connect((count * scale).min(sockets_max), opening, true));
            }
            (Habit::Repeat(count, call), Protocol::Grpc) => {
                let connections = count.min(grpc_connections);
                for _ in 0..connections {
                    tasks.spawn(runner.clone().repeat_grpc(count / connections, call));
                }
            }
            (Habit::Repeat(count, call), Protocol::Json | Protocol::Metrics) => {
                for _ in 0..count.min(sockets_max) {
                    tasks.spawn(runner.clone().repeat_json(call));
                }
            }
        }
    }
    tasks
}

/// Whether the port has what the habit needs.
pub fn can_run(habit: Habit, entrance: &Entrance) -> bool {
    match (habit, entrance.protocol) {
        (Habit::Connect(_, opening), _) => opening(entrance).is_some(),
        (Habit::Hold(..) | Habit::Repeat(..), Protocol::Grpc) => true,
        (Habit::Hold(_, _, call) | Habit::Repeat(_, call), Protocol::Json) => call().json_path.is_some(),
        (Habit::Hold(..) | Habit::Repeat(..), Protocol::Metrics) => false,
    }
}

fn allowed_sockets() -> usize {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("a process may raise its soft limit");
    maximum.map_or(SOCKETS_MAX, |maximum| maximum.saturating_sub(DESCRIPTORS_RESERVED).min(SOCKETS_MAX)) as usize
}

/// Runs one habit of one client.
#[derive(Clone)]
struct Runner {
    name: &'static str,
    entrance: Entrance,
    tally: Tally,
}

impl Runner {
    /// Returns whether the client got anywhere.
    fn count(&self, outcome: Result<Outcome>) -> bool {
        let outcome = outcome.unwrap_or_else(|error| Outcome::Refused(format!("{:.100}", error.to_string())));
        let is_progress = matches!(outcome, Outcome::Sent | Outcome::Accepted);
        *self.tally.counts().entry((self.name, outcome)).or_default() += 1;
        is_progress
    }

    async fn socket(&self) -> Result<Box<dyn Stream>> {
        Ok(pki::connect(&self.entrance.url, self.entrance.certificate_keyspace).await?)
    }

    async fn socket_without_tls(&self) -> Result<Box<dyn Stream>> {
        Ok(Box::new(TcpStream::connect(self.entrance.url.authority().context("a host")?.as_str()).await?))
    }

    /// With `reads_status`, each connection reads the start of its HTTP response before it freezes.
    async fn connect(self, count: usize, opening: Opening, reads_status: bool) {
        let (bytes, skips_tls) = match opening {
            Opening::BeforeTls(bytes) => (Bytes::from(bytes), true),
            Opening::AfterTls(bytes) => (Bytes::from(bytes), false),
        };
        let mut connections = JoinSet::new();
        for _ in 0..count {
            match if skips_tls { self.socket_without_tls().await } else { self.socket().await } {
                Ok(socket) => _ = connections.spawn(self.clone().send_and_freeze(socket, bytes.clone(), reads_status)),
                Err(error) => _ = self.count(Err(error)),
            }
        }
        std::future::pending().await
    }

    async fn send_and_freeze(self, mut socket: Box<dyn Stream>, bytes: Bytes, reads_status: bool) {
        self.count(Ok(Outcome::Sent));
        let exchange = async {
            socket.write_all(&bytes).await?;
            socket.flush().await?;
            if reads_status {
                let mut start = [0; 1024];
                let length = socket.read(&mut start).await?;
                self.count(Ok(Outcome::of_http(&start[..length])));
            }
            anyhow::Ok(())
        };
        if let Err(error) = exchange.await {
            self.count(Err(error));
            return;
        }
        std::future::pending().await
    }

    fn json_request(&self, call: &Call, sending: Sending) -> Vec<u8> {
        let (body, is_complete) = body(call.json_message(), sending);
        let length = body.len() + usize::from(!is_complete);
        [self.entrance.json_head(call.json_path.expect("the habit can run"), length, "close"), body].concat()
    }

    async fn repeat_json(self, call: fn() -> Call) {
        let exchange = async || {
            let mut socket = self.socket().await?;
            socket.write_all(&self.json_request(&call(), Sending::Whole)).await?;
            let mut response = Vec::new();
            socket.read_to_end(&mut response).await?;
            anyhow::Ok(Outcome::of_http(&response))
        };
        loop {
            if !self.count(exchange().await) {
                tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
            }
        }
    }

    /// The connection lives as long as `tasks`.
    async fn grpc_connection(&self, tasks: &mut JoinSet<()>) -> Result<SendRequest<Bytes>> {
        let mut builder = h2::client::Builder::new();
        // By default, the client would disconnect once it has many small frames that are unread.
        builder.data_frame_budget(usize::MAX);
        let (connection, driver) = builder.handshake(self.socket().await?).await?;
        // Calls report the connection's error.
        tasks.spawn(async move { drop(driver.await) });
        Ok(connection)
    }

    async fn start_call(
        &self,
        connection: &SendRequest<Bytes>,
        path: &str,
        (body, is_complete): (Bytes, bool),
    ) -> Result<(ResponseFuture, SendStream<Bytes>)> {
        let mut request = http::Request::post(format!("{}{}", self.entrance.url, &path[1..]))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if let Some(token) = &self.entrance.token {
            request = request.header("token", token);
        }
        let (response, mut requests) = connection.clone().ready().await?.send_request(request.body(())?, false)?;
        if !body.is_empty() {
            // If the member has already ended the call, the response says why.
            let _ = requests.send_data(body, is_complete);
        }
        Ok((response, requests))
    }

    async fn hold_grpc(self, count: usize, sending: Sending, call: fn() -> Call) {
        let call = call();
        let (body, is_complete) = body(call.grpc_message(), sending);
        let body = Bytes::from(body);
        let mut tasks = JoinSet::new();
        let start_all = async {
            let connection = self.grpc_connection(&mut tasks).await?;
            for _ in 0..count {
                let call = self.start_call(&connection, call.grpc_path, (body.clone(), is_complete)).await?;
                tasks.spawn(self.clone().hold_call(call));
                tokio::task::yield_now().await;
            }
            anyhow::Ok(())
        };
        if let Err(error) = start_all.await {
            self.count(Err(error));
        }
        std::future::pending().await
    }

    async fn hold_call(self, (response, _requests): (ResponseFuture, SendStream<Bytes>)) {
        self.count(Ok(Outcome::Sent));
        match response.await {
            Ok(response) => {
                let status = Status::from_header_map(response.headers());
                self.count(Ok(status.as_ref().map_or(Outcome::Accepted, Outcome::of_status)));
                std::future::pending().await
            }
            Err(error) => _ = self.count(Err(error.into())),
        }
    }

    /// Reconnects whenever the connection ends.
    async fn repeat_grpc(self, count: usize, call: fn() -> Call) {
        loop {
            let mut tasks = JoinSet::new();
            match self.grpc_connection(&mut tasks).await {
                Ok(connection) => {
                    for _ in 0..count {
                        tasks.spawn(self.clone().repeat_call(connection.clone(), call));
                    }
                    tasks.join_next().await;
                }
                Err(error) => _ = self.count(Err(error)),
            }
            tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
        }
    }

    async fn repeat_call(self, connection: SendRequest<Bytes>, call: fn() -> Call) {
        loop {
            if !self.count(self.complete_call(&connection, call()).await) {
                tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
            }
        }
    }

    async fn complete_call(&self, connection: &SendRequest<Bytes>, call: Call) -> Result<Outcome> {
        let (response, _requests) =
            self.start_call(connection, call.grpc_path, (call.grpc_message().into(), true)).await?;
        Ok(Outcome::of_status(&read_to_end(response.await?).await?))
    }
}

/// The bytes to send, and whether they end the request.
fn body(mut message: Vec<u8>, sending: Sending) -> (Vec<u8>, bool) {
    match sending {
        Sending::Whole => (message, true),
        Sending::AllButTheEnd => {
            // JSON ends with a line break, without which it would still be complete.
            message.truncate(message.len() - 2);
            (message, false)
        }
        Sending::Stream(copies) => (message.repeat(copies), false),
    }
}

async fn read_to_end(mut response: http::Response<RecvStream>) -> Result<Status> {
    while let Some(data) = response.body_mut().data().await {
        response.body_mut().flow_control().release_capacity(data?.len())?;
    }
    let trailers = response.body_mut().trailers().await?;
    Status::from_header_map(trailers.as_ref().unwrap_or(response.headers())).context("the call ended without a status")
}
