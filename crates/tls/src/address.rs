//! Checks a peer's remote address against the subject alternative names (SANs) in its certificate, as etcd does. The
//! address must match an IP SAN, or match a DNS SAN by forward or reverse lookup. A certificate with neither kind of
//! SAN passes.
//!
//! DNS is trusted here. The check only prevents accidental reuse of a certificate on another host; authentication comes
//! from the signature.

use crate::certificate::Certificate;
use quorate_os::resolver::lookup_host;
use std::net::{IpAddr, UdpSocket};
use tokio::task::JoinSet;

/// Checks that the certificate is valid for `remote`. May query DNS.
pub(crate) async fn check(certificate: &Certificate, remote: IpAddr) -> Result<(), String> {
    let remote = remote.to_canonical();
    let addresses = &certificate.addresses;
    let names = &certificate.dns_names;
    if (addresses.is_empty() && names.is_empty()) || addresses.contains(&remote) {
        return Ok(());
    }
    if names.is_empty() {
        return Err(format!(
            "the certificate is valid for {}, but the connection came from {remote}; reissue it with this address, \
             or set --peer-skip-client-san-verification",
            list(addresses)
        ));
    }
    if matches_forward_lookup(names, remote).await || matches_reverse_lookup(names, remote).await {
        return Ok(());
    }
    Err(format!(
        "the certificate is valid for {}, but none of these names matches the remote address {remote}; fix DNS, \
         reissue it with this address, or set --peer-skip-client-san-verification",
        names.join(", ")
    ))
}

fn list(addresses: &[IpAddr]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Whether any of the names resolves to `address`. Each lookup may take seconds, so several run at once.
async fn matches_forward_lookup(names: &[String], address: IpAddr) -> bool {
    const LOOKUPS_MAX: usize = 8;
    for names in names.chunks(LOOKUPS_MAX) {
        let exact = names.iter().filter(|name| !name.starts_with("*."));
        let mut lookups: JoinSet<_> = exact.map(|name| resolves_to(name.clone(), address)).collect();
        while let Some(outcome) = lookups.join_next().await {
            if matches!(outcome, Ok(true)) {
                return true;
            }
        }
    }
    false
}

/// Many systems map their own host name to a loopback address. That name then stands for all of the host's addresses.
async fn resolves_to(name: String, address: IpAddr) -> bool {
    let is_host_name = name != "localhost" && name.parse::<IpAddr>().is_err();
    let Ok(Ok(found)) = tokio::task::spawn_blocking(move || lookup_host(&name, 0)).await else { return false };
    found
        .into_iter()
        .map(|found| found.ip().to_canonical())
        .any(|found| found == address || (found.is_loopback() && is_host_name && is_own(address)))
}

/// Whether this host has the address. Connecting a UDP socket sends nothing.
fn is_own(address: IpAddr) -> bool {
    let any = if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let source =
        UdpSocket::bind(any).and_then(|socket| socket.connect((address, 9)).and_then(|()| socket.local_addr()));
    source.is_ok_and(|source| source.ip() == address)
}

/// Whether a reverse lookup of `address` matches any of the names, including wildcards.
async fn matches_reverse_lookup(names: &[String], address: IpAddr) -> bool {
    // The resolver blocks.
    let found = tokio::task::spawn_blocking(move || dns_lookup::lookup_addr(&address).ok()).await;
    let Ok(Some(host)) = found else { return false };
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    names.iter().any(|name| {
        let name = name.to_ascii_lowercase();
        // As in etcd, a wildcard matches any number of labels here.
        name.strip_prefix('*').map_or_else(|| host == name, |domain| host.ends_with(domain))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn remote_address_must_match_a_san_if_there_is_one() {
        let certificate = |names: &[&str], addresses: &[&str]| Certificate {
            common_name: None,
            dns_names: names.iter().map(|&name| name.into()).collect(),
            addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
            not_after: 0,
        };
        for (names, addresses, remote, expected) in [
            (&[][..], &[][..], "10.0.0.1", true),
            (&[], &["10.0.0.1"], "10.0.0.1", true),
            (&[], &["10.0.0.1"], "::ffff:10.0.0.1", true),
            (&[], &["10.0.0.2"], "10.0.0.1", false),
            (&["localhost"], &["10.0.0.2"], "127.0.0.1", true),
            // Neither of these needs a DNS server.
            (&["127.0.0.2"], &[], "127.0.0.1", false),
            (&["*.elsewhere.test"], &[], "127.0.0.1", false),
        ] {
            let outcome = check(&certificate(names, addresses), remote.parse().unwrap()).await;
            assert_eq!(outcome.is_ok(), expected, "{names:?} {addresses:?} {remote}: {outcome:?}");
        }
    }
}
