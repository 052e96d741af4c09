//! Endpoint synchronization and self-registration for the gRPC proxy.
//!
//! MemberList returns proxies instead of members, so that clients that sync their endpoints do not bypass the proxy.
//! Registrations use the format of etcd's proxy, so both kinds can share a prefix.

use super::grpc::Proxy;
use quorate_client::{Client, ConnectOptions, Error, GetOptions, Member, PutOptions};
use quorate_endpoint::Backoff;
use quorate_proto::etcdserverpb::{MemberListResponse, ResponseHeader};
use serde_json::{Value, json};
use std::sync::Arc;

/// Maximum number of proxies in a member list response.
const PROXIES_MAX: i64 = 1000;

/// The task that keeps this proxy's registration key alive. The key is deleted when the proxy stops.
pub(super) struct Registration {
    proxy: Arc<Proxy>,
    key: String,
    ttl_seconds: i64,
}

impl Registration {
    /// Returns `None` if registration is not configured.
    pub fn of(proxy: &Arc<Proxy>) -> Option<Self> {
        let key = registry_prefix(proxy)? + &proxy.options.advertise_client_url;
        Some(Self { proxy: proxy.clone(), key, ttl_seconds: proxy.options.resolver_ttl? })
    }

    pub async fn run(self) {
        let mut backoff = Backoff::BACKGROUND;
        while !self.proxy.stopping.is_cancelled() {
            if let Err(error) = self.register().await {
                tracing::warn!(key = self.key, %error, "this proxy is not registered");
            }
            self.proxy.stopping.run_until_cancelled(backoff.wait()).await;
        }
    }

    async fn register(&self) -> Result<(), Error> {
        let members = self.proxy.members();
        let session = members.session(self.ttl_seconds).await?;
        let metadata = json!({ "name": quorate_os::host_name().unwrap_or_default() }).to_string();
        let value = json!({ "Op": 0, "Addr": self.proxy.options.advertise_client_url, "Metadata": metadata });
        members.put(self.key.as_str(), value.to_string(), PutOptions::new().lease(session.lease())).await?;
        tracing::info!(key = self.key, "this proxy is registered");
        match self.proxy.stopping.run_until_cancelled(session.lost()).await {
            Some(error) => Err(error),
            None => session.close().await,
        }
    }
}

/// The common prefix of all registration keys.
fn registry_prefix(proxy: &Proxy) -> Option<String> {
    Some(format!("{}{}/", proxy.options.namespace, proxy.options.resolver_prefix.as_ref()?))
}

/// The member list for clients: the registered proxies, or this proxy if there are none. Returns `None` if the request
/// should be forwarded to a member.
pub(super) async fn proxies(proxy: &Proxy) -> Option<MemberListResponse> {
    let url = Some(&proxy.options.advertise_client_url).filter(|url| !url.is_empty())?;
    let mut members = Vec::new();
    if let Some(prefix) = registry_prefix(proxy)
        && let Ok(response) =
            proxy.members().get(prefix, GetOptions::new().prefix().serializable().limit(PROXIES_MAX)).await
    {
        members.extend(response.kvs.iter().filter_map(|kv| parse_registration(&kv.value)));
    }
    if members.is_empty() {
        members.push(Member {
            name: quorate_os::host_name().unwrap_or_default(),
            client_urls: vec![url.clone()],
            ..Member::default()
        });
    }
    Some(MemberListResponse { header: Some(ResponseHeader::default()), members })
}

fn parse_registration(value: &[u8]) -> Option<Member> {
    let value: Value = serde_json::from_slice(value).ok()?;
    let metadata: Value = serde_json::from_str(value["Metadata"].as_str()?).ok()?;
    let name = metadata["name"].as_str()?;
    let url = value["Addr"].as_str()?;
    Some(Member { name: name.to_owned(), client_urls: vec![url.to_owned()], ..Member::default() })
}

/// Periodically fetches the voters' client URLs for the proxy to use, if auto-sync is enabled.
pub(super) async fn follow_members(proxy: &Proxy, connect: ConnectOptions) -> ! {
    let interval = proxy.options.endpoints_auto_sync_interval;
    if interval.is_zero() {
        std::future::pending::<!>().await;
    }
    let mut known = Vec::new();
    loop {
        tokio::time::sleep(interval).await;
        match sync_endpoints(proxy, &connect, &known).await {
            Ok(urls) => known = urls,
            Err(error) => tracing::warn!(%error, "failed to fetch the member list"),
        }
    }
}

async fn sync_endpoints(proxy: &Proxy, connect: &ConnectOptions, known: &[String]) -> Result<Vec<String>, Error> {
    let voters = proxy.members().member_list().await?.into_iter().filter(|member| !member.is_learner);
    let urls: Vec<String> = voters.flat_map(|member| member.client_urls).collect();
    if urls != known {
        let members = Client::connect(&urls, connect.clone()).await?;
        *proxy.synced.lock() = Some(members);
        proxy.choose_members().await;
    }
    Ok(urls)
}
