//! Checks the environment variables that configure an object store, before its client puts them into requests.

use crate::error::{BackupError, Result};
use std::str::FromStr;
use url::Url;

/// Applies `set` to each of the store's variables that has white space around it, such as the newline that
/// `echo ID | base64` leaves in a Kubernetes Secret. `prefix` selects the variables.
pub(super) fn correct<B, K: FromStr>(mut builder: B, prefix: &str, set: impl Fn(B, K, String) -> B) -> Result<B> {
    for (name, value) in std::env::vars_os() {
        let Some(name) = name.to_str().filter(|name| name.starts_with(prefix)) else { continue };
        let Ok(key) = name.to_ascii_lowercase().parse() else { continue };
        // The error does not quote the value, which may be a secret.
        let invalid = |problem| BackupError::Config(format!("the variable {name} {problem}"));
        let value = value.to_str().ok_or_else(|| invalid("is not valid UTF-8"))?;
        let trimmed = check(name, value).map_err(invalid)?;
        if trimmed != value {
            builder = set(builder, key, trimmed.to_owned());
        }
    }
    Ok(builder)
}

fn check<'a>(name: &str, value: &'a str) -> std::result::Result<&'a str, &'static str> {
    let value = value.trim_start_matches('\u{feff}').trim();
    let is_document = name.ends_with("SERVICE_ACCOUNT_KEY") || name.ends_with("CERTIFICATE");
    if !is_document && value.contains(char::is_control) {
        return Err("has a line break or another control character in it");
    }
    let is_url = (name.contains("_ENDPOINT") && !name.contains("_USE_")) || name.ends_with("_BASE_URL");
    let is_http = Url::parse(value).is_ok_and(|url| matches!(url.scheme(), "http" | "https")) && !value.contains(' ');
    if is_url && !value.is_empty() && !is_http {
        return Err("must be a URL that starts with https:// or http://");
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_trimmed_or_rejected() {
        for (name, value, expected) in [
            ("AWS_ACCESS_KEY_ID", "id\r\n", Some("id")),
            ("AWS_SESSION_TOKEN", "wrapped\nline", None),
            ("GOOGLE_SERVICE_ACCOUNT_KEY", "{\n}\n", Some("{\n}")),
            ("AWS_ENDPOINT_URL", "http://store:9000\n", Some("http://store:9000")),
            ("AWS_ENDPOINT_URL", "store:9000", None),
            ("AZURE_STORAGE_ENDPOINT", "127.0.0.1:9000", None),
            ("AZURE_USE_FABRIC_ENDPOINT", "true", Some("true")),
        ] {
            assert_eq!(check(name, value).ok(), expected, "{name}={value}");
        }
    }
}
