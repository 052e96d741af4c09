//! The field names of the stable built-in kinds, which protobuf does not store.
//!
//! Each line of `schema.txt` is a message's name and its fields, as `NUMBER:NAME:TYPE`. A field without a name is
//! inlined. A type that starts with `[]` is a list, and one that starts with `{}` is a map with string keys. A type
//! that ends with `?` is written even if it is not set, so its zero value is not shown.

use std::collections::BTreeMap;
use std::sync::LazyLock;

pub struct Field {
    pub number: u32,
    pub name: &'static str,
    /// Without the `?`.
    pub type_name: &'static str,
    pub hides_zero: bool,
}

/// All that is known about other kinds: by convention, the metadata comes first.
const OTHER_KIND: &[Field] =
    &[Field { number: 1, name: "metadata", type_name: "meta/v1.ObjectMeta", hides_zero: false }];

static MESSAGES: LazyLock<BTreeMap<&str, Vec<Field>>> = LazyLock::new(|| {
    let lines = include_str!("schema.txt").lines().filter(|line| !line.starts_with('#'));
    let messages = lines.map(|line| line.split_once(' ').unwrap_or((line, "")));
    messages.map(|(name, fields)| (name, fields.split(' ').filter_map(parse_field).collect())).collect()
});

fn parse_field(text: &'static str) -> Option<Field> {
    let (number, rest) = text.split_once(':')?;
    let (name, type_name) = rest.split_once(':')?;
    let hides_zero = type_name.ends_with('?');
    Some(Field { number: number.parse().ok()?, name, type_name: type_name.trim_end_matches('?'), hides_zero })
}

/// The fields of a message such as `core/v1.PodSpec`.
pub fn message(name: &str) -> Option<&'static [Field]> {
    MESSAGES.get(name).map(Vec::as_slice)
}

/// The fields of a stored object.
pub fn of_kind(api_version: &str, kind: &str) -> &'static [Field] {
    let (group, version) = api_version.split_once('/').unwrap_or(("core", api_version));
    // Messages are named after Go packages, which have the first label of a built-in group.
    let package = match group.split_once('.') {
        None => group,
        Some((label, _)) if group.ends_with(".k8s.io") => label,
        Some(_) => return OTHER_KIND,
    };
    message(&format!("{package}/{version}.{kind}")).unwrap_or(OTHER_KIND)
}
