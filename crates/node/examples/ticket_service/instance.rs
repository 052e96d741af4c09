//! One process of the service. It prints each ticket that it draws.

use quorate_node::store::Error;
use quorate_node::{Autopilot, Db, Node, Retention};
use std::time::Duration;

/// Without `peers`, the instance runs alone. With them, the same code grows the database or replaces a lost disk.
#[tokio::main(flavor = "current_thread")]
pub async fn run(name: &str, url: &str, peers: &[String]) -> crate::Result {
    let mut builder = Node::builder(name).name(name).retention(Retention::Period(Duration::from_secs(20)));
    if !peers.is_empty() {
        builder = builder.peer_url(url).autopilot(Autopilot::new(peers));
    }
    // The log and the caches grow up to these sizes. The defaults suit a database that has its machine to itself.
    let builder = builder.configure(|config| {
        config.wal_segment_bytes = 1 << 20;
        config.wal_keep_bytes = 4 << 20;
        config.engine_cache_bytes = 4 << 20;
        config.record_cache_bytes = 4 << 20;
    });
    let node = builder.open().await?;
    while node.members(false).await?.body.iter().filter(|member| !member.is_learner).count() < peers.len() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let db = node.db();
    loop {
        match draw(&db, name).await {
            Ok(ticket) => println!("{ticket}"),
            // Nothing was written.
            Err(error @ Error::Unavailable { .. }) => eprintln!("{name}: {error}"),
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Takes the next number, and overwrites one of 100 large records in the same revision.
async fn draw(db: &Db, name: &str) -> Result<u64, Error> {
    db.transact(async |tx| {
        let ticket = tx.get_json("last-ticket").await?.unwrap_or(0) + 1;
        tx.put_json("last-ticket", &ticket)?;
        let record: [u8; 8192] = rand::random();
        tx.put(format!("recent/{}", ticket % 100), [name.as_bytes(), &record].concat());
        Ok(ticket)
    })
    .await
}
