//! The tree that every format is decoded into, and the limits on its size.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

/// Bounds the stack. The schemas in large custom resource definitions have about 40 levels.
const DEPTH_MAX: usize = 100;

/// Bounds the memory. One byte of input can be a whole field.
const FIELDS_MAX: usize = 300_000;

/// Why a Kubernetes value cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The value ends in the middle of a field.
    #[error("it is truncated")]
    Truncated,
    /// The named part violates its format.
    #[error("its {0} is malformed")]
    Malformed(&'static str),
    /// The value exceeds the size limit.
    #[error("it is larger than 4 MiB")]
    TooLarge,
    /// The value exceeds the depth limit.
    #[error("it is nested more than {DEPTH_MAX} levels deep")]
    TooDeep,
    /// The value exceeds the limit on fields.
    #[error("it has more than {FIELDS_MAX} fields")]
    TooManyFields,
}

/// A value in the JSON data model. A map keeps the order of its entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Node {
    /// A number, a boolean or null, as it is printed.
    Literal(String),
    Text(String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

impl Node {
    pub fn literal(value: impl ToString) -> Self {
        Self::Literal(value.to_string())
    }

    /// JSON has no infinity and no NaN, which become text.
    pub fn float(value: f64) -> Self {
        serde_json::Number::from_f64(value).map_or_else(|| Self::Text(value.to_string()), Self::literal)
    }

    /// Binary data, in base64 as the API server shows it.
    pub fn binary(bytes: &[u8]) -> Self {
        Self::Text(BASE64_STANDARD.encode(bytes))
    }

    /// Text if the bytes are UTF-8, and otherwise binary data.
    pub fn string(bytes: &[u8]) -> Self {
        str::from_utf8(bytes).map_or_else(|_| Self::binary(bytes), |text| Self::Text(text.to_owned()))
    }

    pub fn get(&self, name: &str) -> Option<&Self> {
        let Self::Map(entries) = self else { return None };
        entries.iter().find(|(key, _)| key == name).map(|(_, value)| value)
    }

    pub fn as_text(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }
}

/// Counts the fields of one value.
#[derive(Debug, Default)]
pub struct Budget {
    fields: usize,
}

impl Budget {
    /// Accounts for one field that is `depth` levels below the root.
    pub fn spend(&mut self, depth: usize) -> Result<(), DecodeError> {
        self.fields += 1;
        if depth > DEPTH_MAX {
            return Err(DecodeError::TooDeep);
        }
        if self.fields > FIELDS_MAX { Err(DecodeError::TooManyFields) } else { Ok(()) }
    }
}
