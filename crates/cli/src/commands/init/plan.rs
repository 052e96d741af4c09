//! The cluster that `init` describes. It is kept in `cluster.json`, so that `--add` can extend it later.

use std::net::{IpAddr, Ipv4Addr};

use quorate_endpoint::Endpoint;
use quorate_tls::pki::Host;
use serde::{Deserialize, Serialize};

const DEFAULT_PORT: u16 = 2379;

/// Autopilot admits no more.
const MEMBERS_MAX: usize = 32;

/// More voters only make writes slower.
const DEFAULT_VOTERS_MAX: usize = 7;

/// What all members have in common.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Plan {
    pub name: String,
    /// Keeps members from joining another cluster that reuses their addresses.
    pub token: String,
    pub cluster_size: usize,
    /// Empty without a backup.
    pub backup_url: String,
    pub hosts: Vec<Address>,
}

/// Where clients reach a member. Its peer port is the next one.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(super) struct Address {
    pub host: Host,
    port: u16,
}

impl TryFrom<String> for Address {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let text = text.trim();
        if text.contains('/') {
            return Err(format!("invalid host {text:?}: give HOST or HOST:PORT, without a scheme or a path"));
        }
        let (host, port) = match text.rsplit_once(':') {
            // An IPv6 address needs brackets before a port.
            Some((host, port)) if host.ends_with(']') || !host.contains(':') => {
                let port = port.parse().ok().filter(|port| (1..u16::MAX).contains(port));
                (host, port.ok_or_else(|| format!("invalid host {text:?}: the port must be from 1 to 65534"))?)
            }
            Some(_) | None => (text, DEFAULT_PORT),
        };
        let host: Host = host.parse().map_err(|error: quorate_tls::Error| error.to_string())?;
        if host.as_str().starts_with('*') {
            return Err(format!("invalid host {text:?}: name each member instead of a wildcard"));
        }
        Ok(Self { host, port })
    }
}

impl From<Address> for String {
    fn from(address: Address) -> Self {
        address.client().address()
    }
}

impl Address {
    /// The member's name, which is also that of its directory.
    pub fn name(&self) -> String {
        let host = self.host.as_str().replace(':', "_");
        if self.port == DEFAULT_PORT { host } else { format!("{host}-{}", self.port) }
    }

    pub fn client(&self) -> Endpoint {
        Endpoint::Tcp { host: self.host.as_str().to_owned(), port: self.port, tls: true }
    }

    pub fn peer(&self) -> Endpoint {
        Endpoint::Tcp { host: self.host.as_str().to_owned(), port: self.port + 1, tls: true }
    }

    pub fn is_loopback(&self) -> bool {
        self.client().is_local()
    }

    /// The client and peer listeners. Off loopback they take all addresses, because a host's name or public address
    /// often is not that of one of its interfaces.
    pub fn listeners(&self) -> [Endpoint; 2] {
        let host = if self.is_loopback() { self.host.as_str() } else { "0.0.0.0" };
        [self.port, self.port + 1].map(|port| Endpoint::Tcp { host: host.to_owned(), port, tls: true })
    }

    fn has_host_of(&self, other: &Self) -> bool {
        let ip = |address: &Self| match address.host.as_str() {
            "localhost" => Some(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            host => host.parse().ok(),
        };
        self.host == other.host || ip(self).is_some() && ip(self) == ip(other)
    }
}

impl Plan {
    /// The largest useful number of voters. An even number tolerates no more failures than one fewer.
    pub fn default_size(members: usize) -> usize {
        let odd = if members.is_multiple_of(2) { members.saturating_sub(1) } else { members };
        odd.min(DEFAULT_VOTERS_MAX)
    }

    /// Whether the member runs beside others, and so cannot use the paths and the unit of the package.
    pub fn shares_machine(&self, member: &Address) -> bool {
        member.is_loopback() || self.hosts.iter().filter(|other| other.has_host_of(member)).count() > 1
    }

    /// Rejects members that could not form a cluster.
    pub fn check(&self) -> Result<(), String> {
        let members = self.hosts.len();
        if members > MEMBERS_MAX {
            return Err(format!("a cluster has at most {MEMBERS_MAX} members, not {members}"));
        }
        if self.hosts.iter().any(Address::is_loopback) && !self.hosts.iter().all(Address::is_loopback) {
            return Err("other machines cannot reach a loopback address; use loopback for all hosts or for none".into());
        }
        for (index, member) in self.hosts.iter().enumerate() {
            for other in &self.hosts[..index] {
                let first = other.client().address();
                let second = member.client().address();
                if first == second {
                    return Err(format!("{first} is listed twice; give members on one host different ports"));
                }
                if other.has_host_of(member) && other.port.abs_diff(member.port) < 2 {
                    return Err(format!("{first} and {second} overlap: each member uses its port and the next one"));
                }
            }
        }
        if self.cluster_size > members {
            return Err(format!("--cluster-size {} needs that many hosts, and there are {members}", self.cluster_size));
        }
        Ok(())
    }
}
