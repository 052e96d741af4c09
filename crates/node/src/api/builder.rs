//! Opens a node for a program that embeds it.

use super::builder_errors::without_flags;
use crate::api::Node;
use crate::cluster::membership;
use crate::common::config::{Config, EngineKind, InitialClusterState};
use crate::common::config_error::ConfigError;
use crate::common::error::Error;
use crate::common::options::{Autopilot, NodeOptions, Retention};
use crate::env::{Env, OsEnv};
use crate::lifecycle::ShutdownGuard;
use futures::TryFutureExt;
#[cfg(feature = "encryption")]
use quorate_crypto::Keyring;
use std::path::PathBuf;
use std::sync::Arc;

impl Node {
    /// Opens the single-member database in `data_dir`, creating it if necessary, and waits until it serves requests.
    /// It listens on no port, and keeps all history. For a [retention](NodeBuilder::retention) and other
    /// settings, use [`Node::builder`].
    ///
    /// # Errors
    /// See [`Node::start`].
    pub async fn open(data_dir: impl Into<PathBuf>) -> Result<Self, Error> {
        Self::builder(data_dir).open().await
    }

    /// Returns a builder whose defaults are those of [`Node::open`].
    pub fn builder(data_dir: impl Into<PathBuf>) -> NodeBuilder {
        let config = Config {
            data_dir: data_dir.into(),
            listen_peer_urls: Vec::new(),
            advertise_client_urls: Vec::new(),
            initial_cluster: Vec::new(),
            ..Config::default()
        };
        NodeBuilder { config, autopilot: None, env: Arc::new(OsEnv::new()) }
    }
}

/// Settings for opening a [`Node`]. They are validated when the node starts.
///
/// ```no_run
/// # async fn example() -> Result<(), quorate_node::Error> {
/// // One member of a cluster of three.
/// let node = quorate_node::Node::builder("/var/lib/app")
///     .name("a")
///     .peer_url("http://10.0.0.1:2380")
///     .initial_cluster([("a", "http://10.0.0.1:2380"), ("b", "http://10.0.0.2:2380"), ("c", "http://10.0.0.3:2380")])
///     .configure(|config| config.quota_bytes = 8 << 30)
///     .open()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[must_use]
pub struct NodeBuilder {
    config: Config,
    autopilot: Option<Autopilot>,
    env: Arc<dyn Env>,
}

impl NodeBuilder {
    /// Sets the member's name, which identifies it in the [initial cluster](Self::initial_cluster).
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.config.name = name.into();
        self
    }

    /// Sets the storage engine. A data directory keeps the engine that it was created with.
    pub fn engine(mut self, engine: EngineKind) -> Self {
        self.config.engine = engine;
        self
    }

    /// Listens for peers on `url`, and advertises it to them.
    pub fn peer_url(mut self, url: impl Into<String>) -> Self {
        self.config.listen_peer_urls = vec![url.into()];
        self.config.initial_advertise_peer_urls.clone_from(&self.config.listen_peer_urls);
        self
    }

    /// Sets the name and peer URL of every member, this one included. The default is this member alone. With other
    /// members, this one needs a [name](Self::name) and a [peer URL](Self::peer_url).
    ///
    /// The list applies only at the first start. To grow an existing database, use [autopilot](Self::autopilot) or
    /// [`Node::member_add`].
    pub fn initial_cluster(
        mut self,
        members: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Self {
        self.config.initial_cluster = members.into_iter().map(|(name, url)| (name.into(), url.into())).collect();
        self
    }

    /// On the first start, joins a running cluster to which this member has been [added](Node::member_add).
    pub fn join_existing(mut self) -> Self {
        self.config.initial_cluster_state = InitialClusterState::Existing;
        self
    }

    /// Sets how much history to keep. Without a retention, the database grows with every write.
    pub fn retention(mut self, retention: Retention) -> Self {
        self.config.options.retention = Some(retention);
        self
    }

    /// Lets the members find each other, join, and replace themselves after losing a disk.
    pub fn autopilot(mut self, autopilot: Autopilot) -> Self {
        self.autopilot = Some(autopilot);
        self
    }

    /// Sets optional features. Keeps an earlier [keyring](Self::encryption) or [retention](Self::retention) unless they
    /// have one.
    pub fn options(self, options: NodeOptions) -> Self {
        self.configure(|config| config.options = options)
    }

    /// Encrypts the data at rest. See [`NodeOptions::encryption`].
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use quorate_node::{Keyring, MasterKey, Node};
    ///
    /// let key = MasterKey::parse(&std::fs::read("/etc/app/master.key")?)?;
    /// let node = Node::builder("/var/lib/app").encryption(Keyring::new(key)).open().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[cfg(feature = "encryption")]
    pub fn encryption(mut self, keyring: Keyring) -> Self {
        self.config.options.encryption = Some(keyring);
        self
    }

    /// Turns compression on or off. It is on by default. See [`NodeOptions::disable_compression`].
    pub fn compression(mut self, is_enabled: bool) -> Self {
        self.config.options.disable_compression = !is_enabled;
        self
    }

    /// Sets the environment, for example an [`OsEnv`] with peer TLS.
    pub fn env(mut self, env: Arc<dyn Env>) -> Self {
        self.env = env;
        self
    }

    /// Changes any other setting. Like [`options`](Self::options), it never removes a keyring or a retention, even if it
    /// replaces the whole configuration.
    pub fn configure(mut self, change: impl FnOnce(&mut Config)) -> Self {
        let NodeOptions { encryption, retention, .. } = self.config.options.clone();
        change(&mut self.config);
        let options = &mut self.config.options;
        options.encryption = options.encryption.take().or(encryption);
        options.retention = options.retention.or(retention);
        self
    }

    /// Starts the node and [waits until it is ready](Node::wait_ready), which requires a quorum. If the future is dropped,
    /// as by a timeout, the node shuts down and the directory can be opened again.
    ///
    /// # Errors
    /// See [`Node::start`] and [`Node::wait_ready`].
    pub async fn open(self) -> Result<Node, Error> {
        let node = self.start().await?;
        let guard = ShutdownGuard::new(node.running().clone());
        let ready = node.wait_ready().and_then(|()| adopt_peer_urls(&node)).await;
        guard.disarm();
        if let Err(error) = ready {
            node.shutdown().await;
            return Err(without_flags(error));
        }
        Ok(node)
    }

    /// Starts the node without waiting for a leader. If it fails later, it shuts down, and [`Node::stopped`] has the cause.
    ///
    /// # Errors
    /// See [`Node::start`].
    pub async fn start(self) -> Result<Node, Error> {
        let Self { mut config, autopilot, env } = self;
        config.options.autopilot = autopilot.or(config.options.autopilot);
        if config.initial_cluster.is_empty() {
            let urls = config.initial_advertise_peer_urls.iter();
            config.initial_cluster = urls.map(|url| (config.name.clone(), url.clone())).collect();
        }
        let has_peers = config.initial_cluster.iter().any(|(name, _)| *name != config.name);
        if has_peers && config.listen_peer_urls.is_empty() {
            return Err(ConfigError::PeersWithoutListener.into());
        }
        let node = Node::start_in(config, env).await.map_err(without_flags)?;
        node.running().shut_down_on_failure();
        if let Err(error) = node.running().recovery.strangers.check_listed_members() {
            node.shutdown().await;
            return Err(without_flags(error));
        }
        Ok(node)
    }
}

/// A database that was created without a peer URL has recorded the default one, where new members would not find it.
async fn adopt_peer_urls(node: &Node) -> Result<(), Error> {
    let advertised = &node.config().initial_advertise_peer_urls;
    if let [only] = &membership::members(node.group())?[..]
        && only.peer_urls != *advertised
        && only.peer_urls == Config::default().initial_advertise_peer_urls
    {
        node.member_update(only.id, advertised.clone()).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::quorate_v1::KeyspaceSettings;

    #[cfg(feature = "encryption")]
    #[test]
    fn replacing_the_configuration_keeps_the_keyring() {
        let keyring = Keyring::new(quorate_crypto::MasterKey::new([7; 32]));
        let builder = Node::builder("unused").encryption(keyring).configure(|config| *config = Config::default());
        assert!(builder.config.options.encryption.is_some());
    }

    #[tokio::test]
    async fn a_task_that_panics_stops_only_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::open(dir.path()).await.unwrap();
        node.create_keyspace("app", KeyspaceSettings::default(), None).await.unwrap();
        let replica = node.running().fleet.replicas.named().remove(0);
        replica.spawn("first", async { panic!("a bug") });
        replica.group.state.watch_failure().wait_for(Option::is_some).await.unwrap();
        assert!(replica.failure().unwrap().contains(r#"the task "first" panicked"#));
        drop(replica);
        node.keyspace().put("k", "v").await.unwrap();

        node.running().spawn("second", async { panic!("a bug") });
        assert!(node.stopped().await.to_string().contains(r#"the task "second" panicked"#));
        node.group().watch_role().wait_for(|role| role.stopped).await.unwrap();
        node.shutdown().await;
    }
}
