//! How the values of a [`Scope`](super::Scope) are stored.

use bytes::Bytes;

use super::Error;

/// An encoding that can read values.
pub trait Decode {
    /// What a read returns.
    type Value;

    /// Decodes the value of `key`.
    ///
    /// # Errors
    /// The stored bytes are not a value.
    fn decode(key: &[u8], stored: Bytes) -> Result<Self::Value, Error>;
}

/// An encoding that can write a `V`.
pub trait Encode<V: ?Sized> {
    /// Encodes a value for `key`.
    ///
    /// # Errors
    /// The value cannot be stored.
    fn encode(key: &[u8], value: &V) -> Result<Vec<u8>, Error>;

    /// Encodes the value that an update has made of `stored`. Override it to keep what decoding has left out.
    ///
    /// # Errors
    /// The value cannot be stored, or only by losing a part of `stored`.
    fn encode_update(key: &[u8], value: &V, _stored: &[u8]) -> Result<Vec<u8>, Error> {
        Self::encode(key, value)
    }
}

/// The encoding that stores bytes and strings as they are.
#[derive(Debug)]
#[non_exhaustive]
pub struct Raw;

impl Decode for Raw {
    type Value = Bytes;

    fn decode(_key: &[u8], stored: Bytes) -> Result<Bytes, Error> {
        Ok(stored)
    }
}

impl<V: AsRef<[u8]> + ?Sized> Encode<V> for Raw {
    fn encode(_key: &[u8], value: &V) -> Result<Vec<u8>, Error> {
        Ok(value.as_ref().to_vec())
    }
}
