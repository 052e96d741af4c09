//! Read-modify-write of one key, by compare-and-swap on its revision.

use std::time::Duration;

use super::{AnyStore, Compare, Error, Is, Op, PutOptions, Store, Txn};

/// After a conflict, a writer waits for a random part of a time that doubles between these limits. Otherwise every
/// round of `n` writers would put `n` transactions in the log, for one success.
const BACKOFF_MIN: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(250);

pub(super) async fn run<E: From<Error>>(
    store: AnyStore,
    key: Vec<u8>,
    mut change: impl FnMut(Option<&[u8]>) -> Result<Option<Vec<u8>>, E>,
) -> Result<Option<Vec<u8>>, E> {
    let mut backoff = BACKOFF_MIN;
    loop {
        let current = store.get(key.clone()).await?;
        let old = current.as_ref().map(|kv| &kv.value[..]);
        let new = change(old)?;
        if new.as_deref() == old {
            return Ok(new);
        }
        // A missing key has revision 0 and no lease.
        let current = current.unwrap_or_default();
        let write = match new.clone() {
            Some(value) => Op::put(key.clone(), value, PutOptions::new().lease(current.lease)),
            None => Op::delete(key.clone(), None),
        };
        let is_unchanged = Compare::mod_revision(key.clone(), Is::Equal, current.mod_revision);
        if store.txn(Txn::new().when([is_unchanged]).then([write])).await?.succeeded {
            return Ok(new);
        }
        tokio::time::sleep(backoff.mul_f64(rand::random_range(0.0..1.0))).await;
        backoff = BACKOFF_MAX.min(backoff * 2);
    }
}
