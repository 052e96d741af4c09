//! What `get`, `history` and `diff` share for `--decode`.

use quorate_interop::kubernetes::{self, Object};
use quorate_proto::mvccpb::KeyValue;

use super::{Format, plain_or_quoted};
use crate::error::CliError;

/// Rejects the options that contradict `--decode`.
pub fn check_options(format: Format, hex: bool) -> Result<(), CliError> {
    if format != Format::Simple || hex {
        return Err(CliError::usage("--decode is only for `--write-out=simple`, without --hex"));
    }
    Ok(())
}

/// The Kubernetes object in a value. A damaged one is reported, and the caller prints it like any other value.
pub fn object(kv: &KeyValue) -> Option<Object> {
    kubernetes::decode(&kv.value).unwrap_or_else(|error| {
        eprintln!("Warning: cannot decode {} at revision {}: {error}", plain_or_quoted(&kv.key), kv.mod_revision);
        None
    })
}

/// One YAML document for each key, with the key in a comment.
pub fn documents(kvs: &[KeyValue], values_only: bool) -> impl Iterator<Item = String> {
    kvs.iter().map(move |kv| {
        let value = object(kv).map_or_else(|| plain_or_quoted(&kv.value) + "\n", |object| object.to_yaml());
        if values_only { format!("---\n{value}") } else { format!("---\n# {}\n{value}", plain_or_quoted(&kv.key)) }
    })
}

/// Appends each line to `heading`, indented.
pub fn indent_under(heading: String, lines: impl IntoIterator<Item: AsRef<str>>) -> String {
    lines.into_iter().fold(heading, |text, line| text + "\n    " + line.as_ref())
}
