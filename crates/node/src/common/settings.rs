//! The one configuration that a running node works with.
//!
//! The API has two, because [`Config`] cannot gain fields. They are checked and merged here, before anything is written.

use super::urls;
use crate::common::config::Config;
use crate::common::config_error::ConfigError;
use crate::common::error::Error;
use crate::common::options::NodeOptions;
use std::ops::Deref;

/// A valid configuration. It dereferences to its [`Config`].
pub(crate) struct Settings {
    base: Config,
    pub options: NodeOptions,
}

impl Settings {
    /// For `peers_authenticated`, see [`NodeOptions::check`].
    pub fn new(config: Config, options: NodeOptions, peers_authenticated: bool) -> Result<Self, Error> {
        let mut base = config.normalized()?;
        check(&base, &options)?;
        options.check(&base, peers_authenticated)?;
        if options.autopilot.is_some() {
            base.initial_cluster.clear();
        }
        if options.retention.is_none() {
            tracing::warn!(
                "no retention is set, so every old version of every key stays until the disk is full; choose one with \
                 `NodeBuilder::retention`, or `Retention::Forever` if the program compacts"
            );
        }
        Ok(Self { base, options })
    }

    /// Whether this member, if it has no data yet, must stay out of an encrypted cluster.
    pub fn shuns_encrypted_clusters(&self) -> bool {
        self.options.encryption.is_none() && !self.options.allow_plaintext
    }
}

impl Deref for Settings {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.base
    }
}

fn check(config: &Config, options: &NodeOptions) -> Result<(), ConfigError> {
    for url in config.listen_peer_urls.iter().chain(&config.initial_advertise_peer_urls) {
        urls::address(url).map_err(ConfigError::PeerUrl)?;
    }
    if config.election_timeout < config.heartbeat_interval * 5 {
        return Err(ConfigError::ShortElection {
            election: config.election_timeout,
            heartbeat: config.heartbeat_interval,
        });
    }
    if !config.engine.is_available() {
        return Err(ConfigError::MissingFeature(config.engine.name()));
    }
    if options.encryption.is_some() && !cfg!(feature = "encryption") {
        return Err(ConfigError::MissingFeature("encryption"));
    }
    Ok(())
}
