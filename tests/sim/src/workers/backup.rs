//! A client that periodically saves snapshots.

use super::Worker;
use crate::oracle::Rule;
use parking_lot::Mutex;
use quorate_node::{Error, Node};
use std::sync::Arc;
use std::time::Duration;

/// The bytes of the latest snapshot.
pub type Backup = Arc<Mutex<Option<Vec<u8>>>>;

impl Worker {
    /// Saves a snapshot every few seconds. Reads it slowly, so that compactions run concurrently.
    pub async fn save_snapshots(mut self, latest: Backup) {
        while !self.stop.is_set() {
            let pause = self.random.millis(500, 4000);
            tokio::time::sleep(pause).await;
            let member = self.any_member();
            let slow = self.random.millis(0, 400);
            let saved = match &self.rpc.grpc {
                Some(grpc) => grpc.snapshot(member, slow).await,
                None => self.rpc.call(member, move |node| save(node, slow)).await.unwrap_or(Err(String::new())),
            };
            match saved {
                Ok(bytes) => *latest.lock() = Some(bytes),
                // Injected disk corruption shows as a checksum mismatch, or with encryption as a failed authentication.
                Err(text)
                    if ["damaged", "missing", "is corrupt"].iter().any(|word| text.contains(word))
                        && !["the checksum does not match", "fails authentication"]
                            .iter()
                            .any(|it| text.contains(it)) =>
                {
                    self.rpc.report_violation(Rule::Backup, format!("m{member} failed to create a snapshot: {text}"));
                }
                // The transfer is interrupted when the process exits or its Raft group stops.
                Err(_) => {}
            }
        }
    }
}

async fn save(node: Node, pause: Duration) -> Result<Vec<u8>, String> {
    let describe = |error: Error| error.to_string();
    let mut reader = node.snapshot().await.map_err(describe)?;
    let mut bytes = Vec::new();
    while let Some(chunk) = reader.next().await.map_err(describe)? {
        bytes.extend_from_slice(&chunk);
        tokio::time::sleep(pause).await;
    }
    Ok(bytes)
}
