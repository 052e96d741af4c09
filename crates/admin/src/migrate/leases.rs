//! Mirrors the source's leases on the target, with the same IDs and TTLs.
//!
//! Only the source decides when a lease ends. An expiry on the target would use up a revision, so the target's
//! [hold](quorate_proto::migration::HOLD) prevents it. The copies are also renewed, for the times without a hold and for
//! members of earlier versions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use quorate_client::{Code, Error as ClientError};
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest};
use quorate_proto::migration::RESERVED_IDS;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::Cluster;
use super::error::{Error, Result};
use crate::retries::Retries;

/// The most lease requests in flight.
const REQUESTS_MAX: usize = 64;

/// The most leases that [`shortest_ttl`] looks up.
const SAMPLED_LEASES_MAX: usize = 1000;

/// The TTL in seconds for a lease that replayed events need, but that has already ended on the source.
const ENDED_LEASE_TTL: i64 = 3600;

const RENEW_TICK: Duration = Duration::from_millis(200);

/// Short, so that a renewal moves to another member before the lease expires.
const RENEW_TIMEOUT: Duration = Duration::from_secs(2);

/// Renewing more often than clients do leaves most of the TTL for restarting `migrate`.
const RENEWALS_PER_TTL: u32 = 8;

pub struct Leases {
    source: Cluster,
    target: Cluster,
    /// The target's leases, and when each is next renewed.
    due: parking_lot::Mutex<BTreeMap<i64, Instant>>,
}

impl Leases {
    pub fn new(source: Cluster, target: Cluster) -> Self {
        Leases { source, target, due: parking_lot::Mutex::default() }
    }

    /// Starts renewing all leases that the target has, and returns them.
    pub async fn adopt(&self) -> Result<BTreeSet<i64>> {
        let ids = list(&self.target).await?;
        ids.iter().for_each(|id| self.track(*id));
        Ok(ids)
    }

    fn track(&self, id: i64) {
        self.due.lock().entry(id).or_insert_with(Instant::now);
    }

    /// Records that a lease may be missing from the target.
    pub fn forget(&self, id: i64) {
        self.due.lock().remove(&id);
    }

    pub async fn keep_alive(&self) -> Result<!> {
        let retries = Retries::new(&self.target.reporter);
        loop {
            retries.tolerate(self.renew_due(Some(Instant::now())).await)?;
            sleep(RENEW_TICK).await;
        }
    }

    /// Renews the leases that are due by `deadline`, or all of them.
    pub async fn renew_due(&self, deadline: Option<Instant>) -> Result<()> {
        let is_due = |due: &Instant| deadline.is_none_or(|deadline| *due <= deadline);
        let ids = self.due.lock().iter().filter(|(_, due)| is_due(due)).map(|(id, _)| *id).collect();
        let started = Instant::now();
        renew(&self.target, ids, |id, ttl| match u64::try_from(ttl) {
            Ok(ttl @ 1..) => {
                let next = started + Duration::from_secs(ttl) / RENEWALS_PER_TTL;
                self.due.lock().entry(id).and_modify(|due| *due = next);
            }
            Ok(0) | Err(_) => self.forget(id),
        })
        .await
    }

    /// Grants those of `ids` that the target lacks.
    pub async fn ensure(&self, ids: &BTreeSet<i64>) -> Result<()> {
        let missing: Vec<i64> = ids.iter().copied().filter(|id| !self.due.lock().contains_key(id)).collect();
        let copy = |id| async move {
            let ttl = granted_ttl(&self.source, id).await?.unwrap_or(ENDED_LEASE_TTL);
            grant(&self.target, id, ttl).await.map(|_| self.track(id))
        };
        for_each(missing, copy).await.map(drop)
    }

    /// Grants the leases that only the source has, and revokes those that only the target has. A lease that still has
    /// keys stays until their deletion is replayed.
    pub async fn sync(&self, writing: &Mutex<()>) -> Result<()> {
        let copies = self.adopt().await?;
        let originals = list(&self.source).await?;
        self.ensure(&originals).await?;
        // A lagging etcd member may omit a new lease from its list, but the leader reports the TTL.
        let has_ended = |id| async move { Ok(granted_ttl(&self.source, id).await?.is_none().then_some(id)) };
        let ended = for_each(&copies - &originals, has_ended).await?;
        self.revoke_unused(ended.into_iter().flatten().collect(), writing).await
    }

    /// Revokes those of `ids` that have no keys on the target. That adds no revision.
    pub async fn revoke_unused(&self, ids: Vec<i64>, writing: &Mutex<()>) -> Result<()> {
        if ids.is_empty() {
            return Ok(());
        }
        let _writing = writing.lock().await;
        for_each(ids, |id| self.revoke_if_unused(id)).await.map(drop)
    }

    /// Returns whether the lease is now missing from the target. The caller must hold the lock for writing.
    pub async fn revoke_if_unused(&self, id: i64) -> Result<bool> {
        let info = self.target.tag(self.target.client.lease_time_to_live(id).await)?;
        if info.is_some_and(|info| !info.keys.is_empty()) {
            return Ok(false);
        }
        revoke(&self.target, id).await?;
        self.forget(id);
        Ok(true)
    }

    /// Those of `ids` that the source has granted again with another TTL. Grants the ones that the target lacks.
    pub async fn find_reused(&self, ids: BTreeSet<i64>) -> Result<BTreeSet<i64>> {
        self.ensure(&ids).await?;
        let check = |id| async move {
            let (original, copy) = tokio::try_join!(granted_ttl(&self.source, id), granted_ttl(&self.target, id))?;
            Ok((original.is_some() && original != copy).then_some(id))
        };
        Ok(for_each(ids, check).await?.into_iter().flatten().collect())
    }

    /// Describes each lease whose existence or TTL differs.
    pub async fn differences(&self) -> Result<BTreeMap<i64, String>> {
        let (mut ids, copies) = tokio::try_join!(list(&self.source), list(&self.target))?;
        ids.extend(copies);
        let compare = |id| async move {
            let difference = match tokio::try_join!(granted_ttl(&self.source, id), granted_ttl(&self.target, id))? {
                (Some(_), None) => "is missing from the target".to_owned(),
                (None, Some(_)) => "exists only on the target".to_owned(),
                (Some(original), Some(copy)) if original != copy => {
                    format!("has a TTL of {original} s on the source and {copy} s on the target")
                }
                (Some(_), Some(_)) | (None, None) => return Ok(None),
            };
            Ok(Some((id, format!("lease {id:016x} {difference}"))))
        };
        Ok(for_each(ids, compare).await?.into_iter().flatten().collect())
    }
}

/// The shortest TTL among the leases that end soonest.
pub async fn shortest_ttl(cluster: &Cluster) -> Result<Option<i64>> {
    let ids = cluster.tag(cluster.client.leases().await)?.into_iter().filter(|id| !RESERVED_IDS.contains(id));
    Ok(for_each(ids.take(SAMPLED_LEASES_MAX), |id| granted_ttl(cluster, id)).await?.into_iter().flatten().min())
}

async fn for_each<T, F: Future<Output = Result<T>>>(
    ids: impl IntoIterator<Item = i64>,
    call: impl Fn(i64) -> F,
) -> Result<Vec<T>> {
    stream::iter(ids).map(call).buffer_unordered(REQUESTS_MAX).try_collect().await
}

/// The leases of clients.
pub async fn list(cluster: &Cluster) -> Result<BTreeSet<i64>> {
    Ok(cluster.tag(cluster.client.leases().await)?.into_iter().filter(|id| !RESERVED_IDS.contains(id)).collect())
}

/// The TTL in seconds that a lease was granted with, or `None` if it does not exist.
pub async fn granted_ttl(cluster: &Cluster, id: i64) -> Result<Option<i64>> {
    let response = cluster.client.lease().lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false }).await;
    Ok(Some(cluster.tag(response)?.granted_ttl).filter(|ttl| *ttl > 0))
}

/// Grants a lease. Returns false if it already exists.
pub async fn grant(cluster: &Cluster, id: i64, ttl: i64) -> Result<bool> {
    match cluster.client.lease().lease_grant(LeaseGrantRequest { id, ttl }).await {
        Err(ClientError::Rejected { message, .. }) if message.ends_with("lease already exists") => Ok(false),
        result => cluster.tag(result).map(|_| true),
    }
}

/// Revokes a lease, if it exists.
pub async fn revoke(cluster: &Cluster, id: i64) -> Result<()> {
    match cluster.client.lease_revoke(id).await {
        Err(error) if error.is_lease_lost() => Ok(()),
        result => cluster.tag(result),
    }
}

/// Renews leases on one stream. `renewed` receives each ID with its TTL in seconds, which is 0 for a missing lease.
pub async fn renew(cluster: &Cluster, ids: Vec<i64>, mut renewed: impl FnMut(i64, i64)) -> Result<()> {
    let count = ids.len();
    if count == 0 {
        return Ok(());
    }
    let unavailable = |reason: &str| Error::Request {
        side: cluster.name,
        source: ClientError::Unavailable { code: Code::Unavailable, message: format!("cannot renew leases: {reason}") },
    };
    let requests = stream::iter(ids).map(|id| LeaseKeepAliveRequest { id });
    let responses = cluster.client.with_timeout(RENEW_TIMEOUT).lease().lease_keep_alive(requests).await;
    let mut responses = cluster.tag(responses)?;
    for _ in 0..count {
        match timeout(RENEW_TIMEOUT, responses.message()).await {
            Ok(Ok(Some(response))) => renewed(response.id, response.ttl),
            Ok(Ok(None)) => return Err(unavailable("the stream ended")),
            Ok(Err(status)) => return Err(unavailable(status.message())),
            Err(_) => return Err(unavailable("timed out")),
        }
    }
    Ok(())
}
