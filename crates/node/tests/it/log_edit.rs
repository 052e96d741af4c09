//! Edits the WAL of a stopped member.

use quorate_wal::{Completion, LogEntry, OsDisk, Wal, WalError, WalOptions};
use std::path::Path;
use std::sync::Arc;

/// Makes an entry the last in the log. `make` receives the term and index of the current last entry.
pub async fn write_entry(data_dir: &Path, make: impl FnOnce(u64, u64) -> LogEntry) {
    let identity = std::fs::read_to_string(data_dir.join("IDENTITY")).unwrap();
    let number = identity.lines().find_map(|line| line.strip_prefix("data_dir_id ")).unwrap();
    let node_nonce = u64::from_str_radix(number, 16).unwrap();
    let options = WalOptions { node_nonce, ..WalOptions::new(data_dir.join("wal")) };
    let hook = Arc::new(|error: &WalError| panic!("{error}"));
    let (wal, writer, _preparer) = Wal::open(Arc::new(OsDisk), options, hook).unwrap();
    let writer = tokio::spawn(writer.run());
    let log = wal.group(0);
    let (term, index) = log.state().last.unwrap();
    let entry = make(term, index);
    log.truncate_after(Some(entry.index - 1)).unwrap();
    let (done, durable) = tokio::sync::oneshot::channel();
    log.append(vec![entry], Completion::new(move |outcome| drop(done.send(outcome)))).await.unwrap();
    durable.await.unwrap().unwrap();
    drop(log);
    wal.close();
    writer.await.unwrap();
}
