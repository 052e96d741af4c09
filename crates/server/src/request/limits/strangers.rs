//! Makes room at a limit on connections, by closing one on which no call has been authorized.
//!
//! Otherwise a client without a login could keep every place with idle connections.

use super::Account;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The connections that count against one limit, and may still be closed for another.
#[derive(Default)]
pub struct Strangers(Mutex<Table>);

#[derive(Default)]
struct Table {
    arrivals: u64,
    by_arrival: BTreeMap<u64, Stranger>,
}

struct Stranger {
    since: Instant,
    account: Arc<Account>,
    evict: oneshot::Sender<()>,
}

/// Removes a connection from the table on drop.
struct Listed<'a>(&'a Strangers, u64);

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.0.0.lock().by_arrival.remove(&self.1);
    }
}

impl Strangers {
    /// Lists a connection, and resolves if it must be closed.
    pub async fn evicted(&self, account: &Arc<Account>) {
        let (evict, evicted) = oneshot::channel();
        let _listed = self.list(Stranger { since: Instant::now(), account: Arc::clone(account), evict });
        if evicted.await.is_err() {
            std::future::pending().await
        }
    }

    fn list(&self, stranger: Stranger) -> Listed<'_> {
        let mut table = self.0.lock();
        table.arrivals += 1;
        let arrival = table.arrivals;
        table.by_arrival.insert(arrival, stranger);
        Listed(self, arrival)
    }

    /// Evicts the oldest connection that has had `grace` to log in, and has not. Returns whether there was one.
    pub fn evict(&self, grace: Duration) -> bool {
        let mut table = self.0.lock();
        while let Some(oldest) = table.by_arrival.first_entry().filter(|oldest| oldest.get().since.elapsed() >= grace) {
            let Stranger { account, evict, .. } = oldest.remove();
            if account.trusted_by().is_none() && evict.send(()).is_ok() {
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::num::NonZeroUsize;

    #[tokio::test(start_paused = true)]
    async fn the_oldest_connection_without_a_login_goes_once_its_grace_has_passed() {
        const GRACE: Duration = Duration::from_secs(1);
        let strangers = Strangers::default();
        let accounts: [Arc<Account>; 3] = Default::default();
        let mut connections = accounts.each_ref().map(|account| strangers.evicted(account).boxed());
        let mut evicted = || connections.iter_mut().position(|connection| connection.now_or_never().is_some());
        assert_eq!(evicted(), None);
        accounts[0].set_trusted_by(NonZeroUsize::MIN);
        assert!(!strangers.evict(GRACE));
        tokio::time::sleep(GRACE).await;
        assert!(strangers.evict(GRACE));
        assert_eq!(evicted(), Some(1));
        drop(connections);
        assert!(!strangers.evict(GRACE), "a closed connection is forgotten");
    }
}
