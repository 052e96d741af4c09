//! Typed values. They are stored as JSON, which the CLI, the console and other languages can read too.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::finite::FiniteCheck;
use super::{AnyStore, Error, KeyValue, update};

/// Some editors put this before a file that is then stored as a value.
const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

/// Decodes the value of a pair from a range, a watch or a mirror.
///
/// # Errors
/// [`Error::InvalidValue`] if it is not the JSON of a `T`.
pub fn from_json<T: DeserializeOwned>(kv: &KeyValue) -> Result<T, Error> {
    decode(&kv.key, &kv.value)
}

fn decode<T: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(value.strip_prefix(UTF8_BOM).unwrap_or(value)).map_err(|error| invalid(key, &error))
}

pub(super) fn encode<T: Serialize + ?Sized>(key: &[u8], value: &T) -> Result<Vec<u8>, Error> {
    let json = serde_json::to_vec(value).map_err(|error| invalid(key, &error))?;
    if json.windows(4).any(|word| word == b"null") {
        value.serialize(FiniteCheck).map_err(|error| invalid(key, &error))?;
    }
    Ok(json)
}

fn invalid(key: &[u8], error: &serde_json::Error) -> Error {
    Error::InvalidValue { key: key.to_vec(), reason: error.to_string() }
}

pub(super) async fn update<T: Serialize + DeserializeOwned>(
    store: AnyStore,
    key: Vec<u8>,
    mut change: impl FnMut(Option<T>) -> T,
) -> Result<T, Error> {
    let change_bytes = |old: Option<&[u8]>| {
        let new = encode(&key, &change(old.map(|old| decode(&key, old)).transpose()?))?;
        // A type may write JSON that it cannot read, and then no later update would work.
        decode::<T>(&key, &new).map(|_| Some(new))
    };
    let stored = update::run(store, key.clone(), change_bytes).await?;
    decode(&key, &stored.unwrap_or_default())
}
