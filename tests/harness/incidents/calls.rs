//! The steady calls of an application: how many fail, how long they take, and whether they are linearizable.
//!
//! The Go and the Rust client start 20 calls a second, whether or not the earlier ones have returned. Even calls put a
//! new key, whose value is the key, a space and random bytes. Odd calls get the key that was acknowledged last. Each
//! call is logged when it starts and again when it ends, as `call` and a JSON object:
//!
//! | Field | Meaning |
//! |---|---|
//! | `start_us`, `end_us` | Unix times. There is no end in the first line |
//! | `index`, `key` | The number of the call, and its key |
//! | `revision` or `error` | From the response |
//! | `seen` | What a get has found: `value` up to the space, `create_revision`, `mod_revision` and `version` |

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_checker::register;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_proto::mvccpb::KeyValue;
use quorate_testkit::wait::eventually;
use serde_json::Value;

use super::harm::now_us;
use crate::client::{Client, bytes};
use crate::history::{self, Entry, Op, Outcome, Seen};

/// The start of all their keys.
pub(super) const PREFIX: &str = "/calls/";
const PREFIX_END: &str = "/calls0";

/// The time that a cluster gets to react, before its calls should be fast again.
const REACTION: Duration = Duration::from_secs(5);

/// The calls that were under way during a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallStats {
    /// How many there were.
    pub sent: u64,
    /// How many returned an error, after the client library's own retries, or never returned.
    pub failed: u64,
    /// The longest time in which no put succeeded.
    pub write_pause_ms: u64,
    /// The longest that a call took to succeed or fail.
    pub slowest_ms: u64,
    /// The p99 of those that began 5 s or more into the fault. `None` if over 1% of them failed.
    pub late_p99_ms: Option<u64>,
}

/// The calls in a log. One that has not ended has an unknown outcome at `now`.
pub(super) fn parse(log: &str, now: Duration) -> Vec<Entry> {
    // The last line may be incomplete.
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line.strip_prefix("call ")?).ok());
    let latest: BTreeMap<u64, Value> = lines.map(|call| (call["index"].as_u64().expect("an index"), call)).collect();
    latest.into_iter().map(|(index, call)| entry(index, &call, now).expect("a complete call")).collect()
}

fn entry(index: u64, call: &Value, now: Duration) -> Option<Entry> {
    let key = call["key"].as_str()?.to_owned();
    let is_put = index.is_multiple_of(2);
    let found = &call["seen"];
    let seen = || {
        Some(Seen {
            value: found["value"].as_str()?.to_owned(),
            create_revision: found["create_revision"].as_i64()?,
            mod_revision: found["mod_revision"].as_i64()?,
            version: found["version"].as_i64()?,
        })
    };
    let outcome = match call["revision"].as_i64() {
        None => Outcome::Unknown,
        Some(revision) if is_put => Outcome::Wrote { revision },
        Some(revision) => Outcome::Read { revision, seen: seen() },
    };
    Some(Entry {
        start: Duration::from_micros(call["start_us"].as_u64()?),
        end: call["end_us"].as_u64().map_or(now, Duration::from_micros),
        op: if is_put { Op::Put { value: key.clone(), key } } else { Op::Get { key, serializable: false } },
        outcome,
    })
}

/// A key as the history has it, without the random part of its value.
pub(super) fn seen(mut kv: KeyValue) -> Seen {
    let length = kv.value.iter().position(|byte| *byte == b' ').unwrap_or(kv.value.len());
    kv.value.truncate(length);
    history::seen(kv)
}

/// Summarizes the calls that overlap a fault from `start` to `end`. Returns `None` if there are none.
pub(super) fn summarize(calls: &[Entry], start: Duration, end: Duration) -> Option<CallStats> {
    let calls: Vec<&Entry> = calls.iter().filter(|call| call.end >= start && call.start < end).collect();
    let has_failed = |call: &Entry| call.outcome == Outcome::Unknown;
    let length_ms = |call: &Entry| call.end.saturating_sub(call.start).as_millis() as u64;

    let writes = calls.iter().filter(|call| matches!(call.outcome, Outcome::Wrote { .. }));
    let mut write_times: Vec<Duration> = writes.map(|call| call.end.min(end)).chain([start, end]).collect();
    write_times.sort();
    let write_pause = write_times.windows(2).map(|pair| pair[1] - pair[0]).max()?;

    let late: Vec<&Entry> = calls.iter().copied().filter(|call| call.start >= start + REACTION).collect();
    let mut late_ms: Vec<u64> = late.iter().filter(|call| !has_failed(call)).map(|call| length_ms(call)).collect();
    late_ms.sort_unstable();
    Some(CallStats {
        sent: calls.len() as u64,
        failed: calls.iter().filter(|call| has_failed(call)).count() as u64,
        write_pause_ms: write_pause.as_millis() as u64,
        slowest_ms: calls.iter().map(|call| length_ms(call)).max()?,
        // A failed call ranks after all others.
        late_p99_ms: late_ms.get(late.len() * 99 / 100).copied(),
    })
}

/// One read of all keys that the calls have written.
#[derive(Debug)]
pub(super) struct FinalRead {
    start: Duration,
    end: Duration,
    response: RangeResponse,
}

impl FinalRead {
    pub(super) async fn send(client: &Client) -> FinalRead {
        let start = Duration::from_micros(now_us());
        let request = RangeRequest { key: bytes(PREFIX), range_end: bytes(PREFIX_END), ..RangeRequest::default() };
        let read = async || {
            client.with_deadline(client.kv().max_decoding_message_size(usize::MAX).range(request.clone())).await
        };
        let response = eventually("the final read", read).await;
        FinalRead { start, end: Duration::from_micros(now_us()), response }
    }

    /// Describes each way in which `calls` and this read are not linearizable, or show a put that was applied twice.
    /// `calls` must have been parsed after this read.
    pub(super) fn violations(self, mut calls: Vec<Entry>) -> Vec<String> {
        let FinalRead { start, end, response } = self;
        let revision = response.header.map_or(0, |header| header.revision);
        let keyed = |kv: KeyValue| (String::from_utf8_lossy(&kv.key).into_owned(), seen(kv));
        let stored: BTreeMap<String, Seen> = response.kvs.into_iter().map(keyed).collect();
        let reads = calls.iter().filter_map(|call| {
            let Op::Put { key, .. } = &call.op else { return None };
            let outcome = Outcome::Read { revision, seen: stored.get(key).cloned() };
            Some(Entry { start, end, op: Op::Get { key: key.clone(), serializable: false }, outcome })
        });
        calls.extend(reads.collect::<Vec<_>>());
        let repeated = stored.iter().filter(|(_, seen)| seen.version != 1);
        let repeated = repeated.map(|(key, seen)| format!("the put of {key} was applied {} times", seen.version));
        repeated.chain(register::check(&calls)).collect()
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::ResponseHeader;

    use super::*;

    const LOG: &str = r#"call {"index":0,"key":"a","start_us":1000000}
call {"index":0,"key":"a","start_us":1000000,"end_us":1200000,"revision":2}
call {"index":1,"key":"a","start_us":2000000,"end_us":7000000,"error":"timeout"}
call {"index":2,"key":"b","start_us":6000000,"end_us":6030000,"revision":3}
call {"index":4,"key":"c","start_us":9000000}
call {"index":4,"key":"c","sta"#;

    fn calls() -> Vec<Entry> {
        parse(LOG, Duration::from_secs(10))
    }

    /// The violations if the final read finds these keys, with their revisions and versions.
    fn violations(stored: &[(&str, i64, i64)]) -> Vec<String> {
        let kv = |&(key, mod_revision, version): &(&str, i64, i64)| KeyValue {
            key: bytes(key),
            value: bytes(&format!("{key} padding")),
            create_revision: mod_revision,
            mod_revision,
            version,
            ..KeyValue::default()
        };
        let header = Some(ResponseHeader { revision: 9, ..ResponseHeader::default() });
        let response = RangeResponse { header, kvs: stored.iter().map(kv).collect(), ..RangeResponse::default() };
        FinalRead { start: Duration::from_secs(11), end: Duration::from_secs(12), response }.violations(calls())
    }

    #[test]
    fn only_calls_during_the_fault_are_summarized() {
        let until = |seconds| summarize(&calls(), Duration::ZERO, Duration::from_secs(seconds)).unwrap();
        let expected = CallStats { sent: 3, failed: 1, write_pause_ms: 4830, slowest_ms: 5000, late_p99_ms: Some(30) };
        assert_eq!(until(8), expected);
        assert_eq!(until(10), CallStats { sent: 4, failed: 2, late_p99_ms: None, ..expected });
    }

    #[test]
    fn a_put_that_is_lost_or_applied_twice_is_a_violation() {
        assert_eq!(violations(&[("a", 2, 1), ("b", 3, 1)]), [""; 0]);
        assert_eq!(violations(&[("a", 2, 1), ("b", 3, 1), ("c", 4, 1)]), [""; 0]);
        assert!(violations(&[("a", 2, 1)])[0].contains("it lost the write at 3"));
        assert_eq!(violations(&[("a", 2, 1), ("b", 3, 1), ("c", 5, 2)]), ["the put of c was applied 2 times"]);
    }
}
