//! Three workers take turns as the leader. Each write is fenced, so a deposed leader cannot make it.
//!
//! ```text
//! cargo run -p quorate-node --example leader_election                      # embedded
//! cargo run -p quorate-node --example leader_election -- 127.0.0.1:2379    # remote
//! ```

mod common;

use quorate_node::Db;

async fn work(db: &Db, name: &str) -> common::Result {
    // If this process dies, the next candidate takes over within 10 seconds.
    let session = db.session(10).await?;
    let leadership = session.campaign("example/scheduler", name).await?;
    println!("{name} leads, with fencing token {}", leadership.token());

    db.transact(async |tx| {
        tx.fence(leadership.is_held());
        tx.put("example/schedule", name);
        Ok(())
    })
    .await?;
    Ok(session.close().await?)
}

async fn example(db: Db) -> common::Result {
    tokio::try_join!(work(&db, "a"), work(&db, "b"), work(&db, "c"))?;
    db.delete("example/schedule").await?;
    Ok(())
}

#[tokio::main]
async fn main() -> common::Result {
    common::run(example).await
}
