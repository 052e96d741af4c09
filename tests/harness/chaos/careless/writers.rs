//! Clients that keep writing new keys through every member, and record which were acknowledged.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::task::JoinSet;

use crate::client::Target;

pub(super) const PREFIX: &str = "careless/";
const INTERVAL: Duration = Duration::from_millis(200);

/// The name of a keyspace, and a key.
pub(super) type Write = (String, String);

#[derive(Default)]
pub(super) struct Writers {
    acknowledged: Arc<Mutex<BTreeSet<Write>>>,
    tasks: JoinSet<()>,
}

impl Writers {
    pub fn start(&mut self, targets: &[Target]) {
        for target in targets {
            for (member, client) in target.clients(Duration::from_secs(2)).into_iter().enumerate() {
                let keyspace = target.name().to_owned();
                let acknowledged = self.acknowledged.clone();
                self.tasks.spawn(async move {
                    for number in 0..=u64::MAX {
                        let key = format!("{PREFIX}m{member}-{number}");
                        if client.put(&key, "").await.is_ok() {
                            acknowledged.lock().unwrap_or_else(PoisonError::into_inner).insert((keyspace.clone(), key));
                        }
                        tokio::time::sleep(INTERVAL).await;
                    }
                });
            }
        }
    }

    pub fn acknowledged(&self) -> MutexGuard<'_, BTreeSet<Write>> {
        self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
