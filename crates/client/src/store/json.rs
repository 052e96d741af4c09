//! Typed values. They are stored as JSON, which the CLI, the console and other languages can read too.

use std::marker::PhantomData;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::finite::FiniteCheck;
use super::{Decode, Encode, Error, KeyValue, unknown_fields};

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
    serde_json::from_slice(without_bom(value)).map_err(|error| invalid(key, &error))
}

fn without_bom(value: &[u8]) -> &[u8] {
    value.trim_prefix(UTF8_BOM)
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
///
/// An update keeps the fields that `T` does not know, such as those that a newer version of the program has added. They
/// stay with their object for as long as that exists. In a list, they follow an element that is moved or, if it is the
/// only one, changed in place. After other changes to a list with such fields, it is unclear which element they belong
/// to, and the update fails with [`Error::InvalidValue`]. A put replaces the whole value.
#[derive(Debug)]
pub struct Json<T>(PhantomData<fn() -> T>);

impl<T: DeserializeOwned> Decode for Json<T> {
    type Value = T;

    fn decode(key: &[u8], stored: Bytes) -> Result<T, Error> {
        decode(key, &stored)
    }
}

impl<T: Serialize + DeserializeOwned> Encode<T> for Json<T> {
    fn encode(key: &[u8], value: &T) -> Result<Vec<u8>, Error> {
        encode(key, value)
    }

    fn encode_update(key: &[u8], value: &T, stored: &[u8]) -> Result<Vec<u8>, Error> {
        let round_trip = |json: &[u8]| serde_json::to_vec(&serde_json::from_slice::<T>(json)?);
        unknown_fields::keep(without_bom(stored), encode(key, value)?, &round_trip)
            .map_err(|error| invalid(key, &error))
    }
}
