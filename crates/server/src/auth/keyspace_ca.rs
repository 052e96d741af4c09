//! Accepts the certificates of a keyspace's own client CA, on connections that can reach only that keyspace.

use super::certificate_user;
use quorate_node::Node;
use quorate_tls::{ClientCa, TenantChain};
use std::sync::Arc;

/// The client CA that a keyspace had when a connection to it was opened.
pub struct KeyspaceCa {
    node: Node,
    keyspace: Arc<str>,
    pub ca: ClientCa,
}

impl KeyspaceCa {
    pub fn find(node: &Node, keyspace: &Arc<str>) -> Option<Self> {
        let ca = ClientCa::from_pem(node.client_ca_of(keyspace)?.as_bytes()).ok()?;
        Some(Self { node: node.clone(), keyspace: Arc::clone(keyspace), ca })
    }

    /// The common name that the same user would have in a certificate from the cluster's CA.
    pub fn qualify(&self, common_name: String) -> String {
        match certificate_user(&common_name, &self.keyspace) {
            Some(_) => common_name,
            None => format!("{common_name}@{}", self.keyspace),
        }
    }

    /// Resolves once the keyspace no longer trusts the client. Its connection must end then, because another tenant may
    /// create a keyspace of the same name.
    pub async fn withdrawn(mut self, chain: TenantChain) {
        let mut changes = self.node.watch_local_replicas();
        while let Some(pem) = self.node.client_ca_of(&self.keyspace) {
            if pem != self.ca.pem() {
                let changed = ClientCa::from_pem(pem.as_bytes()).ok();
                let Some(ca) = changed.filter(|ca| ca.accepts(&chain)) else { return };
                self.ca = ca;
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }
}
