//! The traffic of other clients: bursts, steady streams and overloads.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;
use tonic::Status;

use super::applications::Application;
use super::harm::{Kind, Log};
use super::scene::Scene;
use crate::client::{Client, bytes};

const KEY: &str = "/other/key";
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A call of another client.
#[derive(Clone, Copy, Debug)]
pub(super) enum Call {
    /// A put of so many random bytes, up to 2 MiB.
    Put(usize),
    /// A get of the value that was put last.
    Get,
    /// A transaction of 100 small puts. It costs the cluster far more than its sender, which can therefore outrun it.
    Transaction,
}

impl Call {
    pub(super) async fn send(self, client: &Client) -> Result<(), Status> {
        match self {
            Call::Put(length) => {
                let request = PutRequest { key: bytes(KEY), value: random_bytes(length), ..Default::default() };
                client.with_deadline(client.kv().put(request)).await.map(drop)
            }
            Call::Get => client.get(KEY, false).await.map(drop),
            Call::Transaction => {
                let put = |index| PutRequest { key: bytes(&format!("/other/{index}")), ..Default::default() };
                let success = (0..100).map(|index| RequestOp { request: Some(Request::RequestPut(put(index))) });
                let request = TxnRequest { success: success.collect(), ..Default::default() };
                client.with_deadline(client.kv().txn(request)).await.map(drop)
            }
        }
    }
}

/// Bytes that do not compress. They are a part of one pool, because generating each value would slow the sender.
pub(super) fn random_bytes(length: usize) -> Bytes {
    static POOL: LazyLock<Bytes> = LazyLock::new(|| {
        let mut pool = vec![0; 2 << 20];
        SmallRng::seed_from_u64(0).fill_bytes(&mut pool);
        pool.into()
    });
    let start = rand::random_range(0..=POOL.len() - length);
    POOL.slice(start..start + length)
}

/// A connection to each member that the applications use.
pub(super) fn clients(scene: &Scene) -> Vec<Client> {
    scene.entrances().map(|member| scene.client(member, REQUEST_TIMEOUT)).into()
}

/// Writes 3 MB a second. Otherwise a member's buffers and allocated files would hide a faulty disk for a long time.
pub(super) async fn grow(scene: &Scene, length: Duration) {
    stream(&clients(scene), Call::Put(300_000), 10.0, length).await;
}

/// Stores the value that [`Call::Get`] reads.
pub(super) async fn store_value(scene: &Scene, length: usize) {
    eventually("a put", async || Call::Put(length).send(&clients(scene)[0]).await).await;
}

/// Sends `count` calls at once on one connection, and logs their failures as those of [`Application::Burst`].
pub(super) async fn burst(scene: &Scene, call: Call, count: usize) {
    let log = Log::create(&Application::Burst.log_path(scene.cluster.dir()));
    let client = Client::new(&scene.endpoints()[0], WAIT_TIMEOUT);
    for status in join_all((0..count).map(|_| call.send(&client))).await.into_iter().filter_map(Result::err) {
        log.suffered("sender", Kind::FailedCall, status);
    }
}

/// Starts `per_second` calls a second for `length`, whether or not they return, and abandons those that are left.
pub(super) async fn stream(clients: &[Client], call: Call, per_second: f64, length: Duration) {
    let start = tokio::time::Instant::now();
    let count = (per_second * length.as_secs_f64()) as usize;
    let mut calls = JoinSet::new();
    for (index, client) in clients.iter().cycle().cloned().enumerate().take(count) {
        tokio::time::sleep_until(start + Duration::from_secs_f64(index as f64 / per_second)).await;
        calls.spawn(async move { call.send(&client).await });
    }
    tokio::time::sleep_until(start + length).await;
}

/// The calls a second that the cluster completes for 48 callers that wait for each response.
pub(super) async fn capacity(clients: &[Client], call: Call) -> f64 {
    let start = Instant::now();
    let callers = clients.iter().cycle().take(48).map(async |client| {
        let mut completed = 0;
        while start.elapsed() < Duration::from_secs(3) {
            completed += u32::from(call.send(client).await.is_ok());
        }
        completed
    });
    let completed: u32 = join_all(callers).await.into_iter().sum();
    f64::from(completed) / start.elapsed().as_secs_f64()
}
