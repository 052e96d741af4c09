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
        window.users.add(shortened(requester.user.as_deref().unwrap_or_default().as_bytes()), usage, |user| user);
        match requester.connection.as_ref().map(|connection| connection.remote) {
            Some(Remote::Tcp(address)) => window.clients.add(&Some(address.ip().to_canonical()), usage, |ip| ip),
            Some(Remote::Unix) => window.clients.add(&None, usage, |ip| ip),
            None => {}
        }
        if !key.is_empty() {
            window.prefixes.add(prefix::of(shortened(key)), usage, prefix::parent);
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
            let rates =
                Usage { requests: rate(usage.requests * 1000), bytes: rate(usage.bytes), micros: rate(usage.micros) };
            row(keyspace_name, name, rates)
        };
        let address = |ip: &Option<IpAddr>| ip.map_or_else(|| Remote::Unix.to_string(), |ip| ip.to_string());
        for window in previous.iter().chain([current]).filter(|window| window.total != Usage::default()) {
            out.keyspaces.push(source(b"", &window.total));
            out.users.extend(window.users.iter().map(|(name, usage)| source(name, usage)));
            out.clients.extend(window.clients.iter().map(|(ip, usage)| source(address(ip).as_bytes(), usage)));
            out.prefixes.extend(window.prefixes.iter().map(|(prefix, usage)| source(prefix, usage)));
            if window.prefixes.dropped != Usage::default() {
                out.prefixes.push(source(b"", &window.prefixes.dropped));
            }
        }
    }
}

/// `rates` is per second, and counts requests in thousandths.
fn row(keyspace: &str, name: &[u8], rates: Usage) -> LoadSource {
    let mut row = LoadSource::default();
    keyspace.clone_into(&mut row.keyspace);
    row.name = Bytes::copy_from_slice(name);
    row.millirequests_per_second = rates.requests;
    row.bytes_per_second = rates.bytes;
    row.micros_per_second = rates.micros;
    row
}

fn rates_of(row: &LoadSource) -> Usage {
    Usage { requests: row.millirequests_per_second, bytes: row.bytes_per_second, micros: row.micros_per_second }
}

/// Never cuts inside a UTF-8 character.
fn shortened(name: &[u8]) -> &[u8] {
    if name.len() <= NAME_BYTES_MAX {
        return name;
    }
    let starts_character = |at: &usize| !matches!(name[*at], 0x80..=0xbf);
    &name[..(NAME_BYTES_MAX - 3..=NAME_BYTES_MAX).rfind(starts_character).unwrap_or(NAME_BYTES_MAX)]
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
    for list in [keyspaces, users, clients] {
        combine_list(list, |_| {});
    }
    combine_list(prefixes, prefix::merge_small);
}

/// `regroup` may merge the sources of one keyspace.
fn combine_list(list: &mut Vec<LoadSource>, regroup: fn(&mut BTreeMap<Vec<u8>, Usage>)) {
    let mut keyspaces: BTreeMap<String, BTreeMap<Vec<u8>, Usage>> = BTreeMap::new();
    for row in list.drain(..) {
        let rates = rates_of(&row);
        *keyspaces.entry(row.keyspace).or_default().entry(row.name.to_vec()).or_default() += rates;
    }
    for (keyspace, mut sources) in keyspaces {
        regroup(&mut sources);
        list.extend(sources.iter().map(|(name, rates)| row(&keyspace, name, *rates)));
    }
    keep_largest(list, RESPONSE_ROWS, |row| rates_of(row).measures());
    list.sort_by_key(|row| std::cmp::Reverse(row.millirequests_per_second));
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

    /// The prefixes with their requests, largest first, after 3,000 requests for `key(id)` and 100 for `config/app`.
    fn ranking(ids: u32, key: fn(&str) -> String) -> Vec<(String, u64)> {
        let requester = Requester { connection: None, user: None, keyspace: None };
        let activity = Activity::default();
        let keyspace = ClusterId::new(1);
        let now = Instant::now();
        let usage = Usage { requests: 1, bytes: 50, micros: 50 };
        for request in 0..3000 {
            let id: String = (request % ids).to_string().bytes().map(|digit| char::from(digit - b'0' + b'a')).collect();
            activity.record(keyspace, &requester, key(&id).as_bytes(), usage, now);
            if request % 30 == 0 {
                activity.record(keyspace, &requester, b"config/app", usage, now);
            }
        }
        let mut response = TopResponse::default();
        activity.report(keyspace, "default", now, &mut response);
        combine(&mut response);
        let rows = response.prefixes.iter();
        rows.map(|row| (row.name.escape_ascii().to_string(), row.millirequests_per_second / 1000)).collect()
    }

    #[test]
    fn ids_without_digits_count_under_their_parent() {
        for ids in [40, 200, 3000] {
            let expected = |first: &str| [(first.to_owned(), 3000), ("config/".to_owned(), 100)];
            assert_eq!(ranking(ids, |id| format!("sessions/{id}/token")), expected("sessions/"), "{ids}");
            assert_eq!(ranking(ids, |id| format!("session_{id}")), expected("session_"), "{ids}");
        }
    }

    #[test]
    fn a_few_busy_prefixes_keep_their_rows() {
        let rows = ranking(2, |kind| format!("/registry/{kind}/web"));
        assert_eq!(rows[..2], [("/registry/a/".to_owned(), 1500), ("/registry/b/".to_owned(), 1500)]);
    }

    #[test]
    fn keys_without_a_common_prefix_are_counted_together() {
        let rows = ranking(3000, str::to_owned);
        assert_eq!(rows[0].0, "");
        assert_eq!(rows.iter().map(|(_, requests)| requests).sum::<u64>(), 3100);
    }

    #[test]
    fn a_long_name_is_cut_between_characters() {
        let name = format!("a{}", "語".repeat(40));
        assert_eq!(str::from_utf8(shortened(name.as_bytes())), Ok(&name[..94]));
    }
}
