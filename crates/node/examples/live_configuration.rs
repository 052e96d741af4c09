//! A service reads its settings from memory, while an operator changes them.
//!
//! ```text
//! cargo run -p quorate-node --example live_configuration                      # embedded
//! cargo run -p quorate-node --example live_configuration -- 127.0.0.1:2379    # remote
//! ```

mod common;

use quorate_node::Db;
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Limits {
    connections: u32,
    read_only: bool,
}

async fn example(db: Db) -> common::Result {
    let limits = db.scope("example/limits/").json::<Limits>();
    limits.put("web", &Limits { connections: 100, read_only: false }).await?;
    let mut config = limits.mirror().await?;
    println!("started with {:?}", config.get("web")?);

    // This changes one field, without overwriting a concurrent change to another.
    let wanted = limits.update("web", |old| Limits { read_only: true, ..old.unwrap_or_default() }).await?;

    while config.get("web")?.as_ref() != Some(&wanted) {
        config.changed().await?;
    }
    println!("now running with {wanted:?}");
    limits.delete("web").await?;
    Ok(())
}

#[tokio::main]
async fn main() -> common::Result {
    common::run(example).await
}
