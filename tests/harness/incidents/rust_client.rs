//! Instances of a service on the Rust client's `Db`. They do the same as those in `programs/incidents/go`.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use quorate_client::{Client, ConnectOptions, Db, Error, GetOptions, WatchOptions};
use serde_json::json;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::{interval, sleep, timeout};

use super::calls;
use super::harm::{Kind, Log, now_us};
use super::scene::{Scene, USER, tls_options};
use super::traffic::random_bytes;
use crate::history::Seen;

const CALL_INTERVAL: Duration = Duration::from_millis(50);
/// More than fits in one packet.
const PADDING_BYTES: usize = 2000;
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
pub(super) fn start(count: usize, has_steady_calls: bool, scene: &Scene, log: &Path) -> Service {
    let log = Log::create(log);
    let endpoints = scene.endpoints();
    let mut options = ConnectOptions::new();
    if scene.is_secure {
        let [name, password] = USER;
        options = options.user(name, password);
    }
    if let Some(files) = scene.client_files().filter(|_| endpoints[0].starts_with("https")) {
        options = options.tls(tls_options(files));
    }
    let (stop, stopped) = oneshot::channel();
    std::thread::spawn(move || {
        let connect = async |index| {
            let client = Client::connect(&endpoints, options.clone()).await.expect("a client");
            Instance { db: client.db(), index, log: &log }
        };
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let instances = join_all((0..count).map(connect)).await;
            let tasks = instances
                .iter()
                .map(async |instance| tokio::join!(instance.write_and_read(), instance.watch(), instance.hold_lock()));
            tokio::select! {
                _ = join_all(tasks) => {}
                () = call_steadily(&instances), if has_steady_calls => {}
                _ = stopped => {}
            }
        });
    });
    Service { _stop: stop }
}

/// Makes the [steady calls](calls), on each instance in turn.
async fn call_steadily(instances: &[Instance<'_>]) {
    let last_written = Cell::new(0);
    let ticks = stream::unfold(interval(CALL_INTERVAL), async |mut ticks| Some((ticks.tick().await, ticks)));
    let call = |(index, _): (usize, _)| instances[index / 2 % instances.len()].call(index, &last_written);
    ticks.enumerate().for_each_concurrent(None, call).await;
}

struct Instance<'a> {
    db: Db,
    index: usize,
    log: &'a Log,
}

impl Instance<'_> {
    fn key(&self) -> String {
        format!("/rust/key/{}", self.index)
    }

    async fn call(&self, index: usize, last_written: &Cell<usize>) {
        let is_put = index.is_multiple_of(2);
        let key = format!("{}rust/{}", calls::PREFIX, if is_put { index } else { last_written.get() });
        let mut call = json!({ "index": index, "key": key, "start_us": now_us() });
        self.log.write_line(&format!("call {call}"));
        let outcome = if is_put {
            let value = [key.as_bytes(), b" ", &random_bytes(PADDING_BYTES)].concat();
            self.db.put(&key, value).await.inspect(|_| last_written.set(index)).map(|put| (put.revision, None))
        } else {
            self.db.get_with(&key, GetOptions::new()).await.map(|mut got| (got.revision, got.kvs.pop()))
        };
        call["end_us"] = now_us().into();
        match outcome {
            Ok((revision, found)) => {
                call["revision"] = revision.into();
                if let Some(Seen { value, create_revision, mod_revision, version }) = found.map(calls::seen) {
                    call["seen"] = json!({
                        "value": value,
                        "create_revision": create_revision,
                        "mod_revision": mod_revision,
                        "version": version,
                    });
                }
            }
            Err(error) => call["error"] = error.to_string().into(),
        }
        self.log.write_line(&format!("call {call}"));
    }

    async fn write_and_read(&self) {
        let task = format!("calls-{}", self.index);
        loop {
            let calls = async {
                self.db.put(self.key(), "value").await?;
                self.db.get(self.key()).await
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
                let mut watch = self.db.watch(self.key(), options).await?;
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
            if let Ok(session) = self.db.session(TTL_SECONDS).await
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
