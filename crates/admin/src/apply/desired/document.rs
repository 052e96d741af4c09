//! The keys of the file, and the syntax errors of YAML. Values keep their line for the messages of validation.

use std::fmt;

use serde::{Deserialize, Deserializer, de};
use serde_saphyr::{Error, MessageFormatter as _, Spanned, UserMessageFormatter};

use crate::apply::text::{shown, suggestion};

pub(super) type Text = Spanned<String>;

/// What [`not_null`] expects.
const ANY_VALUE: &str = "a value";

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Document {
    #[serde(default, deserialize_with = "not_null")]
    pub auth: Option<bool>,
    #[serde(default, deserialize_with = "not_null")]
    pub users: Option<Vec<User>>,
    #[serde(default, deserialize_with = "not_null")]
    pub roles: Option<Vec<Role>>,
    #[serde(default, deserialize_with = "not_null")]
    pub keyspaces: Option<Vec<Keyspace>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Keyspace {
    pub name: Text,
    #[serde(default, deserialize_with = "not_null")]
    pub replicas: Option<Spanned<Quantity>>,
    #[serde(default, deserialize_with = "not_null")]
    pub zones: Option<Vec<Text>>,
    #[serde(default, deserialize_with = "not_null")]
    pub leader_zone: Option<Text>,
    #[serde(default, deserialize_with = "not_null")]
    pub weight: Option<Spanned<Quantity>>,
    #[serde(default, deserialize_with = "not_null")]
    pub quota: Option<Spanned<Quantity>>,
    #[serde(default, deserialize_with = "not_null")]
    pub rate_limit: Option<Spanned<Quantity>>,
    #[serde(default, deserialize_with = "not_null")]
    pub retention: Option<Spanned<Quantity>>,
    #[serde(default, deserialize_with = "not_null")]
    pub retention_revisions: Option<Spanned<Quantity>>,
    #[serde(default, deserialize_with = "not_null")]
    pub backup_url: Option<Text>,
    #[serde(default, deserialize_with = "not_null")]
    pub client_ca_file: Option<Text>,
    #[serde(default, deserialize_with = "not_null")]
    pub protect: Option<bool>,
    #[serde(default, deserialize_with = "not_null")]
    pub auth: Option<bool>,
    #[serde(default, deserialize_with = "not_null")]
    pub users: Option<Vec<User>>,
    #[serde(default, deserialize_with = "not_null")]
    pub roles: Option<Vec<Role>>,
    pub root_cert_file: Option<Text>,
    pub root_key_file: Option<Text>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct User {
    pub name: Text,
    #[serde(default, deserialize_with = "not_null")]
    pub roles: Option<Vec<Text>>,
    pub password: Option<Text>,
    #[serde(default, deserialize_with = "not_null")]
    pub password_file: Option<Text>,
    #[serde(default, deserialize_with = "not_null")]
    pub password_env: Option<Text>,
    pub previous_password: Option<Text>,
    pub previous_password_file: Option<Text>,
    pub previous_password_env: Option<Text>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Role {
    pub name: Text,
    #[serde(default, deserialize_with = "not_null")]
    pub permissions: Option<Vec<Permission>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Permission {
    pub access: Text,
    pub key: Option<String>,
    #[serde(default, deserialize_with = "not_null")]
    pub range_end: Option<String>,
    pub prefix: Option<String>,
    pub from_key: Option<String>,
}

/// A template with an unset variable leaves a key without a value. That must not pass for a key that was left out, and so
/// leave a keyspace unprotected or a user without a password.
fn not_null<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Option<T>, D::Error> {
    let value = Option::deserialize(deserializer)?;
    value.map(Some).ok_or_else(|| de::Error::invalid_type(de::Unexpected::Unit, &ANY_VALUE))
}

/// A count, a size or a duration. Without a unit, YAML and JSON read it as a number.
pub(super) struct Quantity(pub String);

impl<'de> Deserialize<'de> for Quantity {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(QuantityVisitor).map(Self)
    }
}

struct QuantityVisitor;

impl de::Visitor<'_> for QuantityVisitor {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number, which may have a unit")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<String, E> {
        Ok(text.to_owned())
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<String, E> {
        Ok(number.to_string())
    }

    /// Helm and other tools that keep numbers as floats write a large size as `2.147483648e+09`.
    fn visit_f64<E: de::Error>(self, number: f64) -> Result<String, E> {
        Ok(number.to_string())
    }
}

/// Parses the file's one document. Empty documents around it are skipped.
pub(super) fn parse(text: &str, name: &str) -> Result<Document, String> {
    let mut options = serde_saphyr::Options::default();
    // A snippet would print the lines around an error, and the file may hold a password by mistake.
    options.with_snippet = false;
    // Templates often quote every value, as in `protect: "true"`.
    options.coerce_quoted_scalars = true;
    // Many keyspaces may share one list of roles. The limits on the expanded size still apply.
    options.budget.get_or_insert_default().enforce_alias_anchor_ratio = false;
    let parsed = serde_saphyr::from_str_multiple_with_options::<Document, Vec<Document>>(text, options);
    let mut documents = parsed.map_err(|error| match error.location() {
        Some(location) => {
            let line = location.line();
            let is_wrong_type = matches!(error.without_snippet(), Error::SerdeInvalidType { .. });
            let key = split_line(text, line, location.column()).and_then(|(before, after)| {
                key_at_end(before).or_else(|| key_at_start(after).filter(|_| is_wrong_type))
            });
            let key = key.map(|key| format!(" (in {key})")).unwrap_or_default();
            format!("{name}:{line}: {}{key}{}", describe(&error), hint(text, line))
        }
        None => format!("{name}: {}", describe(&error)),
    })?;
    match documents.pop() {
        Some(document) if documents.is_empty() => Ok(document),
        Some(_) => Err(format!("{name}: it has several YAML documents; merge them into one")),
        None => Err(format!("{name}: it is empty; declare auth, users, roles or keyspaces")),
    }
}

/// A line's text before and after a position. Lines and columns count from 1.
fn split_line(text: &str, line: u64, column: u64) -> Option<(&str, &str)> {
    let line = text.lines().nth(usize::try_from(line).ok()?.checked_sub(1)?)?;
    let position = line.char_indices().nth(usize::try_from(column).ok()?.saturating_sub(1));
    Some(line.split_at(position.map_or(line.len(), |(offset, _)| offset)))
}

fn is_in_key(character: char) -> bool {
    character.is_ascii_lowercase() || character == '-'
}

/// Most errors point to a value, which follows its key.
fn key_at_end(text: &str) -> Option<&str> {
    let text = text.trim_end().strip_suffix(':')?.trim_end_matches('"');
    text.rsplit(|character| !is_in_key(character)).next().filter(|key| !key.is_empty())
}

/// The error for a [`Quantity`] of the wrong type points to its key.
fn key_at_start(text: &str) -> Option<&str> {
    let key = text.split_once(':')?.0.trim_matches('"');
    key.chars().all(is_in_key).then_some(key)
}

/// Text copied from a web page may have spaces that YAML does not treat as such, and that no editor shows.
fn hint(text: &str, line: u64) -> &'static str {
    let has_no_break_space = (1..).zip(text.lines()).any(|(number, text)| number == line && text.contains('\u{a0}'));
    if has_no_break_space { "; the line has a no-break space (U+00A0), so replace that with a space" } else { "" }
}

fn describe(error: &Error) -> String {
    match error.without_snippet() {
        Error::AliasError { error, .. } => describe(error),
        Error::SerdeUnknownField { field, expected, .. } => {
            let keys = || expected.iter().copied().filter(|key| !key.ends_with("password"));
            let list = || format!("; expected {}", keys().collect::<Vec<_>>().join(", "));
            format!("unknown key {}{}", shown(field), suggestion(field, keys()).unwrap_or_else(list))
        }
        Error::NullIntoString { .. } => "the value is missing".into(),
        Error::SerdeInvalidType { expected, .. } if expected == ANY_VALUE => {
            "the value is missing; give one, write [] for an empty list, or remove the key".into()
        }
        Error::SerdeMissingField { field, .. } => format!("the key {field} is missing"),
        Error::Unexpected { expected: "sequence start", .. } => {
            "expected a list, such as [a, b] or lines that start with \"- \"".into()
        }
        Error::Unexpected { expected: "mapping start", .. } => "expected keys with values, such as \"name: a\"".into(),
        error => UserMessageFormatter.format_message(error).replace(char::is_control, " "),
    }
}
