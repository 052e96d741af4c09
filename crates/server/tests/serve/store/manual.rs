//! Runs the Rust blocks of the manual. Each appears here as it is written there, which the first test checks.

#![allow(unused_qualifications, reason = "a block shows where its names come from")]

use crate::harness;
use futures::future::{join_all, try_join_all};
use quorate_client::store::{Json, Scope};
use quorate_client::{BrowseOptions, Client, ConnectOptions, KeyspaceOptions, RestoreOptions};
use quorate_node::{Autopilot, Keyring, KeyspaceSettings, MasterKey, Node, Retention};
use std::path::Path;
use std::time::Duration;

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

#[test]
fn every_rust_block_of_the_manual_is_in_this_file() -> Outcome {
    // rustfmt breaks lines, and adds commas, according to the indentation.
    let tokens = |code: &str| code.replace([' ', '\n', ','], "");
    let tested = tokens(include_str!("manual.rs"));
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut paths = vec![root.join("docs"), root.join("README.md")];
    let mut blocks = 0;
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(path.read_dir()?.map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            for rest in std::fs::read_to_string(&path)?.split("```rust").skip(1) {
                let (block, _) = rest.split_once("```").unwrap();
                assert!(tested.contains(&tokens(block)), "no test runs this block of {}:{block}", path.display());
                blocks += 1;
            }
        }
    }
    assert!(blocks > 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn one_function_runs_embedded_and_remotely() -> Outcome {
    let server = harness::start(&[]).await;
    let endpoints = [&server.address];
    let dir = tempfile::tempdir()?;
    let data_dir = dir.path();

    use quorate_node::store::{Db, Error}; // also quorate_client::store

    async fn count_visit(db: &Db) -> Result<u64, Error> {
        db.update_json("visits", |old| old.unwrap_or(0) + 1).await
    }

    // Embedded, with an hour of history:
    let retention = quorate_node::Retention::Period(std::time::Duration::from_secs(3600));
    let node = quorate_node::Node::builder(data_dir).retention(retention).open().await?;
    assert_eq!(count_visit(&node.db()).await?, 1);
    node.shutdown().await;

    // Remote, with endpoints such as ["10.0.0.1:2379", "10.0.0.2:2379"]:
    let client = quorate_client::Client::connect(endpoints, quorate_client::ConnectOptions::new()).await?;
    assert_eq!(count_visit(&client.db()).await?, 1);
    Ok(())
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
struct Limits {
    connections: u32,
    read_only: bool,
}

#[tokio::test]
async fn data() -> Outcome {
    let db = quorate_node::Node::temporary().await?.db();
    assert_eq!(db.get("visits").await?, None);

    db.put("config/mode", "fast").await?;
    db.put_with_ttl("config/banner", "back at noon", Duration::from_secs(600)).await?;
    assert_eq!(db.get("config/mode").await?.unwrap().value, "fast");

    let mut config = db.scan("config/").await?;
    while let Some(kv) = config.next().await.transpose()? {
        db.delete(&kv.key).await?;
    }

    let mut versions = db.history("config/mode").await?; // newest first
    assert_eq!(versions.next().await.unwrap()?.kv, None); // the deletion

    let limits: Scope<Json<Limits>> = db.scope("limits/").json();
    limits.put("web", &Limits { connections: 100, read_only: false }).await?;

    // Read the current state, then watch it without a gap.
    let mut entries = limits.scan().await?;
    while let Some(entry) = entries.next().await.transpose()? {
        println!("{:?} allows {}", entry.key, entry.value.connections);
    }
    let mut changes = limits.watch(entries.revision()).await?;

    limits.update("web", |old| Limits { read_only: true, ..old.unwrap_or_default() }).await?;
    let change = changes.next().await.unwrap()?;
    assert!(change.value.is_some_and(|limits| limits.read_only)); // None for a deletion

    db.put_json("balance/ann", &100).await?;
    let transfer = db.transact(async |tx| {
        let ann: u64 = tx.get_json("balance/ann").await?.unwrap_or(0);
        let bob: u64 = tx.get_json("balance/bob").await?.unwrap_or(0);
        let amount = ann.min(30);
        tx.put_json("balance/ann", &(ann - amount))?;
        tx.put_json("balance/bob", &(bob + amount))?;
        Ok(amount)
    });
    assert_eq!(transfer.await?, 30);

    let workers = db.scope("workers/").json::<u16>();
    let mut ports = workers.mirror().await?;
    workers.put("a", &8080).await?;
    while ports.is_empty() {
        ports.changed().await?;
    }
    assert_eq!(ports.get("a")?, Some(8080));

    let session = db.session(10).await?; // a 10-second lease, renewed in the background
    let lock = session.lock("locks/jobs").await?;
    assert!(session.try_lock("locks/jobs").await?.is_none());
    db.transact(async |tx| {
        tx.fence(lock.is_held());
        tx.put("job/7", "done");
        Ok(())
    })
    .await?;
    lock.unlock().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn remote_keyspaces() -> Outcome {
    let server = harness::start(&["--storage-engine=redb"]).await;
    let endpoints = [&server.address];
    let admin = Client::connect(endpoints, ConnectOptions::new()).await?;
    admin.keyspace_create("team-a", KeyspaceOptions::new().quota_bytes(2 << 30), None).await?;

    let client = Client::connect(endpoints, ConnectOptions::new().keyspace("team-a")).await?;

    client.db().put("config/mode", "fast").await?;
    let mut next = Some(BrowseOptions::new());
    while let Some(options) = next {
        let page = client.list("config/", options).await?;
        page.items.iter().for_each(|entry| println!("{:?}", entry.key));
        next = page.next;
    }

    let mut snapshot_path = tempfile::NamedTempFile::new()?;
    let mut chunks = client.maintenance().snapshot(Default::default()).await?;
    while let Some(chunk) = chunks.message().await? {
        std::io::Write::write_all(&mut snapshot_path, &chunk.blob)?;
    }
    let file = tokio::fs::File::open(snapshot_path).await?;
    admin.keyspace_restore("team-b", RestoreOptions::new(), file).await?;
    let restored = Client::connect(endpoints, ConnectOptions::new().keyspace("team-b")).await?;
    assert!(restored.db().get("config/mode").await?.is_some());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn three_instances() -> Outcome {
    for has_autopilot in [false, true] {
        let dir = tempfile::tempdir()?;
        let all = ["a", "b", "c"].map(|name| (name, format!("http://{}", quorate_testkit::free_address())));
        let open = async |(name, url): (&str, String)| -> Outcome<Node> {
            let data_dir = dir.path().join(name);
            let retention = Retention::Forever;
            let members = all.clone();
            if has_autopilot {
                let urls = members.map(|(_, url)| url);
                // urls is ["http://10.0.0.1:2380", "http://10.0.0.2:2380", "http://10.0.0.3:2380"]
                let builder = Node::builder(data_dir).name(name).peer_url(url).retention(retention);
                let node = builder.autopilot(Autopilot::new(urls)).open().await?;
                return Ok(node);
            }
            // members is [("a", "http://10.0.0.1:2380"), ("b", "http://10.0.0.2:2380"), ("c", "http://10.0.0.3:2380")]
            let builder = Node::builder(data_dir).name(name).peer_url(url).retention(retention);
            let node = builder.initial_cluster(members).open().await?;
            Ok(node)
        };
        let nodes = try_join_all(all.clone().map(open)).await?;
        nodes[0].db().put("k", "v").await?;
        assert!(nodes[2].db().get("k").await?.is_some());
        join_all(nodes.iter().map(Node::shutdown)).await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_node_with_a_keyspace_and_metrics() -> Outcome {
    let dir = tempfile::tempdir()?;
    let data_dir = dir.path().join("data");
    let key_path = dir.path().join("master.key");
    std::fs::write(&key_path, "Zml4dHVyZS1maXh0dXJlLWZpeHR1cmUtZml4dHVyZSE=")?;
    let key = MasterKey::parse(&std::fs::read(key_path)?)?;
    let node = Node::builder(data_dir).encryption(Keyring::new(key)).open().await?;

    node.create_keyspace("orders", KeyspaceSettings::default(), None).await?;
    let orders = node.open_keyspace("orders").await?.db();
    orders.put("o-1", "paid").await?;

    let registry = quorate_node::prometheus::Registry::new();
    registry.register(Box::new(node.metrics_collector()))?;
    assert!(node.is_encrypted() && !registry.gather().is_empty());
    node.shutdown().await;
    Ok(())
}
