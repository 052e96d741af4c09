//! Typed values. They are stored as JSON, which the CLI, the console and other languages can read too.

use std::marker::PhantomData;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::finite::FiniteCheck;
use super::{Decode, Encode, Error, KeyValue};

/// Some editors put this before a file that is then stored as a value.
const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

/// Decodes the value of a pair from a range, a watch or a mirror.
///
/// # Errors
/// [`Error::InvalidValue`] if it is not the JSON of a `T`.
pub fn from_json<T: DeserializeOwned>(kv: &KeyValue) -> Result<T, Error> {
    decode(&kv.key, &kv.value)
}

pub(super) fn decode<T: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<T, Error> {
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

/// The encoding of a [`Scope`](super::Scope) whose values are the JSON of a `T`.
#[derive(Debug)]
pub struct Json<T>(PhantomData<fn() -> T>);

impl<T: DeserializeOwned> Decode for Json<T> {
    type Value = T;

    fn decode(key: &[u8], stored: Bytes) -> Result<T, Error> {
        decode(key, &stored)
    }
}

impl<T: Serialize> Encode<T> for Json<T> {
    fn encode(key: &[u8], value: &T) -> Result<Vec<u8>, Error> {
        encode(key, value)
    }
}
