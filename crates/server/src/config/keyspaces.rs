//! The flags that let unmodified etcd clients select a keyspace.

use super::settings::Settings;
use super::{Endpoint, urls};
use crate::error::StartError;
use quorate_endpoint::Endpoint as CommonEndpoint;

pub(crate) const LISTEN_FLAG: &str = "listen-keyspace-urls";

/// Reads the pairs of a keyspace and an address that serves only that keyspace.
pub(super) fn listeners(settings: &Settings) -> Result<Vec<(String, Endpoint)>, StartError> {
    let invalid = |why: String| StartError::config(format!("--{LISTEN_FLAG}: {why}"));
    let address =
        |endpoint: &Endpoint| CommonEndpoint::from(endpoint.clone()).address().replace("localhost", "127.0.0.1");
    let mut taken: Vec<String> = urls::listen(settings, "listen-client-urls")?.iter().map(address).collect();
    let mut listeners = Vec::new();
    for pair in settings.list(LISTEN_FLAG) {
        let (name, url) = pair.split_once('=').ok_or_else(|| invalid(format!("expected NAME=URL, found {pair:?}")))?;
        quorate_node::check_keyspace_name(name.trim()).map_err(|error| invalid(format!("{pair:?}: {error}")))?;
        let endpoint = urls::parse_listen(LISTEN_FLAG, url.trim())?;
        if taken.contains(&address(&endpoint)) {
            return Err(invalid(format!("{url} is already used by another client listener")));
        }
        taken.push(address(&endpoint));
        listeners.push((name.trim().to_owned(), endpoint));
    }
    Ok(listeners)
}

/// Reads the domain, in lowercase and without leading or trailing dots.
pub(super) fn domain(settings: &Settings) -> Result<Option<String>, StartError> {
    let text = settings.text("keyspace-domain").trim();
    let domain = text.trim_prefix("*.").trim_matches('.').to_ascii_lowercase();
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-');
    if !text.is_empty() && !domain.split('.').all(is_label) {
        return Err(StartError::config(format!("--keyspace-domain: {text:?} is not a DNS name")));
    }
    Ok((!text.is_empty()).then_some(domain))
}

#[cfg(test)]
mod tests {
    use crate::config::ServerConfig;

    fn parse(flag: &str) -> Result<ServerConfig, String> {
        ServerConfig::parse([flag.into()], []).map_err(|error| error.to_string())
    }

    #[test]
    fn keyspace_listeners_are_checked_like_client_listeners() {
        let flag = "--listen-keyspace-urls=a=http://127.0.0.1:3001, b=http://127.0.0.1:3002";
        let config = parse(flag).unwrap();
        assert_eq!((config.listen_client.len(), config.options.keyspace_listeners[1].0.as_str()), (3, "b"));
        for (value, expected) in [
            ("http://127.0.0.1:3001", "expected NAME=URL"),
            ("A=http://127.0.0.1:3001", "keyspace name"),
            ("a=http://127.0.0.1:2379", "already used"),
            ("a=http://127.0.0.1:3001,b=https://127.0.0.1:3001", "already used"),
            ("a=https://127.0.0.1:3001", "--cert-file"),
        ] {
            let error = parse(&format!("--listen-keyspace-urls={value}")).unwrap_err();
            assert!(error.contains(expected), "{value}: {error}");
        }
    }

    #[test]
    fn the_domain_is_normalized() {
        let domain =
            |text: &str| parse(&format!("--keyspace-domain={text}")).map(|config| config.options.keyspace_domain);
        assert_eq!(domain("*.KS.example.com."), Ok(Some("ks.example.com".into())));
        assert_eq!(domain(""), Ok(None));
        assert!(domain("https://ks.example.com").is_err() && domain(".").is_err());
    }
}
