//! Finds the initial members of a new cluster, through DNS SRV records or a registry in another cluster.

mod registry;
mod srv;

use crate::config::ServerConfig;
use crate::error::StartError;

impl ServerConfig {
    /// Fills in the initial cluster if discovery is configured and the member has no data yet.
    ///
    /// # Errors
    /// [`StartError::Config`] if discovery fails.
    pub async fn discover(&mut self) -> Result<(), StartError> {
        if !self.is_first_start() {
            return Ok(());
        }
        let node = &mut self.node;
        let name = &node.name;
        let urls = &node.initial_advertise_peer_urls;
        node.initial_cluster = if let Some(registry) = &self.registry {
            let found = registry.join(name, urls).await;
            found.map_err(|error| StartError::config(format!("--discovery-token={}: {error}", registry.token)))?
        } else if let Some(discovery) = &self.discovery {
            let found = discovery.peers(name, urls).await;
            found.map_err(|error| StartError::config(format!("--discovery-srv={}: {error}", discovery.domain)))?
        } else {
            return Ok(());
        };
        for (name, url) in &node.initial_cluster {
            tracing::info!(name, url, "found a member");
        }
        Ok(())
    }
}
