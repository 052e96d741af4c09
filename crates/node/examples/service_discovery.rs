//! Instances register under a lease, and a client keeps a list of those that are alive.
//!
//! ```text
//! cargo run -p quorate-node --example service_discovery                      # embedded
//! cargo run -p quorate-node --example service_discovery -- 127.0.0.1:2379    # remote
//! ```

mod common;

use quorate_node::store::{Db, Error, Json, PutOptions, Scope, ScopeMirror, Session};
use std::net::SocketAddr;

fn registry(db: &Db) -> Scope<Json<SocketAddr>> {
    db.scope("example/web/").json()
}

/// The instance stays listed for as long as its session lives.
async fn register(db: &Db, address: SocketAddr) -> Result<Session, Error> {
    let session = db.session(10).await?;
    registry(db).put_with(address.to_string(), &address, PutOptions::new().lease(session.lease())).await?;
    Ok(session)
}

async fn wait_for_instances(
    instances: &mut ScopeMirror<Json<SocketAddr>>,
    count: usize,
) -> Result<Vec<SocketAddr>, Error> {
    while instances.len() != count {
        instances.changed().await?;
    }
    Ok(instances.entries()?.into_iter().map(|entry| entry.value).collect())
}

async fn example(db: Db) -> common::Result {
    let mut instances = registry(&db).mirror().await?;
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
