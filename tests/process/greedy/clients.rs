//! The table of greedy clients. Anything new that a client can make a member hold needs a row here.

use rand::Rng;

use super::call::{Call, Field, Value};
use super::site::{Entrance, LARGE_PREFIX, LEASE, LOCK, PASSWORD, Protocol, ROLE, SMALL_BYTES, SMALL_KEY, USER};
use super::wire;

/// The memory for which the counts in [`CLIENTS`] are given. They grow in proportion.
pub const COUNTS_MIB: u32 = 128;

/// The number of prefixes that stored keys are spread over, so that they can be deleted in parts.
pub const KEY_PARTS: u8 = 64;

/// One way to make a member hold memory.
pub struct Greedy {
    pub name: &'static str,
    pub habits: &'static [Habit],
    pub leaves: Leaves,
}

/// What remains once the client has gone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Leaves {
    Nothing,
    /// Deletes and a compaction free these.
    Keys,
    /// Leases, users or roles, which an operator has to remove one by one.
    Records,
}

/// What a client does. All habits of a client run at once.
#[derive(Clone, Copy)]
pub enum Habit {
    /// Opens this many connections, sends these bytes on each, and freezes. `None` means that the port has no such thing.
    Connect(usize, fn(&Entrance) -> Option<Opening>),
    /// Starts this many calls, and reads no response.
    Hold(usize, Sending, fn() -> Call),
    /// Keeps this many calls in flight, and reads their responses. The number does not grow with the memory.
    Repeat(usize, fn() -> Call),
}

/// The first bytes of a connection.
pub enum Opening {
    BeforeTls(Vec<u8>),
    AfterTls(Vec<u8>),
}

/// How much of its request a call sends.
#[derive(Clone, Copy)]
pub enum Sending {
    Whole,
    AllButTheEnd,
    /// This many copies, on a stream that stays open.
    Stream(usize),
}

use Habit::{Connect, Hold, Repeat};
use Sending::{AllButTheEnd, Stream, Whole};

const fn holds(name: &'static str, habits: &'static [Habit]) -> Greedy {
    Greedy { name, habits, leaves: Leaves::Nothing }
}

const fn stores(name: &'static str, leaves: Leaves, habits: &'static [Habit]) -> Greedy {
    Greedy { name, habits, leaves }
}

pub const CLIENTS: &[Greedy] = &[
    holds("silent-connections", &[Connect(17_000, |_| Some(Opening::BeforeTls(Vec::new())))]),
    holds("idle-connections", &[Connect(17_000, one_request)]),
    holds("unfinished-handshakes", &[Connect(5_000, unfinished_handshake)]),
    holds("unfinished-headers", &[Connect(5_000, unfinished_headers)]),
    holds("unfinished-websocket-frames", &[Connect(500, unfinished_websocket_frame)]),
    holds("garbage", &[Connect(500, garbage), Connect(100, malformed_request)]),
    holds("reset-streams", &[Connect(10, reset_streams)]),
    holds("frozen-sockets", &[Connect(64, many_reads)]),
    holds("unread-requests", &[Connect(500, requests_behind_unread_responses)]),
    holds("half-sent-logins", &[Hold(16_000, AllButTheEnd, || login("x".repeat(16_000)))]),
    holds("half-sent-values", &[Hold(300, AllButTheEnd, put_large)]),
    holds("logins", &[Hold(20_000, Whole, || login(PASSWORD.into()))]),
    holds("tokens", &[Repeat(32, || login(PASSWORD.into()))]),
    holds("small-requests", &[Repeat(2_000, || range(vec![key("missing")])), Repeat(200, put_tiny)]),
    holds("large-requests", &[Repeat(200, put_large)]),
    holds("large-lists", &[Repeat(64, || range(large_keys()))]),
    holds("unread-small-responses", &[Hold(6_000, Whole, read_small)]),
    holds("unread-large-responses", &[Hold(200, Whole, || range(large_keys()))]),
    holds("unread-range-streams", &[Hold(200, Whole, range_stream)]),
    holds("unread-previous-values", &[Hold(4_000, Whole, touch_small)]),
    holds("unread-snapshots", &[Hold(200, Whole, snapshot)]),
    holds("hashes", &[Repeat(64, || Call::new("/etcdserverpb.Maintenance/HashKV", "/maintenance/hashkv", vec![]))]),
    holds("idle-watch-streams", &[Hold(30_000, Stream(0), || watch(Vec::new()))]),
    holds("health-watches", &[Hold(30_000, Whole, health_watch)]),
    holds("watchers", &[Hold(32, Stream(20_000), || watch(vec![key("quiet")]))]),
    holds("unread-events", &[Hold(4_000, Stream(1), || watch(vec![key(SMALL_KEY)])), Repeat(1, put_small)]),
    holds("unread-history", &[Hold(200, Stream(10), watch_history)]),
    holds("keep-alive-streams", &[Hold(30_000, Stream(1), keep_alive), Hold(32, Stream(20_000), keep_alive)]),
    holds("lock-waiters", &[Hold(20_000, Whole, lock)]),
    holds("election-observers", &[Hold(20_000, Whole, observe)]),
    stores("long-keys", Leaves::Keys, &[Repeat(4, || put_keys(4_000))]),
    stores("short-keys", Leaves::Keys, &[Repeat(8, || put_keys(8))]),
    stores("revisions", Leaves::Keys, &[Repeat(256, put_tiny)]),
    stores("leases", Leaves::Records, &[Repeat(256, grant)]),
    stores("users", Leaves::Records, &[Repeat(16, add_user)]),
    stores("roles", Leaves::Records, &[Repeat(16, add_role)]),
    stores("permissions", Leaves::Records, &[Repeat(16, grant_permission)]),
];

/// The prefix of one of the [`KEY_PARTS`].
pub fn key_part(part: u8) -> String {
    format!("stored/{part}/")
}

/// Bytes that do not compress.
pub fn random_bytes(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    rand::rng().fill_bytes(&mut bytes);
    bytes
}

fn one_request(entrance: &Entrance) -> Option<Opening> {
    Some(Opening::AfterTls(match entrance.protocol {
        Protocol::Grpc => [wire::PREFACE, &whole_call(entrance, 1, &range(vec![key("missing")]))].concat(),
        Protocol::Json | Protocol::Metrics => b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(),
    }))
}

fn unfinished_handshake(entrance: &Entrance) -> Option<Opening> {
    Some(Opening::BeforeTls(if entrance.has_tls() {
        wire::unfinished_client_hello()
    } else {
        wire::PREFACE[..20].to_vec()
    }))
}

fn unfinished_headers(entrance: &Entrance) -> Option<Opening> {
    Some(Opening::AfterTls(match entrance.protocol {
        Protocol::Grpc => [wire::PREFACE, &wire::unfinished_headers()].concat(),
        Protocol::Json | Protocol::Metrics => {
            format!("GET /livez HTTP/1.1\r\nX: {}", "x".repeat(48 << 10)).into_bytes()
        }
    }))
}

fn unfinished_websocket_frame(entrance: &Entrance) -> Option<Opening> {
    let head = "GET /v3/watch HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
    // A masked text frame of 1 MiB. The mask is zero, and its four bytes are missing at the end.
    let frame = [&[0x81, 0xff][..], &(1_u64 << 20).to_be_bytes(), &vec![0; 1 << 20]].concat();
    (entrance.protocol == Protocol::Json).then(|| Opening::AfterTls([head.as_bytes(), &frame].concat()))
}

fn garbage(entrance: &Entrance) -> Option<Opening> {
    let preface = if entrance.protocol == Protocol::Grpc { wire::PREFACE } else { &[] };
    Some(Opening::AfterTls([preface, &random_bytes(4096)].concat()))
}

fn malformed_request(entrance: &Entrance) -> Option<Opening> {
    let call = wire::call(1, "/etcdserverpb.KV/Txn", entrance.token.as_deref());
    let body = wire::body(1, &[&[0, 0, 0, 8, 0][..], &[0xff; 0x800]].concat());
    (entrance.protocol == Protocol::Grpc).then(|| Opening::AfterTls([wire::PREFACE, &call, &body].concat()))
}

fn reset_streams(entrance: &Entrance) -> Option<Opening> {
    let reset = |stream| [wire::call(stream, "/etcdserverpb.KV/Put", entrance.token.as_deref()), wire::reset(stream)];
    let frames: Vec<Vec<u8>> = (1..20_000).step_by(2).flat_map(reset).collect();
    (entrance.protocol == Protocol::Grpc).then(|| Opening::AfterTls([wire::PREFACE, &frames.concat()].concat()))
}

fn many_reads(entrance: &Entrance) -> Option<Opening> {
    const READS: usize = 200;
    let call = read_small();
    Some(Opening::AfterTls(match entrance.protocol {
        Protocol::Grpc => {
            let calls = (1..).step_by(2).take(READS).flat_map(|stream| whole_call(entrance, stream, &call));
            [wire::PREFACE, &wire::wide_windows(), &calls.collect::<Vec<u8>>()].concat()
        }
        Protocol::Json => {
            let body = call.json_message();
            [entrance.json_head(call.json_path?, body.len(), "keep-alive"), body].concat().repeat(READS)
        }
        Protocol::Metrics => b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n".repeat(READS),
    }))
}

/// Fills the connection's window with requests that the member cannot take, because their responses are not read.
fn requests_behind_unread_responses(entrance: &Entrance) -> Option<Opening> {
    let call = watch(vec![key("quiet")]);
    let message = call.grpc_message();
    let requests = message.repeat(15_000 / message.len());
    let stream = |stream| {
        [wire::call(stream, call.grpc_path, entrance.token.as_deref()), wire::data(stream, &requests).repeat(4)]
            .concat()
    };
    let streams: Vec<u8> = (1..).step_by(2).take(16).flat_map(stream).collect();
    let opening = [wire::PREFACE, &wire::closed_windows(), &wire::filler(), &streams].concat();
    (entrance.protocol == Protocol::Grpc).then_some(Opening::AfterTls(opening))
}

fn whole_call(entrance: &Entrance, stream: u32, call: &Call) -> Vec<u8> {
    [wire::call(stream, call.grpc_path, entrance.token.as_deref()), wire::body(stream, &call.grpc_message())].concat()
}

fn key(key: impl Into<Vec<u8>>) -> Field {
    (1, "key", Value::Bytes(key.into()))
}

fn large_keys() -> Vec<Field> {
    vec![key(LARGE_PREFIX), (2, "range_end", Value::Bytes(format!("{LARGE_PREFIX}~").into()))]
}

fn range(fields: Vec<Field>) -> Call {
    Call::new("/etcdserverpb.KV/Range", "/kv/range", fields)
}

fn read_small() -> Call {
    range(vec![key(SMALL_KEY)])
}

fn range_stream() -> Call {
    Call::new("/etcdserverpb.KV/RangeStream", "/kv/rangestream", large_keys())
}

fn put(fields: Vec<Field>) -> Call {
    Call::new("/etcdserverpb.KV/Put", "/kv/put", fields)
}

fn put_tiny() -> Call {
    put(vec![key("tiny")])
}

fn put_small() -> Call {
    put(vec![key(SMALL_KEY), (2, "value", Value::Bytes(random_bytes(SMALL_BYTES)))])
}

fn put_large() -> Call {
    put(vec![key(format!("{LARGE_PREFIX}0")), (2, "value", Value::Bytes(random_bytes(1 << 10).repeat(1 << 10)))])
}

/// A tiny request that copies a value and returns it.
fn touch_small() -> Call {
    put(vec![key(SMALL_KEY), (4, "prev_kv", Value::True), (5, "ignore_value", Value::True)])
}

fn put_keys(random_length: usize) -> Call {
    let put = |number: u8| {
        let name = [key_part(number % KEY_PARTS).into_bytes(), random_bytes(random_length)].concat();
        vec![(2, "request_put", Value::Message(vec![key(name)]))]
    };
    Call::new("/etcdserverpb.KV/Txn", "/kv/txn", vec![(2, "success", Value::Messages((0..128).map(put).collect()))])
}

fn snapshot() -> Call {
    Call::new("/etcdserverpb.Maintenance/Snapshot", "/maintenance/snapshot", Vec::new())
}

fn watch(fields: Vec<Field>) -> Call {
    Call::new("/etcdserverpb.Watch/Watch", "/watch", vec![(1, "create_request", Value::Message(fields))])
}

fn watch_history() -> Call {
    let mut fields = large_keys();
    fields.extend([(3, "start_revision", Value::Number(1)), (6, "prev_kv", Value::True)]);
    watch(fields)
}

fn health_watch() -> Call {
    Call { grpc_path: "/grpc.health.v1.Health/Watch", json_path: None, fields: Vec::new() }
}

fn keep_alive() -> Call {
    Call::new("/etcdserverpb.Lease/LeaseKeepAlive", "/lease/keepalive", vec![(1, "ID", Value::Number(LEASE))])
}

fn grant() -> Call {
    Call::new("/etcdserverpb.Lease/LeaseGrant", "/lease/grant", vec![(1, "TTL", Value::Number(86_400))])
}

/// Queues behind the bystander. Without a lease in the request, each waiter gets its own.
fn lock() -> Call {
    Call::new("/v3lockpb.Lock/Lock", "/lock/lock", vec![(1, "name", Value::Bytes(LOCK.into()))])
}

fn observe() -> Call {
    Call::new("/v3electionpb.Election/Observe", "/election/observe", vec![(1, "name", Value::Bytes(LOCK.into()))])
}

fn login(password: String) -> Call {
    let fields = vec![(1, "name", Value::Text(USER.into())), (2, "password", Value::Text(password))];
    Call::new("/etcdserverpb.Auth/Authenticate", "/auth/authenticate", fields)
}

fn long_name() -> Field {
    (1, "name", Value::Text(format!("{:032x}", rand::random::<u128>()).repeat(500)))
}

fn add_user() -> Call {
    let options = (3, "options", Value::Message(vec![(1, "no_password", Value::True)]));
    Call::new("/etcdserverpb.Auth/UserAdd", "/auth/user/add", vec![long_name(), options])
}

fn add_role() -> Call {
    Call::new("/etcdserverpb.Auth/RoleAdd", "/auth/role/add", vec![long_name()])
}

fn grant_permission() -> Call {
    let permission = Value::Message(vec![(2, "key", Value::Bytes(random_bytes(64 << 10)))]);
    let fields = vec![(1, "name", Value::Text(ROLE.into())), (2, "perm", permission)];
    Call::new("/etcdserverpb.Auth/RoleGrantPermission", "/auth/role/grant", fields)
}
