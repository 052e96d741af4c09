//! Instances of a service on the Rust client. They do the same as those in `programs/incidents/go_client.go`.

use std::path::Path;
use std::time::Duration;

use futures::future::{join_all, select};
use quorate_client::{Client, ConnectOptions, Error, WatchOptions};
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::harm::{Kind, Log};

const INTERVAL: Duration = Duration::from_secs(1);
const TTL_SECONDS: i64 = 10;

/// Stops the instances when dropped.
#[derive(Debug)]
pub(super) struct Service {
    _stop: oneshot::Sender<()>,
}

/// Starts the instances, with the client's default options.
///
/// They get a thread of their own, so that the traffic which an incident sends from this process cannot delay them.
pub(super) fn start(count: usize, endpoints: Vec<String>, log: &Path) -> Service {
    let log = Log::create(log);
    let (stop, stopped) = oneshot::channel();
    std::thread::spawn(move || {
        let instances = (0..count).map(async |index| {
            let client = Client::connect(&endpoints, ConnectOptions::new()).await.expect("a client");
            let instance = Instance { client, index, log: &log };
            tokio::join!(instance.write_and_read(), instance.watch(), instance.hold_lock());
        });
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(select(join_all(instances), stopped));
    });
    Service { _stop: stop }
}

struct Instance<'a> {
    client: Client,
    index: usize,
    log: &'a Log,
}

impl Instance<'_> {
    fn key(&self) -> String {
        format!("/rust/key/{}", self.index)
    }

    async fn write_and_read(&self) {
        let task = format!("calls-{}", self.index);
        loop {
            let calls = async {
                self.client.put(self.key(), "value", None).await?;
                self.client.get(self.key(), None).await
            };
            match calls.await {
                Ok(_) => self.log.served(&task),
                Err(error) => self.log.suffered(&task, Kind::FailedCall, error),
            }
            sleep(INTERVAL).await;
        }
    }

    /// After an error, resumes behind the last event if it can.
    async fn watch(&self) {
        let task = format!("watch-{}", self.index);
        let mut next_revision = 0;
        loop {
            let follow = async {
                let options = WatchOptions::new().start_revision(next_revision);
                let mut watch = self.client.watch(self.key(), options).await?;
                while let Some(batch) = watch.next().await.transpose()? {
                    next_revision = batch.revision + 1;
                    self.log.served(&task);
                }
                Ok::<(), Error>(())
            };
            let outcome = follow.await;
            self.log.suffered(&task, Kind::EndedWatch, format!("{outcome:?}"));
            if let Err(error @ Error::WatchCompacted { .. }) = outcome {
                self.log.suffered(&task, Kind::Relist, error);
                next_revision = 0;
            }
            sleep(INTERVAL).await;
        }
    }

    async fn hold_lock(&self) {
        let task = format!("lock-{}", self.index);
        loop {
            if let Ok(session) = self.client.session(TTL_SECONDS).await
                && let Ok(lock) = session.lock(format!("/rust/lock/{}", self.index)).await
            {
                let error = loop {
                    self.log.served(&task);
                    if let Ok(error) = timeout(INTERVAL, lock.lost()).await {
                        break error;
                    }
                };
                self.log.suffered(&task, Kind::LostLock, error);
            }
            sleep(INTERVAL).await;
        }
    }
}
