//! etcd's DNS SRV records: `_etcd-server-ssl._tcp` and `_etcd-server._tcp` for peers, `_etcd-client-ssl._tcp` and
//! `_etcd-client._tcp` for clients. A configured service name is appended as `-<name>`.

mod dns;
mod servers;

use std::io;

/// Where a cluster's SRV records are.
#[derive(Clone, Copy, Debug)]
pub struct Records<'a> {
    /// The domain to query.
    pub domain: &'a str,
    /// A service name suffix that distinguishes clusters in one domain; may be empty.
    pub service_name: &'a str,
    /// `address:port` of the DNS server; empty to use the system's name servers.
    pub server: &'a str,
}

impl Records<'_> {
    /// Client URLs of the members.
    ///
    /// # Errors
    /// etcd's message if there are no records.
    pub async fn clients(&self) -> Result<Vec<String>, String> {
        let mut urls = Vec::new();
        let mut errors = Vec::new();
        for (scheme, service) in [("https", "etcd-client-ssl"), ("http", "etcd-client")] {
            match self.lookup(service).await {
                Ok(records) => urls.extend(records.iter().map(|host| format!("{scheme}://{host}"))),
                Err(error) => errors.push(error.to_string()),
            }
        }
        if urls.is_empty() { Err(format!("dns lookup errors: {}", errors.join(" and "))) } else { Ok(urls) }
    }

    /// The name of `service` with this cluster's suffix.
    pub fn service(&self, service: &str) -> String {
        if self.service_name.is_empty() { service.to_owned() } else { format!("{service}-{}", self.service_name) }
    }

    /// `host:port` for each record of `service`, by priority and then by descending weight.
    ///
    /// # Errors
    /// There are no records, or no server responded.
    pub async fn lookup(&self, service: &str) -> io::Result<Vec<String>> {
        let invalid =
            |_| io::Error::other(format!("{:?} is not a valid DNS server address; expected address:port", self.server));
        let server = if self.server.is_empty() { None } else { Some(self.server.parse().map_err(invalid)?) };
        dns::lookup_srv(server, &format!("_{}._tcp.{}", self.service(service), self.domain)).await
    }
}
