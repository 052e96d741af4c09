//! A program outside the workspace, for `cargo xtask package --libraries`.
//!
//! The build with the default features writes two data directories. The one with the least must then read the
//! compressed one, and refuse what it has no feature for.

use quorate_client::{Client, ConnectOptions};
use quorate_node::Node;

type Result = std::result::Result<(), Box<dyn std::error::Error>>;

#[tokio::main]
async fn main() -> Result {
    let client = Client::connect([std::env::args().nth(1).ok_or("no endpoint")?], ConnectOptions::new()).await?;
    client.put("greeting", "hello", None).await?;
    assert_eq!(client.get("greeting", None).await?.kvs[0].value, "hello");
    embed().await
}

fn value(number: usize) -> String {
    format!("a value that compresses well, number {number}; ").repeat(100)
}

#[cfg(feature = "default")]
async fn embed() -> Result {
    let node = Node::open("compressed").await?;
    for number in 0..2000 {
        node.keyspace().put(number.to_string(), value(number)).await?;
    }
    node.shutdown().await;
    let keyring = quorate_node::Keyring::new(quorate_node::MasterKey::new([7; 32]));
    Node::builder("encrypted").encryption(keyring).open().await?.shutdown().await;
    Ok(())
}

#[cfg(not(feature = "default"))]
async fn embed() -> Result {
    let node = Node::open("compressed").await?;
    for number in 0..2000 {
        assert_eq!(node.keyspace().get(number.to_string()).await?.ok_or("a key is missing")?.value, value(number));
    }
    node.keyspace().put("0", value(1)).await?;
    node.shutdown().await;

    for (builder, feature) in [
        (Node::builder("encrypted"), "`encryption`"),
        (Node::builder("sled").engine(quorate_node::EngineKind::Sled), "`sled`"),
        (Node::builder("tls").peer_url("https://127.0.0.1:2380"), "`tls`"),
    ] {
        let error = builder.open().await.err().ok_or("it opened")?.to_string();
        assert!(error.contains(feature), "{error}");
    }
    let error = Client::connect(["https://127.0.0.1:2379"], ConnectOptions::new()).await.err().ok_or("it connected")?;
    assert!(error.to_string().contains("`tls`"), "{error}");
    Ok(())
}
