//! Low-rate clients: a writer for the key that slow watchers follow, and a slow chunked reader.

use super::Worker;
use crate::client::read_in_chunks;
use crate::history::{Op, Outcome, Span};
use crate::oracle::Rule;
use std::time::Duration;

/// A key that is rarely written.
pub const QUIET_KEY: &str = "q0";

impl Worker {
    /// Writes and deletes [`QUIET_KEY`], with long pauses.
    pub async fn write_quiet_key(mut self) {
        let mut counter = 0;
        while !self.stop.is_set() {
            let pause = self.random.millis(200, 5000);
            tokio::time::sleep(pause).await;
            counter += 1;
            let member = self.any_member();
            let key = QUIET_KEY.to_owned();
            let op = if self.random.chance(200) {
                Op::Delete { span: Span::key(&key) }
            } else {
                Op::Put { key, value: self.unique_value(counter), lease: 0 }
            };
            self.rpc.run(self.number, member, op).await;
        }
    }

    /// Reads a range in chunks at one revision, slowly enough for compactions and snapshots to interleave.
    pub async fn read_slowly(mut self) {
        while !self.stop.is_set() {
            self.pause().await;
            let member = self.any_member();
            let span = if self.random.chance(500) { Span::prefix("k") } else { Span::all() };
            let keys = self.random.between(1, 5) as usize;
            let pause = self.random.millis(0, 300);
            let requested = span.clone();
            let start = self.rpc.clock.world_now();
            let read = match &self.rpc.grpc {
                Some(grpc) => grpc.read_in_chunks(member, &requested, pause).await,
                None => {
                    let read = self.rpc.call(member, move |node| read_in_chunks(node, requested, keys, pause)).await;
                    read.unwrap_or(Ok(Outcome::Unknown))
                }
            };
            let outcome = read.unwrap_or_else(|text| {
                self.rpc.report_violation(Rule::Call, format!("m{member} aborted a chunked read: {text}"));
                Outcome::Unknown
            });
            self.rpc.record(self.number, member, start, Op::Get { span, serializable: false, revision: 0 }, outcome);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}
