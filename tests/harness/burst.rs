//! A client that sends in bursts, with one HTTP/2 DATA frame per message as grpc-go does.
//!
//! tonic merges ready messages into one frame and reconnects silently. Both hide server faults, so this module uses h2
//! directly.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{Reason, RecvStream, SendStream};
use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_testkit::wait::WAIT_TIMEOUT;
use tokio::time::timeout;

use crate::client::bytes;

const WINDOW_BYTES: u32 = 16 << 20;
const PREFIX_BYTES: usize = 5;

/// Concurrent grants, few enough to stay under the server's limits.
const GRANTS_IN_FLIGHT: usize = 1000;

/// One connection to one member. It never reconnects.
#[derive(Clone, Debug)]
pub struct BurstClient {
    endpoint: String,
    connection: SendRequest<Bytes>,
}

impl BurstClient {
    /// Connects to an `http` or `https` URL.
    ///
    /// # Errors
    /// When the member is unreachable.
    pub async fn connect(endpoint: &str) -> Result<BurstClient> {
        BurstClient::connect_as_root_of(endpoint, None).await
    }

    /// Like [`connect`](Self::connect), for the port of a named keyspace.
    ///
    /// # Errors
    /// When the member is unreachable.
    pub async fn connect_as_root_of(endpoint: &str, keyspace: Option<&str>) -> Result<BurstClient> {
        let socket = crate::pki::connect(&endpoint.parse()?, keyspace).await?;
        let (connection, driver) = h2::client::Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            // grpc-go does not limit late frames on streams that it has cancelled.
            .max_local_error_reset_streams(None)
            .handshake(socket)
            .await?;
        // Calls report the connection's error.
        tokio::spawn(driver);
        Ok(BurstClient { endpoint: endpoint.to_owned(), connection })
    }

    async fn open(&self, method: &str) -> Result<Call> {
        let request = http::Request::post(format!("{}/etcdserverpb.{method}", self.endpoint))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        let (response, requests) = self.connection.clone().ready().await?.send_request(request, false)?;
        Ok(Call { requests, response, body: None, buffer: BytesMut::new() })
    }

    async fn unary(&self, method: &str, request: &impl Message) -> Result<Call> {
        let mut call = self.open(method).await?;
        call.send(request, true)?;
        Ok(call)
    }

    /// Grants `count` leases and returns their ids.
    ///
    /// # Errors
    /// When a grant fails.
    pub async fn grant(&self, count: usize, ttl_seconds: i64) -> Result<Vec<i64>> {
        let mut ids = Vec::new();
        while ids.len() < count {
            let mut calls = Vec::new();
            for _ in 0..GRANTS_IN_FLIGHT.min(count - ids.len()) {
                calls.push(self.unary("Lease/LeaseGrant", &pb::LeaseGrantRequest { ttl: ttl_seconds, id: 0 }).await?);
            }
            for mut call in calls {
                ids.push(call.receive::<pb::LeaseGrantResponse>().await?.id);
            }
        }
        Ok(ids)
    }

    /// Opens a keep-alive stream.
    ///
    /// # Errors
    /// When the connection is closed.
    pub async fn keep_alive(&self) -> Result<KeepAliveStream> {
        self.open("Lease/LeaseKeepAlive").await.map(KeepAliveStream)
    }

    /// Opens a watch stream.
    ///
    /// # Errors
    /// When the connection is closed.
    pub async fn watches(&self) -> Result<WatchStream> {
        self.open("Watch/Watch").await.map(WatchStream)
    }

    /// Creates `count` watches at once on one stream, writes `key`, then cancels them all at once.
    ///
    /// # Errors
    /// Unless every watch reports its creation, the write and its cancellation exactly once.
    pub async fn watch_burst(&self, key: &str, count: i64) -> Result<()> {
        let mut stream = self.open("Watch/Watch").await?;
        let request = |request| pb::WatchRequest { request_union: Some(request) };
        for watch_id in 1..=count {
            let create = pb::WatchCreateRequest { key: bytes(key), watch_id, ..Default::default() };
            stream.send(&request(RequestUnion::CreateRequest(create)), false)?;
        }
        stream.expect_per_watch(count, |response| response.created && !response.canceled).await.context("create")?;
        let put = pb::PutRequest { key: bytes(key), ..Default::default() };
        self.unary("KV/Put", &put).await?.receive::<pb::PutResponse>().await?;
        stream.expect_per_watch(count, |response| response.events.len() == 1).await.context("event")?;
        for watch_id in 1..=count {
            stream.send(&request(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })), false)?;
        }
        stream.expect_per_watch(count, |response| response.canceled).await.context("cancel")
    }

    /// Starts `count` linearizable reads and resets them all, as when a shared deadline expires.
    ///
    /// # Errors
    /// When the connection does not serve another read afterwards.
    pub async fn cancel_burst(&self, count: usize) -> Result<()> {
        let read = pb::RangeRequest { key: bytes("probe"), ..Default::default() };
        let mut calls = Vec::new();
        for _ in 0..count {
            calls.push(self.unary("KV/Range", &read).await?);
        }
        // Let the requests leave first: h2 discards the queued frames of a reset stream.
        tokio::time::sleep(Duration::from_millis(10)).await;
        for mut call in calls {
            call.requests.send_reset(Reason::CANCEL);
        }
        self.unary("KV/Range", &read).await?.receive::<pb::RangeResponse>().await.map(drop)
    }
}

/// An open LeaseKeepAlive stream.
#[derive(Debug)]
pub struct KeepAliveStream(Call);

impl KeepAliveStream {
    /// Sends all renewals at once and returns the TTLs, in seconds.
    ///
    /// # Errors
    /// When the stream fails or a response is out of order.
    pub async fn renew(&mut self, ids: &[i64]) -> Result<Vec<i64>> {
        ids.iter().try_for_each(|&id| self.0.send(&pb::LeaseKeepAliveRequest { id }, false))?;
        let mut ttls = Vec::new();
        for &id in ids {
            let response: pb::LeaseKeepAliveResponse = self.0.receive().await?;
            ensure!(response.id == id, "response {} is for lease {}, expected {id}", ttls.len(), response.id);
            ttls.push(response.ttl);
        }
        Ok(ttls)
    }
}

/// An open Watch stream.
#[derive(Debug)]
pub struct WatchStream(Call);

impl WatchStream {
    /// Creates a watch of a key that does not change.
    ///
    /// # Errors
    /// Unless the next response confirms it.
    pub async fn create(&mut self) -> Result<()> {
        let create = pb::WatchCreateRequest { key: bytes("quiet"), ..Default::default() };
        let sent = self.0.send(&pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }, false);
        // If the stream has ended, only its response says why.
        let response: pb::WatchResponse = self.0.receive().await?;
        ensure!(response.created && !response.canceled, "unexpected {response:?}");
        sent
    }
}

#[derive(Debug)]
struct Call {
    requests: SendStream<Bytes>,
    response: ResponseFuture,
    body: Option<http::Response<RecvStream>>,
    buffer: BytesMut,
}

impl Call {
    fn send(&mut self, message: &impl Message, is_last: bool) -> Result<()> {
        let mut frame = vec![0];
        frame.extend(u32::try_from(message.encoded_len())?.to_be_bytes());
        message.encode(&mut frame)?;
        Ok(self.requests.send_data(frame.into(), is_last)?)
    }

    async fn receive<M: Message + Default>(&mut self) -> Result<M> {
        loop {
            if let Some(mut length) = self.buffer.get(1..PREFIX_BYTES) {
                let end = PREFIX_BYTES + length.get_u32() as usize;
                if self.buffer.len() >= end {
                    return Ok(M::decode(&self.buffer.split_to(end)[PREFIX_BYTES..])?);
                }
            }
            timeout(WAIT_TIMEOUT, self.read_frame()).await.context("no response")??;
        }
    }

    async fn read_frame(&mut self) -> Result<()> {
        let response = match &mut self.body {
            Some(response) => response,
            empty => empty.insert((&mut self.response).await?),
        };
        let Some(data) = response.body_mut().data().await.transpose()? else {
            let trailers = response.body_mut().trailers().await?;
            match tonic::Status::from_header_map(trailers.as_ref().unwrap_or(response.headers())) {
                Some(status) => bail!(status),
                None => bail!("the call ended without a status"),
            }
        };
        self.buffer.extend_from_slice(&data);
        Ok(response.body_mut().flow_control().release_capacity(data.len())?)
    }

    async fn expect_per_watch(&mut self, count: i64, is_expected: fn(&pb::WatchResponse) -> bool) -> Result<()> {
        let mut missing: std::collections::BTreeSet<i64> = (1..=count).collect();
        while !missing.is_empty() {
            let response: pb::WatchResponse = self.receive().await?;
            ensure!(is_expected(&response) && missing.remove(&response.watch_id), "unexpected {response:?}");
        }
        Ok(())
    }
}
