//! Runs the Rust blocks of the manual. Each appears here as it is written there, which the first test checks.

#![allow(unused_qualifications, reason = "a block shows where its names come from")]

use crate::harness;
use futures::future::{join_all, try_join_all};
use quorate_client::{BrowseOptions, Client, ConnectOptions, KeyspaceOptions, RestoreOptions};
use quorate_node::{Autopilot, Keyring, KeyspaceSettings, MasterKey, Node, Retention};
use std::path::Path;

use quorate_client::store::{Conditional, Db, Error, Json, Scope};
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

    db.put_many((0..1000).map(|number| (format!("stock/{number}"), "10"))).await?;
    let stock = db.get_many(["stock/7", "stock/none"]).await?; // in the same order
    assert!(stock[0].is_some() && stock[1].is_none());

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

    let Some(web) = limits.get_entry("web").await? else { return Ok(()) };
    let raised = Limits { connections: 200, ..web.value };
    match limits.put_if("web", &raised, web.revision).await? {
        Conditional::Applied { revision } => println!("saved at revision {revision}"),
        Conditional::Conflict(Some(theirs)) => println!("another writer has set {}", theirs.value.connections),
        Conditional::Conflict(None) => println!("another writer has deleted it"),
    }
    assert_eq!(limits.get("web").await?.unwrap().connections, 200);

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

    #[derive(Debug, thiserror::Error)]
    enum WithdrawError {
        #[error("the balance is only {0}")]
        TooLittle(u64),
        #[error(transparent)]
        Db(#[from] Error),
    }

    let balances = db.scope("balance/").json::<u64>();
    let withdrawal = db.try_transact(async |tx| {
        let balances = tx.scope(&balances);
        let balance = balances.get("ann").await?.unwrap_or(0);
        let rest = balance.checked_sub(500).ok_or(WithdrawError::TooLittle(balance))?;
        balances.put("ann", &rest)?;
        Ok::<_, WithdrawError>(rest)
    });
    std::assert_matches!(withdrawal.await, Err(WithdrawError::TooLittle(70)));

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

/// Revoking a key's lease is what its expiry does.
async fn expire(db: &Db, key: &str) -> Outcome {
    Ok(quorate_client::store::Store::lease_revoke(db, db.get(key).await?.unwrap().lease).await?)
}

#[tokio::test]
async fn a_rate_limiter() -> Outcome {
    let db = Node::temporary().await?.db();
    for _window in 0..2 {
        for request in 1..=101 {
            let requests = db.scope("requests/").with_ttl(Duration::from_secs(60));
            let is_allowed = requests.add("ann", 1).await? <= 100;
            assert_eq!(is_allowed, request <= 100);
        }
        expire(&db, "requests/ann").await?;
    }
    Ok(())
}

#[tokio::test]
async fn an_idempotency_key() -> Outcome {
    let db = Node::temporary().await?.db();
    for (request_key, new_order, expected) in [("a", 1, 1), ("b", 2, 2), ("a", 3, 1)] {
        let orders = db.scope("orders/").json::<u64>().with_ttl(Duration::from_hours(24));
        let order = match orders.create(request_key, &new_order).await? {
            Conditional::Conflict(Some(first)) => first.value, // a repeated request gets the first one's order
            _ => new_order,
        };
        assert_eq!(order, expected);
    }
    Ok(())
}

#[tokio::test]
async fn a_sliding_session() -> Outcome {
    let db = Node::temporary().await?.db();
    let token = "token";
    let sessions = db.scope("sessions/").json::<String>().with_ttl(Duration::from_secs(1800));
    sessions.put(token, &"ann".to_owned()).await?; // at the login

    let user = if sessions.renew(token).await? { sessions.get(token).await? } else { None }; // at each request
    assert_eq!(user.as_deref(), Some("ann"));
    expire(&db, "sessions/token").await?;
    assert!(!sessions.renew(token).await?);
    Ok(())
}

#[test]
fn the_log_filter_hides_only_the_warnings_of_openraft() {
    let filter = format!("info,{}", quorate_node::LOG_FILTER);
    tracing_subscriber::fmt().with_env_filter(filter).init();
    assert!(!tracing::enabled!(target: "openraft::replication", tracing::Level::WARN));
    assert!(tracing::enabled!(target: "quorate_node::peer", tracing::Level::INFO));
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
