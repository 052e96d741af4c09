//! Looks up host names with the system's resolver, without waiting for a silent name server once per search domain.
//!
//! The C library tries the search domains one after another, and asks the first name server again for each. With
//! Kubernetes' three domains and a silent first server, a lookup takes four timeouts of 5 s. If a lookup is slow, this
//! module therefore asks for all those names at once. The C library still does the asking, and the first name in its
//! order wins, so the result is the same.

use dns_lookup::LookupErrorKind;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

/// A working name server, or any other source of names, responds sooner.
const SLOW_LOOKUP: Duration = Duration::from_millis(500);

/// The addresses of `host`, with `port`. Blocks.
///
/// # Errors
/// The name does not resolve.
pub fn lookup_host(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let usual = {
        let host = host.to_owned();
        move || Ok((host, port).to_socket_addrs()?.collect())
    };
    let absolute = move |name: &str| match dns_lookup::lookup_host(name) {
        Ok(addresses) => Answer::Found(addresses.map(|address| SocketAddr::new(address, port)).collect()),
        Err(error) if matches!(error.kind(), LookupErrorKind::NoName | LookupErrorKind::NoData) => Answer::NoSuchName,
        Err(_) => Answer::Failed,
    };
    race(usual, || Search::of_system().names(host), absolute)
}

/// The result for one absolute name.
enum Answer {
    Found(Vec<SocketAddr>),
    NoSuchName,
    Failed,
}

/// Runs the `usual` lookup. If that is slow, also looks up each of the `names` with `absolute`. The slower lookups go
/// on in the background, because they cannot be interrupted.
fn race(
    usual: impl FnOnce() -> io::Result<Vec<SocketAddr>> + Send + 'static,
    names: impl FnOnce() -> Vec<String>,
    absolute: impl Fn(&str) -> Answer + Clone + Send + 'static,
) -> io::Result<Vec<SocketAddr>> {
    let (sender, results) = mpsc::channel();
    let usual_sender = sender.clone();
    spawn(move || drop(usual_sender.send(usual())))?;
    match results.recv_timeout(SLOW_LOOKUP) {
        Ok(result) => return result,
        Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {}
    }
    let names = names();
    // Without these threads, the usual lookup still finishes.
    let _ = spawn(move || {
        if let Some(addresses) = first_found(names, absolute) {
            drop(sender.send(Ok(addresses)));
        }
    });
    results.recv().map_err(io::Error::other)?
}

/// The addresses of the first name that exists. `None` unless every name before it certainly does not.
fn first_found(
    names: Vec<String>,
    absolute: impl Fn(&str) -> Answer + Clone + Send + 'static,
) -> Option<Vec<SocketAddr>> {
    let begin = |name: String| {
        let absolute = absolute.clone();
        spawn(move || absolute(&name))
    };
    let lookups: Vec<_> = names.into_iter().map(begin).collect();
    for lookup in lookups {
        match lookup.ok()?.join().ok()? {
            Answer::Found(addresses) => return Some(addresses),
            Answer::NoSuchName => {}
            Answer::Failed => return None,
        }
    }
    None
}

fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<thread::JoinHandle<T>> {
    thread::Builder::new().name("quorate-lookup".into()).spawn(work)
}

/// How the C library completes a name.
struct Search {
    domains: Vec<String>,
    /// A name with fewer dots is tried as it is only after the domains.
    ndots: usize,
}

impl Search {
    /// Has no domains unless `/etc/resolv.conf` alone decides. macOS keeps its settings elsewhere.
    fn of_system() -> Self {
        let is_overridden = ["LOCALDOMAIN", "RES_OPTIONS"].iter().any(|name| std::env::var_os(name).is_some());
        let follows_file = cfg!(target_os = "linux") && !is_overridden;
        let text = follows_file.then(|| std::fs::read_to_string("/etc/resolv.conf").ok()).flatten();
        Self::parse(&text.unwrap_or_default())
    }

    fn parse(resolv_conf: &str) -> Self {
        let mut search = Self { domains: Vec::new(), ndots: 1 };
        for line in resolv_conf.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("search" | "domain") => search.domains = words.map(str::to_owned).collect(),
                Some("options") => {
                    let ndots = words.filter_map(|option| option.strip_prefix("ndots:")?.parse().ok()).next_back();
                    search.ndots = ndots.unwrap_or(search.ndots);
                }
                Some(_) | None => {}
            }
        }
        search
    }

    /// The absolute names that `host` may stand for, in order. Empty if there is nothing to search.
    fn names(&self, host: &str) -> Vec<String> {
        if self.domains.is_empty() || host.ends_with('.') {
            return Vec::new();
        }
        let complete = |domain: &str| format!("{}.", format!("{host}.{domain}").trim_end_matches('.'));
        let mut names: Vec<_> = self.domains.iter().map(|domain| complete(domain)).collect();
        let position = if host.matches('.').count() >= self.ndots { 0 } else { names.len() };
        names.insert(position, format!("{host}."));
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Arc, Barrier};

    const KUBERNETES: &str = "nameserver 127.0.0.1\nsearch ns.svc.test svc.test test.\noptions ndots:5 edns0\n";

    fn address(port: u16) -> Vec<SocketAddr> {
        vec![([127, 0, 0, 1], port).into()]
    }

    #[test]
    fn names_are_in_the_order_of_the_c_library() {
        for (resolv_conf, host, expected) in [
            (KUBERNETES, "db.x", "db.x.ns.svc.test. db.x.svc.test. db.x.test. db.x."),
            (KUBERNETES, "db.x.", ""),
            ("domain old\nsearch a .", "db", "db.a. db. db."),
            ("search a", "db.x", "db.x. db.x.a."),
            ("# search a", "db", ""),
        ] {
            assert_eq!(Search::parse(resolv_conf).names(host).join(" "), expected);
        }
    }

    #[test]
    fn a_slow_lookup_asks_for_all_names_at_once_and_takes_the_first_that_exists() {
        let (_never, silence) = mpsc::channel();
        let all_asked = Arc::new(Barrier::new(4));
        let absolute = move |name: &str| {
            all_asked.wait();
            match name {
                "db.test." => Answer::Found(address(1)),
                "db." => Answer::Found(address(2)),
                _ => Answer::NoSuchName,
            }
        };
        let found =
            race(move || silence.recv().map_err(io::Error::other), || Search::parse(KUBERNETES).names("db"), absolute);
        assert_eq!(found.unwrap(), address(1));
    }

    #[test]
    fn a_later_name_does_not_stand_in_for_one_that_failed() {
        let absolute = |name: &str| if name == "db." { Answer::Found(address(2)) } else { Answer::Failed };
        assert_eq!(first_found(Search::parse(KUBERNETES).names("db"), absolute), None);
    }
}
