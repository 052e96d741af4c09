//! Writes new keys to one keyspace, one at a time, and records which writes were acknowledged.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate_testkit::wait::WAIT_TIMEOUT;
use quorate_tests::client::{Client, Target, bytes};
use tokio::sync::watch;
use tokio::task::JoinHandle;

const PREFIX: &str = "writes/";
const PUT_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(20);

/// An acknowledged put. Its value equals its key.
#[derive(Clone, Debug)]
pub struct Write {
    key: String,
    pub revision: i64,
    pub sent: Instant,
    pub acknowledged: Instant,
}

pub struct Writer {
    clients: watch::Sender<Vec<Client>>,
    writes: watch::Receiver<Vec<Write>>,
    task: JoinHandle<()>,
}

impl Writer {
    /// Starts at the endpoint with the index `member`, and moves to the next one after each failure.
    pub fn start(target: &Target, mut member: usize) -> Writer {
        let (clients, current_clients) = watch::channel(target.clients(PUT_TIMEOUT));
        let (record, writes) = watch::channel(Vec::new());
        let task = tokio::spawn(async move {
            for number in 0..u64::MAX {
                let client = current_clients.borrow().iter().cycle().nth(member).unwrap().clone();
                let key = format!("{PREFIX}{number}");
                let sent = Instant::now();
                if let Ok(revision) = client.put(&key, &key).await {
                    let write = Write { key, revision, sent, acknowledged: Instant::now() };
                    record.send_modify(|writes| writes.push(write));
                } else {
                    member += 1;
                    tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
                }
            }
        });
        Writer { clients, writes, task }
    }

    pub fn redirect(&self, target: &Target) {
        self.clients.send_replace(target.clients(PUT_TIMEOUT));
    }

    /// Waits for the first acknowledged write that was sent after `time`.
    pub async fn first_after(&self, time: Instant) -> Write {
        let mut writes = self.writes.clone();
        let has_one = writes.wait_for(|writes| writes.last().is_some_and(|write| write.sent > time));
        let writes = tokio::time::timeout(WAIT_TIMEOUT, has_one).await.expect("a write succeeds").unwrap();
        writes.iter().find(|write| write.sent > time).unwrap().clone()
    }

    pub fn median_latency_before(&self, time: Instant) -> Duration {
        let writes = self.writes.borrow();
        let earlier = writes.iter().filter(|write| write.acknowledged < time);
        let mut latencies: Vec<_> = earlier.map(|write| write.acknowledged - write.sent).collect();
        latencies.sort_unstable();
        latencies[latencies.len() / 2]
    }

    /// Divides the writes so far into those that `reader` finds and those that it does not.
    pub async fn kept_and_lost(&self, reader: &Client) -> (Vec<Write>, Vec<Write>) {
        let writes = self.writes.borrow().clone();
        let stored = reader.get_prefix(PREFIX).await.unwrap().kvs;
        let stored: BTreeMap<_, _> = stored.into_iter().map(|pair| (pair.key, pair.value)).collect();
        writes.into_iter().partition(|write| stored.get(&bytes(&write.key)) == Some(&bytes(&write.key)))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.task.abort();
    }
}
