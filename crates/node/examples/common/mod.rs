//! Gives an example its store.

use quorate_client::{Client, ConnectOptions};
use quorate_node::{Db, Node};

pub type Result = std::result::Result<(), Box<dyn std::error::Error>>;

/// Runs `example` against the endpoints on the command line or, without any, against an embedded node.
pub async fn run(example: impl AsyncFnOnce(Db) -> Result) -> Result {
    let endpoints: Vec<String> = std::env::args().skip(1).collect();
    if !endpoints.is_empty() {
        return example(Client::connect(endpoints, ConnectOptions::new()).await?.db()).await;
    }
    example(Node::temporary().await?.db()).await
}
