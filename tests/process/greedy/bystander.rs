//! A well-behaved client, which must keep its lock and its watch beside the greedy ones.

use anyhow::{Context, Result, ensure};
use quorate_client::{Client, LockGuard, Session, Txn, Watch, WatchOptions};
use quorate_testkit::wait::{WAIT_TIMEOUT, try_eventually};

use super::site::LOCK;

const SESSION_TTL_SECONDS: i64 = 60;
const WATCHED_PREFIX: &str = "watched/";
/// Each check deletes one of these keys, because a full member takes no puts.
const WATCHED_KEYS: [&str; 2] = ["watched/1", "watched/2"];

pub struct Bystander {
    client: Client,
    session: Session,
    lock: LockGuard,
    watch: Watch,
    checks: usize,
}

impl Bystander {
    pub async fn start(client: Client) -> Result<Bystander> {
        for key in WATCHED_KEYS {
            client.put(key, "", None).await?;
        }
        let session = client.session(SESSION_TTL_SECONDS).await?;
        let lock = session.lock(LOCK).await?;
        let watch = client.watch(WATCHED_PREFIX, WatchOptions::new().prefix()).await?;
        Ok(Bystander { client, session, lock, watch, checks: 0 })
    }

    /// Renews the lease, sees a change through the watch, and confirms that it still holds the lock.
    pub async fn check(&mut self) -> Result<()> {
        let Bystander { client, session, lock, watch, checks } = self;
        let key = WATCHED_KEYS[*checks];
        *checks += 1;
        // This returns after the first renewal. The session does the others.
        drop(client.lease_keep_alive(session.lease()).await.context("the bystander cannot renew its lease")?);
        try_eventually("the bystander's delete", async || client.delete(key, None).await).await?;
        let next = tokio::time::timeout(WAIT_TIMEOUT, watch.next()).await.context("the bystander's watch is silent")?;
        let batch = next.context("the bystander's watch ended")?.context("the bystander's watch failed")?;
        ensure!(batch.events.len() == 1 && batch.events[0].kv.key == key, "the bystander saw {batch:?}");
        let is_held = async || client.txn(Txn::new().when([lock.is_held()])).await;
        let response = try_eventually("the bystander's read", is_held).await?;
        ensure!(response.succeeded && session.is_alive(), "the bystander lost its lock");
        Ok(())
    }
}
