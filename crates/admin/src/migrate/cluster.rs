//! A client of the source or the target, whose errors say which of the two failed.
//!
//! The source must never be sent a transaction. etcd 3.5.1 panics if a read-only one is canceled (etcd issue 14110),
//! which a signal, a timeout or a broken connection can do at any time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::select_ok;
use quorate_client::{Client, Error as ClientError, KeyValue, Snapshot};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};

use super::error::{Error, Result};
use crate::report::Reporter;

/// The smallest key. As a range end, it means that the range has no end.
pub const FIRST_KEY: Bytes = Bytes::from_static(b"\0");

/// The timeout of reads that scan the keyspace. etcd counts all remaining keys for every page.
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);

/// One side of a migration.
#[derive(Clone)]
pub struct Cluster {
    pub name: &'static str,
    pub client: Client,
    pub reporter: Arc<dyn Reporter>,
}

impl Cluster {
    /// Tells the operator what the migration is doing.
    pub fn report(&self, message: &str) -> Result<()> {
        self.reporter.status(message).map_err(Error::Report)
    }

    /// Attributes the failure of a request to this side.
    pub fn tag<T>(&self, result: Result<T, ClientError>) -> Result<T> {
        result.map_err(|source| Error::Request { side: self.name, source })
    }

    /// The header of a linearizable read at `revision`, where 0 means the latest.
    pub async fn header_at(&self, revision: i64) -> Result<ResponseHeader> {
        Ok(self.tag(self.client.kv().range(probe(revision)).await)?.header.unwrap_or_default())
    }

    pub async fn revision(&self) -> Result<i64> {
        Ok(self.header_at(0).await?.revision)
    }

    /// A client of the first member to complete a linearizable read. That member is up to date.
    pub async fn member(&self) -> Result<Cluster> {
        let probes = self.client.endpoints().into_iter().map(|endpoint| {
            Box::pin(async move {
                let member = Cluster { client: self.tag(self.client.at(&endpoint))?, ..self.clone() };
                member.revision().await.map(|_| member)
            })
        });
        Ok(select_ok(probes).await?.0)
    }

    /// Starts to download the snapshot of an up-to-date member.
    pub async fn snapshot(&self) -> Result<Snapshot> {
        let endpoints = self.member().await?.client.endpoints();
        self.tag(self.client.snapshot(&endpoints[0]).await)
    }

    /// The oldest readable revision, which the caller knows to be at least `low`. The API has no cheap call that
    /// reports it, so this bisects.
    pub async fn oldest_revision(&self, mut low: i64) -> Result<i64> {
        if self.is_readable(low).await? {
            return Ok(low);
        }
        let mut high = self.revision().await?;
        while low < high {
            let middle = low.midpoint(high);
            if self.is_readable(middle).await? {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        Ok(low)
    }

    pub async fn is_readable(&self, revision: i64) -> Result<bool> {
        match self.header_at(revision).await {
            Err(error) if error.is(ClientError::is_compacted) => Ok(false),
            result => result.map(|_| true),
        }
    }

    pub async fn get(&self, key: &Bytes, revision: i64) -> Result<Option<KeyValue>> {
        let request = RangeRequest { key: key.clone(), revision, ..Default::default() };
        Ok(self.tag(self.client.kv().range(request).await)?.kvs.pop())
    }

    /// Reads up to `limit` keys, starting at `key`.
    pub async fn page(&self, key: Bytes, limit: i64, revision: i64) -> Result<RangeResponse> {
        self.scan(RangeRequest { key, range_end: FIRST_KEY, limit, revision, ..Default::default() }).await
    }

    pub async fn count(&self, key: Bytes, range_end: Bytes, revision: i64) -> Result<i64> {
        Ok(self.scan(RangeRequest { key, range_end, ..probe(revision) }).await?.count)
    }

    async fn scan(&self, request: RangeRequest) -> Result<RangeResponse> {
        self.tag(self.client.with_timeout(SCAN_TIMEOUT).kv().range(request).await)
    }
}

/// The cheapest read that fails unless `revision` exists and is not compacted.
pub fn probe(revision: i64) -> RangeRequest {
    RangeRequest { key: FIRST_KEY, revision, count_only: true, ..Default::default() }
}

/// The number of keys to request after `page`: as many as fill about 8 MiB, because a limit cannot be given in bytes.
pub fn next_page_limit(page: &RangeResponse) -> i64 {
    let bytes: usize = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
    let keys = page.kvs.len();
    ((8 << 20) * keys / bytes.max(1)).min(keys * 4).clamp(16, 10_000) as i64
}

/// The number of keys in the first page of a scan.
pub const FIRST_PAGE_LIMIT: i64 = 64;
