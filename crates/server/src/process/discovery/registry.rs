//! Finds the members of a new cluster through an existing cluster, using etcd's v3 discovery protocol.
//!
//! Under `/_etcd/registry/<token>`, `_config/size` holds the expected number of members, and each member registers its
//! name and peer URLs under `members`. The first to register form the cluster, and later ones are rejected.

use crate::config::Registry;
use quorate_client::{Client, Error, GetOptions, SortBy};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Why a discovery attempt failed.
enum Failure {
    /// Retrying will not help.
    Permanent(String),
    /// The discovery service is unavailable.
    Transient(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Unavailable { .. } | Error::UnknownOutcome { .. } => Self::Transient(error),
            error => Self::Permanent(error.to_string()),
        }
    }
}

/// A member's registration.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Registration {
    key: String,
    /// Comma-separated `name=url` pairs, one per peer URL.
    urls: String,
}

impl Registry {
    /// Registers this member, waits for the others, and returns every member's name and URLs for `--initial-cluster`.
    ///
    /// # Errors
    /// The size is missing or invalid, the cluster is full, or the discovery service rejects a request. The messages
    /// are etcd's. An unavailable service is retried indefinitely.
    pub async fn join(&self, name: &str, peer_urls: &[String]) -> Result<Vec<(String, String)>, String> {
        let id = quorate_node::member_id(peer_urls, &self.token, None);
        let urls: Vec<_> = peer_urls.iter().map(|url| format!("{name}={url}")).collect();
        let me = Registration { key: format!("{}/{id:x}", self.registry_key("members")), urls: urls.join(",") };
        loop {
            match self.try_to_join(&me).await {
                Ok(members) => return Ok(members),
                Err(Failure::Permanent(reason)) => return Err(reason),
                Err(Failure::Transient(error)) => {
                    tracing::warn!(%error, endpoints = ?self.endpoints, "discovery service is unavailable; retrying");
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    /// Idempotent, so it can be retried after any failure.
    async fn try_to_join(&self, me: &Registration) -> Result<Vec<(String, String)>, Failure> {
        let client = Client::connect(&self.endpoints, self.options.clone()).await?;
        let size = self.size(&client).await?;
        let mut found = 0;
        loop {
            let members = self.members(&client).await?;
            let index = members.iter().position(|member| member.key == me.key);
            if index.unwrap_or(members.len()) >= size {
                return Err(Failure::Permanent("discovery: cluster is full".into()));
            }
            if index.is_none_or(|index| members[index].urls != me.urls) {
                client.put(&*me.key, &*me.urls, None).await?;
                continue;
            }
            if members.len() >= size {
                return parse(&members[..size]).map_err(Failure::Permanent);
            }
            if members.len() != found {
                found = members.len();
                tracing::info!(found, size, "waiting for the other members to register");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn size(&self, client: &Client) -> Result<usize, Failure> {
        let key = self.registry_key("_config/size");
        let response = client.get(&*key, None).await?;
        let Some(kv) = response.kvs.first() else {
            return Err(Failure::Permanent(format!(
                "discovery: size key not found: put the number of members at {key}"
            )));
        };
        let size = std::str::from_utf8(&kv.value).ok().and_then(|text| text.trim().parse().ok());
        size.filter(|size| *size > 0).ok_or_else(|| {
            Failure::Permanent(format!("discovery: size key is bad: the value of {key} is not a number of members"))
        })
    }

    /// The registered members, in registration order.
    async fn members(&self, client: &Client) -> Result<Vec<Registration>, Failure> {
        let options = GetOptions::new().prefix().sort_ascending(SortBy::CreateRevision);
        let response = client.get(self.registry_key("members/"), options).await?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        Ok(response.kvs.iter().map(|kv| Registration { key: text(&kv.key), urls: text(&kv.value) }).collect())
    }

    fn registry_key(&self, path: &str) -> String {
        format!("/_etcd/registry/{}/{path}", self.token)
    }
}

fn parse(members: &[Registration]) -> Result<Vec<(String, String)>, String> {
    let all = members.iter().flat_map(|member| member.urls.split(',').map(move |url| (member, url)));
    all.map(|(member, text)| match text.split_once('=') {
        Some((name, url)) if !name.is_empty() && quorate_endpoint::Endpoint::parse_url(url).is_ok() => {
            Ok((name.to_owned(), url.to_owned()))
        }
        _ => {
            Err(format!("discovery: invalid peer URL: {} is {:?}, not name=http://host:port", member.key, member.urls))
        }
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(urls: &str) -> Registration {
        Registration { key: "k".into(), urls: urls.into() }
    }

    #[test]
    fn members_are_read_with_all_their_urls() {
        let members = [entry("a=http://x:1,a=http://y:1"), entry("b=https://z:2")];
        let expected = [("a", "http://x:1"), ("a", "http://y:1"), ("b", "https://z:2")];
        assert_eq!(parse(&members).unwrap(), expected.map(|(name, url)| (name.to_owned(), url.to_owned())));
        for bad in ["", "a", "=http://x:1", "a=x"] {
            assert!(parse(&[entry(bad)]).unwrap_err().starts_with("discovery: invalid peer URL: k is"), "{bad}");
        }
    }
}
