//! Finds the leader of an election, which is its oldest candidate.

use super::{AnyStore, Error, GetOptions, KeyValue, Mirror, SortBy, Store};
use crate::session::queue_prefix;

pub(super) async fn current(store: AnyStore, election: Vec<u8>) -> Result<Option<KeyValue>, Error> {
    let oldest = GetOptions::new().prefix().sort_ascending(SortBy::CreateRevision).limit(1);
    Ok(store.get_with(queue_prefix(&election), oldest).await?.kvs.pop())
}

/// Follows the leader of one election. Created by [`Store::watch_leader`].
#[derive(Debug)]
pub struct LeaderWatch {
    candidates: Mirror,
    /// What [`LeaderWatch::next`] last returned.
    reported: Option<Option<KeyValue>>,
}

impl LeaderWatch {
    pub(super) async fn start(store: AnyStore, election: Vec<u8>) -> Result<Self, Error> {
        Ok(Self { candidates: Mirror::start(store, queue_prefix(&election)).await?, reported: None })
    }

    /// Returns the leader's key and value, or `None` if there is no candidate. After the first call, this waits until
    /// that has changed. A caller that falls behind gets only the latest state. Cancel-safe.
    ///
    /// # Errors
    /// As for [`Mirror::changed`].
    pub async fn next(&mut self) -> Result<Option<KeyValue>, Error> {
        loop {
            let leader = self.candidates.entries().into_iter().min_by_key(|kv| kv.create_revision);
            if self.reported.as_ref() != Some(&leader) {
                self.reported = Some(leader.clone());
                return Ok(leader);
            }
            self.candidates.changed().await?;
        }
    }
}
