//! Embeds a single-member database in a Rust program.
//!
//! ```text
//! cargo run -p quorate-node --example embedded [DIRECTORY]
//! ```

use quorate_node::Node;
use quorate_node::store::{Compare, Op, Txn, WatchOptions};
use std::error::Error;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let temporary = tempfile::tempdir()?;
    let data_dir = std::env::args().nth(1).map_or_else(|| temporary.path().join("data"), Into::into);
    // `Node::builder` has the settings for a member of a larger cluster.
    let node = Node::open(data_dir).await?;
    let db = node.db();

    let written = db.put("greeting", "hello").await?;
    println!("put greeting at revision {}", written.revision);
    if let Some(kv) = db.get("greeting").await? {
        println!("get greeting = {}", String::from_utf8_lossy(&kv.value));
    }

    let mut watch = db.watch("job/", WatchOptions::new().prefix()).await?;

    // Only the first claim succeeds.
    let claim = Txn::new().when([Compare::missing("job/7")]).then([Op::put("job/7", "mine", None)]);
    println!("first claim: {}", db.txn(claim.clone()).await?.succeeded);
    println!("second claim: {}", db.txn(claim).await?.succeeded);

    if let Some(batch) = watch.next().await {
        for event in batch?.events {
            println!("event at revision {}: {}", event.kv.mod_revision, String::from_utf8_lossy(&event.kv.key));
        }
    }

    db.delete("job/7").await?;
    node.shutdown().await;
    Ok(())
}
