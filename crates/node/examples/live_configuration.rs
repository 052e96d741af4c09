//! A service reads its settings from memory, while an operator changes them.
//!
//! ```text
//! cargo run -p quorate-node --example live_configuration                      # embedded
//! cargo run -p quorate-node --example live_configuration -- 127.0.0.1:2379    # remote
//! ```

mod common;

use quorate_node::store::Store;
use serde::{Deserialize, Serialize};

const KEY: &str = "example/config/limits";

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Limits {
    connections: u32,
    read_only: bool,
}

async fn example(db: impl Store) -> common::Result {
    db.put_json(KEY, &Limits { connections: 100, read_only: false }).await?;
    let mut config = db.mirror("example/config/").await?;
    println!("started with {:?}", config.get_json::<Limits>(KEY)?);

    // This changes one field, without overwriting a concurrent change to another.
    let wanted = db.update_json(KEY, |old| Limits { read_only: true, ..old.unwrap_or_default() }).await?;

    while config.get_json(KEY)?.as_ref() != Some(&wanted) {
        config.changed().await?;
    }
    println!("now running with {wanted:?}");
    db.delete(KEY).await?;
    Ok(())
}

#[tokio::main]
async fn main() -> common::Result {
    common::run(example).await
}
