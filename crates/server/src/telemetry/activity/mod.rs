//! Counts one keyspace's recent requests by user, client address and key prefix, in bounded memory.

mod prefix;
mod table;

use crate::request::connection::Remote;
use crate::telemetry::audit::Requester;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_core::ClusterId;
use quorate_proto::quorate_v1::{LoadSource, TopResponse};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};
pub use table::Usage;
use table::{Table, keep_largest};

/// A report covers the current window and the one before it.
const WINDOW: Duration = Duration::from_secs(5);

/// Without this, a keyspace's first request would look like a flood.
const COVERED_MIN: Duration = Duration::from_secs(1);

/// A longer user name or prefix is cut off.
const NAME_BYTES_MAX: usize = 96;

/// A response has this many of the largest sources by each rate.
const RESPONSE_ROWS: usize = 50;

#[derive(Default)]
pub struct Activity(Mutex<Option<Recent>>);

struct Recent {
    /// A keyspace that is created again under the same name must not show its predecessor's clients.
    keyspace: ClusterId,
    current_start: Instant,
    current: Window,
    previous: Option<Window>,
}

#[derive(Default)]
struct Window {
    total: Usage,
    users: Table<Vec<u8>>,
    /// `None` for a Unix socket.
    clients: Table<Option<IpAddr>>,
    prefixes: Table<Vec<u8>>,
}

impl Activity {
    /// Counts traffic that concerns `key`, or no key if that is empty.
    pub fn record(&self, keyspace: ClusterId, requester: &Requester, key: &[u8], usage: Usage, now: Instant) {
        let mut recent = self.0.lock();
        expire(&mut recent, keyspace, now);
        let new = || Recent { keyspace, current_start: now, current: Window::default(), previous: None };
        let window = &mut recent.get_or_insert_with(new).current;
        window.total += usage;
        window.users.add(shortened(requester.user.as_deref().unwrap_or_default().as_bytes()), usage);
        match requester.connection.as_ref().map(|connection| connection.remote) {
            Some(Remote::Tcp(address)) => window.clients.add(&Some(address.ip().to_canonical()), usage),
            Some(Remote::Unix) => window.clients.add(&None, usage),
            None => {}
        }
        if !key.is_empty() {
            window.prefixes.add(prefix::of(shortened(key)), usage);
        }
    }

    /// Appends this keyspace's rates. A source can appear twice until the caller [combines](combine) them.
    pub fn report(&self, keyspace: ClusterId, keyspace_name: &str, now: Instant, out: &mut TopResponse) {
        let mut recent = self.0.lock();
        expire(&mut recent, keyspace, now);
        let Some(Recent { current_start, current, previous, .. }) = &*recent else { return };
        let covered = now - *current_start + previous.as_ref().map_or(Duration::ZERO, |_| WINDOW);
        let rate = |count: u64| (count as f64 / covered.max(COVERED_MIN).as_secs_f64()).round() as u64;
        let source = |name: &[u8], usage: &Usage| {
            let mut source = LoadSource::default();
            source.keyspace = keyspace_name.to_owned();
            source.name = Bytes::copy_from_slice(name);
            source.millirequests_per_second = rate(usage.requests * 1000);
            source.bytes_per_second = rate(usage.bytes);
            source.micros_per_second = rate(usage.micros);
            source
        };
        let address = |ip: &Option<IpAddr>| ip.map_or_else(|| Remote::Unix.to_string(), |ip| ip.to_string());
        for window in previous.iter().chain([current]).filter(|window| window.total != Usage::default()) {
            out.keyspaces.push(source(b"", &window.total));
            out.users.extend(window.users.iter().map(|(name, usage)| source(name, usage)));
            out.clients.extend(window.clients.iter().map(|(ip, usage)| source(address(ip).as_bytes(), usage)));
            out.prefixes.extend(window.prefixes.iter().map(|(prefix, usage)| source(prefix, usage)));
        }
    }
}

fn shortened(name: &[u8]) -> &[u8] {
    &name[..name.len().min(NAME_BYTES_MAX)]
}

fn expire(recent: &mut Option<Recent>, keyspace: ClusterId, now: Instant) {
    recent.take_if(|it| it.keyspace != keyspace || now - it.current_start >= WINDOW * 2);
    if let Some(recent) = recent.as_mut().filter(|it| now - it.current_start >= WINDOW) {
        recent.previous = Some(std::mem::take(&mut recent.current));
        recent.current_start += WINDOW;
    }
}

/// Adds up the rows of each source, and keeps the largest.
pub fn combine(response: &mut TopResponse) {
    let TopResponse { keyspaces, users, clients, prefixes, .. } = response;
    for list in [keyspaces, users, clients, prefixes] {
        let mut sums: BTreeMap<(String, Bytes), LoadSource> = BTreeMap::new();
        for row in list.drain(..) {
            let add = |sum: &mut LoadSource| {
                sum.millirequests_per_second += row.millirequests_per_second;
                sum.bytes_per_second += row.bytes_per_second;
                sum.micros_per_second += row.micros_per_second;
            };
            sums.entry((row.keyspace.clone(), row.name.clone())).and_modify(add).or_insert(row);
        }
        list.extend(sums.into_values());
        keep_largest(list, RESPONSE_ROWS, |it| {
            [it.millirequests_per_second, it.bytes_per_second, it.micros_per_second]
        });
        list.sort_by_key(|row| std::cmp::Reverse(row.millirequests_per_second));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_cover_the_last_seconds_of_the_same_keyspace() {
        let requester = Requester { connection: None, user: Some("app".into()), keyspace: None };
        let start = Instant::now();
        let rates = |keyspace: u64, second: u64| {
            let activity = Activity::default();
            for tick in 0..120 {
                let now = start + Duration::from_millis(100) * tick;
                activity.record(
                    ClusterId::new(1),
                    &requester,
                    b"a/1",
                    Usage { requests: 1, bytes: 70, micros: 7 },
                    now,
                );
            }
            let mut response = TopResponse::default();
            activity.report(ClusterId::new(keyspace), "team", start + Duration::from_secs(second), &mut response);
            combine(&mut response);
            let rows = [response.keyspaces, response.users, response.prefixes].concat().into_iter();
            rows.map(|row| format!("{} {}", row.name.escape_ascii(), row.bytes_per_second)).collect::<Vec<_>>()
        };
        assert_eq!(rates(1, 12), [" 700", "app 700", "a/ 700"]);
        assert_eq!(rates(1, 17), [" 200", "app 200", "a/ 200"]);
        assert!(rates(1, 20).is_empty());
        assert!(rates(2, 12).is_empty(), "another keyspace of the same name");
    }
}
