//! Chooses the client URLs in the member list of a connection that is bound to a named keyspace.
//!
//! Clients use that list in two ways. One that syncs its endpoints adopts the URLs, so each must select the same
//! keyspace; the members' ordinary URLs would lead it to the default one. A `--cluster` command dials each URL to check
//! its member, so no URL may be listed twice; a live member would respond in place of a dead one.

use super::context::RequestContext;
use crate::request::connection::Scope;
use quorate_core::MemberId;
use quorate_endpoint::Endpoint;
use quorate_node::{Error, Member, WithHeader};
use std::collections::{BTreeMap, BTreeSet};

impl RequestContext {
    /// The members of the call's keyspace, with client URLs that suit the connection.
    ///
    /// # Errors
    /// As [`Node::members`](quorate_node::Node::members).
    pub async fn members(&self, linearizable: bool) -> Result<WithHeader<Vec<Member>>, Error> {
        let mut reply = self.node.members(linearizable).await?;
        if let Some(dialed) = &self.client_urls {
            let client = Client { dialed: dialed.first().map(String::as_str), domain: self.keyspace_domain.as_deref() };
            client.assign(&mut reply.body, self.node.keyspace_urls(), self.node.member_id());
        }
        Ok(reply)
    }
}

struct Client<'a> {
    /// The URL that it used.
    dialed: Option<&'a str>,
    /// `--keyspace-domain`.
    domain: Option<&'a str>,
}

impl Client<'_> {
    /// Replaces the members' client URLs with those that they have `published`. `local` is this member.
    fn assign(&self, members: &mut [Member], mut published: BTreeMap<MemberId, Vec<String>>, local: MemberId) {
        // Members may share the URL of a load balancer. It goes to this member if possible, which is known to be up,
        // and otherwise to a voter, because clients ignore the URLs of learners.
        let mut members: Vec<&mut Member> = members.iter_mut().collect();
        members.sort_by_key(|member| (member.is_learner, member.id != local));
        let mut listed = BTreeSet::new();
        for member in &mut members {
            member.client_urls = self.usable(published.remove(&member.id).unwrap_or_default());
            member.client_urls.retain(|url| listed.insert(url.clone()));
        }
        // An empty list would leave a client that syncs without endpoints.
        if members.iter().all(|member| member.is_learner || member.client_urls.is_empty())
            && let Some(first) = members.first_mut()
        {
            first.client_urls.extend(self.dialed.map(str::to_owned));
        }
    }

    /// The URLs that select the keyspace in the client's way, by port or by server name. The others may be closed to
    /// it.
    fn usable(&self, mut urls: Vec<String>) -> Vec<String> {
        let Some(dialed) = self.dialed else { return urls };
        urls.retain(|url| self.has_server_name(url) == self.has_server_name(dialed));
        // A proxy may have terminated the client's TLS, so a plaintext connection can also be given TLS URLs.
        if is_tls(dialed) || !urls.iter().all(|url| is_tls(url)) {
            urls.retain(|url| is_tls(url) == is_tls(dialed));
        }
        urls
    }

    fn has_server_name(&self, url: &str) -> bool {
        let endpoint = Endpoint::parse_client(url, false).ok();
        let host = endpoint.as_ref().and_then(Endpoint::host);
        host.zip(self.domain).is_some_and(|(host, domain)| Scope::of_host(host, domain).is_some())
    }
}

fn is_tls(url: &str) -> bool {
    Endpoint::parse_client(url, false).is_ok_and(|endpoint| endpoint.is_tls())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_url_is_listed_once_and_selects_the_keyspace_as_the_client_does() {
        let both = ["https://n1:1 https://a.n1.ks:2", "https://n2:3 https://a.n2.ks:2", ""];
        // The second of the three members serves the call.
        for (dialed, published, expected) in [
            ("https://lb:1", both, ["https://n1:1", "https://n2:3", ""]),
            ("https://a.ks", both, ["https://a.n1.ks:2", "https://a.n2.ks:2", ""]),
            ("https://a.ks", ["https://n1:1", "", ""], ["", "https://a.ks", ""]),
            ("http://lb:1", ["", "", ""], ["", "http://lb:1", ""]),
            ("http://lb:1", ["https://lb:2"; 3], ["", "https://lb:2", ""]),
            ("http://n1:1", ["http://n1:1 https://n1:2", "", "http://n3:1"], ["http://n1:1", "", "http://n3:1"]),
            ("https://n1:2", ["http://n1:1 https://n1:2", "", "http://n3:1"], ["https://n1:2", "", ""]),
        ] {
            let ids = [1, 2, 3].map(MemberId::new);
            let ordinary = || vec!["http://default:2379".to_owned()];
            let member =
                |id| Member { id, name: "m".into(), peer_urls: Vec::new(), client_urls: ordinary(), is_learner: false };
            let mut members = ids.map(member);
            let urls = published.map(|urls| urls.split_whitespace().map(str::to_owned).collect());
            let client = Client { dialed: Some(dialed), domain: Some("ks") };
            client.assign(&mut members, ids.into_iter().zip(urls).collect(), ids[1]);
            assert_eq!(members.map(|member| member.client_urls.join(" ")), expected, "{dialed} with {published:?}");
        }
    }
}
