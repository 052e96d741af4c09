//! Looks up SRV records, following the name servers, search domains and options in `/etc/resolv.conf`.
//!
//! Host names are left to the system resolver.

use super::servers::ask_in_turn;
use futures::future::BoxFuture;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{Name, RData};
use hickory_resolver::system_conf;
use std::cmp::Reverse;
use std::io;
use std::net::SocketAddr;

const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Returns `host:port` for each SRV record of `name`, by priority and then by descending weight. `server` replaces the
/// system's name servers.
///
/// # Errors
/// There are no records, or no server responded.
pub fn lookup_srv(server: Option<SocketAddr>, name: &str) -> BoxFuture<'_, io::Result<Vec<String>>> {
    // Unboxed, the whole resolver would be compiled again in each crate that awaits it.
    Box::pin(lookup(server, name))
}

async fn lookup(server: Option<SocketAddr>, name: &str) -> io::Result<Vec<String>> {
    let resolvers = resolvers(server).map_err(|error| io::Error::other(format!("{RESOLV_CONF}: {error}")))?;
    let query = Name::from_str_relaxed(name)
        .map_err(|error| io::Error::other(format!("lookup {name}: invalid DNS name: {error}")))?;
    let not_found = || io::Error::new(io::ErrorKind::NotFound, format!("lookup {name}: no such host"));
    let lookups = resolvers.iter().map(|resolver| resolver.srv_lookup(query.clone()));
    let response = ask_in_turn(lookups.collect(), NetError::is_no_records_found).await;
    let response = response.ok_or_else(not_found)?.map_err(|error| match server {
        _ if error.is_no_records_found() => not_found(),
        Some(server) => io::Error::other(format!("lookup {name} on {server}: {error}")),
        None => io::Error::other(format!("lookup {name}: {error}")),
    })?;
    let mut records: Vec<_> = response
        .answers()
        .iter()
        .filter_map(|record| match &record.data {
            // A target of "." means that the service is not offered.
            RData::SRV(srv) if !srv.target.is_root() => Some(srv),
            _ => None,
        })
        .collect();
    if records.is_empty() {
        return Err(not_found());
    }
    records.sort_by_key(|srv| (srv.priority, Reverse(srv.weight)));
    Ok(records.iter().map(|srv| format!("{}:{}", srv.target.to_ascii().trim_end_matches('.'), srv.port)).collect())
}

/// macOS keeps these settings in a database instead of the file.
#[cfg(target_vendor = "apple")]
fn system_settings(_server: Option<SocketAddr>) -> io::Result<(ResolverConfig, ResolverOpts)> {
    system_conf::read_system_conf().map_err(io::Error::other)
}

#[cfg(not(target_vendor = "apple"))]
fn system_settings(server: Option<SocketAddr>) -> io::Result<(ResolverConfig, ResolverOpts)> {
    let system = std::fs::read(RESOLV_CONF);
    let text = match server {
        // The file is optional here, but the parser insists on a name server.
        Some(server) => [system.unwrap_or_default(), format!("\nnameserver {}\n", server.ip()).into_bytes()].concat(),
        None => system?,
    };
    system_conf::parse_resolv_conf(text).map_err(io::Error::other)
}

/// One resolver for each name server. A resolver with several would spend its whole timeout on a silent first one.
fn resolvers(server: Option<SocketAddr>) -> io::Result<Vec<TokioResolver>> {
    let (mut config, mut options) = system_settings(server)?;
    if let Some(server) = server {
        let mut only = NameServerConfig::udp_and_tcp(server.ip());
        only.connections.iter_mut().for_each(|connection| connection.port = server.port());
        config.name_servers = vec![only];
    }
    // As in libc and Go, a search list replaces the host's own domain.
    if !config.search.is_empty() {
        config.domain = None;
    }
    // resolv.conf counts attempts; hickory counts retries.
    options.attempts = options.attempts.saturating_sub(1);
    options.use_hosts_file = ResolveHosts::Never;
    let resolver = |server: &NameServerConfig| {
        let mut config = config.clone();
        config.name_servers = vec![server.clone()];
        let builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
        builder.with_options(options.clone()).build().map_err(io::Error::other)
    };
    config.name_servers.iter().map(resolver).collect()
}
