//! Recognizes an administrator while authentication is off, so that an ordinary client cannot fork a cluster.

use super::GATEWAY_HEADER;
use crate::request::connection::{Connection, Remote, Scope};
use http::header::{FORWARDED, HOST, ORIGIN, VIA};
use http::uri::Authority;
use http::{HeaderName, Request, Version};
use quorate_core::auth::ROOT_USER;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// A proxy or a browser adds one of these. Its address and its certificate say nothing about who made the request.
static RELAY_HEADERS: [HeaderName; 5] =
    [GATEWAY_HEADER, ORIGIN, VIA, FORWARDED, HeaderName::from_static("x-forwarded-for")];

/// Quorate's client repeats the address that it has dialed here, where a proxy does not rewrite it.
const DIALED_HEADER: HeaderName = HeaderName::from_static("quorate-dialed");

/// Request extension: the client at the other end of the connection made the request itself.
#[derive(Clone)]
pub struct DirectCaller {
    common_name: Option<Arc<str>>,
    /// Whether it runs on this machine.
    pub is_local: bool,
}

impl DirectCaller {
    /// `listener` is `None` for a Unix socket.
    pub fn of<B>(request: &Request<B>, connection: &Connection, listener: Option<SocketAddr>) -> Option<Self> {
        if connection.scope != Scope::Any || RELAY_HEADERS.iter().any(|name| request.headers().contains_key(name)) {
            return None;
        }
        // A connection to one of the machine's own addresses also comes from that address.
        let is_own = |ip: IpAddr| ip.is_loopback() || listener.is_some_and(|listener| listener.ip() == ip);
        let is_from_machine = match connection.remote {
            Remote::Tcp(address) => is_own(address.ip()),
            Remote::Unix => true,
        };
        let header = |name: HeaderName| Authority::try_from(request.headers().get(name)?.as_bytes()).ok();
        let dialed = request.uri().authority().cloned().or_else(|| header(HOST));
        // nginx adds no header, and replaces the address with the listener's. By default, it speaks HTTP/2 or HTTP/1.0.
        let is_unchanged = match header(DIALED_HEADER) {
            Some(original) if Some(&original) != dialed.as_ref() => return None,
            Some(_) => true,
            None => request.version() == Version::HTTP_11,
        };
        // A TCP proxy on this machine changes nothing, but its clients have dialed another address.
        let port = listener.map(|listener| listener.port());
        let implied_port = port.map(|_| if connection.encrypted { 443 } else { 80 });
        let is_own_host = |host: &str| host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(is_own);
        let has_dialed_listener =
            dialed.is_some_and(|dialed| is_own_host(dialed.host()) && dialed.port_u16().or(implied_port) == port);
        Some(Self {
            common_name: connection.common_name.clone(),
            is_local: is_from_machine && is_unchanged && has_dialed_listener,
        })
    }

    /// Whether its certificate is root's, or has one of the common names that identify members.
    pub fn has_admin_certificate(&self, member_names: &[String]) -> bool {
        self.common_name
            .as_deref()
            .is_some_and(|name| name == ROOT_USER || member_names.iter().any(|member| member == name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loopback_listener() -> Option<SocketAddr> {
        "127.0.0.1:2379".parse().ok()
    }

    fn connection(from: &str, common_name: Option<&str>, scope: Scope) -> Connection {
        let remote = from.parse().map_or(Remote::Unix, Remote::Tcp);
        Connection { remote, encrypted: false, common_name: common_name.map(Into::into), scope }
    }

    #[test]
    fn a_local_caller_has_dialed_the_listener_from_this_machine() {
        for (from, dialed, listener, expected) in [
            ("127.0.0.1:9", "127.0.0.1:2379", "0.0.0.0:2379", true),
            ("[::1]:9", "[::1]:2379", "[::1]:2379", true),
            ("unix", "localhost", "unix", true),
            ("192.0.2.1:9", "192.0.2.1:2379", "192.0.2.1:2379", true),
            ("192.0.2.1:9", "127.0.0.1:2379", "0.0.0.0:2379", false),
            ("127.0.0.1:9", "127.0.0.1:23790", "127.0.0.1:2379", false),
            ("127.0.0.1:9", "gateway.test:2379", "127.0.0.1:2379", false),
            ("unix", "localhost:23790", "unix", false),
            // Another machine, a proxy on that one, and proxies on this one at another port and another address.
            ("192.0.2.2:9", "192.0.2.1:2379", "192.0.2.1:2379", false),
            ("192.0.2.2:9", "192.0.2.2:2379", "192.0.2.1:2379", false),
            ("192.0.2.1:9", "192.0.2.1:23790", "192.0.2.1:2379", false),
            ("192.0.2.1:9", "192.0.2.3:2379", "192.0.2.1:2379", false),
        ] {
            let request = Request::post("/").header(HOST, dialed).body(()).unwrap();
            let caller =
                DirectCaller::of(&request, &connection(from, None, Scope::Any), listener.parse().ok()).unwrap();
            assert_eq!(caller.is_local, expected, "{from} to {dialed}");
        }
    }

    #[test]
    fn a_proxy_that_rewrites_the_address_does_not_make_its_clients_local() {
        for (case, version, original, expected) in [
            ("the command line", Version::HTTP_2, Some("127.0.0.1:2379"), Some(true)),
            ("curl", Version::HTTP_11, None, Some(true)),
            ("the command line through grpc_pass", Version::HTTP_2, Some("192.0.2.1:2379"), None),
            ("another client through grpc_pass", Version::HTTP_2, None, Some(false)),
            ("curl through proxy_pass", Version::HTTP_10, None, Some(false)),
        ] {
            let mut request = Request::post("http://127.0.0.1:2379/").version(version).body(()).unwrap();
            request.headers_mut().extend(original.map(|original| (DIALED_HEADER, original.parse().unwrap())));
            let caller = DirectCaller::of(&request, &connection("127.0.0.1:9", None, Scope::Any), loopback_listener());
            assert_eq!(caller.map(|caller| caller.is_local), expected, "{case}");
        }
    }

    #[test]
    fn a_certificate_counts_only_if_nothing_relayed_the_request() {
        let is_admin = |name, scope, header: &str| {
            let request = Request::post("/").header(header, "x").body(()).unwrap();
            let caller = DirectCaller::of(&request, &connection("192.0.2.1:9", Some(name), scope), loopback_listener());
            caller.is_some_and(|caller| caller.has_admin_certificate(&["member".into()]))
        };
        assert_eq!(["root", "member", "app"].map(|name| is_admin(name, Scope::Any, "accept")), [true, true, false]);
        assert!(!is_admin("root", Scope::Tunnel, "accept"));
        assert!(RELAY_HEADERS.iter().all(|header| !is_admin("root", Scope::Any, header.as_str())));
    }
}
