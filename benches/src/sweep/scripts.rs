//! The steps that are more than a repeated call. One that is timed starts the meter itself.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, MoveLeaderRequest, PutRequest, RangeRequest, StatusRequest,
    WatchCreateRequest,
};
use quorate_proto::v3lockpb::lock_client::LockClient;
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};
use quorate_testkit::wait::try_eventually;

use super::command;
use super::site::Site;
use crate::connection::Connection;
use crate::costs::renew_all;
use crate::data::put_all;
use crate::streams::Watchers;

/// Waits until the backup has all the data.
pub async fn wait_for_backup(site: &mut Site) -> Result<()> {
    let line = "backup restore {archive} --to-revision {revision} --data-dir probe";
    try_eventually("the backup", async || command::run(site.at(0), line).await).await.map(drop)
}

pub async fn restart(site: &mut Site) -> Result<()> {
    site.start_meter().await?;
    site.restart().await
}

/// Lists all keys in pages of 500 at one revision, as kube-apiserver does.
pub async fn list_in_pages(site: &mut Site) -> Result<()> {
    let mut kv = site.connect().await?.kv();
    let mut request = RangeRequest { limit: 500, revision: site.revision, ..site.data.list() };
    site.start_meter().await?;
    let mut listed = 0;
    loop {
        let page = kv.range(request.clone()).await?.into_inner();
        listed += page.kvs.len() as u64;
        let Some(last) = page.kvs.last().filter(|_| page.more) else { break };
        request.key = [&last.key[..], b"\0"].concat().into();
    }
    ensure!(listed == site.data.keys, "the pages have {listed} keys instead of {}", site.data.keys);
    Ok(())
}

pub async fn delete_and_compact(site: &mut Site) -> Result<()> {
    let mut kv = site.connect().await?.kv();
    let range = site.data.range();
    site.start_meter().await?;
    kv.delete_range(DeleteRangeRequest { key: range.start, range_end: range.end, prev_kv: false }).await?;
    // Newer versions of etcd keep the tombstones at the compacted revision, so compact past them.
    let put = kv.put(PutRequest { key: "later".into(), ..Default::default() }).await?.into_inner();
    kv.compact(CompactionRequest { revision: put.header.unwrap_or_default().revision, physical: true }).await?;
    Ok(())
}

/// Renews the leases from 1 to `leases` on streams that stay open.
pub async fn renew(site: &mut Site, leases: u64) -> Result<()> {
    let connection = site.connect().await?;
    site.start_meter().await?;
    renew_all(&connection, leases as usize).await
}

/// Moves the leadership to the next member, and waits until that leads.
pub async fn move_leader(site: &mut Site) -> Result<()> {
    let next = site.connect_to((site.leader + 1) % site.cluster.members.len()).await?;
    let status = next.maintenance().status(StatusRequest::default()).await?.into_inner();
    let target_id = status.header.context("the status has no header")?.member_id;
    let mut leader = site.connect().await?.maintenance();
    site.start_meter().await?;
    leader.move_leader(MoveLeaderRequest { target_id }).await?;
    Ok(())
}

/// One watch reads the whole history of the data.
pub async fn replay(site: &mut Site) -> Result<()> {
    let connection = site.connect().await?;
    let create = WatchCreateRequest { start_revision: 1, fragment: true, ..site.data.watch() };
    site.start_meter().await?;
    let mut watcher = Watchers::open(&connection, create, 1).await?;
    let mut events = 0;
    while events < site.data.keys {
        events += watcher.next_events().await?.len() as u64;
    }
    Ok(())
}

/// 50 streams resume from before the data was written, each on one other key.
pub async fn resume(site: &mut Site) -> Result<()> {
    let connections = try_join_all((0..50).map(|_| site.connect())).await?;
    site.start_meter().await?;
    resume_quiet_watches(&connections, 1).await
}

/// 300 clients on three members watch a quiet key each, the data is written again, and a follower is killed. The time
/// ends when the follower's clients have resumed on the other members and received an event.
pub async fn failover(site: &mut Site) -> Result<()> {
    const CLIENTS_PER_MEMBER: usize = 100;
    let victim = (site.leader + 1) % 3;
    let survivors = [site.leader, (site.leader + 2) % 3];
    let mut watchers = Vec::new();
    for (index, member) in [victim, survivors[0], survivors[1]].into_iter().enumerate() {
        for client in index * CLIENTS_PER_MEMBER..(index + 1) * CLIENTS_PER_MEMBER {
            watchers.push(watch_quiet_key(&site.connect_to(member).await?, client, 0).await?);
        }
    }
    // Without an event, etcd's client resumes from the revision at which its watch was created.
    let created = site.revision;
    site.load(0).await?;
    site.start_meter().await?;
    site.cluster.members.kill9(victim);
    let connections =
        try_join_all((0..CLIENTS_PER_MEMBER).map(|client| site.connect_to(survivors[client % 2]))).await?;
    resume_quiet_watches(&connections, created).await
}

fn quiet_key(client: usize) -> Bytes {
    format!("quiet/{client}").into()
}

async fn watch_quiet_key(connection: &Connection, client: usize, start_revision: i64) -> Result<Watchers> {
    let create = WatchCreateRequest { key: quiet_key(client), start_revision, ..Default::default() };
    Ok(Watchers::open(connection, create, 1).await?)
}

/// Opens a watch on each connection, writes the watched keys, and waits for every event.
async fn resume_quiet_watches(connections: &[Connection], start_revision: i64) -> Result<()> {
    let opened = connections.iter().enumerate().map(|(client, on)| watch_quiet_key(on, client, start_revision));
    let mut watchers = try_join_all(opened).await?;
    let pairs = (0..connections.len()).map(|client| (quiet_key(client), Bytes::new()));
    connections[0].kv().txn(put_all(pairs, 0)).await?;
    for watcher in &mut watchers {
        while watcher.next_events().await?.is_empty() {}
    }
    Ok(())
}

/// Queues the leases from 1 to `clients` for one lock. Once all have arrived, each takes the lock and releases it.
pub async fn lock_queue(site: &mut Site, clients: u64) -> Result<()> {
    /// Below the limit on streams that either system has for a connection.
    const CLIENTS_PER_CONNECTION: u64 = 50;
    let connections = try_join_all((0..clients.div_ceil(CLIENTS_PER_CONNECTION)).map(|_| site.connect())).await?;
    site.start_meter().await?;
    let client_of = |client: u64| {
        let connection = &connections[(client / CLIENTS_PER_CONNECTION) as usize];
        LockClient::with_origin(connection.clone(), connection.origin())
    };
    let lock = async |client: u64| {
        let request = LockRequest { name: "queue".into(), lease: client as i64 + 1 };
        anyhow::Ok(UnlockRequest { key: client_of(client).lock(request).await?.into_inner().key })
    };
    let first = lock(0).await?;
    let holder = async {
        let count =
            RangeRequest { key: "queue/".into(), range_end: "queue0".into(), count_only: true, ..Default::default() };
        while connections[0].kv().range(count.clone()).await?.into_inner().count < clients as i64 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        anyhow::Ok(client_of(0).unlock(first).await?)
    };
    let waiter = async |client: u64| anyhow::Ok(client_of(client).unlock(lock(client).await?).await?);
    futures::try_join!(holder, try_join_all((1..clients).map(waiter))).map(drop)
}
