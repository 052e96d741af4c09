//! [`Config`] holds every setting, and a bad one is not a fatal error.

use quorate_node::env::{Env, OsEnv};
use quorate_node::{Config, EngineKind, Error, InitialClusterState, Keyring, MasterKey, Node, Restore};
use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

fn config(data_dir: &Path) -> Config {
    Config { data_dir: data_dir.into(), listen_peer_urls: Vec::new(), ..Config::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_initial_cluster_is_an_invalid_configuration() {
    let dir = tempfile::tempdir().unwrap();
    let base = config(dir.path());
    for (config, expected) in [
        (Config { name: "typo".into(), ..base.clone() }, "typo"),
        (Config { initial_cluster: vec![("default".into(), "a:1".into())], ..base.clone() }, "--initial-cluster"),
        (Config { initial_cluster_state: InitialClusterState::Existing, ..base.clone() }, "no other member"),
    ] {
        let error = Node::start(config).await.err();
        assert_matches!(&error, Some(Error::InvalidConfig(text)) if text.contains(expected));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_engine_is_an_invalid_configuration() {
    let dir = tempfile::tempdir().unwrap();
    Node::open(dir.path()).await.unwrap().shutdown().await;
    let error = Node::builder(dir.path()).engine(EngineKind::Memory).open().await.err();
    assert_matches!(&error, Some(Error::InvalidConfig(text)) if text.contains("`NodeBuilder::engine`"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_list_without_a_peer_url_fails_before_it_creates_anything() {
    let dir = tempfile::tempdir().unwrap();
    let members = ["a", "b"].map(|name| (name, format!("http://{}", quorate_testkit::free_address())));
    let error = Node::builder(dir.path()).name("a").initial_cluster(members).open().await.err();
    assert_matches!(&error, Some(Error::InvalidConfig(text)) if text.contains("`NodeBuilder::peer_url`"));
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_uses_the_keyring_of_its_configuration() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::open(dir.path().join("original")).await.unwrap();
    let mut reader = node.snapshot().await.unwrap();
    let mut bytes = Vec::new();
    while let Some(chunk) = reader.next().await.unwrap() {
        bytes.extend_from_slice(&chunk);
    }
    drop(reader);
    node.shutdown().await;
    let snapshot = dir.path().join("snapshot");
    std::fs::write(&snapshot, bytes).unwrap();

    let keyring = Keyring::new(MasterKey::new([7; 32]));
    let mut config = config(&dir.path().join("restored"));
    config.options.encryption = Some(keyring.clone());
    let env: Arc<dyn Env> = Arc::new(OsEnv::new());
    let _claim = quorate_node::claim(&config, env.as_ref()).unwrap();
    let restore = Restore { snapshot, check_hash: false, revision_bump: 0, config };
    quorate_node::restore(&restore, &env, |_, _| {}).await.unwrap();
    let opens_with = |keyring| quorate_node::check_key(&restore.config.data_dir, keyring, env.as_ref()).is_ok();
    assert_eq!((opens_with(None), opens_with(Some(&keyring))), (false, true));
}
