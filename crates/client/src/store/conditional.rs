//! Writes that apply only if their key is still at a revision.

use super::{AnyStore, Compare, Error, Is, KeyValue, Op, OpResponse, PutOptions, Txn};

/// The result of [`Db::create`](super::Db::create), [`put_if`](super::Db::put_if) and
/// [`delete_if`](super::Db::delete_if).
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "after a conflict, nothing was written"]
pub enum Conditional<T> {
    /// The condition held.
    Applied {
        /// The revision of the write.
        revision: i64,
    },
    /// Nothing was written. This is the key's current state, or `None` if it does not exist.
    Conflict(Option<T>),
}

impl<T> Conditional<T> {
    /// Whether the condition held.
    pub fn is_applied(&self) -> bool {
        matches!(self, Self::Applied { .. })
    }

    pub(super) fn decode<U>(self, decode: impl FnOnce(T) -> Result<U, Error>) -> Result<Conditional<U>, Error> {
        Ok(match self {
            Self::Applied { revision } => Conditional::Applied { revision },
            Self::Conflict(current) => Conditional::Conflict(current.map(decode).transpose()?),
        })
    }
}

/// Writes `value`, or with `None` deletes the key, if the key was last written at `revision`. 0 stands for a missing key.
pub(super) async fn write(
    store: &AnyStore,
    key: &[u8],
    value: Option<Vec<u8>>,
    revision: i64,
) -> Result<Conditional<KeyValue>, Error> {
    // Like an update, it must not make a key permanent.
    let keeps_lease = revision != 0 && store.1.is_none();
    let write = match value {
        Some(value) if keeps_lease => Op::put(key, value, PutOptions::new().keep_lease()),
        Some(value) => Op::put(key, value, None),
        None => Op::delete(key, None),
    };
    let is_unchanged = Compare::mod_revision(key, Is::Equal, revision);
    let txn = Txn::new().when([is_unchanged]).then([write]).or_else([Op::get(key, None)]);
    let mut response = store.write_txn(txn).await?;
    Ok(match response.responses.pop() {
        Some(OpResponse::Get(mut current)) => Conditional::Conflict(current.kvs.pop()),
        _ if response.succeeded => Conditional::Applied { revision: response.revision },
        _ => return Err(super::provider::mismatch()),
    })
}
