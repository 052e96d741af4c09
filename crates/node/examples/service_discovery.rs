//! Instances register under a lease, and a client keeps a list of those that are alive.
//!
//! ```text
//! cargo run -p quorate-node --example service_discovery                      # embedded
//! cargo run -p quorate-node --example service_discovery -- 127.0.0.1:2379    # remote
//! ```

mod common;

use quorate_node::store::{Error, Mirror, PutOptions, Session, Store, from_json};
use std::net::SocketAddr;

/// The instance stays listed for as long as its session lives.
async fn register(db: &impl Store, address: SocketAddr) -> Result<Session, Error> {
    let session = db.session(10).await?;
    db.put_json_with(format!("example/web/{address}"), &address, PutOptions::new().lease(session.lease())).await?;
    Ok(session)
}

async fn wait_for_instances(instances: &mut Mirror, count: usize) -> Result<Vec<SocketAddr>, Error> {
    while instances.len() != count {
        instances.changed().await?;
    }
    instances.entries().iter().map(from_json).collect()
}

async fn example(db: impl Store) -> common::Result {
    let mut instances = db.mirror("example/web/").await?;
    let first = register(&db, "10.0.0.1:8080".parse()?).await?;
    let second = register(&db, "10.0.0.2:8080".parse()?).await?;
    println!("both are up: {:?}", wait_for_instances(&mut instances, 2).await?);

    first.close().await?;
    println!("one has left: {:?}", wait_for_instances(&mut instances, 1).await?);
    Ok(second.close().await?)
}

#[tokio::main]
async fn main() -> common::Result {
    common::run(example).await
}
