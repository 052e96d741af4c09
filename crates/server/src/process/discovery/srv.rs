//! Finds members through DNS SRV records, as etcd does.

use crate::config::Discovery;
use futures::future::join_all;
use quorate_interop::srv::Records;
use std::io;
use std::net::SocketAddr;

impl Discovery {
    /// Returns every member's name and URL for `--initial-cluster`. The record that resolves to an address in
    /// `advertised` gets `name`; the others are named by their `host:port`.
    ///
    /// # Errors
    /// etcd's message if there are no records, none matches this member, or a record's scheme differs from this
    /// member's URL.
    pub async fn peers(&self, name: &str, advertised: &[String]) -> Result<Vec<(String, String)>, String> {
        let mut local = Vec::new();
        for url in advertised {
            for address in resolve(url).await.map_err(|error| format!("cannot resolve {url}: {error}"))? {
                local.push((address, url.as_str()));
            }
        }
        let records = self.records();
        let mut members = Vec::new();
        let mut errors = Vec::new();
        for (scheme, service) in [("https", "etcd-server-ssl"), ("http", "etcd-server")] {
            let hosts = match records.lookup(service).await {
                Ok(hosts) => hosts,
                Err(error) => {
                    errors.push(format!("error querying DNS SRV records for _{} {error}", records.service(service)));
                    continue;
                }
            };
            // With a silent name server, each lookup takes seconds.
            let urls: Vec<_> = hosts.iter().map(|host| format!("{scheme}://{host}")).collect();
            let resolved = join_all(urls.iter().map(|url| resolve(url))).await;
            for ((host, url), addresses) in hosts.into_iter().zip(urls).zip(resolved) {
                // On container platforms, a member that has not started may not resolve yet.
                let addresses = addresses.unwrap_or_default();
                let me = local.iter().find(|(address, _)| addresses.contains(address)).map(|(_, url)| *url);
                match me {
                    Some(local) if !local.starts_with(&format!("{scheme}://")) => errors.push(format!(
                        "bootstrap at {url} from DNS for {service} has scheme mismatch with expected peer {local}"
                    )),
                    Some(_) => members.push((name.to_owned(), url)),
                    None => members.push((host, url)),
                }
            }
        }
        if members.is_empty() {
            return Err(errors.join("; "));
        }
        if !members.iter().any(|(member, _)| member == name) {
            return Err(format!(
                "cannot find local etcd member {name:?} in SRV records: no record resolves to the address of \
                 --initial-advertise-peer-urls"
            ));
        }
        Ok(members)
    }

    /// Client URLs of the members.
    ///
    /// # Errors
    /// etcd's message if there are no records.
    pub async fn clients(&self) -> Result<Vec<String>, String> {
        self.records().clients().await
    }

    fn records(&self) -> Records<'_> {
        Records { domain: &self.domain, service_name: &self.service_name, server: &self.server }
    }
}

async fn resolve(url: &str) -> io::Result<Vec<SocketAddr>> {
    quorate_endpoint::Endpoint::parse_url(url).map_err(io::Error::other)?.resolve().await
}
