//! `quorate revert`, and reading at a time.

mod changes;
mod command;
mod embedded;
mod namespace;
mod times;

mod slow {
    mod archive;
}

mod nightly {
    mod model;
}

use std::time::{Duration, SystemTime};

use quorate_client::store::Db;
use quorate_client::{Client, ConnectOptions, Op, Txn};
use quorate_testkit::wait::WAIT_TIMEOUT;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::quorate::Quorate;

use crate::keyspace_cli::Cli;

async fn start(spec: ClusterSpec) -> Option<(Cluster, Cli, Db)> {
    let quorate = Quorate::find()?;
    let cluster = Cluster::start(spec).await?;
    let cli = Cli { quorate, endpoint: cluster.endpoint(0) };
    let db = connect(&cluster, 0).await;
    Some((cluster, cli, db))
}

async fn connect(cluster: &Cluster, member: usize) -> Db {
    let options = ConnectOptions::new().direct(false).timeout(WAIT_TIMEOUT);
    Client::connect([cluster.endpoint(member)], options).await.unwrap().db()
}

/// A time that shares its millisecond with no earlier write.
fn now() -> SystemTime {
    std::thread::sleep(Duration::from_millis(2));
    SystemTime::now()
}

/// The same, as an argument.
fn now_text() -> String {
    let since_epoch = now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    format!("@{}.{:03}", since_epoch.as_secs(), since_epoch.subsec_millis())
}

/// Writes `k/0000` and the keys after it, and returns the revision.
async fn fill(db: &Db, tens: usize, value: &[u8]) -> i64 {
    let mut revision = 0;
    for ten in 0..tens {
        let puts = (0..10).map(|one| Op::put(format!("k/{ten:03}{one}"), value, None));
        revision = db.txn(Txn::new().then(puts)).await.unwrap().revision;
    }
    revision
}
