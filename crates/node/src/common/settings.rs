//! The configuration that a running node works with. It is checked before anything is written.

use crate::common::config::Config;
use crate::common::error::Error;
use std::ops::Deref;

/// A valid [`Config`].
pub(crate) struct Settings(Config);

impl Settings {
    /// For `peers_authenticated`, see [`Config::check`].
    pub fn new(config: Config, peers_authenticated: bool) -> Result<Self, Error> {
        config.check(peers_authenticated)?;
        let mut config = config.clamped();
        if config.options.autopilot.is_some() {
            config.initial_cluster.clear();
        }
        if config.options.retention.is_none() {
            tracing::warn!(
                "no retention is set, so every old version of every key stays until the disk is full; choose one with \
                 `NodeBuilder::retention`, or `Retention::Forever` if the program compacts"
            );
        }
        Ok(Self(config))
    }

    /// Whether this member, if it has no data yet, must stay out of an encrypted cluster.
    pub fn shuns_encrypted_clusters(&self) -> bool {
        self.options.encryption.is_none() && !self.options.allow_plaintext
    }
}

impl Deref for Settings {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.0
    }
}
