//! Browser access control: the host allowlist (`--host-whitelist`) and CORS (`--cors`).
//!
//! By default, the only web page that may call a member is one that the member has served. A request without an `Origin`
//! is not a page's write, and neither is a gRPC request, so both work under any host name.

use http::{HeaderMap, HeaderValue, Response, StatusCode, Uri, header};
use std::net::IpAddr;

/// In either list, stands for the member itself: its own origin, or `localhost`, IP addresses and its advertised hosts.
const SELF: &str = "self";

/// An allowlist of hostnames or origins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Allowed {
    /// Everything is allowed (`*`, or an empty list).
    All,
    /// Only these values are allowed.
    Only(Vec<String>),
}

impl Allowed {
    /// Builds an allowlist. An empty list, or one that contains `*`, allows everything.
    pub fn of(names: Vec<String>) -> Self {
        if names.is_empty() || names.iter().any(|name| name == "*") { Self::All } else { Self::Only(names) }
    }

    fn contains(&self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(names) => names.iter().any(|allowed| allowed == name),
        }
    }
}

/// The host allowlist and CORS policy for HTTP requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    /// Hostnames accepted in requests without TLS.
    pub hosts: Allowed,
    /// Origins allowed to make cross-origin requests.
    pub origins: Allowed,
}

impl Access {
    /// Builds the policy from the two flags and the member's advertised client URLs.
    pub(super) fn new(mut hosts: Vec<String>, mut origins: Vec<String>, advertised: &[String]) -> Self {
        if origins.iter().any(|origin| origin == SELF) {
            origins.extend_from_slice(advertised);
        }
        if hosts.iter().any(|host| host == SELF) {
            hosts.extend(advertised.iter().filter_map(|url| authority_of_origin(url)).map(|at| host_of(at).to_owned()));
        }
        Self { hosts: Allowed::of(hosts), origins: Allowed::of(origins) }
    }

    fn admits_host(&self, host: &str) -> bool {
        match &self.hosts {
            Allowed::All => true,
            Allowed::Only(names) => names
                .iter()
                .any(|name| if name == SELF { cannot_be_rebound(host) } else { name.eq_ignore_ascii_case(host) }),
        }
    }

    /// Whether `host` is known to be the member's, and not a name that a foreign page has pointed at it.
    fn is_own_host(&self, host: &str) -> bool {
        let is_whitelisted = self.hosts != Allowed::All && self.admits_host(host);
        let has_host = |origin: &String| {
            authority_of_origin(origin).is_some_and(|authority| host_of(authority).eq_ignore_ascii_case(host))
        };
        let is_of_listed_origin = matches!(&self.origins, Allowed::Only(origins) if origins.iter().any(has_host));
        cannot_be_rebound(host) || is_whitelisted || is_of_listed_origin
    }

    /// Rejects a plaintext request whose host is not on the allowlist, with etcd's message. This prevents DNS rebinding
    /// (CVE-2018-5702), where a page points its own hostname at this server to bypass the same-origin policy.
    pub fn check_host(&self, uri: &Uri, headers: &HeaderMap) -> Result<(), (StatusCode, String)> {
        let host = host_of(authority_of(uri, headers));
        if self.admits_host(host) {
            return Ok(());
        }
        let text = format!(
            "\netcd received your request, but the Host header was unrecognized.\n\n\
             To fix this, choose one of the following options:\n- Enable TLS, then any HTTPS request will be allowed.\n\
             - Add the hostname you want to use to the whitelist in settings.\n  - e.g. etcd --host-whitelist \
             {host:?}\n\nThis requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).\n"
        );
        Err((StatusCode::MISDIRECTED_REQUEST, text))
    }

    /// Whether requests from this origin are allowed. Requests without an origin come from non-browser clients and
    /// always are.
    pub fn admits(&self, origin: Option<&HeaderValue>) -> bool {
        origin.is_none_or(|origin| match &self.origins {
            Allowed::All => true,
            Allowed::Only(_) => origin.to_str().is_ok_and(|origin| self.origins.contains(origin)),
        })
    }

    /// Whether the request's origin is [allowed](Self::admits) or is the member itself, as for the console.
    pub(crate) fn admits_request(&self, uri: &Uri, headers: &HeaderMap, is_tls: bool) -> bool {
        let origin = headers.get(header::ORIGIN);
        if self.admits(origin) {
            return true;
        }
        let origin = origin.and_then(|origin| origin.to_str().ok()).unwrap_or_default();
        let authority = authority_of(uri, headers);
        // The browser's own verdict holds behind a proxy that rewrites the host or terminates TLS.
        let (is_same_origin, is_tls_in_browser) = match headers.get("sec-fetch-site") {
            Some(site) => (site == "same-origin", origin.starts_with("https://")),
            None => (authority_of_origin(origin).is_some_and(|own| own.eq_ignore_ascii_case(authority)), false),
        };
        // After DNS rebinding, a foreign page has the same origin too. It cannot pass the check of a certificate.
        is_same_origin && (is_tls || is_tls_in_browser || self.is_own_host(host_of(authority)))
    }

    /// Whether requests that only read are rejected too if their origin is not allowed. etcd serves them.
    pub(crate) fn checks_reads(&self) -> bool {
        matches!(&self.origins, Allowed::Only(origins) if origins.iter().any(|origin| origin == SELF))
    }

    /// Adds CORS headers to the response if the origin is allowed.
    pub fn allow_origin<B>(&self, origin: Option<&HeaderValue>, response: &mut Response<B>) {
        let allowed = match (&self.origins, origin) {
            (Allowed::All, _) => HeaderValue::from_static("*"),
            (Allowed::Only(_), Some(origin)) if self.admits(Some(origin)) => origin.clone(),
            (Allowed::Only(_), _) => return,
        };
        let headers = response.headers_mut();
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
        for (name, value) in [
            (header::ACCESS_CONTROL_ALLOW_HEADERS, "accept, content-type, authorization"),
            (header::ACCESS_CONTROL_ALLOW_METHODS, "POST, GET, OPTIONS, PUT, DELETE"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
    }
}

/// DNS rebinding needs a name that the page controls, and browsers always send it.
fn cannot_be_rebound(host: &str) -> bool {
    host.is_empty() || host == "localhost" || host.parse::<IpAddr>().is_ok()
}

fn authority_of_origin(origin: &str) -> Option<&str> {
    origin.split_once("://").map(|(_, authority)| authority)
}

/// HTTP/2 carries the authority in the URI, HTTP/1.1 in the `Host` header. Empty if there is none.
fn authority_of<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> &'a str {
    let header = || headers.get(header::HOST).map(|host| host.to_str().unwrap_or("(not ASCII)"));
    uri.authority().map(|authority| authority.as_str()).or_else(header).unwrap_or_default()
}

/// Strips the port and any IPv6 brackets.
fn host_of(authority: &str) -> &str {
    if let Some(rest) = authority.strip_prefix('[') {
        return rest.split(']').next().unwrap_or_default();
    }
    authority.split(':').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(hosts: &[&str], origins: &[&str]) -> Access {
        let list = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        Access::new(list(hosts), list(origins), &["http://N1.example:2379".to_owned()])
    }

    #[test]
    fn only_allowlisted_hosts_are_served() {
        for (hosts, uri, header, served) in [
            (&["*"][..], "/", "anything", true),
            (&[], "/", "anything", true),
            (&["a", "::1"], "/", "a:2379", true),
            (&["a", "::1"], "/", "[::1]:2379", true),
            (&["a"], "http://a:1/", "b", true),
            (&["a"], "/", "b:2379", false),
            (&["a"], "/", "", false),
            (&["a"], "/", "n1.example", false),
            (&["self"], "/", "n1.example:2379", true),
            (&["self"], "/", "localhost:2379", true),
            (&["self"], "/", "10.0.0.1", true),
            (&["self"], "/", "[fe80::1]:2379", true),
            (&["self"], "/", "", true),
            (&["self", "lb"], "/", "LB:443", true),
            (&["self"], "/", "self", false),
            (&["self"], "/", "127.0.0.1.example:2379", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::HOST, HeaderValue::from_static(header));
            let outcome = access(hosts, &[]).check_host(&Uri::from_static(uri), &headers);
            assert_eq!(outcome.is_ok(), served, "{hosts:?} {uri} {header}");
        }
    }

    #[test]
    fn a_restricted_list_admits_only_its_origins_and_the_member_itself() {
        for (origins, origin, site, admitted) in [
            ("*", Some("http://b:1"), Some("cross-site"), true),
            ("self", None, None, true),
            ("self", Some("http://a:1"), None, true),
            ("self", Some("https://console.example"), Some("same-origin"), true),
            ("self", Some("http://a:2"), None, false),
            ("self", Some("http://a:2"), Some("same-site"), false),
            ("self", Some("null"), None, false),
            ("http://b:1", Some("http://b:1"), Some("cross-site"), true),
            ("http://b:1", Some("http://a:1"), None, true),
            ("http://b:1", Some("http://c:1"), None, false),
        ] {
            let mut headers = HeaderMap::new();
            for (name, value) in [("host", Some("a:1")), ("origin", origin), ("sec-fetch-site", site)] {
                value.map(|value| headers.insert(name, HeaderValue::from_static(value)));
            }
            let actual = access(&[], &[origins]).admits_request(&Uri::from_static("/"), &headers, true);
            assert_eq!(actual, admitted, "{origins} {origin:?} {site:?}");
        }
    }

    #[test]
    fn without_tls_a_page_of_the_same_origin_needs_a_host_of_the_member() {
        for (hosts, origins, origin, site, admitted) in [
            ("*", "self", "http://localhost:1", None, true),
            ("*", "self", "http://[::1]:1", None, true),
            ("*", "self", "http://n1.example:12379", None, true),
            ("*", "self", "http://page.example", None, false),
            ("*", "self", "http://page.example", Some("same-origin"), false),
            ("*", "self", "https://page.example", None, false),
            ("*", "self", "https://lb.example", Some("same-origin"), true),
            ("*", "http://tool.example", "http://page.example", None, false),
            ("*", "http://lb.example", "http://lb.example", None, true),
            ("*", "*", "http://page.example", None, true),
            ("lb.example", "self", "http://lb.example", None, true),
        ] {
            let mut headers = HeaderMap::new();
            for (name, value) in
                [("host", authority_of_origin(origin)), ("origin", Some(origin)), ("sec-fetch-site", site)]
            {
                value.map(|value| headers.insert(name, HeaderValue::from_static(value)));
            }
            let actual = access(&[hosts], &[origins]).admits_request(&Uri::from_static("/"), &headers, false);
            assert_eq!(actual, admitted, "{hosts} {origins} {origin} {site:?}");
        }
    }

    #[test]
    fn cors_allows_listed_origins_or_wildcard() {
        for (origins, origin, expected) in [
            (&["*"][..], None, Some("*")),
            (&["*"], Some("http://a:1"), Some("*")),
            (&["http://a:1"], Some("http://a:1"), Some("http://a:1")),
            (&["http://a:1"], Some("http://b:1"), None),
            (&["http://a:1"], None, None),
        ] {
            let mut response = Response::new(());
            let origin = origin.map(HeaderValue::from_static);
            access(&[], origins).allow_origin(origin.as_ref(), &mut response);
            let admitted = expected.is_some() || origin.is_none();
            assert_eq!(access(&[], origins).admits(origin.as_ref()), admitted, "{origins:?} {origin:?}");
            let got = response.headers().get(header::ACCESS_CONTROL_ALLOW_ORIGIN).map(|value| value.to_str().unwrap());
            assert_eq!(got, expected, "{origins:?} {origin:?}");
        }
    }
}
