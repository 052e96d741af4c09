//! Counts what each client holds of a limit, so that the health check can name the one that holds most.

use crate::request::connection::Remote;
use parking_lot::Mutex;
use quorate_proto::quorate_v1::LimitUsage;
use quorate_proto::state::Holder;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// A keyspace, and an address or `None` for a Unix socket.
type Client = (Box<str>, Option<IpAddr>);

/// Has an entry only while its client holds something. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub struct Holders(Arc<Mutex<BTreeMap<Client, u64>>>);

impl Holders {
    /// Starts a count of nothing.
    pub fn holding(&self, keyspace: &str, remote: Remote) -> Holding {
        let address = match remote {
            Remote::Tcp(address) => Some(address.ip()),
            Remote::Unix => None,
        };
        Holding { holders: self.clone(), client: (keyspace.into(), address), count: 0 }
    }

    /// What all clients of all keyspaces hold.
    pub fn total(&self) -> u64 {
        self.0.lock().values().sum()
    }

    /// Adds the keyspace's largest holder to `usage`.
    pub fn attribute(&self, keyspace: &str, usage: LimitUsage) -> LimitUsage {
        let counts = self.0.lock();
        let of_keyspace = counts.range((Box::from(keyspace), None)..).take_while(|((name, _), _)| **name == *keyspace);
        let Some(((_, address), count)) = of_keyspace.max_by_key(|(_, count)| **count) else { return usage };
        let name = address.map_or_else(|| "on a Unix socket".to_owned(), |address| address.to_string());
        let used = usage.used;
        usage.held_by(Holder::Client, &name, *count, used)
    }
}

/// What one connection or stream holds. It is released on drop.
pub struct Holding {
    holders: Holders,
    client: Client,
    count: u64,
}

impl Holding {
    /// Counts one more.
    pub fn add(&mut self) {
        self.count += 1;
        *self.holders.0.lock().entry(self.client.clone()).or_default() += 1;
    }

    /// Releases `count`, or all if there are fewer.
    pub fn release(&mut self, count: u64) {
        let count = count.min(self.count);
        self.count -= count;
        let mut counts = self.holders.0.lock();
        let Some(total) = counts.get_mut(&self.client) else { return };
        *total -= count;
        if *total == 0 {
            counts.remove(&self.client);
        }
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        self.release(self.count);
    }
}
