//! Gives an example its store.

use quorate_client::{Client, ConnectOptions};
use quorate_node::Node;
use quorate_node::store::{AnyStore, Store};

pub type Result = std::result::Result<(), Box<dyn std::error::Error>>;

/// Runs `example` against the endpoints on the command line or, without any, against an embedded node.
pub async fn run(example: impl AsyncFnOnce(AnyStore) -> Result) -> Result {
    let endpoints: Vec<String> = std::env::args().skip(1).collect();
    if !endpoints.is_empty() {
        return example(Client::connect(endpoints, ConnectOptions::new()).await?.to_any()).await;
    }
    let dir = tempfile::tempdir()?;
    let node = Node::open(dir.path()).await?;
    let outcome = example(node.keyspace().to_any()).await;
    node.shutdown().await;
    outcome
}
