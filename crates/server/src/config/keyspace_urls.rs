//! The URLs that a member advertises to the clients of a named keyspace. Each must select that keyspace.

use super::settings::Settings;
use super::{ServerConfig, ServerOptions, urls};
use crate::error::StartError;
use crate::request::connection::Scope;
use quorate_endpoint::Endpoint;
use quorate_node::DEFAULT_KEYSPACE;

const FLAG: &str = "advertise-keyspace-urls";

/// As a name, stands for every keyspace. In that pair's URL, it stands for the keyspace's name.
const WILDCARD: &str = "*";

/// Reads the pairs of a keyspace and a URL. `config` must already have the listeners and the domain.
pub(super) fn read(settings: &Settings, config: &ServerConfig) -> Result<Vec<(String, String)>, StartError> {
    let options = &config.options;
    let mut pairs = Vec::new();
    for pair in settings.list(FLAG) {
        let invalid = |why: &str| StartError::config(format!("--{FLAG}: {pair:?}: {why}"));
        let (name, url) = pair.split_once('=').ok_or_else(|| invalid("expected NAME=URL"))?;
        let name = name.trim();
        let url = url.trim();
        let is_wildcard = name == WILDCARD;
        if url.matches(WILDCARD).count() != usize::from(is_wildcard) {
            return Err(invalid("use * both as the name and as the first label of the host, or not at all"));
        }
        // A real name takes the wildcard's place while the URL is checked. It is too unusual to be in the rest of it.
        let keyspace = if is_wildcard { "0-any-keyspace" } else { name };
        quorate_node::check_keyspace_name(keyspace).map_err(|error| invalid(&error.to_string()))?;
        if keyspace == DEFAULT_KEYSPACE {
            return Err(invalid("the default keyspace uses --advertise-client-urls"));
        }
        let url = urls::advertised(FLAG, &url.replace(WILDCARD, keyspace))?;
        let has_listener = options.keyspace_listeners.iter().any(|(bound, _)| bound == name);
        if !has_listener && !selects_by_server_name(&url, keyspace, options) {
            return Err(invalid(
                "the URL would not select the keyspace; add it to --listen-keyspace-urls, or use https and a host that \
                 starts with its name and is under --keyspace-domain",
            ));
        }
        if config.node.advertise_client_urls.contains(&url) {
            return Err(invalid("the URL is also in --advertise-client-urls, so it serves the default keyspace"));
        }
        pairs.push((name.to_owned(), if is_wildcard { url.replacen(keyspace, WILDCARD, 1) } else { url }));
    }
    Ok(pairs)
}

fn selects_by_server_name(url: &str, keyspace: &str, options: &ServerOptions) -> bool {
    let Ok(Endpoint::Tcp { host, tls: true, .. }) = Endpoint::parse_url(url) else { return false };
    let selected = options.keyspace_domain.as_ref().and_then(|domain| Scope::of_host(&host, domain));
    selected == Some(Scope::Keyspace(keyspace.into()))
}

/// Pairs of a keyspace or the wildcard, and a URL.
pub(crate) struct KeyspaceUrls(Vec<(String, String)>);

impl KeyspaceUrls {
    /// A keyspace that `--advertise-keyspace-urls` does not name gets the URLs of its listeners.
    pub fn new(config: &ServerConfig) -> Self {
        let options = &config.options;
        let advertised = config.node.advertise_client_urls.iter().filter_map(|url| Endpoint::parse_url(url).ok());
        let advertised: Vec<Endpoint> = advertised.collect();
        let mut pairs = options.advertised_keyspace_urls.clone();
        for (name, listener) in &options.keyspace_listeners {
            if !options.advertised_keyspace_urls.iter().any(|(named, _)| named == name) {
                pairs.extend(url_of_listener(listener.clone().into(), &advertised).map(|url| (name.clone(), url)));
            }
        }
        Self(pairs)
    }

    /// The URLs for one keyspace.
    pub fn of(&self, keyspace: &str) -> Vec<String> {
        let pairs = self.0.iter().filter(|(name, _)| name == keyspace || name == WILDCARD);
        pairs.map(|(name, url)| if name == WILDCARD { url.replace(WILDCARD, keyspace) } else { url.clone() }).collect()
    }
}

/// The URL at which the clients of the `advertised` client URLs reach `listener`, if they can.
fn url_of_listener(listener: Endpoint, advertised: &[Endpoint]) -> Option<String> {
    // On a client's machine, the same local address may serve another keyspace.
    if listener.is_local() && !advertised.iter().all(Endpoint::is_local) {
        return None;
    }
    match listener {
        Endpoint::Tcp { port: 0, .. } => None,
        Endpoint::Tcp { port, tls, .. } if listener.ip().is_some_and(|ip| ip.is_unspecified()) => {
            let with_hosts = advertised.iter().filter(|url| url.host().is_some());
            let host = with_hosts.min_by_key(|url| (url.is_local(), url.is_tls() != tls))?.host()?;
            Some(Endpoint::Tcp { host: host.to_owned(), port, tls }.to_string())
        }
        Endpoint::Tcp { .. } | Endpoint::Unix { .. } => Some(listener.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The URLs of keyspace `a` on a member that advertises the host `n1`.
    fn urls_of(listen: &str, advertise: &str) -> Result<String, String> {
        let flags = [
            "--advertise-client-urls=http://n1:2379".to_owned(),
            "--keyspace-domain=ks.test".to_owned(),
            format!("--listen-keyspace-urls={listen}"),
            format!("--{FLAG}={advertise}"),
        ];
        let config = ServerConfig::parse(flags.map(Into::into), []).map_err(|error| error.to_string())?;
        Ok(KeyspaceUrls::new(&config).of("a").join(" "))
    }

    #[test]
    fn urls_follow_from_the_listeners_unless_they_are_given() {
        for (listen, advertise, expected) in [
            ("a=http://0.0.0.0:1,b=http://0.0.0.0:2", "", "http://n1:1"),
            ("a=http://192.0.2.1:1,a=http://127.0.0.1:1", "", "http://192.0.2.1:1"),
            ("a=http://0.0.0.0:0", "", ""),
            ("a=http://0.0.0.0:1", "a=https://nat:7", "https://nat:7"),
            ("a=http://0.0.0.0:1", "*=https://*.n1.ks.test:2379", "https://a.n1.ks.test:2379 http://n1:1"),
        ] {
            assert_eq!(urls_of(listen, advertise).as_deref(), Ok(expected), "{listen} {advertise}");
        }
    }

    #[test]
    fn a_url_that_would_leave_the_keyspace_is_rejected() {
        for (advertise, expected) in [
            ("http://n1:1", "expected NAME=URL"),
            ("a=http://n1:2379", "serves the default keyspace"),
            ("b=http://n1:1", "would not select"),
            ("b=https://c.ks.test:1", "would not select"),
            ("*=http://*.ks.test:1", "would not select"),
            ("*=https://n1.*.ks.test:1", "would not select"),
            ("*=https://a.ks.test:1", "use * both"),
            ("default=http://n1:1", "uses --advertise-client-urls"),
        ] {
            let error = urls_of("a=http://0.0.0.0:1", advertise).unwrap_err();
            assert!(error.contains(expected), "{advertise}: {error}");
        }
    }
}
