//! Measures a quiet keyspace's latency beside a keyspace that has no rate limit and takes all that it can.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;
use futures::future::try_join_all;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::connection::Connection;
use crate::data::{Data, Layout, ValuePool, put_all};
use crate::figure::{self, Figure, QUORATE};
use crate::fleet::{Fleet, put_for};
use crate::streams::Watchers;

const NOISY: &str = "b-noisy";
const CLIENTS: usize = 48;
const TXN_KEYS: u64 = 128;
const QUIET_PAUSE: Duration = Duration::from_millis(5);

/// Long enough for the members to flush, and to see that a keyspace has become idle.
const SETTLE: Duration = Duration::from_secs(3);

/// What the clients of the noisy keyspace send.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Flood {
    /// Transactions of 128 values of 1 KiB
    Writes,
    /// Single puts of 256 bytes
    Puts,
    /// Lists of 2,000 values of 1 KiB
    Lists,
    /// One writer, and 20 watchers for each client
    Watches,
    /// One delete of 200,000 keys
    Delete,
}

impl Flood {
    fn data(self) -> Data {
        let (keys, value_bytes) = match self {
            Flood::Writes | Flood::Lists => (10_000, 1024),
            Flood::Puts | Flood::Watches => (10_000, 256),
            Flood::Delete => (200_000, 16),
        };
        Data { keys, value_bytes, layout: Layout::Short }
    }

    /// Runs on a thread of its own, so that it does not delay the quiet client. Returns the keys handled per second.
    async fn run_on_thread(self, port: u16, length: Duration) -> Result<f64> {
        let (sender, outcome) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::spawn(move || sender.send(runtime.block_on(self.run(port, length))));
        outcome.await?
    }

    async fn run(self, port: u16, length: Duration) -> Result<f64> {
        let connection = Connection::open(port).await?.in_keyspace(NOISY)?;
        let data = self.data();
        let values = ValuePool::random(data.value_bytes);
        let handled = Cell::new(0);
        let count = |keys: usize| handled.set(handled.get() + keys);
        let write = async |keys: u64| {
            let first = rand::random_range(0..data.keys - keys);
            let pairs = (first..first + keys).map(|number| (data.key(number), values.get(number)));
            connection.kv().txn(put_all(pairs, 0)).await.map(|_| keys as usize)
        };
        let client = async |number: usize| -> Result<()> {
            loop {
                match self {
                    Flood::Writes => count(write(TXN_KEYS).await?),
                    Flood::Watches if number > 0 => {
                        let mut watchers = Watchers::open(&connection, data.watch(), 20).await?;
                        loop {
                            count(watchers.next_events().await?.len());
                        }
                    }
                    Flood::Puts | Flood::Watches => count(write(1).await?),
                    Flood::Lists => {
                        let page = connection.kv().range(RangeRequest { limit: 2000, ..data.list() }).await?;
                        count(page.get_ref().kvs.len());
                    }
                    Flood::Delete => {
                        if number == 0 {
                            let range = data.range();
                            let delete = DeleteRangeRequest { key: range.start, range_end: range.end, prev_kv: false };
                            count(connection.kv().delete_range(delete).await?.get_ref().deleted as usize);
                        }
                        std::future::pending::<()>().await;
                    }
                }
            }
        };
        let began = Instant::now();
        tokio::select! {
            failure = try_join_all((0..CLIENTS).map(client)) => Err(failure.err().context("the flood ended")?),
            () = sleep(length) => Ok(handled.get() as f64 / began.elapsed().as_secs_f64()),
        }
    }

    async fn fill(self, connection: &Connection) -> Result<()> {
        let data = self.data();
        let values = ValuePool::random(data.value_bytes);
        for first in (0..data.keys).step_by(TXN_KEYS as usize) {
            let numbers = (first..data.keys).take(TXN_KEYS as usize);
            connection.kv().txn(put_all(numbers.map(|number| (data.key(number), values.get(number))), 0)).await?;
        }
        sleep(SETTLE).await;
        Ok(())
    }

    /// Prints the quiet keyspace's p99 alone and beside the flood, and the flood's throughput beside it and alone.
    pub async fn measure(self, fleet: &Fleet, length: Duration) -> Result<()> {
        fleet.create("a-quiet".into(), 0).await?;
        fleet.create(NOISY.into(), 0).await?;
        let leaders = fleet.leaders().await?;
        let port = leaders[1].origin().port_u16().context("no port")?;
        self.fill(&leaders[1]).await?;
        let quiet = || put_for(&leaders[0], length, QUIET_PAUSE);
        let alone = quiet().await;
        let (beside, shared_rate) = tokio::join!(quiet(), self.run_on_thread(port, length));
        self.fill(&leaders[1]).await?;
        let own_rate = self.run_on_thread(port, length).await?;
        let figures =
            [Figure::new("alone", own_rate, "keys/s"), Figure::new("beside the other", shared_rate?, "keys/s")];
        figure::report(QUORATE, "flood", &figures)?;
        beside.report_comparison(&alone)
    }
}
