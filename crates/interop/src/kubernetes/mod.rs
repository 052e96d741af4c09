//! Decodes the values that a Kubernetes API server stores, for the console and for the CLI's `--decode`.
//!
//! The result is for people to read. Any input is safe: its size, depth and number of fields are limited, and the text
//! that comes out has no character that could control a terminal or hide other text.

mod cbor;
mod changes;
mod json;
mod protobuf;
mod schema;
mod tree;
mod yaml;

pub use tree::DecodeError;
use tree::{Budget, Node};

/// The size of the largest value that is decoded. The API server stores at most 3 MiB.
pub const VALUE_BYTES_MAX: usize = 4 << 20;

const PROTOBUF_PREFIX: &[u8] = b"k8s\0";
const ENCRYPTED_PREFIX: &[u8] = b"k8s:enc:";
/// The tag for self-described CBOR.
const CBOR_PREFIX: &[u8] = b"\xd9\xd9\xf7";

/// A decoded value.
#[derive(Debug, Clone)]
pub struct Object {
    summary: String,
    root: Node,
}

/// Decodes protobuf, CBOR or JSON, and recognizes a value that the API server has encrypted. Returns `None` for a value
/// that is not a Kubernetes object.
///
/// # Errors
/// The value begins like one of Kubernetes' binary formats, but is damaged or exceeds a limit.
pub fn decode(value: &[u8]) -> Result<Option<Object>, DecodeError> {
    if let Some(rest) = value.strip_prefix(ENCRYPTED_PREFIX) {
        return Object::encrypted(rest).map(Some);
    }
    let budget = &mut Budget::default();
    let is_too_large = value.len() > VALUE_BYTES_MAX;
    let root = match (value.strip_prefix(PROTOBUF_PREFIX), value.strip_prefix(CBOR_PREFIX)) {
        (Some(_), _) | (_, Some(_)) if is_too_large => return Err(DecodeError::TooLarge),
        (Some(envelope), _) => Some(protobuf::decode(envelope, budget)?),
        (_, Some(item)) => Some(cbor::decode(item, budget)?),
        // Any program may store JSON, so JSON that cannot be decoded is no error.
        (None, None) if value.starts_with(b"{") && !is_too_large => json::decode(value, budget, 0).ok(),
        (None, None) => None,
    };
    Ok(root.and_then(Object::new))
}

impl Object {
    fn new(mut root: Node) -> Option<Self> {
        let api_version = root.get("apiVersion")?.as_text()?;
        let kind = root.get("kind")?.as_text()?;
        let metadata = |name: &str| root.get("metadata")?.get(name)?.as_text();
        let name = [metadata("namespace"), metadata("name")].into_iter().flatten().collect::<Vec<_>>().join("/");
        let words = [api_version, kind, &name].into_iter().filter(|word| !word.is_empty());
        let summary = words.map(yaml::scalar).collect::<Vec<_>>().join(" ");
        if let Node::Map(entries) = &mut root {
            let first = ["apiVersion", "kind", "metadata"];
            entries.sort_by_key(|(name, _)| first.iter().position(|it| it == name).unwrap_or(first.len()));
        }
        Some(Self { summary, root })
    }

    /// `rest` is `PROVIDER:VERSION:KEY_NAME:CIPHERTEXT`.
    fn encrypted(rest: &[u8]) -> Result<Self, DecodeError> {
        const HEADER_PART_BYTES_MAX: usize = 256;
        let parts: Vec<_> = rest.splitn(4, |byte| *byte == b':').collect();
        let [provider, version, key, ciphertext] = parts[..] else { return Err(DecodeError::Truncated) };
        if [provider, version, key].iter().any(|part| part.len() > HEADER_PART_BYTES_MAX) {
            return Err(DecodeError::Malformed("encryption header"));
        }
        let [provider, version, key] = [provider, version, key].map(String::from_utf8_lossy);
        let summary = format!("encrypted by the API server ({}, key {})", yaml::scalar(&provider), yaml::scalar(&key));
        let details = Node::Map(vec![
            ("provider".into(), Node::Text(provider.into())),
            ("version".into(), Node::Text(version.into())),
            ("key".into(), Node::Text(key.into())),
            ("bytes".into(), Node::literal(ciphertext.len())),
        ]);
        Ok(Self { summary, root: Node::Map(vec![("encryptedByAPIServer".into(), details)]) })
    }

    /// One line, such as `apps/v1 Deployment default/web`.
    pub fn summary(&self) -> &str {
        &self.summary
    }

    /// The object as YAML, ending with a newline. Output beyond 16 MiB is replaced by a comment.
    pub fn to_yaml(&self) -> String {
        yaml::document(&self.root)
    }

    /// One line for each field that differs, such as `spec.replicas: 2 -> 3`, and at most 1,000 of them.
    pub fn changes_since(&self, before: &Self) -> Vec<String> {
        changes::between(&before.root, &self.root)
    }
}
